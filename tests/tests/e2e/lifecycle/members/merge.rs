//! `cluster-cli merge-region` groups zones that were declared as regions, while they keep running.

use serde_json::json;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::source_registry::SourceRegistry;

use super::{await_json, await_success, column, member_names, operator, pull, push};

const MERGE: &str = "merge-region virginia --into paris";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn three_regions_become_one_without_a_restart() {
    let mut cluster = Cluster::start(3, Options::default()).await;
    let paris = operator(&cluster, 0);
    let [before, after] = [1, 2].map(|seed| Image::new(seed, &[1_000]));
    push(&cluster, 1, "team/app", "before", &before).await;
    check_obstacles(&paris).await;
    await_success(&paris, &format!("{MERGE} --dry-run")).await;
    assert_eq!(paris.exit_code_and_errors(MERGE).await.0, Some(2), "a script must pass --yes");
    assert_eq!(member_names(&cluster, 0).await, [["paris"], ["virginia"], ["tokyo"]]);

    paris.run(&format!("{MERGE} --yes")).await;
    paris.run("merge-region tokyo --into paris --yes").await;
    for node in &mut cluster.regions {
        node.member.region = "paris";
    }
    await_one_region(&paris).await;
    assert_eq!(paris.json("events --kind region-left").await.expect("the events").len(), 2);
    paris.try_run("cordon virginia").await.expect_err("the region has ceased to exist");

    // The region now keeps two copies, and a restarted node takes its region from the metadata.
    paris.run("pause paris").await;
    push(&cluster, 2, "team/app", "after", &after).await;
    cluster.kill(2);
    pull(&cluster, 1, "team/app", "after", &after).await;
    await_success(&paris, "resume paris").await;
    cluster.restart(2);
    await_one_region(&paris).await;
    pull(&cluster, 2, "team/app", "before", &before).await;
    await_success(&paris, "verify --deep").await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

/// Each setting prevents the merge until it is undone. The refusal names it.
async fn check_obstacles(paris: &Operator) {
    let source = SourceRegistry::start().await;
    let upstream = format!("upstream create hub --replace --url {} {} --via", source.url(), source.allow_flags());
    let [via_source, via_target] = ["virginia", "paris"].map(|region| format!("{upstream} {region}"));
    for (set, undo, named) in [
        ("policy set safe --durability 3", "policy set safe --durability majority --yes", "durability 3"),
        (via_source.as_str(), via_target.as_str(), "hub"),
        ("leader pin virginia", "leader auto", "pinned"),
        ("policy set home --placement virginia", "policy set home --placement everywhere --yes", "`home`"),
    ] {
        await_success(paris, set).await;
        for flag in ["--dry-run", "--yes"] {
            let error = paris.refusal(&format!("{MERGE} {flag}")).await;
            assert!(error.contains(named), "after `{set}`: {error}");
        }
        await_success(paris, undo).await;
    }
}

async fn await_one_region(paris: &Operator) {
    let status = await_json(paris, "status --check", |status| {
        column(&status["regions"][0]["nodes"], "/status/region") == json!(["paris", "paris", "paris"])
    })
    .await;
    assert_eq!(column(&status["regions"], "/name"), json!(["paris"]));
    assert_eq!(column(&status["regions"][0]["nodes"], "/member"), json!(["paris", "virginia", "tokyo"]));
}
