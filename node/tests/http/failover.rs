//! Uploads that start while there is no leader.

use tokio::task::JoinSet;

use crate::blob_api::{digest, push};
use crate::client::TestResponse;
use crate::cluster::TestCluster;

/// Asserts that the pending requests keep waiting while other requests are served.
async fn assert_waiting(cluster: &TestCluster, region: usize, pending: &mut JoinSet<TestResponse>) {
    for _ in 0..50 {
        cluster.request_to(region, "GET", "/v2/").send().await.expect(200);
    }
    assert!(pending.try_join_next().is_none(), "a request was rejected although it could still succeed");
}

/// Starts every kind of upload in a region without quorum, and asserts that all of them wait.
async fn start_uploads_without_quorum(cluster: &TestCluster, region: usize) -> JoinSet<TestResponse> {
    cluster.wait_for_quorum_loss(region).await;
    let (path, mut pending) = ("/v2/f/one/blobs/uploads/", JoinSet::new());
    pending.spawn(cluster.request_to(region, "POST", path).send());
    pending
        .spawn(cluster.request_to(region, "POST", &format!("{path}?digest={}", digest(b"whole"))).body("whole").send());
    pending.spawn(cluster.request_to(region, "POST", &format!("{path}?mount={}", digest(b"known"))).send());
    pending.spawn(cluster.request_to(region, "POST", &format!("{path}?mount={}", digest(b"nowhere"))).send());
    assert_waiting(cluster, region, &mut pending).await;
    pending
}

/// Pausing votes delays the election. Uploads started during the delay succeed once it ends.
pub(crate) async fn uploads_wait_for_election(cluster: &TestCluster) {
    push(cluster, "f/known", b"known", &digest(b"known")).await;
    let is_leader = |at: &usize| cluster.metadata(*at).quorum().is_leader;
    let leader = (0..cluster.regions()).find(is_leader).unwrap();
    let (target, other) = ((leader + 1) % 3, (leader + 2) % 3);
    for region in 0..cluster.regions() {
        cluster.pause_rpcs(region, "Vote");
    }
    cluster.kill(leader).await;
    let mut pending = start_uploads_without_quorum(cluster, target).await;
    cluster.pause_rpcs(target, "");
    cluster.pause_rpcs(other, "");
    let mut statuses = Vec::new();
    while let Some(response) = pending.join_next().await {
        statuses.push(response.unwrap().status);
    }
    statuses.sort_unstable();
    assert_eq!(statuses, [201, 201, 202, 202]);
}

/// A node that shuts down fails the requests that are waiting for quorum.
pub(crate) async fn shutdown_fails_waiting_upload(cluster: &TestCluster) {
    push(cluster, "f/known", b"known", &digest(b"known")).await;
    cluster.kill(1).await;
    cluster.wait_for_quorum_loss(0).await;
    let post = cluster.request_to(0, "POST", "/v2/f/one/blobs/uploads/").send();
    let mut pending = JoinSet::new();
    pending.spawn(post);
    assert_waiting(cluster, 0, &mut pending).await;
    cluster.kill(0).await;
    pending.join_next().await.unwrap().unwrap().error(503, "UNAVAILABLE");
}
