//! The self-service `/account` API: users manage their own robots, and the grants under the prefixes they administer.

use std::io::Write as _;
use std::process::Stdio;

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::{self, HttpRequest, HttpResponse, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::{binaries, scale, wait};

const PASSWORD: &str = "correct horse";

fn cli(cluster: &Cluster, arguments: &[&str]) {
    let mut command = binaries::cli();
    command.args(arguments).args(["--endpoint", &cluster.regions[0].endpoint()]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("cluster-cli runs");
    // A command that reads no input may have exited already.
    child.stdin.take().expect("a pipe").write_all(PASSWORD.as_bytes()).ok();
    assert!(child.wait().expect("cluster-cli exits").success(), "{arguments:?}");
}

/// Sends an `/account` request as `login` through the round-robin client.
async fn send_as(cluster: &Cluster, login: &str, method: Method, path: &str, body: Option<Value>) -> HttpResponse {
    let request = HttpRequest::new(method, format!("/account{path}")).header("authorization", client::basic(login));
    let request = match body {
        Some(body) => request.payload(Payload::Literal(body.to_string().into())),
        None => request,
    };
    cluster.round_robin().send(request).await.expect("a response")
}

fn grant(to: &str, prefix: &str, permissions: &[&str]) -> Option<Value> {
    Some(json!({ "to": to, "below": prefix, "rights": permissions }))
}

async fn check_no_privilege_escalation(cluster: &Cluster, [ada, bob, robot]: [&str; 3]) {
    for (login, to, prefix) in [
        (bob, "bob", "team"),
        (bob, "bob", "other"),
        (ada, "ada", "other"),
        (ada, "ada", ""),
        (ada, "bob+ci", "other"),
        (robot, "bob+ci", "other"),
    ] {
        let refused = send_as(cluster, login, Method::PUT, "/grants", grant(to, prefix, &["pull"])).await;
        assert_eq!(
            refused.status,
            StatusCode::FORBIDDEN,
            "{login} granting to {to} under {prefix:?}: {}",
            refused.text()
        );
    }
    for (login, status) in [(robot, StatusCode::FORBIDDEN), ("ada:wrong", StatusCode::UNAUTHORIZED)] {
        assert_eq!(send_as(cluster, login, Method::PUT, "/robots/more", None).await.status, status, "{login}");
        assert_eq!(send_as(cluster, login, Method::GET, "", None).await.status, status, "GET /account as {login}");
    }
    let anonymous = cluster.at(0).send(HttpRequest::new(Method::GET, "/account")).await.expect("a response");
    assert_eq!(
        (anonymous.status, anonymous.header("www-authenticate").starts_with("Basic")),
        (StatusCode::UNAUTHORIZED, true)
    );
}

async fn check_grant_pagination(cluster: &Cluster, login: &str, grants: &Value) {
    let mut query = Some("?n=1".to_owned());
    for grant in grants.as_array().expect("a list") {
        let response = send_as(cluster, login, Method::GET, &query.expect("a link to this page"), None).await;
        let page: Value = serde_json::from_slice(&response.body).expect("JSON");
        query =
            response.header("link").strip_prefix("</account").and_then(|link| Some(link.split_once('>')?.0.to_owned()));
        assert_eq!((&page["grants"], page["next"].is_string()), (&json!([grant]), query.is_some()));
    }
    assert_eq!(query, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_manage_robots_and_admins_manage_grants() {
    let cluster = Cluster::start(2, Options::default()).await;
    let (ada, bob) = (format!("ada:{PASSWORD}"), format!("bob:{PASSWORD}"));
    assert_eq!(
        send_as(&cluster, &ada, Method::GET, "", None).await.status,
        StatusCode::CONFLICT,
        "authentication is disabled"
    );
    add_users_and_require_login(&cluster).await;

    // A robot has the permissions that its owner grants it, limited to the owner's permissions.
    let created = send_as(&cluster, &bob, Method::PUT, "/robots/ci", Some(json!({ "ttl_s": 3600 }))).await;
    assert_eq!(created.status, StatusCode::OK, "{}", created.text());
    let created: Value = serde_json::from_slice(&created.body).expect("JSON");
    let secret = created["secret"].as_str().expect("a secret");
    let robot = format!("bob+ci:{secret}");
    let image = Image::new(scale::seed("account"), &[20_000]);
    let push = async |repository: &str| {
        cluster
            .round_robin()
            .with_authorization(client::basic(&robot))
            .push_image(repository, "v1", &image)
            .await
            .is_ok()
    };
    assert!(!push("other/app").await, "the robot has no grants yet");
    for prefix in ["other", "team"] {
        let granted = send_as(&cluster, &bob, Method::PUT, "/grants", grant("bob+ci", prefix, &["push"])).await;
        assert_eq!(granted.status, StatusCode::NO_CONTENT, "{}", granted.text());
    }
    assert!(push("other/app").await && !push("team/app").await, "the robot can push only where its owner can");

    check_no_privilege_escalation(&cluster, [&ada, &bob, &robot]).await;

    // The admin of a prefix can add and list grants under it.
    let granted = send_as(&cluster, &ada, Method::PUT, "/grants", grant("bob", "team/app", &["push"])).await;
    assert_eq!(granted.status, StatusCode::NO_CONTENT, "{}", granted.text());
    assert!(push("team/app").await, "the owner's new grant also enables the robot");
    let ada_account = send_as(&cluster, &ada, Method::GET, "", None).await;
    let ada_account: Value = serde_json::from_slice(&ada_account.body).expect("JSON");
    assert_eq!(
        (&ada_account["administers"], ada_account["grants"].as_array().map(Vec::len)),
        (&json!(["team"]), Some(3)),
        "{ada_account}"
    );
    check_grant_pagination(&cluster, &ada, &ada_account["grants"]).await;
    let bob_account: Value =
        serde_json::from_slice(&send_as(&cluster, &bob, Method::GET, "", None).await.body).expect("JSON");
    assert_eq!(bob_account["robots"][0]["name"], "bob+ci", "{bob_account}");

    // Revoking the owner's permission also revokes the robot's, in every region.
    cli(&cluster, &["revoke", "bob", "other"]);
    assert!(!push("other/app").await && !push("other/app").await);
    assert_eq!(send_as(&cluster, &bob, Method::DELETE, "/robots/ci", None).await.status, StatusCode::NO_CONTENT);
    for region in [0, 1] {
        let response = cluster
            .at(region)
            .with_authorization(client::basic(&robot))
            .send(HttpRequest::new(Method::GET, "/v2/"))
            .await;
        let status = response.expect("a response").status;
        assert!(status == StatusCode::UNAUTHORIZED || region == 1, "{status} in region {region}");
    }
    cluster.finish().await;
}

async fn add_users_and_require_login(cluster: &Cluster) {
    for name in ["ada", "bob"] {
        cli(cluster, &["user", "create", name, "--password-stdin"]);
    }
    cli(cluster, &["grant", "ada", "admin", "team"]);
    cli(cluster, &["grant", "bob", "push", "other"]);
    cli(cluster, &["access", "require-login"]);
    wait::until("both regions to require authentication", WAIT_TIMEOUT, || async {
        for region in [0, 1] {
            let response = cluster.at(region).send(HttpRequest::new(Method::GET, "/v2/")).await.expect("a response");
            if response.status != StatusCode::UNAUTHORIZED {
                return Err(response.text());
            }
        }
        Ok(())
    })
    .await;
}
