//! Node behaviour with mismatched Raft timeouts, and after the loss of a majority.

use http::{Method, StatusCode};
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Manifest;
use tests::operator::Operator;
use tests::registry::retry_until;
use tests::wait;
use tokio::time::Instant;

async fn make_leader(cluster: &Cluster, index: usize) {
    let region = &cluster.regions[index];
    wait::until("the region to lead", WAIT_TIMEOUT, || async {
        Operator(region.endpoint()).try_run(&format!("transfer-leader {}", region.name)).await?;
        if cluster.leader().await == index { Ok(()) } else { Err("another region leads".to_owned()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn isolated_leader_with_a_longer_timeout_serves_no_stale_tag() {
    let last = vec![("raft.profile", "\"wan\"".to_owned())];
    let cluster =
        Cluster::start(3, Options { last_region_settings: last, meshed: true, ..Options::short_timeouts() }).await;
    let (old, new) = (Manifest::padded_index(1, 100), Manifest::padded_index(2, 100));
    let (follower, deadline) = (cluster.at(0), Instant::now() + WAIT_TIMEOUT);
    retry_until(deadline, || follower.put_manifest("app", "v1", &old)).await.expect("the first push");
    let status = Operator(cluster.regions[0].endpoint()).run("status").await;
    assert!(status.contains("raft.profile") && status.contains("tokyo wan"), "{status}");
    make_leader(&cluster, 2).await;
    cluster
        .at(2)
        .pull_image_with_retries("app", "v1", &tests::image::Image { blobs: vec![], manifest: old }, WAIT_TIMEOUT)
        .await
        .expect("a pull");

    cluster.partition(2);
    // A write that was sent to the old leader has an unknown outcome, and is sent again.
    retry_until(deadline, || follower.put_manifest("app", "v1", &new)).await.expect("the others elect a leader");
    let linearizable_read =
        HttpRequest::new(Method::GET, "/v2/app/manifests/v1").header("longshore-consistency", "strict");
    let response = cluster.at(2).send(linearizable_read).await.expect("the old leader responds");
    assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE, "{}", response.text());
    cluster.heal(2);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn follower_of_a_leader_without_a_majority_reports_no_quorum() {
    let mut cluster = Cluster::start(4, Options::short_timeouts().with_short_failover_wait()).await;
    make_leader(&cluster, 0).await;
    cluster.kill(2);
    cluster.kill(3);
    for survivor in [0, 1] {
        wait::until("the survivor to refuse pushes", WAIT_TIMEOUT, || async {
            let ready = cluster.at(survivor).send(HttpRequest::new(Method::GET, "/readyz?for=push")).await;
            let status = ready.map_err(|failure| format!("{failure:?}"))?.status;
            let has_quorum = cluster.regions[survivor].status().await?.has_quorum;
            if status == StatusCode::SERVICE_UNAVAILABLE && !has_quorum { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
        for _ in 0..20 {
            let ready = cluster.at(survivor).send(HttpRequest::new(Method::GET, "/readyz?for=push")).await;
            assert_eq!(ready.expect("a response").status, StatusCode::SERVICE_UNAVAILABLE, "readiness flapped");
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }
    cluster.restart(2);
    cluster.await_pushable(&cluster.regions[1]).await;
    cluster.await_pushable(&cluster.regions[2]).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn write_that_never_reached_the_dead_leader_gets_503() {
    // With these timeouts, the survivor still considers the leader alive when the write arrives.
    let mut cluster = Cluster::start(3, Options::default()).await;
    let leader = cluster.leader().await;
    let (survivor, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(leader);
    cluster.kill(other);
    // Querying the dead nodes for their status makes the survivor notice its closed connections.
    cluster.regions[survivor].admin().await.expect("the node listens").cluster_status().await.expect("a status");
    let manifest = Manifest::padded_index(1, 100);
    let put = HttpRequest::new(Method::PUT, "/v2/app/manifests/v1").header("content-type", manifest.media_type);
    let response = cluster.at(survivor).send(put.payload(Payload::Literal(manifest.body))).await.expect("a response");
    assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE, "{}", response.text());
    cluster.finish().await;
}
