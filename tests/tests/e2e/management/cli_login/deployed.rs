//! Teams report deployed images, and learn nothing about each other.

use tests::cluster::{Cluster, Options};
use tests::operator::Operator;

use super::{Machine, url};
use crate::registry::in_use::push;

async fn log_in(cluster: &Cluster, robot: &str, grants: &[&str]) -> Machine {
    let owner = Operator(cluster.regions[0].endpoint());
    let machine = Machine::new();
    machine.write("stdin", &owner.run(&format!("robot create {robot}")).await);
    for grant in grants {
        owner.run(&format!("grant {robot} {grant}")).await;
    }
    machine.run(&format!("login {} --username {robot} --password-stdin", url(cluster))).await;
    machine
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn team_reports_and_sees_only_its_own() {
    let cluster = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    let owner = Operator(cluster.regions[0].endpoint());
    for repository in ["pay/api", "web/app", "base/os", "docs/site"] {
        push(&cluster.at(0), repository, "v1", 1).await;
    }
    let pay = log_in(&cluster, "pay/k8s", &["report pay", "report base", "pull docs"]).await;
    let web = log_in(&cluster, "web/k8s", &["all web", "pull base"]).await;
    // This is above the size of other requests.
    let padding = String::from_iter((0..5_000).map(|number| format!("other.example/a@sha256:{number:064}\n")));
    let names = format!("pay/api:v1 base/os:v1 docs/site:v1 web/app:v1 web/none:v1\n{padding}");
    pay.write("stdin", &names);
    web.write("stdin", "web/app:v1");
    web.fails(1, "deployed report prod -f -", "the permission `report`").await;
    let report = pay.json("deployed report prod -f -").await;
    assert_eq!(report["protected"]["names"], serde_json::json!(["base/os:v1", "pay/api:v1"]));
    assert_eq!(report["not_found"]["names"], serde_json::json!(["docs/site:v1", "web/app:v1", "web/none:v1"]));

    owner.run("grant web/k8s report web").await;
    web.run("deployed report prod -f -").await;
    for command in ["deployed list", "deployed list prod", "image show base/os:v1"] {
        assert!(!web.run(command).await.contains("pay"), "{command}");
    }
    assert!(pay.run("image show base/os:v1").await.contains("pay/k8s/prod"));
    web.fails(1, "deployed remove pay/k8s/prod", "there is no reporter").await;
    web.fails(1, "block create web/app:v1 --reason test", "role `operate`").await;
    assert!(owner.refusal("deployed remove prod").await.contains("pay/k8s/prod, web/k8s/prod"));
    web.run("deployed remove prod --yes").await;
    owner.run("deployed remove prod --yes").await;
    cluster.finish().await;
}
