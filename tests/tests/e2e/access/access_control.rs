//! Authentication and authorization of registry clients. All regions share accounts and grants, every request is
//! authorized, and responses reveal nothing about repositories that the client may not read.

use std::io::Write as _;
use std::process::{Output, Stdio};

use http::{Method, StatusCode};
use tests::api::{PASSWORD, comparable_response};
use tests::binaries;
use tests::client::{self, HttpRequest, HttpResponse, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::image::{Blob, Image};
use tests::registry::{Registry, with_digest};
use tests::{scale, wait};
use tokio::time::Instant;

pub(crate) fn run(cluster: &Cluster, arguments: &[&str], input: &str) -> Output {
    let mut command = binaries::cli();
    command.args(arguments).args(["--endpoint", &cluster.regions[0].endpoint()]);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("cluster-cli runs");
    // A command that reads no input may have exited already.
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).ok();
    child.wait_with_output().expect("cluster-cli exits")
}

pub(crate) fn cli(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = run(cluster, arguments, PASSWORD);
    let printed = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    assert!(output.status.success(), "{arguments:?}: {printed} {}", String::from_utf8_lossy(&output.stderr));
    printed
}

pub(crate) fn basic(name: &str, secret: &str) -> String {
    client::basic(&format!("{name}:{secret}"))
}

pub(crate) fn get(path: impl Into<String>) -> HttpRequest {
    HttpRequest::new(Method::GET, path)
}

/// Requests a token as Docker does, with the realm and scope from the challenge of a rejected request.
async fn token_for_challenge(registry: &Registry, refused: &HttpResponse, login: Option<&str>) -> HttpResponse {
    let challenge = refused.header("www-authenticate");
    // Clients read only the first header, and search all of it for the scheme names.
    assert_eq!(refused.headers.get_all("www-authenticate").iter().count(), 1);
    let parameters = challenge.strip_prefix("Bearer ").expect("one scheme").to_lowercase();
    assert!(
        !parameters.contains("bearer") && !parameters.contains("basic") && !parameters.contains('?'),
        "{challenge}"
    );
    let field = |name: &str| {
        let begin = challenge.find(&format!("{name}=\"")).map(|at| at + name.len() + 2);
        begin.map_or("", |begin| challenge[begin..].split('"').next().unwrap_or_default()).to_owned()
    };
    let realm = field("realm");
    let path = realm.find("/token").map(|at| &realm[at..]).unwrap_or_else(|| panic!("no realm in {challenge}"));
    let scope = field("scope").replace(' ', "&scope=");
    let request = get(format!("{path}?service={}&scope={scope}&client_id=docker&account=x", field("service")));
    let request = login.map_or(request.clone(), |login| request.header("authorization", login));
    registry.send(request).await.expect("a response")
}

fn bearer(response: &HttpResponse) -> String {
    let body: serde_json::Value = serde_json::from_slice(&response.body).expect("JSON");
    assert_eq!(body["token"], body["access_token"]);
    assert!(body["expires_in"].as_u64().is_some_and(|seconds| seconds >= 60), "{body}");
    format!("Bearer {}", body["token"].as_str().expect("a token"))
}

/// Returns a bearer token for `scopes`. Without `login`, the token is anonymous.
pub(crate) async fn token(registry: &Registry, login: Option<&str>, scopes: &[&str]) -> String {
    let request = get(format!("/token?scope={}", scopes.join("&scope=")));
    let request = login.map_or(request.clone(), |login| request.header("authorization", login));
    bearer(&registry.expect(request, StatusCode::OK).await.expect("a token"))
}

/// Every kind of repository request, with the permission it needs. None of them modifies existing content.
fn requests(repository: &str, image: &Image) -> Vec<(&'static str, HttpRequest)> {
    let blob = image.blobs[0].digest();
    let path_to = |rest: &str| format!("/v2/{repository}/{rest}");
    let missing = format!("sha256:{}", "0".repeat(64));
    let manifest = Payload::Literal("{}".into());
    vec![
        ("pull", get(path_to("manifests/v1"))),
        ("pull", HttpRequest::new(Method::HEAD, path_to("manifests/v1"))),
        ("pull", get(path_to(&format!("manifests/{}", image.manifest.digest)))),
        ("pull", get(path_to(&format!("blobs/{blob}")))),
        ("pull", HttpRequest::new(Method::HEAD, path_to(&format!("blobs/{blob}")))),
        ("pull", get(path_to("tags/list"))),
        ("pull", get(path_to(&format!("referrers/{}", image.manifest.digest)))),
        ("push", HttpRequest::new(Method::POST, path_to("blobs/uploads/"))),
        ("push", HttpRequest::new(Method::POST, path_to(&format!("blobs/uploads/?mount={blob}&from=public/app")))),
        ("push", get(path_to("blobs/uploads/none"))),
        ("push", HttpRequest::new(Method::PATCH, path_to("blobs/uploads/none"))),
        ("push", HttpRequest::new(Method::PUT, path_to(&format!("blobs/uploads/none?digest={blob}")))),
        ("push", HttpRequest::new(Method::DELETE, path_to("blobs/uploads/none"))),
        ("push", HttpRequest::new(Method::PUT, path_to("manifests/v2")).payload(manifest)),
        ("delete", HttpRequest::new(Method::DELETE, path_to("manifests/none"))),
        ("delete", HttpRequest::new(Method::DELETE, path_to(&format!("blobs/{missing}")))),
    ]
}

const REPOSITORIES: [&str; 5] = ["team/app", "public/app", "hidden/app", "hidden/none", "team2/none"];
/// Endpoints that do not belong to a repository.
const GLOBAL_PATHS: [&str; 5] = ["/v2/", "/v2/_catalog", "/v2/_events", "/token", "/account"];

/// The account whose permissions apply, the `Authorization` value, and the expected status for each of
/// [`GLOBAL_PATHS`].
type TestClient = (&'static str, String, [u16; 5]);

/// Every kind of account, with both Basic and bearer authentication.
async fn test_clients(cluster: &Cluster, owner: &str, robot_of_ada: &str) -> Vec<TestClient> {
    let scopes = REPOSITORIES.map(|name| format!("repository:{name}:*"));
    let scopes: Vec<&str> = scopes.iter().map(String::as_str).chain(["registry:catalog:*"]).collect();
    let (user, robot, by_token) = ([200; 5], [200, 200, 200, 200, 403], [200, 200, 200, 401, 401]);
    let mut all = vec![
        ("nobody", String::new(), [401, 401, 401, 200, 401]),
        ("nobody", token(&cluster.at(0), None, &scopes).await, by_token),
        ("wrong", basic("owner", "lsr1-0000"), [401; 5]),
        ("wrong", "Bearer eyJhbGciOiJub25lIn0.eyJzdWIiOiJhZGEifQ.".to_owned(), [401; 5]),
    ];
    for (name, login, global_statuses) in [
        ("eve", basic("eve", PASSWORD), user),
        ("ada", basic("ada", PASSWORD), user),
        // This robot is granted everything, but is limited to Ada's permissions.
        ("ada", basic("ada+ci", robot_of_ada), robot),
        ("owner", owner.to_owned(), robot),
    ] {
        all.push((name, token(&cluster.at(0), Some(&login), &scopes).await, by_token));
        all.push((name, login, global_statuses));
    }
    all
}

/// Checks every client, repository and request. A denial is 401 for unauthenticated clients and 403 for others, whether
/// or not the repository exists.
async fn check_permission_matrix(cluster: &Cluster, image: &Image, clients: &[TestClient]) {
    let is_allowed = |name: &str, permission: &str, repository: &str| match name {
        "ada" => {
            permission != "delete" && repository.starts_with("team/")
                || repository == "public/app" && permission == "pull"
        }
        "owner" => true,
        _ => repository == "public/app" && permission == "pull",
    };
    let mut checked = 0;
    for (index, (name, authorization, global_statuses)) in clients.iter().enumerate() {
        let registry = cluster.at(index % 2);
        let registry = if authorization.is_empty() { registry } else { registry.with_authorization(authorization) };
        for (path, expected) in GLOBAL_PATHS.iter().zip(global_statuses) {
            let response = registry.send(get(*path)).await.expect("a response");
            assert_eq!(response.status, *expected, "{name} ({index}): {path}: {}", response.text());
            checked += 1;
        }
        for repository in REPOSITORIES {
            for (permission, request) in requests(repository, image) {
                let description = format!("{name} ({index}): {} {}", request.method, request.path);
                let response = registry.send(request).await.expect("a response");
                let refused = match *name {
                    "nobody" | "wrong" => StatusCode::UNAUTHORIZED,
                    _ => StatusCode::FORBIDDEN,
                };
                let is_refused = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&response.status);
                // Invalid credentials are rejected instead of being treated as anonymous.
                let is_allowed = *name != "wrong" && is_allowed(name, permission, repository);
                assert_eq!(is_refused, !is_allowed, "{description}: {} {}", response.status, response.text());
                if is_refused {
                    assert_eq!(response.status, refused, "{description}");
                }
                checked += 1;
            }
        }
    }
    println!("{checked} requests were authorized correctly");
}

/// Hidden and nonexistent repositories must produce identical responses.
async fn check_hidden_equals_missing(cluster: &Cluster, image: &Image, authorization: &str) {
    let (registry, anonymous) = (cluster.at(1).with_authorization(authorization), cluster.at(1));
    let pairs = requests("hidden/app", image).into_iter().zip(requests("hidden/not", image));
    for ((_, hidden), (_, missing)) in pairs {
        let description = format!("{} {}", hidden.method, hidden.path);
        assert_eq!(
            comparable_response(&registry, hidden.clone()).await,
            comparable_response(&registry, missing.clone()).await,
            "{description}"
        );
        // The challenge echoes the requested repository name.
        let hidden = format!("{:?}", comparable_response(&anonymous, hidden).await).replace("hidden/app", "hidden/not");
        assert_eq!(hidden, format!("{:?}", comparable_response(&anonymous, missing).await), "{description}");
    }
    let listed = registry.expect(get("/v2/_catalog"), StatusCode::OK).await.expect("a list").text();
    assert_eq!(listed, r#"{"repositories":["public/app","team/app"]}"#);
    let first = registry.expect(get("/v2/_catalog?n=1"), StatusCode::OK).await.expect("a list");
    assert_eq!(first.text(), r#"{"repositories":["public/app"]}"#);
    assert!(first.header("link").contains("last=public%2Fapp"), "{}", first.header("link"));
}

/// Follows Docker's login, push and pull flows. A token issued by one region is valid in the other.
async fn check_token_flows(cluster: &Cluster, image: &Image) {
    let (here, there) = (cluster.at(0), cluster.at(1));
    let refused = here.send(get("/v2/")).await.expect("a response");
    assert_eq!((refused.status, refused.code()), (StatusCode::UNAUTHORIZED, "UNAUTHORIZED".to_owned()));
    let login = basic("ada", PASSWORD);
    let response = token_for_challenge(&here, &refused, Some(&login)).await;
    let entry = there.expect(get("/v2/").header("authorization", bearer(&response)), StatusCode::OK).await;
    entry.expect("logged in");
    let wrong = token_for_challenge(&here, &refused, Some(&basic("ada", "another password"))).await;
    assert_eq!(wrong.status, StatusCode::UNAUTHORIZED, "{}", wrong.text());

    // A pull-scoped token cannot push, even if its account can.
    let pull = get("/v2/team/app/manifests/v1");
    let refused = here.send(pull.clone()).await.expect("a response");
    assert!(refused.header("www-authenticate").contains("scope=\"repository:team/app:pull\""));
    let token = bearer(&token_for_challenge(&here, &refused, Some(&login)).await);
    let reader = cluster.at(1).with_authorization(&token);
    reader.pull_image("team/app", "v1", image).await.expect("pull with a token from the other region");
    let push = reader.send(HttpRequest::new(Method::POST, "/v2/team/app/blobs/uploads/")).await.expect("a response");
    assert_eq!(push.status, StatusCode::UNAUTHORIZED);
    assert!(push.header("www-authenticate").contains("error=\"insufficient_scope\""));
    let writer =
        cluster.round_robin().with_authorization(bearer(&token_for_challenge(&there, &push, Some(&login)).await));
    let other = Image::new(scale::seed("login") + 1, &[70_000]);
    writer.push_image("team/app", "v2", &other).await.expect("pushed, each request in another region");

    // A leaked token cannot be exchanged for another token.
    for (path, authorization) in [("/token?scope=repository:team/app:push", &token), ("/token", &token)] {
        let response = here.send(get(path).header("authorization", authorization)).await.expect("a response");
        assert_eq!(response.status, StatusCode::UNAUTHORIZED, "{path}: {}", response.text());
    }
    let two = get("/v2/").header("authorization", &token).header("authorization", &login);
    assert_eq!(
        here.send(two).await.expect("a response").status,
        StatusCode::BAD_REQUEST,
        "duplicate Authorization headers are ambiguous to a proxy"
    );
    let list = reader.send(get("/v2/_catalog")).await.expect("a response");
    assert!(list.header("www-authenticate").contains("scope=\"registry:catalog:*\",error=\"insufficient_scope\""));
    let lister = cluster.at(0).with_authorization(bearer(&token_for_challenge(&here, &list, Some(&login)).await));
    lister.expect(get("/v2/_catalog"), StatusCode::OK).await.expect("a catalog-scoped token lists the catalog");
    // With too many scopes to fit in a header, the token covers only the first ones.
    let long = "x".repeat(190);
    let scopes: String = (0..60).map(|number| format!("&scope=repository:team/{long}{number}:pull,push")).collect();
    let response = here.send(get(format!("/token?{}", &scopes[1..])).header("authorization", &login)).await;
    let many = bearer(&response.expect("a response"));
    there.expect(get("/v2/").header("authorization", many), StatusCode::OK).await.expect("the token fits in a header");

    // The OAuth2 POST flow of containerd and BuildKit.
    let form = format!(
        "grant_type=password&service=x&client_id=containerd&username=ada&password={}&scope=repository%3Ateam%2Fapp%3Apull%2Cpush",
        PASSWORD.replace(' ', "+").replace(':', "%3A")
    );
    let request = HttpRequest::new(Method::POST, "/token").header("content-type", "application/x-www-form-urlencoded");
    let response = there.send(request.clone().payload(Payload::Literal(form.into()))).await.expect("a response");
    cluster.at(0).with_authorization(bearer(&response)).pull_image("team/app", "v2", &other).await.expect("pulled");
    let refresh = request.payload(Payload::Literal("grant_type=refresh_token&refresh_token=x".into()));
    let refused = there.send(refresh).await.expect("a response");
    assert_eq!(refused.status, StatusCode::BAD_REQUEST, "a 400 makes these clients fall back to GET");

    // An anonymous token has only the permissions granted to `*`.
    let refused = here.send(pull).await.expect("a response");
    let anonymous = bearer(&token_for_challenge(&here, &refused, None).await);
    let anonymous = cluster.at(1).with_authorization(&anonymous);
    anonymous.expect(get("/v2/team/app/manifests/v1"), StatusCode::UNAUTHORIZED).await.expect("refused");
}

/// Knowing an upload URL or a digest gives no access, even to another user who may push to the repository.
async fn check_upload_and_mount_isolation(cluster: &Cluster, image: &Image, ben: &str, owner: &str) {
    let ada = cluster.round_robin().with_authorization(basic("ada", PASSWORD));
    let ben = cluster.round_robin().with_authorization(ben);
    let location = ada.start_upload("team/app").await.expect("an upload");
    let finish = with_digest(&location, &Blob::Literal("".into()).digest());
    for method in [Method::GET, Method::PATCH, Method::PUT, Method::DELETE] {
        let response = ben.send(HttpRequest::new(method.clone(), &finish)).await.expect("a response");
        assert_eq!(
            (response.status, response.code()),
            (StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN".to_owned()),
            "{method}"
        );
    }
    let small = Blob::Literal("of ada".into());
    let payload = Payload::Literal("of ada".into());
    ada.finish_upload(&location, &small.digest(), payload)
        .await
        .expect("the owner finishes the upload in another region");

    let secret = Blob::Literal("hidden content".into());
    cluster.at(0).with_authorization(owner).push_blob("hidden/app", &secret).await.expect("pushed");
    let blob = image.blobs[0].digest();
    // A token for one repository cannot mount from another, with or without `from`.
    let start_upload = HttpRequest::new(Method::POST, "/v2/team/mounted/blobs/uploads/");
    let refused = cluster.at(0).send(start_upload).await.expect("a response");
    let narrow = bearer(&token_for_challenge(&cluster.at(0), &refused, Some(&basic("ada", PASSWORD))).await);
    for query in [format!("?mount={blob}"), format!("?mount={blob}&from=public/app")] {
        let request = || HttpRequest::new(Method::POST, format!("/v2/team/mounted/blobs/uploads/{query}"));
        let response = cluster.at(1).with_authorization(&narrow).send(request()).await.expect("a response");
        assert_eq!(response.status, StatusCode::UNAUTHORIZED, "{query}");
        let both = bearer(&token_for_challenge(&cluster.at(0), &response, Some(&basic("ada", PASSWORD))).await);
        cluster
            .at(1)
            .with_authorization(&both)
            .expect(request(), StatusCode::CREATED)
            .await
            .expect("with a token for both");
    }
    for (query, expected) in [
        (format!("?mount={blob}&from=hidden/app"), StatusCode::ACCEPTED),
        (format!("?mount={blob}&from=hidden/none"), StatusCode::ACCEPTED),
        (format!("?mount={blob}&from=public/app"), StatusCode::CREATED),
        (format!("?mount={blob}"), StatusCode::CREATED),
        (format!("?mount={}", secret.digest()), StatusCode::ACCEPTED),
    ] {
        let request = HttpRequest::new(Method::POST, format!("/v2/team/mounted/blobs/uploads/{query}"));
        ada.expect(request, expected).await.expect(&query);
    }
}

/// Revoking a permission takes effect in every region, including for tokens already issued.
async fn check_revocation(cluster: &Cluster, image: &Image) {
    let login = basic("ada", PASSWORD);
    let pull = get("/v2/team/app/manifests/v1");
    let refused = cluster.at(0).send(pull.clone()).await.expect("a response");
    let token = bearer(&token_for_challenge(&cluster.at(0), &refused, Some(&login)).await);
    let there = cluster.at(1).with_authorization(&token);
    there.expect(pull.clone(), StatusCode::OK).await.expect("ada may pull");
    let until = async |description: &str, status: StatusCode| {
        let started = Instant::now();
        wait::until(description, WAIT_TIMEOUT, || async {
            let response = there.send(pull.clone()).await.expect("a response");
            if response.status == status { Ok(()) } else { Err(format!("{} {}", response.status, response.text())) }
        })
        .await;
        println!("{description}: {} ms after the command", started.elapsed().as_millis());
    };
    cli(cluster, &["revoke", "@dev", "team"]);
    until("the revocation to reach the other region", StatusCode::FORBIDDEN).await;
    cli(cluster, &["grant", "@dev", "push", "team"]);
    until("the restored grant to reach the other region", StatusCode::OK).await;
    cli(cluster, &["user", "passwd", "ada", "--password-stdin"]);
    until("tokens issued for the old password to be rejected", StatusCode::UNAUTHORIZED).await;
    cluster.at(1).with_authorization(&login).pull_image("team/app", "v1", image).await.expect("she logs in again");
    cli(cluster, &["user", "remove", "ada"]);
    let gone = cluster.at(1).with_authorization(&login);
    wait::until("the removed user's password to be rejected", WAIT_TIMEOUT, || async {
        let response = gone.send(pull.clone()).await.expect("a response");
        if response.status == StatusCode::UNAUTHORIZED { Ok(()) } else { Err(response.status.to_string()) }
    })
    .await;
}

/// The login rate limit also counts concurrent password guesses.
async fn check_concurrent_guesses_are_limited(cluster: &Cluster) {
    let guess = |name: String, number: u32| {
        let registry = cluster.at(1).with_authorization(basic(&name, &format!("guess {number}")));
        async move { registry.send(get("/v2/")).await.expect("a response").status.as_u16() }
    };
    let all = futures_util::future::join_all((0..60).map(|number| guess("eve".to_owned(), number))).await;
    let compared = all.iter().filter(|status| **status == 401).count();
    assert!(compared <= 10 && all.contains(&429), "{compared} guesses were verified: {all:?}");
}

/// Repeated wrong passwords are rate limited without affecting other accounts.
async fn check_login_rate_limit(cluster: &Cluster, owner: &str) {
    let mut refused = Vec::new();
    for number in 0..12u32 {
        let guess = cluster.at(0).with_authorization(basic("ben", &format!("guess {}", number.max(1))));
        refused.push(guess.send(get("/v2/")).await.expect("a response").status.as_u16());
    }
    // One password was sent twice, as by a client with outdated credentials. It counts as one guess.
    assert_eq!(refused[..11], [401; 11], "{refused:?}");
    assert_eq!(refused[11..], [429], "the last guess is rate limited");
    cluster
        .at(0)
        .with_authorization(owner)
        .expect(get("/v2/"), StatusCode::OK)
        .await
        .expect("other accounts are not rate limited");
}

/// The audit log records who did what, is replicated to every region, and is tamper-evident.
async fn check_audit_log(cluster: &Cluster, image: &Image, ada: &str) {
    let with_request_id = |request: HttpRequest| request.header("x-request-id", "asked-by-ada");
    let manifest = Payload::Literal(image.manifest.body.clone());
    let put = HttpRequest::new(Method::PUT, "/v2/team/app/manifests/audited").payload(manifest);
    let put = with_request_id(put.header("content-type", image.manifest.media_type));
    cluster.at(1).with_authorization(ada).expect(put, StatusCode::CREATED).await.expect("pushed");
    let lines = |arguments: &[&str]| -> Vec<serde_json::Value> {
        let output = cli(cluster, &[&["audit", "--json"], arguments].concat());
        output.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    };
    let pushed = lines(&["--actor", "ada", "--action", "manifest", "--target", "team/app", "--limit", "1"]);
    let record = pushed.first().expect("the push has an audit record");
    let output = ["actor", "action", "region", "address", "request"].map(|field| record[field].as_str().unwrap_or(""));
    assert_eq!(output, ["user:ada", "manifest.push", cluster.regions[1].name, "127.0.0.1", "asked-by-ada"]);
    assert_eq!(record["details"], serde_json::json!([["tags", "audited"]]));
    let granted = lines(&["--action", "grant", "--limit", "1000"]);
    assert!(granted.len() >= 4 && granted[0]["details"][0] == serde_json::json!(["to", "@dev"]), "{granted:?}");
    wait::until("failed logins to be audited", WAIT_TIMEOUT, || async {
        let failed = lines(&["--action", "login.failed"]);
        let audited = failed.iter().any(|record| record["details"].to_string().contains("owner@127.0.0.1*"));
        if audited { Ok(()) } else { Err(format!("{failed:?}")) }
    })
    .await;
    // Actions that change no state are audited too. A backup, for example, exposes all metadata.
    let file = cluster.regions[0].data().join("../backup-of-login");
    cli(cluster, &["backup", file.to_str().expect("text")]);
    cli(cluster, &["transfer-leader"]);
    let audited = lines(&["--limit", "2"]);
    let actions: Vec<&str> = audited.iter().filter_map(|record| record["action"].as_str()).collect();
    assert!(actions.contains(&"metadata.backup") && actions.contains(&"leader.transfer"), "{audited:?}");
    assert!(audited.iter().all(|record| record["actor"] != "operator"), "the records must name the actor: {audited:?}");
    // `--verify` checks that a previously saved hash is still part of the chain.
    let saved_hash = record["link"].as_str().expect("a link");
    let verification = cli(cluster, &["audit", "--verify", "--checkpoint", saved_hash]);
    assert!(verification.contains("no records are missing"), "{verification}");
    let other = run(cluster, &["audit", "--verify", "--checkpoint", &saved_hash.replace(char::is_numeric, "0")], "");
    assert_eq!(other.status.code(), Some(1), "an unknown hash must fail verification");
}

fn check_cli_exit_codes(cluster: &Cluster) {
    for (arguments, expected) in [
        (&["access", "explain", "ada", "team/app", "push"][..], 0),
        (&["access", "explain", "ada", "team/app", "delete"], 1),
        (&["access", "explain", "*", "public/app", "pull"], 0),
        (&["access", "explain", "*", "hidden/app", "pull"], 1),
        (&["whoami"], 0),
    ] {
        assert_eq!(run(cluster, arguments, "").status.code(), Some(expected), "{arguments:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn grants_are_enforced_in_every_region() {
    let mut cluster = Cluster::start(2, Options::default()).await;
    let image = Image::new(scale::seed("login"), &[60_000]);
    for repository in ["team/app", "public/app", "hidden/app"] {
        cluster.at(0).push_image(repository, "v1", &image).await.expect("authentication is not required yet");
    }
    cli(&cluster, &["user", "create", "ada", "--group", "dev", "--password-stdin"]);
    cli(&cluster, &["user", "create", "ben", "--group", "dev", "--password-stdin"]);
    cli(&cluster, &["user", "create", "eve", "--password-stdin"]);
    let owner = cli(&cluster, &["robot", "create", "owner", "--ttl", "1h"]);
    let releases = cli(&cluster, &["robot", "create", "releases"]);
    cli(&cluster, &["grant", "@dev", "push", "team"]);
    cli(&cluster, &["grant", "owner", "all", ""]);
    let robot_of_ada = cli(&cluster, &["robot", "create", "ada+ci"]);
    cli(&cluster, &["grant", "ada+ci", "all", ""]);
    cli(&cluster, &["grant", "releases", "push", "team/app", "--tags", "v*"]);
    cli(&cluster, &["grant", "*", "pull", "public", "--yes"]);
    cli(&cluster, &["access", "require-login"]);
    let again = run(&cluster, &["user", "create", "ada", "--password-stdin"], PASSWORD);
    assert_eq!(
        again.status.code(),
        Some(4),
        "a duplicate user must be rejected: {}",
        String::from_utf8_lossy(&again.stderr)
    );
    let short = run(&cluster, &["user", "create", "bob", "--password-stdin"], "secret\n");
    assert_eq!(short.status.code(), Some(2), "{}", String::from_utf8_lossy(&short.stderr));
    wait::until("the other region to require authentication", WAIT_TIMEOUT, || async {
        let status = cluster.at(1).send(get("/v2/")).await.expect("a response").status;
        if status == StatusCode::UNAUTHORIZED { Ok(()) } else { Err(status.to_string()) }
    })
    .await;

    let [ada, ben] = ["ada", "ben"].map(|name| basic(name, PASSWORD));
    let owner = basic("owner", &owner);
    let clients = test_clients(&cluster, &owner, &robot_of_ada).await;
    check_permission_matrix(&cluster, &image, &clients).await;
    check_hidden_equals_missing(&cluster, &image, &ada).await;
    check_token_flows(&cluster, &image).await;
    check_upload_and_mount_isolation(&cluster, &image, &ben, &owner).await;

    check_audit_log(&cluster, &image, &ada).await;

    let robot = cluster.round_robin().with_authorization(basic("releases", &releases));
    robot.push_image("team/app", "v3", &image).await.expect("a tag that matches the grant");
    let put = robot.put_manifest("team/app", "latest", &image.manifest).await;
    assert!(format!("{put:?}").contains("403"), "a tag outside the grant: {put:?}");
    let tags = cluster.at(1).with_authorization(&ada).tags("team/app").await.expect("a list");
    assert_eq!(tags, ["audited", "v1", "v2", "v3"]);
    let reason = cli(&cluster, &["access", "explain", "ada", "team/app"]);
    assert!(reason.contains("permissions of ada on team/app: pull, push") && reason.contains("@dev"), "{reason}");

    check_cli_exit_codes(&cluster);

    // Without quorum, existing users can still log in and pull, and anonymous clients get a challenge immediately.
    cluster.kill(1);
    let survivor = cluster.at(0);
    let refused = survivor.send(get("/v2/team/app/manifests/v1")).await.expect("a response");
    let token = bearer(&token_for_challenge(&survivor, &refused, Some(&ada)).await);
    cluster
        .at(0)
        .with_authorization(token)
        .pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT)
        .await
        .expect("pulled");
    cluster.restart(1);
    cluster.await_ready().await;

    check_revocation(&cluster, &image).await;
    check_login_rate_limit(&cluster, &owner).await;
    check_concurrent_guesses_are_limited(&cluster).await;
    for region in &cluster.regions {
        let log = std::fs::read_to_string(region.log()).expect("a log");
        for secret in [PASSWORD, &releases, owner.trim_start_matches("Basic "), ada.trim_start_matches("Basic ")] {
            assert!(!log.contains(secret), "a secret is in the log of {}", region.name);
        }
    }
    cluster.finish().await;
}

/// A region without quorum cannot learn of revocations, so it uses its cached permissions only for
/// `http.stale_permissions_max`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn cached_permissions_expire_without_quorum() {
    let mut cluster = Cluster::start(2, Options { login: true, ..Options::default().with_short_failover_wait() }).await;
    let image = Image::new(scale::seed("stale rights"), &[10_000]);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("pushed");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.kill(1);
    cluster.at(0).pull_image("team/app", "v1", &image).await.expect("local content is served without quorum");

    // The limit is shortened only now, so that the pull above does not race it.
    cluster.stop(0).await;
    cluster.configure(0, &[("http.stale_permissions_max", quoted("3s"))]);
    cluster.restart(0);
    cluster.restart(1);
    cluster.at(0).pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await.expect("pulled with quorum");
    cluster.await_ready().await;
    cluster.kill(1);
    wait::until("the cached permissions to expire", WAIT_TIMEOUT, || async {
        let response =
            cluster.at(0).send(get("/v2/team/app/manifests/v1")).await.map_err(|error| format!("{error:?}"))?;
        let is_expired = response.status == StatusCode::SERVICE_UNAVAILABLE
            && response.text().contains("without quorum for too long");
        if is_expired { Ok(()) } else { Err(format!("{} {}", response.status, response.text())) }
    })
    .await;
    let readiness = cluster.at(0).send(get("/readyz")).await.expect("a response");
    assert_eq!(readiness.status, StatusCode::SERVICE_UNAVAILABLE, "{}", readiness.text());
    // A restart does not reset the age of the permissions.
    cluster.stop(0).await;
    cluster.restart(0);
    for path in ["/v2/team/app/manifests/v1", "/token"] {
        wait::until("the restarted region to reject requests", WAIT_TIMEOUT, || async {
            let response = cluster.at(0).send(get(path)).await.map_err(|error| format!("{error:?}"))?;
            assert_ne!(response.status, StatusCode::OK, "{path}");
            if response.text().contains("without quorum for too long") { Ok(()) } else { Err(response.text()) }
        })
        .await;
    }
    cluster.restart(1);
    cluster
        .at(0)
        .pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT)
        .await
        .expect("pulls resume with quorum");
    cluster.finish().await;
}
