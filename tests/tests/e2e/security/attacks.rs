//! Attacks known from other registries, run against a single region with the `init` defaults: authentication is
//! required and no accounts exist.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use http::{Method, StatusCode};
use tests::api::{PASSWORD, comparable_response};
use tests::client::{HttpRequest, HttpResponse, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Blob, Image, Manifest};
use tests::metrics::metric;
use tests::registry::{Registry, with_digest};
use tests::{binaries, heap, scale, wait};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::access::access_control::{basic, cli, get, run, token};

/// Initializes a region that trusts `X-Forwarded-For` from loopback. Also returns the warnings printed by `init`.
async fn start_with_defaults(extra: &[(&'static str, &str)]) -> (Cluster, String) {
    start_with_options(extra, Options::default()).await
}

async fn start_with_options(extra: &[(&'static str, &str)], options: Options) -> (Cluster, String) {
    let settings = [&[("http.trusted_proxies", r#"["127.0.0.0/8"]"#)], extra].concat();
    let settings = settings.into_iter().map(|(key, value)| (key, value.to_owned())).collect();
    let mut cluster = Cluster::uninitialized(1, Options { settings, ..options }).await;
    cluster.restart(0);
    let region = &cluster.regions[0];
    wait::until("the node to listen", WAIT_TIMEOUT, || region.status()).await;
    let init = ["init", "--node", &region.peer.to_string(), "--region", region.name];
    let output = binaries::cli().args(init).output().expect("cluster-cli runs");
    let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{warnings}");
    cluster.await_pushable(region).await;
    let (registry, endpoint) = (cluster.at(0), || region.endpoint());
    wait::until("the token endpoint and the admin socket", WAIT_TIMEOUT, || async {
        registry.expect(get("/token"), StatusCode::OK).await.map_err(|error| format!("{error:?}"))?;
        if endpoint().starts_with("unix:") { Ok(()) } else { Err(endpoint()) }
    })
    .await;
    (cluster, warnings)
}

/// Creates a robot with all permissions and returns its `Authorization` value.
fn create_owner(cluster: &Cluster) -> String {
    let secret = cli(cluster, &["robot", "create", "owner"]);
    cli(cluster, &["grant", "owner", "all", ""]);
    basic("owner", &secret)
}

/// Creates a user who may push under `team` and returns her `Authorization` value.
fn create_ada(cluster: &Cluster) -> String {
    cli(cluster, &["user", "create", "ada", "--group", "dev", "--password-stdin"]);
    cli(cluster, &["grant", "@dev", "push", "team"]);
    basic("ada", PASSWORD)
}

async fn status(cluster: &Cluster, login: &str, request: HttpRequest) -> u16 {
    cluster.at(0).with_authorization(login).send(request).await.expect("a response").status.as_u16()
}

fn get_from(address: &str, path: &str) -> HttpRequest {
    get(path).header("x-forwarded-for", address)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn new_cluster_denies_access_and_hides_account_names() {
    let (cluster, warnings) = start_with_defaults(&[]).await;
    assert!(warnings.contains("stored unencrypted") && warnings.contains("peer.seal_key_file"), "{warnings}");
    let access: serde_json::Value = serde_json::from_str(&cli(&cluster, &["access", "show", "--json"])).expect("JSON");
    assert_eq!((&access["principals"], &access["grants"]), (&serde_json::json!([]), &serde_json::json!([])));
    let anonymous = cluster.at(0);
    anonymous.expect(get("/v2/"), StatusCode::UNAUTHORIZED).await.expect("authentication is required");
    for (name, secret) in [("admin", "admin"), ("admin", ""), ("", "admin"), ("owner", "owner")] {
        assert_eq!(status(&cluster, &basic(name, secret), get("/token")).await, 401, "{name}:{secret}");
    }
    let without_account = token(&anonymous, Some(&basic("", "")), &["repository:app:pull"]).await;
    assert!([401, 403].contains(&status(&cluster, &without_account, get("/v2/app/tags/list")).await));
    anonymous.expect(get("/metrics"), StatusCode::NOT_FOUND).await.expect("the registry port serves no metrics");
    metric(&cluster.regions[0], "longshore_quorum_heard").await.expect("the metrics port serves metrics");

    // A user, a robot and an unknown name get identical responses, even once rate limited.
    create_ada(&cluster);
    create_owner(&cluster);
    for (number, path) in ["/token", "/v2/", "/account"].iter().cycle().take(13).enumerate() {
        let guess = async |name| {
            comparable_response(
                &cluster.at(0).with_authorization(basic(name, &format!("guess {number}"))),
                get_from("192.0.2.1", path),
            )
            .await
        };
        let unknown = guess("nobody").await;
        assert_eq!(unknown.0, if number < 10 { 401 } else { 429 });
        assert_eq!([guess("ada").await, guess("owner").await], [unknown.clone(), unknown], "{path}");
    }
    cluster.finish().await;
}

/// Alternative encodings of `hidden/app`, and path traversals to it from `team`.
fn hidden_name_variants() -> Vec<String> {
    let prefixes =
        ["", "team/../", "team%2F..%2F", "team/%2e%2e/", "team/..%2f", "team//../", "team/./../", "team%00/../"];
    let names =
        ["hidden/app", "hidden%2Fapp", "%68idden/app", "hidden//app", "Hidden/app", "hidden/app%00", "hidden%252Fapp"];
    let traversals =
        ["team/app/manifests/../../../hidden/app", "hidden/app/../../team/app", "hidden/app%3F/team", "team%ff"];
    let all = prefixes.iter().flat_map(|prefix| names.map(|name| format!("{prefix}{name}")));
    all.chain(traversals.map(str::to_owned)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hidden_repository_is_unreachable_by_encoding_or_digest() {
    let (cluster, _) = start_with_defaults(&[]).await;
    let (owner, ada) = (create_owner(&cluster), cluster.at(0).with_authorization(create_ada(&cluster)));
    let [hidden, visible] = [0, 1].map(|extra| Image::new(scale::seed("attacks") + extra, &[1000]));
    cluster.at(0).with_authorization(&owner).push_image("hidden/app", "secret", &hidden).await.expect("pushed");
    ada.push_image("team/app", "v1", &visible).await.expect("pushed");
    let layer = hidden.blobs[1].digest();
    for name in hidden_name_variants() {
        for rest in ["manifests/secret".to_owned(), format!("blobs/{layer}"), "tags/list".to_owned()] {
            let response = ada.send(get(format!("/v2/{name}/{rest}"))).await.expect("a response");
            assert!([400, 403, 404].contains(&response.status.as_u16()), "{name}/{rest}: {}", response.status);
        }
    }
    // Request the hidden digests through a repository that the user may read.
    for rest in [format!("blobs/{layer}"), format!("manifests/{}", hidden.manifest.digest)] {
        for method in [Method::GET, Method::HEAD] {
            ada.expect(HttpRequest::new(method, format!("/v2/team/app/{rest}")), StatusCode::NOT_FOUND)
                .await
                .expect(&rest);
        }
    }
    let put_hidden = put_request("team/app", &hidden.manifest).payload(Payload::Literal(hidden.manifest.body.clone()));
    assert_eq!(ada.send(put_hidden).await.expect("a response").code(), "MANIFEST_BLOB_UNKNOWN");

    // A push-scoped token cannot delete, even if its account can.
    let pusher = token(&cluster.at(0), Some(&owner), &["repository:hidden/app:pull,push"]).await;
    for rest in
        ["manifests/secret".to_owned(), format!("manifests/{}", hidden.manifest.digest), format!("blobs/{layer}")]
    {
        assert_eq!(
            status(&cluster, &pusher, HttpRequest::new(Method::DELETE, format!("/v2/hidden/app/{rest}"))).await,
            401
        );
    }
    assert_eq!(status(&cluster, &pusher, get("/token?scope=repository:hidden/app:delete")).await, 401);
    // Knowing an upload's URL does not give another account access to it.
    let location = ada.start_upload("team/app").await.expect("an upload");
    assert_eq!(status(&cluster, &owner, HttpRequest::new(Method::DELETE, location)).await, 404);
    cluster.finish().await;
}

fn put_request(repository: &str, manifest: &Manifest) -> HttpRequest {
    HttpRequest::new(Method::PUT, format!("/v2/{repository}/manifests/moved"))
        .header("content-type", manifest.media_type)
}

/// Sends the first body byte, waits until the server has authorized the request and read that byte, runs `meanwhile`,
/// and sends the rest.
async fn send_with_pause(
    cluster: &Cluster,
    registry: &Registry,
    request: HttpRequest,
    body: Bytes,
    meanwhile: impl FnOnce(),
) -> HttpResponse {
    let received = || metric(&cluster.regions[0], "longshore_http_received_bytes_total");
    let (before, (send, rest)) = (received().await.expect("metrics"), tokio::sync::oneshot::channel());
    let pieces = stream::iter([body.slice(..1)]).chain(stream::once(async { rest.await.expect("the rest") }));
    let sending = async { registry.open_stream(request, pieces).await?.read_all().await };
    let interruption = async {
        wait::until("the server to read the first byte", WAIT_TIMEOUT, || async {
            if received().await? > before { Ok(()) } else { Err("no bytes received".to_owned()) }
        })
        .await;
        meanwhile();
        send.send(body.slice(1..)).expect("the request is still open");
    };
    tokio::join!(sending, interruption).0.expect("a response")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn secret_rotation_rejects_in_flight_manifest() {
    let (cluster, _) = start_with_defaults(&[]).await;
    let (attacker, manifest) =
        (cluster.at(0).with_authorization(create_owner(&cluster)), Manifest::padded_index(1, 100));
    let put = || put_request("team/app", &manifest);
    assert_eq!(send_with_pause(&cluster, &attacker, put(), manifest.body.clone(), || {}).await.status, 201);
    let renew = || drop(cli(&cluster, &["robot", "renew", "owner"]));
    let response = send_with_pause(&cluster, &attacker, put(), manifest.body.clone(), renew).await;
    assert_eq!(response.status, 403, "{}", response.text());
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn secret_rotation_rejects_in_flight_blob() {
    let (cluster, _) = start_with_defaults(&[]).await;
    let (mut login, body) = (create_owner(&cluster), Bytes::from_static(b"of a thief"));
    let digest = Blob::Literal(body.clone()).digest();
    for method in [Method::PUT, Method::POST] {
        let attacker = cluster.at(0).with_authorization(&login);
        let location = attacker.start_upload("team/app").await.expect("an upload");
        let path = if method == Method::PUT { &location } else { "/v2/team/app/blobs/uploads/" };
        let request =
            HttpRequest::new(method, with_digest(path, &digest)).header("content-length", body.len().to_string());
        let renew = || login = basic("owner", &cli(&cluster, &["robot", "renew", "owner"]));
        let response = send_with_pause(&cluster, &attacker, request, body.clone(), renew).await;
        assert!(response.status == 400 && response.code() == "BLOB_UPLOAD_INVALID", "{}", response.text());
        assert_eq!(status(&cluster, &login, get(format!("/v2/team/app/blobs/{digest}"))).await, 404);
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn revoked_access_stays_revoked() {
    let (cluster, _) = start_with_defaults(&[]).await;
    let (owner, ada) = (create_owner(&cluster), create_ada(&cluster));
    cluster
        .at(0)
        .with_authorization(&owner)
        .put_manifest("team/app", "v1", &Manifest::padded_index(1, 100))
        .await
        .expect("pushed");
    let pull = async |login: &str| status(&cluster, login, get("/v2/team/app/manifests/v1")).await;
    let ada_token = token(&cluster.at(0), Some(&ada), &["repository:team/app:pull"]).await;
    for (arguments, expected) in [
        (&["user", "groups", "ada"][..], 403),
        (&["group", "add", "dev", "ada"], 200),
        (&["group", "add", "other", "ada"], 200),
        (&["group", "remove", "dev", "ada"], 403),
        (&["user", "groups", "ada", "dev"], 200),
    ] {
        cli(&cluster, arguments);
        assert_eq!([pull(&ada).await, pull(&ada_token).await], [expected; 2], "{arguments:?}");
    }
    assert_eq!(cli(&cluster, &["group", "list", "--json"]).replace(char::is_whitespace, ""), r#"{"dev":["ada"]}"#);

    // A list request that waits for a later revision is authorized against that revision.
    // It is too far ahead for the ticks of the log to reach it before the revocation.
    let next = cluster.regions[0].status().await.expect("a response").applied + 30;
    let reader = cluster.at(0).with_authorization(&ada);
    let waiting = |path| reader.send(get(path).header("longshore-min-revision", next.to_string()));
    let revoking = async {
        let waiters = || metric(&cluster.regions[0], r#"longshore_http_places_taken{pool="waiters"}"#);
        // On a slow machine the requests may already have timed out.
        wait::try_until(Duration::from_secs(5), || async {
            (waiters().await? > 1).then_some(()).ok_or_else(String::new)
        })
        .await
        .ok();
        let mut admin = cluster.regions[0].admin().await.expect("the admin API is reachable");
        while admin.grant("team", "@dev", false).await.expect("the grant is revoked") < next {}
    };
    let (listed, tags, ()) = tokio::join!(waiting("/v2/_catalog"), waiting("/v2/team/app/tags/list"), revoking);
    let tags = tags.expect("a response");
    assert!(!tags.status.is_success(), "{}", tags.text());
    let listed = listed.expect("a response").text();
    assert!(!listed.contains("team/app"), "{listed}");

    // Changing a secret invalidates the old secret and the tokens issued for it.
    let owner_token = token(&cluster.at(0), Some(&owner), &["repository:team/app:pull"]).await;
    assert!(run(&cluster, &["user", "passwd", "ada", "--password-stdin"], "another password").status.success());
    let renewed = basic("owner", &cli(&cluster, &["robot", "renew", "owner"]));
    assert_eq!([pull(&ada).await, pull(&ada_token).await, pull(&owner).await, pull(&owner_token).await], [401; 4]);
    assert_eq!([pull(&basic("ada", "another password")).await, pull(&renewed).await], [403, 200]);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn secrets_do_not_leak_into_logs_or_output() {
    let (cluster, _) = start_with_defaults(&[("log.access", "true"), ("log.level", "\"debug\"")]).await;
    let (region, ada, robot) = (&cluster.regions[0], create_ada(&cluster), cli(&cluster, &["robot", "create", "ci"]));
    let ada_token = token(&cluster.at(0), Some(&ada), &["repository:team/app:pull,push"]).await;
    let upload = cluster.at(0).with_authorization(&ada_token).start_upload("team/app").await.expect("an upload");
    let socket = region.data().join("admin.sock");
    let recovered =
        binaries::cli().args(["recover-admin", "grace", "--socket"]).arg(socket).output().expect("the process runs");
    let enrollment_token = String::from_utf8_lossy(&recovered.stdout).trim().to_owned();
    let join = cli(&cluster, &["token", "create", "--join"]);
    let form = Payload::Literal(format!("grant_type=password&username=ci&password={robot}").into());
    let mut outputs = Vec::new();
    for (login, request) in [
        (basic("ci", &robot), get("/v2/team/app/tags/list")),
        (basic("ada", "nearly her password"), get("/token")),
        (basic("typed-in-place-of-a-name", ""), get("/v2/")),
        (ada_token.clone(), get(&upload)),
        (ada_token.clone(), get("/token")),
        (String::new(), HttpRequest::new(Method::POST, "/token").payload(form)),
    ] {
        let response = cluster.at(0).with_authorization(login).send(request).await.expect("a response");
        outputs.extend((!response.status.is_success()).then(|| response.text()));
    }
    for command in ["audit --limit 1000", "status --json", "access show --json", "token list --json"] {
        outputs.push(cli(&cluster, &command.split(' ').collect::<Vec<_>>()));
    }
    let audit_log = cli(&cluster, &["audit", "--actor", "local", "--action", "invitation"]);
    assert!(
        audit_log.contains("grace") && audit_log.contains("own"),
        "the audit log does not record recover-admin: {audit_log}"
    );
    outputs.push(Registry::at(region.operator.to_string()).send(get("/metrics")).await.expect("metrics").text());
    let log = wait::until("both token requests to be logged with their user", WAIT_TIMEOUT, || async {
        let log = std::fs::read_to_string(region.log()).expect("a log");
        let lines = || log.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let fetched = |user| lines().any(|line| line["user"] == user && line["path"].to_string().contains("/token"));
        if fetched("ada") && fetched("ci") { Ok(log) } else { Err("not logged yet".to_owned()) }
    });
    outputs.push(log.await);
    let last = |text: &str| text.rsplit([' ', '.']).next().unwrap_or_default().to_owned();
    let end = |text: &str| text[text.len() - 24..].to_owned();
    let typed = [PASSWORD, "nearly her password", "typed-in-place-of-a-name", "$argon2id"].map(str::to_owned);
    for secret in typed.into_iter().chain([
        last(&ada),
        last(&ada_token),
        last(&upload),
        robot,
        end(&join),
        end(&enrollment_token),
    ]) {
        assert!(outputs.iter().all(|text| !text.contains(&secret)), "secret leaked: {secret}");
    }
    cluster.finish().await;
}

/// Requests tokens on 16 connections for `duration` and returns the rate.
async fn tokens_per_second(cluster: &Cluster, login: &str, duration: Duration) -> f64 {
    let started = Instant::now();
    let client = async |_| {
        let (registry, mut issued) = (cluster.at(0).with_authorization(login), 0_u32);
        while issued == 0 || started.elapsed() < duration {
            registry.expect(get("/token?scope=repository:team/app:pull,push"), StatusCode::OK).await.expect("a token");
            issued += 1;
        }
        issued
    };
    f64::from(join_all((0..16).map(client)).await.iter().sum::<u32>()) / started.elapsed().as_secs_f64()
}

/// To measure: `LONGSHORE_TEST_SCALE=100 cargo test --release --test e2e login_flood -- --ignored --nocapture`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn login_flood_uses_bounded_memory_and_admits_valid_logins() {
    const MIB: u64 = 1024 * 1024;
    let (cluster, _) = start_with_options(&[], Options { counts_heap: true, ..Options::default() }).await;
    let (process, robot, ada) = (cluster.regions[0].process(), create_owner(&cluster), create_ada(&cluster));
    cli(&cluster, &["user", "create", "ben", "--password-stdin"]);
    let idle = heap::usage(process).await.bytes;
    let statuses = join_all((0..64).map(|_| status(&cluster, &ada, get("/token")))).await;
    assert_eq!(statuses, [200; 64], "concurrent first logins of one user, as in a multi-layer pull");
    for (account_kind, login) in [("a robot", &robot), ("a user", &ada)] {
        let rate = tokens_per_second(&cluster, login, Duration::from_millis(scale::scaled(200, 5000))).await;
        println!("{rate:.0} tokens/s for {account_kind}");
    }

    // Each guess uses a different address to avoid the per-client rate limit. Every second guess targets ben.
    let _earlier_peak = heap::usage(process).await;
    let (started, guesses, all) = (Instant::now(), Cell::new(0_u64), scale::scaled(60, 2000));
    let flooding = async |_| {
        while guesses.get() < all {
            let number = guesses.replace(guesses.get() + 1);
            let name = if number.is_multiple_of(2) { "ben".to_owned() } else { format!("invented-{number}") };
            let request = get_from(&format!("10.0.{}.{}", number / 256, number % 256), "/token");
            assert!([401, 429].contains(&status(&cluster, &basic(&name, &format!("guess {number}")), request).await));
        }
    };
    let valid_logins = async {
        let mut latencies = Vec::new();
        // Ben's first login queues for password hashing. Ada's credentials are already cached.
        for login in std::iter::once(&basic("ben", PASSWORD)).chain([&ada, &robot].into_iter().cycle()) {
            let login_started = Instant::now();
            assert_eq!(status(&cluster, login, get_from("192.0.2.1", "/token")).await, 200);
            latencies.push(login_started.elapsed());
            if guesses.get() == all && latencies.len() > 2 {
                break;
            }
            wait::retry_pause().await;
        }
        latencies
    };
    let (_, latencies) = tokio::join!(join_all((0..scale::scaled(20, 100)).map(flooding)), valid_logins);
    let above = heap::usage(process).await.peak_bytes.saturating_sub(idle) / MIB;
    let slowest = latencies[1..].iter().max().expect("some");
    println!("{all} guesses in {:.1?}: at most {above} MiB above idle", started.elapsed());
    println!(
        "during the flood, a first login took {:.1?} and the slowest of {} repeat logins took {slowest:.1?}",
        latencies[0],
        latencies.len() - 1
    );
    assert!(above * MIB < 4 * 19 * MIB + scale::ABOVE_IDLE_BYTES_MAX, "{above} MiB");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn anonymous_slow_requests_do_not_block_other_clients() {
    let limits =
        [("http.connections_max", "48"), ("http.pulls_max", "8"), ("http.pushes_max", "8"), ("http.waiters_max", "8")];
    let (cluster, _) = start_with_defaults(&limits).await;
    let (ada, anonymous) = (create_ada(&cluster), token(&cluster.at(0), None, &["registry:catalog:*"]).await);
    let events = format!("authorization: {anonymous}\r\naccept: text/event-stream");
    let body = "content-length: 100\r\nexpect: 100-continue";
    let mut held = Vec::new();
    for (request, headers, admitted) in
        [("GET /v2/_events", &*events, 1), ("POST /token", body, 16), ("PUT /account/grants", body, 16)]
    {
        for number in 0..16 {
            let mut stream = TcpStream::connect(cluster.regions[0].http).await.expect("connected");
            let head = format!(
                "{request} HTTP/1.1\r\nhost: a\r\nx-forwarded-for: 192.0.2.{}\r\n{headers}\r\n\r\n",
                number % 2
            );
            stream.write_all(head.as_bytes()).await.expect("sent");
            let mut line = [0; b"HTTP/1.1 200".len()];
            tokio::time::timeout(WAIT_TIMEOUT, stream.read_exact(&mut line)).await.expect("in time").expect("a status");
            assert_eq!(line.ends_with(b"429"), number >= admitted, "{request} {number}");
            held.push(stream);
        }
    }
    let permits_in_use = async |pool| {
        metric(&cluster.regions[0], &format!(r#"longshore_http_places_taken{{pool="{pool}"}}"#)).await.expect("a gauge")
    };
    assert_eq!(
        [permits_in_use("pushes").await, permits_in_use("waiters").await, permits_in_use("events").await],
        [0; 3]
    );
    assert!(permits_in_use("unauthenticated").await <= 24);

    assert_eq!(status(&cluster, &ada, get_from("192.0.2.1", "/token")).await, 200, "login from a flooding address");
    let (registry, image) = (cluster.at(0).with_authorization(&ada), Image::new(scale::seed("anonymous"), &[1000]));
    registry.push_image("team/app", "v1", &image).await.expect("pushed");
    registry.pull_image("team/app", "v1", &image).await.expect("pulled");
    assert_eq!(status(&cluster, &ada, get("/v2/_events")).await, 200);
    drop(held);
    cluster.finish().await;
}
