//! OIDC login: CI jobs authenticate as robots with ID tokens, and operators log in through an identity provider.

use std::path::Path;

use futures_util::future::join_all;
use http::{Method, StatusCode};
use serde_json::json;
use tests::client::{self, HttpRequest, HttpResponse, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::issuer::profile::{PROVIDERS, Profile, STANDARD, documented_flags, workloads};
use tests::issuer::{CLIENT_SECRET, Issuer, directory_groups, now};
use tests::operator::Operator;
use tests::tripwire::Tripwire;
use tests::{binaries, certificate, scale, wait};

fn cli(cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = binaries::cli();
    let output = command.args(arguments).args(["--endpoint", &cluster.regions[0].endpoint()]).output();
    let output = output.expect("cluster-cli runs");
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn ci_job_logs_in_only_with_matching_id_token() {
    let folder = tempfile::tempdir().expect("a folder");
    let (issuer, certificate) = Issuer::start(folder.path()).await;
    let settings = vec![("http.issuer_ca_file", format!("{:?}", certificate.display().to_string()))];
    let cluster = Cluster::start(2, Options { settings, ..Options::default() }).await;
    let create = |name: &str, extra: &[&str]| {
        let claims = ["--claim", "repository=example/app", "--claim", "ref=refs/heads/main"];
        let output = cli(&cluster, &[&["robot", "create", name, "--issuer", &issuer.url], &claims[..], extra].concat());
        let audience =
            output.lines().find_map(|line| line.strip_prefix("the required token audience is ")).expect("an audience");
        audience.to_owned()
    };
    let audience = create("ci-app", &[]);
    assert_eq!(create("ci-other", &["--audience", "registry.example.com"]), "registry.example.com");
    cli(&cluster, &["grant", "ci-app", "push", "team"]);
    cli(&cluster, &["access", "require-login"]);
    let good = login("ci-app", &issuer.sign(&issuer.claims(&audience), "one"));
    wait::until("the other region to accept the token", WAIT_TIMEOUT, || async {
        let response = cluster
            .at(1)
            .with_authorization(&good)
            .send(HttpRequest::new(Method::GET, "/v2/"))
            .await
            .expect("a response");
        if response.status == StatusCode::OK { Ok(()) } else { Err(response.text()) }
    })
    .await;
    let image = Image::new(scale::seed("issuer"), &[50_000]);
    cluster
        .round_robin()
        .with_authorization(&good)
        .push_image("team/app", "v1", &image)
        .await
        .expect("the job has the robot's grants");

    check_wrong_tokens_are_rejected(&cluster, &issuer, &audience).await;

    // Unknown key ids must not cause repeated JWKS fetches.
    let requests_before = issuer.jwks_requests();
    for number in 0..20 {
        let token = issuer.sign(&issuer.claims(&audience), &format!("key {number}"));
        let response =
            cluster.at(1).with_authorization(login("ci-app", &token)).send(HttpRequest::new(Method::GET, "/v2/")).await;
        assert!([401, 429].contains(&response.expect("a response").status.as_u16()));
    }
    assert!(
        issuer.jwks_requests() <= requests_before + 1,
        "{} additional requests to the issuer",
        issuer.jwks_requests() - requests_before
    );

    // Cached keys keep logins working while the issuer is down.
    let later = login("ci-app", &issuer.sign(&issuer.claims(&audience), "one"));
    drop(issuer);
    cluster
        .at(1)
        .with_authorization(&later)
        .pull_image("team/app", "v1", &image)
        .await
        .expect("the issuer's keys are cached");
    cli(&cluster, &["robot", "remove", "ci-app"]);
    wait::until("the other region to reject the removed robot", WAIT_TIMEOUT, || async {
        let response = cluster
            .at(1)
            .with_authorization(&later)
            .send(HttpRequest::new(Method::GET, "/v2/"))
            .await
            .expect("a response");
        if response.status == StatusCode::OK { Err("the robot still has access".to_owned()) } else { Ok(()) }
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn operator_logs_in_through_an_identity_provider() {
    let folder = tempfile::tempdir().expect("a folder");
    let (issuer, certificate) = Issuer::start(folder.path()).await;
    let settings = vec![("http.issuer_ca_file", format!("{:?}", certificate.display().to_string()))];
    let cluster = Cluster::start(2, Options { settings, ..Options::default() }).await;
    let [here, there] = [0, 1].map(|region: usize| cluster.regions[region].peer.to_string());
    // Runs the CLI with a fresh home directory, as on Ada's own machine.
    let ada = async |arguments: &[&str]| {
        let mut command = tokio::process::Command::from(binaries::cli());
        command.env("LONGSHORE_HOME", folder.path().join("ada")).env("SSL_CERT_FILE", &certificate);
        let output = command
            .env("LONGSHORE_OIDC_CLIENT_SECRET", CLIENT_SECRET)
            .args(arguments)
            .output()
            .await
            .expect("cluster-cli runs");
        let printed =
            [output.stdout, output.stderr].map(|printed| String::from_utf8_lossy(&printed).into_owned()).concat();
        if output.status.success() { Ok(printed) } else { Err(printed) }
    };
    let bind_role = |role: &str| {
        let login = ["--issuer", &issuer.url, "--client-id", "longshore", "--claim", "email=ada@example.com"];
        cli(&cluster, &[&["operator", "bind", "ada", "--role", role], &login[..]].concat()).trim().to_owned()
    };
    let login_token = bind_role("operate");
    issuer.approve_as(Some(json!({ "email": "eve@example.com" })));
    let printed = ada(&["login", &here, &login_token]).await.expect_err("a different user approved the login");
    assert!(printed.contains("WDJB-MJHT") && printed.contains("does not match an OIDC role binding"), "{printed}");
    // Ada approves the login only after the CLI has polled once.
    issuer.approve_as(None);
    let login = ["login", &here, &login_token];
    let approval = async {
        let has_polled = || async { (issuer.pending_polls() > 0).then_some(()).ok_or_else(String::new) };
        wait::until("the CLI to poll the pending login", WAIT_TIMEOUT, has_polled).await;
        issuer.approve_as(Some(json!({ "email": "ada@example.com" })));
    };
    let printed = tokio::join!(ada(&login), approval).0.expect("the login succeeds");
    assert!(
        printed.contains("logged in as ada") && printed.contains("role: operate") && printed.contains("12 h"),
        "{printed}"
    );
    wait::until("the other region to accept ada", WAIT_TIMEOUT, || async {
        ada(&["cordon", cluster.regions[1].name, "--endpoint", &there]).await
    })
    .await;
    let printed =
        ada(&["operator", "remove", "ada", "--endpoint", &there]).await.expect_err("ada lacks the `own` role");
    assert!(printed.contains("own"), "{printed}");
    ada(&["login", &there]).await.expect("the CLI remembers the OIDC settings");
    // A new role binding revokes her session, and she must log in with the new token.
    let login_token = bind_role("view");
    wait::until("ada's session to be revoked", WAIT_TIMEOUT, || async {
        ada(&["status", "--endpoint", &there]).await.map_or(Ok(()), |_| Err("the session is still valid".to_owned()))
    })
    .await;
    let printed = ada(&["login", &there]).await.expect_err("the old token is rejected");
    assert!(printed.contains("does not match an OIDC role binding"), "{printed}");
    let printed = ada(&["login", &there, &login_token]).await.expect("the new token is accepted");
    assert!(printed.contains("role: view"), "{printed}");
    let operators = cli(&cluster, &["operator", "list"]);
    assert!(operators.contains(&issuer.url), "{operators}");
    cli(&cluster, &["operator", "remove", "ada"]);
    let printed = ada(&["login", &here]).await.expect_err("the operator was removed");
    assert!(printed.contains("does not match an OIDC role binding"), "{printed}");
    let audited = cli(&cluster, &["audit", "--target", "ada"]);
    for action in ["operator.appoint", "operator.login", "operator.remove"] {
        assert!(audited.contains(action), "{action} is missing in {audited}");
    }
    cluster.finish().await;
}

fn create_robot(cluster: &Cluster, name: &str, issuer: &Issuer) {
    cli(cluster, &["robot", "create", name, "--issuer", &issuer.url, "--claim", "sub=job", "--audience", "registry"]);
}

/// The token request of `docker login`.
async fn docker_login(cluster: &Cluster, name: &str, password: &str) -> HttpResponse {
    let request = HttpRequest::new(Method::GET, "/token?client_id=docker&offline_token=true");
    let request = request.header("authorization", client::basic(&format!("{name}:{password}")));
    cluster.at(0).send(request).await.expect("a response")
}

/// A field of a successful token response.
fn field(response: &HttpResponse, name: &str) -> Option<String> {
    assert_eq!(response.status, StatusCode::OK, "{}", response.text());
    serde_json::from_slice::<serde_json::Value>(&response.body).expect("JSON")[name].as_str().map(str::to_owned)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn refresh_token_replaces_the_id_token_until_the_robot_is_removed() {
    let folder = tempfile::tempdir().expect("a folder");
    let (issuer, certificate) = Issuer::start(folder.path()).await;
    let settings = vec![("http.issuer_ca_file", format!("{:?}", certificate.display().to_string()))];
    let cluster = Cluster::start(2, Options { settings, ..Options::default() }).await;
    create_robot(&cluster, "ci", &issuer);
    cli(&cluster, &["grant", "ci", "push", "team"]);
    cli(&cluster, &["access", "require-login"]);
    let mut claims = issuer.claims("registry");
    let token = field(&docker_login(&cluster, "ci", &issuer.sign(&claims, "one")).await, "refresh_token")
        .expect("a refresh token");
    let refresh = async |region| {
        let form = format!("grant_type=refresh_token&refresh_token={token}&scope=repository:team/app:pull,push");
        let form = Payload::Literal((form + "&access_type=offline&password=x").into());
        cluster.at(region).send(HttpRequest::new(Method::POST, "/token").payload(form)).await.expect("a response")
    };
    let response = refresh(1).await;
    let bearer = format!("Bearer {}", field(&response, "access_token").expect("an access token"));
    let image = Image::new(scale::seed("refresh"), &[1000]);
    cluster.at(0).with_authorization(bearer).push_image("team/app", "v1", &image).await.expect("pushed");

    let secret = cli(&cluster, &["robot", "create", "other"]);
    for response in
        [response, docker_login(&cluster, "", &token).await, docker_login(&cluster, "other", secret.trim()).await]
    {
        assert_eq!(field(&response, "refresh_token"), None, "only an ID token is exchanged for a refresh token");
    }

    (claims["exp"], claims["sub"]) = (json!(now() - 120), json!("another job"));
    let foreign = issuer.sign(&claims, "one");
    claims["sub"] = json!("job");
    for (token, reports_expiry) in
        [(issuer.sign(&claims, "one"), true), (issuer.forge(&claims), false), (foreign, false)]
    {
        let response = docker_login(&cluster, "ci", &token).await;
        assert_eq!(
            (response.status.as_u16(), response.text().contains("expired")),
            (401, reports_expiry),
            "{}",
            response.text()
        );
    }

    cli(&cluster, &["robot", "remove", "ci"]);
    assert_eq!(refresh(0).await.status, StatusCode::UNAUTHORIZED);
    create_robot(&cluster, "ci", &issuer);
    assert_eq!(refresh(0).await.status, StatusCode::UNAUTHORIZED, "the name now belongs to another robot");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn issuer_ca_file_extends_system_trust_store() {
    let folders = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let ((private, ca_file), (public, system)) =
        tokio::join!(Issuer::start(folders[0].path()), Issuer::start(folders[1].path()));
    for file in [&ca_file, &system] {
        std::fs::write(file, format!("\u{feff}{}", std::fs::read_to_string(file).expect("read"))).expect("written");
    }
    let settings = vec![("http.issuer_ca_file", format!("{:?}", ca_file.display().to_string()))];
    let mut cluster = Cluster::start(1, Options { settings, ..Options::default() }).await;
    cluster.kill(0);
    cluster.regions[0].start_with(&[("SSL_CERT_FILE", &system.display().to_string())]);
    cluster.await_ready().await;
    for (name, issuer) in [("private", &private), ("public", &public)] {
        create_robot(&cluster, name, issuer);
        let response = docker_login(&cluster, name, &issuer.sign(&issuer.claims("registry"), "one")).await;
        assert_eq!(response.status, StatusCode::OK, "{name}: {}", response.text());
    }
    cluster.finish().await;
}

/// Starts one node that trusts the issuers with a profile.
async fn start_for_profiles(folder: &Path) -> Cluster {
    let ca_file = folder.join("ca.pem");
    std::fs::write(&ca_file, &certificate::shared().certificate).expect("written");
    let settings = vec![("http.issuer_ca_file", format!("{:?}", ca_file.display().to_string()))];
    Cluster::start(1, Options { settings, ..Options::default() }).await
}

async fn log_in_with_device_flow(cluster: &Cluster, profile: &'static Profile) {
    let home = tempfile::tempdir().expect("a folder");
    let (issuer, ca_file) = Issuer::start_as(home.path(), profile).await;
    let name = profile.name.replace(' ', "-");
    let bind = format!("operator bind {name} --role view --issuer {} --client-id longshore --claim sub=7", issuer.url);
    let token = Operator(cluster.regions[0].endpoint()).run(&bind).await;
    let mut login = tokio::process::Command::from(binaries::cli());
    login.env("LONGSHORE_HOME", home.path().join("home")).env("SSL_CERT_FILE", ca_file);
    login.env("LONGSHORE_OIDC_CLIENT_SECRET", CLIENT_SECRET);
    login.arg("login").arg(cluster.regions[0].peer.to_string()).arg(token.trim());
    let approval = async {
        let has_polled = || async { (issuer.pending_polls() > 0).then_some(()).ok_or_else(String::new) };
        wait::until("the CLI to poll the pending login", WAIT_TIMEOUT, has_polled).await;
        issuer.approve_as(Some(json!({ "groups": directory_groups(1000) })));
    };
    let output = tokio::join!(login.output(), approval).0.expect("cluster-cli runs");
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn operator_with_many_groups_logs_in_through_every_provider() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = start_for_profiles(folder.path()).await;
    join_all(PROVIDERS.map(|profile| log_in_with_device_flow(&cluster, profile))).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_log_in_with_the_claims_in_the_manual_and_with_many_groups() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = start_for_profiles(folder.path()).await;
    let (issuer, _) = Issuer::start_as(folder.path(), &STANDARD).await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run("access require-login").await;
    for ((system, job), (_, fork)) in workloads("app").into_iter().zip(workloads("fork")) {
        let name = system.replace(' ', "-");
        let claims = documented_flags("single-sign-on.md", system);
        operator
            .run(&format!("robot create {name} --issuer {} --audience registry.example.com {claims}", issuer.url))
            .await;
        assert_eq!(docker_login(&cluster, &name, &issuer.id_token(&job)).await.status, 200, "{system}");
        assert_eq!(docker_login(&cluster, &name, &issuer.id_token(&fork)).await.status, 401, "{system}");
    }

    create_robot(&cluster, "ci", &issuer);
    for (groups, status) in [(170, 200), (1000, 200), (1700, 401)] {
        let token = issuer.id_token(&json!({ "sub": "job", "aud": "registry", "groups": directory_groups(groups) }));
        let form = Payload::Literal(format!("grant_type=password&username=ci&password={token}").into());
        let get = |path: &str| HttpRequest::new(Method::GET, path).header("authorization", login("ci", &token));
        for request in [get("/token"), get("/v2/"), HttpRequest::new(Method::POST, "/token").payload(form)] {
            let response = cluster.at(0).send(request).await.expect("a response");
            assert_eq!(response.status, status, "{groups} groups: {}", response.text());
            assert_eq!(response.text().contains("larger than 256 KiB"), status == 401, "{}", response.text());
        }
    }
    cluster.finish().await;
}

fn login(name: &str, token: &str) -> String {
    client::basic(&format!("{name}:{token}"))
}

async fn check_wrong_tokens_are_rejected(cluster: &Cluster, issuer: &Issuer, audience: &str) {
    let claims_with = |name: &str, value: serde_json::Value| {
        let mut claims = issuer.claims(audience);
        claims[name] = value;
        claims
    };
    let fork = claims_with("repository", json!("fork/app"));
    let other_issuer = Tripwire::listen();
    for (description, token) in [
        ("a job of another repository", issuer.sign(&fork, "one")),
        ("a job of another branch", issuer.sign(&claims_with("ref", json!("refs/heads/main2")), "one")),
        ("a wrong audience", issuer.sign(&claims_with("aud", json!("registry.example.com")), "one")),
        ("an expired token", issuer.sign(&claims_with("exp", json!(now() - 120)), "one")),
        (
            "a wrong issuer",
            issuer.sign(&claims_with("iss", json!(format!("https://{}", other_issuer.address()))), "one"),
        ),
        ("a forged signature", issuer.forge(&issuer.claims(audience))),
    ] {
        let response =
            cluster.at(0).with_authorization(login("ci-app", &token)).send(HttpRequest::new(Method::GET, "/v2/")).await;
        assert_eq!(response.expect("a response").status, StatusCode::UNAUTHORIZED, "{description}");
    }
    other_issuer.assert_untouched();
    let other = cluster.at(0).with_authorization(login("ci-other", &issuer.sign(&issuer.claims(audience), "one")));
    let response = other.send(HttpRequest::new(Method::GET, "/v2/")).await.expect("a response");
    assert_eq!(response.status, StatusCode::UNAUTHORIZED, "each robot has its own audience");
}
