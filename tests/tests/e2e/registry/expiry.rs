//! Tags expire by pattern, and every front end sets and shows the rules.

use serde_json::json;
use tests::api::PASSWORD;
use tests::cluster::{Cluster, Options};
use tests::console::Visitor;
use tests::operator::Operator;

use super::in_use::{await_deletion, exists, push};
use crate::management::apply_file::report;
use crate::management::management_api::fixture::Fixture;

const APP: &str = "team/app";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn unused_tag_expires_with_its_image_and_can_be_restored() {
    let cluster = Cluster::start(1, Options::default()).await;
    let cli = Operator(cluster.regions[0].endpoint());
    let registry = cluster.at(0);
    let used = push(&registry, APP, "pr-used", 1).await;
    let idle = push(&registry, APP, "pr-idle", 2).await;
    push(&registry, APP, "main-1", 3).await;
    push(&registry, APP, "v1", 4).await;
    let command = "policy set team --trash 1h --expire pr-*=15s --expire main-*=90d";
    let preview = cli.json(&format!("{command} --dry-run")).await.unwrap().remove(0);
    let tags = preview["deletions"].as_array().unwrap().iter().map(|deletion| &deletion["tag"]);
    assert_eq!(Vec::from_iter(tags.filter(|tag| *tag != "")), ["main-1", "pr-idle", "pr-used"]);

    cli.run(&format!("{command} --yes")).await;
    let client = async || drop(registry.manifest(APP, "pr-used").await.unwrap());
    await_deletion(&cli, &format!("{APP}@{}", idle.manifest.digest), client).await;
    registry.pull_image(APP, "pr-used", &used).await.unwrap();
    cli.run("policy set team --expire main-*=90d --yes").await;
    assert_eq!(registry.tags(APP).await.unwrap(), ["main-1", "pr-used", "v1"]);
    cli.run(&format!("trash restore {APP}:pr-idle --yes")).await;
    assert!(exists(&cli, &format!("{APP}:pr-idle")).await);
    registry.pull_image(APP, "pr-idle", &idle).await.unwrap();
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn operators_and_teams_set_show_and_clear_their_rules() {
    let fixture = Fixture::start(1).await;
    let Fixture { operator, cli, .. } = &fixture;
    operator.create("/users/lead", json!({ "password": PASSWORD })).await;
    operator.create("/grants/team/lead", json!({ "permissions": ["admin"] })).await;
    let lead = fixture.login("lead", PASSWORD);
    let rule = |pattern: &str, days: u64| json!({ "pattern": pattern, "age_ms": days * 86_400_000 });

    cli.run("policy set / --expire pr-*=7d").await;
    assert_eq!(cli.exit_code_and_errors("policy set / --expire a=1d --expire a=2d").await.0, Some(2));
    assert_eq!(cli.json("policy show team/app").await.unwrap()[0]["expire"], json!([rule("pr-*", 7)]));
    lead.call(409, "PUT /namespaces/team/policy", json!({ "expire": [rule("pr-*", 1)] })).await;
    let visitor = Visitor::new(&fixture.cluster, &format!("lead:{PASSWORD}"));
    let preview = visitor.preview("namespace/policy/edit?name=team", "expire=main-*=90d, pr-*=14d").await;
    visitor.confirm(&preview, "team").await;
    let effective = lead.get("/namespaces/team/policy").await["effective"]["expire"].take();
    assert_eq!(effective, json!([rule("main-*", 90), rule("pr-*", 14)]));
    assert!(visitor.open("namespace/policy?name=team").await.contains("main-*"));

    cli.run("policy set other --expire none").await;
    assert_eq!(operator.get("/policies/other").await["effective"]["expire"], json!([]));
    let export = cli.run("apply --export").await;
    assert_eq!(report(cli, &export, "--prune", 0).await["changes"], json!([]));
    cli.run("policy set other --inherit expire").await;
    assert_eq!(operator.get("/policies/other").await["effective"]["expire"], json!([rule("pr-*", 7)]));
    report(cli, "[[policy]]\nprefix = \"other\"\nexpire = [\"tmp-*=1d\"]\n", "", 0).await;
    assert_eq!(operator.get("/policies/other").await["expire"], json!([rule("tmp-*", 1)]));
    cli.run("policy set team --team --expire none --yes").await;
    assert_eq!(lead.get("/namespaces/team/policy").await["expire"], json!([]));
}
