//! A cluster of two x86-64 nodes and one ARM64 node. `tests/packaging/run OUT arm64` provides the programs.

use std::path::PathBuf;

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;

/// The index of the ARM64 node.
pub(crate) const ARM64: usize = 2;

/// A directory with the programs for x86-64, and with `longshore-node-arm64`, which starts the ARM64 node.
pub(crate) fn programs() -> Option<PathBuf> {
    std::env::var_os("LONGSHORE_TEST_ARM64_PROGRAMS").map(PathBuf::from)
}

fn start_arm64(cluster: &mut Cluster, index: usize) {
    let node = programs().expect("the suite runs only with its programs").join("longshore-node-arm64");
    cluster.regions[index].start_binary(&node, &[]);
}

pub(crate) async fn start_cluster(options: Options) -> Cluster {
    let mut cluster = Cluster::start_with_spare(ARM64, 1, options).await;
    start_arm64(&mut cluster, ARM64);
    cluster.join(ARM64, 0, None).await;
    cluster.await_ready().await;
    cluster
}

/// Compares the state hashes, then restarts every node with the other architecture, and compares them again.
pub(crate) async fn swap_data(cluster: &mut Cluster) {
    let image = Image::new(64, &[300_000, 1]);
    cluster.at(ARM64).push_image_with_retries("swapped", "v1", &image, WAIT_TIMEOUT).await.expect("the push succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;

    // All nodes stop first, so no node can copy the data from a peer that has not changed its architecture.
    for index in 0..=ARM64 {
        cluster.stop(index).await;
    }
    for index in 0..ARM64 {
        start_arm64(cluster, index);
    }
    cluster.restart(ARM64);
    cluster.await_ready().await;
    for index in 0..=ARM64 {
        let registry = cluster.at(index);
        registry.pull_image_with_retries("swapped", "v1", &image, WAIT_TIMEOUT).await.expect("the pull succeeds");
    }
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    Operator(cluster.regions[0].endpoint()).run("verify --deep").await;
}
