//! One region in three zones is a complete cluster. It survives the loss of a zone, and reports that loss.

use std::collections::BTreeSet;

use http::{Method, StatusCode};
use serde_json::json;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::PIECE_BYTES;
use tests::image::Image;
use tests::layout::PARIS;
use tests::registry::Registry;

use super::{Bucket, await_json, await_success, column, operator, pull, push};
use crate::management::overview::get_when;

/// The first member leads, and owns the root of a bucket.
const LOST: usize = 0;
const SURVIVORS: [usize; 2] = [1, 2];

fn options() -> Options {
    Options { layout: PARIS.to_vec(), ..Options::default() }
}

async fn survives_the_loss_of_a_zone(options: Options) {
    let mut cluster = Cluster::start(3, options).await;
    check_healthy_status(&cluster).await;
    check_metrics_name_members(&cluster).await;

    // Paused members fetch only what a push or a pull waits for, so no background copy can save the image.
    let survivor = operator(&cluster, SURVIVORS[0]);
    await_success(&survivor, "pause paris").await;
    let before = Image::new(1, &[PIECE_BYTES + 1, 1_000]);
    push(&cluster, LOST, "team/app", "before", &before).await;
    cluster.destroy(LOST);
    let after = Image::new(2, &[1_000]);
    push(&cluster, SURVIVORS[1], "team/app", "after", &after).await;
    for index in SURVIVORS {
        pull(&cluster, index, "team/app", "before", &before).await;
        pull(&cluster, index, "team/app", "after", &after).await;
    }
    await_success(&survivor, "resume paris").await;
    check_degraded_status(&cluster).await;

    cluster.rejoin(LOST, SURVIVORS[0]).await;
    cluster.await_ready().await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    pull(&cluster, LOST, "team/app", "before", &before).await;
    check_healthy_status(&cluster).await;
    await_success(&survivor, "verify --deep").await;
    cluster.finish().await;
}

async fn check_healthy_status(cluster: &Cluster) {
    let operator = operator(cluster, SURVIVORS[0]);
    let status = await_json(&operator, "status --check", |status| status["fault_tolerance"]["voters_up"] == 3).await;
    assert_eq!(column(&status["regions"], "/name"), json!(["paris"]));
    let nodes = &status["regions"][0]["nodes"];
    assert_eq!(column(nodes, "/status/region"), json!(["paris", "paris", "paris"]));
    for member in PARIS {
        let node = nodes.as_array().expect("a list").iter().find(|node| node["member"] == member.name);
        assert_eq!(node.expect(member.name)["zone"], json!(member.zone));
    }
    assert_eq!(status["fault_tolerance"]["critical_zones"], json!([]));
    let page = operator.run("status").await;
    for text in ["1 of 1 region up", "/3 nodes", "paris-1", "paris-2", "paris-3", "any one zone", "losing region paris"]
    {
        assert!(page.contains(text), "`{text}` is missing from:\n{page}");
    }
}

async fn check_degraded_status(cluster: &Cluster) {
    let operator = operator(cluster, SURVIVORS[0]);
    let status = await_json(&operator, "status", |status| {
        status["writes_ok"] == true && status["fault_tolerance"]["voters_up"] == 2
    })
    .await;
    assert_eq!(status["regions"][0]["state"], "ready", "a region is ready if any member is");
    assert_eq!(status["fault_tolerance"]["critical_members"], json!(["paris-2", "paris-3"]));
    let mut problems = status["problems"].as_array().expect("a list").iter();
    let problem = problems.find(|problem| problem["code"] == "node_unreachable").expect("the lost node is a problem");
    assert_eq!(problem["region"], "paris");
    assert_eq!(problem["member"], "paris-1");

    let (code, errors) = operator.exit_code_and_errors("status --check").await;
    assert!(code == Some(3) && errors.contains("paris-1"), "exit code {code:?}: {errors}");
    let page = operator.run("status").await;
    assert!(page.contains("2/3 nodes") && page.contains("losing member paris-2, member paris-3"), "{page}");
    let survivor = cluster.at(SURVIVORS[0]);
    let region = get_when(&survivor, "/regions/paris", |region| region["members"][0]["reachable"] == false).await;
    assert_eq!(region["reachable"], true);
    assert_eq!(region["members"].as_array().map(Vec::len), Some(3));
}

/// Prometheus drops a series that a scrape has twice.
async fn check_metrics_name_members(cluster: &Cluster) {
    cluster.await_round_trips().await;
    let node = Registry::at(cluster.regions[LOST].operator.to_string());
    let metrics = node.expect(HttpRequest::new(Method::GET, "/metrics"), StatusCode::OK).await.expect("metrics").text();
    let mut seen = BTreeSet::new();
    for (series, _value) in
        metrics.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '))
    {
        assert!(seen.insert(series), "{series} appears twice");
    }
    for sibling in SURVIVORS.map(|index| PARIS[index].name) {
        let parts = ["longshore_peer_reachable{", "peer=\"paris\"", &format!("peer_member=\"{sibling}\"")];
        assert!(seen.iter().any(|series| parts.iter().all(|part| series.contains(part))), "no series has {parts:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn push_to_disks_survives_the_loss_of_the_receiving_zone() {
    survives_the_loss_of_a_zone(options()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn push_to_a_bucket_survives_the_loss_of_the_receiving_zone() {
    let Some(bucket) = Bucket::start_or_skip() else { return };
    survives_the_loss_of_a_zone(bucket.configure(options())).await;
}
