//! Pull counts are exact per region, batched, and survive a loss of quorum and a graceful restart.

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::image::Image;
use tests::operator::Operator;
use tests::wait;

const INTERVAL: &str = "reads.pull_count_interval";

async fn start(regions: usize, interval: &str) -> Cluster {
    let settings = vec![(INTERVAL, quoted(interval)), ("log.level", quoted("info,registry::pull_counts=debug"))];
    let options = Options { settings, ..Options::default() };
    let cluster = Cluster::start(regions, options).await;
    cluster.at(0).push_image("app", "v1", &Image::new(1, &[100])).await.expect("the push succeeds");
    cluster
}

fn request(method: Method) -> HttpRequest {
    HttpRequest::new(method, "/v2/app/manifests/v1")
}

async fn pull(cluster: &Cluster, region: usize, count: usize) {
    let registry = cluster.at(region);
    for _ in 0..count {
        registry.expect(request(Method::GET), StatusCode::OK).await.expect("the pull succeeds");
    }
}

async fn cli(cluster: &Cluster, command: &str) -> Result<Value, String> {
    let output = Operator(cluster.regions[0].endpoint()).try_run(&format!("{command} --json")).await?;
    serde_json::from_str(&output).map_err(|error| error.to_string())
}

/// `expected` maps each region to its pulls and checks.
async fn await_counts(cluster: &Cluster, expected: Value) {
    wait::until("the pull counts", WAIT_TIMEOUT, || async {
        let image = cli(cluster, "image show app:v1").await?;
        let counts = image["regions"].as_array().expect("a list").iter().map(|region| {
            (region["region"].as_str().expect("a name"), json!([region["pulls"]["pulls"], region["pulls"]["checks"]]))
        });
        let counts: Value = counts.collect();
        if counts == expected { Ok(()) } else { Err(counts.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn counts_per_region_stay_exact_through_a_loss_of_quorum() {
    let mut cluster = start(3, "100ms").await;
    tokio::join!(pull(&cluster, 0, 50), pull(&cluster, 0, 50), pull(&cluster, 1, 70), pull(&cluster, 2, 30));
    await_counts(&cluster, json!({"paris": [100, 0], "virginia": [70, 0], "tokyo": [30, 0]})).await;
    cluster.kill(1);
    cluster.kill(2);
    wait::until("the quorum to be lost", WAIT_TIMEOUT, || async {
        if cluster.regions[0].status().await?.has_quorum { Err("it has a quorum".to_owned()) } else { Ok(()) }
    })
    .await;
    pull(&cluster, 0, 2).await;
    wait::until("a report to fail", WAIT_TIMEOUT, || async {
        let log = std::fs::read_to_string(cluster.regions[0].log()).map_err(|error| error.to_string())?;
        if log.contains("could not report pull counts") { Ok(()) } else { Err("none has failed".to_owned()) }
    })
    .await;
    pull(&cluster, 0, 3).await;
    cluster.restart(1);
    cluster.restart(2);
    await_counts(&cluster, json!({"paris": [105, 0], "virginia": [70, 0], "tokyo": [30, 0]})).await;
    assert_eq!(cli(&cluster, "repo show app").await.expect("it exists")["repository"]["pulls"]["pulls"], 205);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn revalidations_are_checks_and_failures_are_not_counted() {
    let cluster = start(1, "100ms").await;
    for (request, status) in [
        (request(Method::GET).header("if-match", "\"other\""), StatusCode::PRECONDITION_FAILED),
        (request(Method::GET).header("if-none-match", "*"), StatusCode::NOT_MODIFIED),
        (request(Method::HEAD), StatusCode::OK),
        (request(Method::GET), StatusCode::OK),
    ] {
        cluster.at(0).expect(request, status).await.expect("the status matches");
    }
    await_counts(&cluster, json!({"paris": [1, 2]})).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pulls_wait_for_the_interval_or_a_graceful_shutdown() {
    let mut cluster = start(1, "1h").await;
    pull(&cluster, 0, 100).await;
    await_counts(&cluster, json!({"paris": [0, 0]})).await;
    cluster.stop(0).await;
    cluster.restart(0);
    await_counts(&cluster, json!({"paris": [100, 0]})).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_with_counting_off_reports_no_pulls() {
    let mut cluster = start(1, "off").await;
    pull(&cluster, 0, 3).await;
    cluster.stop(0).await;
    cluster.restart(0);
    await_counts(&cluster, json!({"paris": [0, 0]})).await;
    let operator = Operator(cluster.regions[0].endpoint());
    let (code, unused) = operator.partial_json("usage --unused 1s").await.expect("a report");
    assert_eq!(code == Some(0), unused["items"] == json!([]), "{unused}");
    assert!(unused["warning"].to_string().contains("paris"), "{unused}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pulls_reported_after_a_deletion_are_restored_with_the_image() {
    let mut cluster = start(1, "1h").await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run("policy set app --trash 7d").await;
    pull(&cluster, 0, 3).await;
    let path = format!("/v2/app/manifests/{}", Image::new(1, &[100]).manifest.digest);
    cluster.at(0).expect(HttpRequest::new(Method::DELETE, path), StatusCode::ACCEPTED).await.expect("it is deleted");
    cluster.stop(0).await;
    cluster.restart(0);
    cluster.await_ready().await;
    operator.run("trash restore app:v1").await;
    await_counts(&cluster, json!({"paris": [3, 0]})).await;
    cluster.finish().await;
}
