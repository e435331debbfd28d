//! Tests of divergence without a majority. Writes stop until the operator picks a state by replacing a node.

use domain::{RepositoryName, Tag};

use super::{
    assert_out_of_service, compare_hashes, inject_divergence, is_in_sync, make_leader, put, refused_write,
    replace_node, write,
};
use crate::tests::support::{TestNode, cluster_with, origin, until};
use crate::{DivergenceStatus, ReadConsistency};

fn is_suspended(node: &TestNode) -> bool {
    matches!(node.handle().divergence_status(), DivergenceStatus::NoMajority { .. })
}

/// Starts a cluster in which each `diverged` node has a different state, and waits until all nodes detect it. With
/// `purged`, a new node needs a snapshot.
async fn diverged_cluster(root: &std::path::Path, regions: usize, diverged: &[usize], purged: bool) -> Vec<TestNode> {
    let retained = if purged { 5 } else { 10_000 };
    let set = |config: &mut crate::Config| (config.log_entries_kept, config.snapshot_every) = (retained, retained);
    let mut nodes = cluster_with(root, regions, set).await;
    for number in 0..if purged { 40 } else { 1 } {
        write(&nodes[0], put(number, "served", 10)).await;
    }
    let is_purged = |node: &TestNode| !purged || node.handle().log_purged().0 > 20;
    until("the log is purged", async || nodes.iter().all(is_purged)).await;
    inject_divergence(&mut nodes, diverged, "served").await;
    compare_hashes(&nodes).await;
    until("all nodes suspend writes", async || nodes.iter().all(is_suspended)).await;
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn divergence_without_majority_blocks_writes_but_not_pulls() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = diverged_cluster(root.path(), 3, &[1, 2], false).await;
    for node in &nodes {
        let error = refused_write(node, origin()).await;
        assert!(error.is_retryable() && error.has_no_side_effects(), "{error}");
        assert!(error.to_string().contains("no state has a majority"), "{error}");
        for consistency in [ReadConsistency::Local, ReadConsistency::Pull, ReadConsistency::Linearizable] {
            let name = RepositoryName::parse("team/api").unwrap();
            let mut read = node.handle().view(consistency, None).await;
            if consistency == ReadConsistency::Linearizable {
                // This read needs a quorum, which a busy machine can interrupt.
                until("a quorum confirms the read", async || {
                    read = node.handle().view(consistency, None).await;
                    read.is_ok()
                })
                .await;
            }
            let view = read.unwrap();
            assert!(view.tag(&name, &Tag::parse("served").unwrap()).unwrap().is_some());
            assert!(view.tag(&name, &Tag::parse("refused").unwrap()).unwrap().is_none());
        }
    }
    // The suspension survives a restart.
    nodes[1].stop().await;
    nodes[1].start().await;
    until("the node detects the divergence again", async || is_suspended(&nodes[1])).await;

    // An empty node replays the log and reaches the correct state, which gives that state a majority.
    let lost = nodes[2].handle().identity().node;
    nodes[2].stop().await;
    nodes[2] = replace_node(&nodes[0], &root.path().join("replacement"), &nodes[2].region, lost).await;
    until("a majority agrees", async || is_in_sync(&nodes[0]) && is_in_sync(&nodes[2])).await;
    until("the remaining node detects its divergence", async || !is_in_sync(&nodes[1]) && !is_suspended(&nodes[1]))
        .await;
    assert_out_of_service(&nodes[1], &[&nodes[0], &nodes[2]]).await;
    for at in [0, 2] {
        write(&nodes[at], put(10 + at as u64, "goes-on", 10)).await;
    }
}

/// The recovery procedure for three regions, one of which is down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn replacement_for_stopped_node_gets_leaders_state() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = diverged_cluster(root.path(), 3, &[1, 2], true).await;
    let lost = nodes[2].handle().identity().node;
    nodes[2].stop().await;
    make_leader(&nodes, 0).await;
    nodes[2] = replace_node(&nodes[0], &root.path().join("replacement"), &nodes[2].region, lost).await;
    until("a majority agrees", async || is_in_sync(&nodes[0]) && is_in_sync(&nodes[2])).await;
    until("the remaining node detects its divergence", async || !is_in_sync(&nodes[1]) && !is_suspended(&nodes[1]))
        .await;
    assert_out_of_service(&nodes[1], &[&nodes[0], &nodes[2]]).await;
    write(&nodes[2], put(90, "goes-on", 10)).await;
}

/// The recovery procedure for two regions. The replaced node keeps running until its successor is a voter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn replacing_one_of_two_regions_selects_leaders_state() {
    let root = tempfile::tempdir().unwrap();
    let nodes = diverged_cluster(root.path(), 2, &[1], true).await;
    make_leader(&nodes, 0).await;
    let lost = nodes[1].handle().identity().node;
    let replacement = replace_node(&nodes[0], &root.path().join("replacement"), &nodes[1].region, lost).await;
    until("both agree", async || is_in_sync(&nodes[0]) && is_in_sync(&replacement)).await;
    for (number, node) in [(90, &nodes[0]), (91, &replacement)] {
        write(node, put(number, "goes-on", 10)).await;
    }
    until("the old node learns of its removal", async || nodes[1].handle().removal().is_some()).await;
}
