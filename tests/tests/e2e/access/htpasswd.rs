//! Accounts from an `htpasswd` file keep their passwords.

use domain::query::escape;
use http::Method;
use serde_json::json;
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::operator::Operator;
use tests::registry::Registry;
use tests::wait;

use crate::access::roles::{create_robot, get, owner, parse, password, put, send, start};

/// The hash of `old-password`.
const HASH: &str = "$2y$04$abcdefghijklmnopqrstuuveB/Znz.STtZLfF6DgdZEaGheh0dHTu";

async fn import(cluster: &Cluster, file: String, flags: &str) -> Result<String, String> {
    let path = cluster.directory().join("htpasswd");
    std::fs::write(&path, file).expect("the file is written");
    Operator(cluster.regions[0].endpoint()).try_run(&format!("user import {} {flags}", path.display())).await
}

async fn can_log_in(cluster: &Cluster, login: &str) -> bool {
    let registry = Registry::at(format!("{login}@{}", Client::new(cluster.regions[0].registry()).address()));
    registry.send(HttpRequest::new(Method::GET, "/v2/")).await.expect("a response").status.is_success()
}

#[tokio::test]
async fn imported_password_works_before_and_after_its_rehash() {
    let mut cluster = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    import(&cluster, format!("payments-dev:{HASH}\r\n"), "--dry-run").await.expect("a valid file");
    assert!(!can_log_in(&cluster, "payments-dev:old-password").await);
    import(&cluster, format!("payments-dev:{HASH}\r\n"), "--group old").await.expect("a valid file");
    assert!(!can_log_in(&cluster, "payments-dev:wrong").await);
    assert!(can_log_in(&cluster, "payments-dev:old-password").await);
    let operator = Operator(cluster.regions[0].endpoint());
    wait::until("the rehash", WAIT_TIMEOUT, || async {
        let audit = operator.run("audit").await;
        if audit.contains("rehash") { Ok(()) } else { Err(audit) }
    })
    .await;
    // The restart empties the cache of verified passwords.
    cluster.stop(0).await;
    cluster.restart(0);
    cluster.await_ready().await;
    assert!(can_log_in(&cluster, "payments-dev:old-password").await);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn bad_lines_and_existing_accounts_are_skipped() {
    let cluster = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    Operator(cluster.regions[0].endpoint()).run("robot create ci").await;
    let file = format!("ci:{HASH}\nlegacy:plain-secret\npayments-dev:{HASH}\n");
    let error = import(&cluster, file, "--group old").await.expect_err("one line is not bcrypt");
    assert!(
        error.contains("line 2") && error.contains("line 1: `ci` is a robot") && !error.contains("plain-secret"),
        "{error}"
    );
    assert!(can_log_in(&cluster, "payments-dev:old-password").await);
    assert!(!can_log_in(&cluster, "ci:old-password").await);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn names_of_other_registries_can_be_granted_shown_and_removed() {
    let cluster = start(1).await;
    let operator = owner(&cluster);
    let admin = password("ci", &create_robot(&cluster, "operate").await);
    let names = ["org", "org+robot", "robot$ci", "robot$project+ci", "_token", "$oauthtoken", "AWS", r"CORP\build"];
    let file = names.map(|name| format!("{name}:{HASH}\n")).concat() + "robot$old:{SHA}x\n";
    let error = import(&cluster, file, "--group old").await.expect_err("one line is not bcrypt");
    assert!(error.contains("cluster-cli user create 'robot$old' --group old"), "{error}");
    let takeover = put("/account/robots/robot", &password("org", "old-password"), &json!({}));
    assert_eq!(send(&cluster, 0, takeover).await.status, 403);

    // `org` is removed first, so that `org+robot` has to outlast it.
    for name in names {
        let login = password(name, "old-password");
        let status = async || send(&cluster, 0, get("/v2/team/app/tags/list", &login)).await.status;
        assert_eq!(status().await, 403, "{name}");
        operator.run(&format!("grant {name} pull team")).await;
        assert_eq!(status().await, 404, "{name}");
        let user = parse(&send(&cluster, 0, get(&format!("/api/v1/users/{}", escape(name)), &admin)).await);
        assert_eq!(json!([user["name"], user["groups"]]), json!([name, ["old"]]));
        operator.run(&format!("user remove {name}")).await;
        assert_eq!(status().await, 401, "{name}");
    }
    cluster.finish().await;
}
