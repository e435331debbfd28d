//! What a user of the CLI learns from a mistake, and what they must not learn.

use serde_json::json;
use tests::api::PASSWORD;

use super::{Machine, url};
use crate::management::management_api::fixture::Fixture;
use crate::registry::in_use::push;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn mistakes_are_named_and_removed_namespaces_are_not() {
    let Fixture { cluster, cli: owner, operator, .. } = Fixture::start(1).await;
    let lead = Machine::new();
    lead.write("config.json", "{\n  \"auths\": {,}\n}");
    lead.fails(
        1,
        &format!("repo show pay/api --endpoint https://{}", cluster.regions[0].http),
        "config.json: key must be a string at line 2",
    )
    .await;
    lead.write("config.json", "");
    for command in ["sync", "node reload", "uploads list", "doctor"] {
        lead.fails(1, &format!("{command} --node {}", cluster.regions[0].peer), "not logged in").await;
    }
    lead.fails(2, "repo rename pay/api pay/web", "migration.md#renaming-a-repository").await;

    lead.write("stdin", PASSWORD);
    operator.create("/users/lead", json!({ "password": PASSWORD })).await;
    owner.run("grant lead admin pay").await;
    push(&cluster.at(0), "gone/app", "v1", 1).await;
    owner.run("namespace remove gone --yes").await;
    lead.run(&format!("login {} --username lead --password-stdin", url(&cluster))).await;
    assert!(lead.exits_with(0, "grant nobdy pull pay --dry-run").await.1.contains("the grant is unclaimed"));
    lead.run("robot create lead+ci").await;
    lead.run("robot create pay/ci").await;
    for command in [
        "grant lead+ci pull NAME --dry-run",
        "grant pay/ci pull NAME --dry-run",
        "grant NAME/ci pull pay --dry-run",
        "grant @NAME/devs pull pay --dry-run",
        "webhook create pay/hook https://hooks.example --prefix NAME --dry-run",
        "webhook create NAME/hook https://hooks.example --dry-run",
        "robot create NAME/ci --dry-run",
        "policy set NAME --trash 1d --dry-run",
    ] {
        let answer =
            async |name| format!("{:?}", lead.output(&command.replace("NAME", name)).await).replace(name, "NAME");
        assert_eq!(answer("gone").await, answer("fresh").await);
    }
    cluster.finish().await;
}
