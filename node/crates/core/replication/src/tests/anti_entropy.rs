//! Tests of anti-entropy between members and of the scrub.

use std::sync::Arc;

use domain::{Digest, ReplicaId};
use state::rows;

use crate::model::findings::PeerComparison;
use crate::reconcile::anti_entropy::AntiEntropy;
use crate::tests::fetch::{content, two_nodes, until};
use crate::tests::harness::{Node, TestCluster};

/// Pushes `count` blobs to both nodes.
async fn push_to_both(cluster: &TestCluster, a: &Node, b: &Node, count: u8) -> Vec<(Digest, rows::Blob)> {
    let mut shared = Vec::new();
    for seed in 0..count {
        let bytes = content(300 + usize::from(seed), seed);
        shared.push(a.push(cluster, &bytes).await);
        b.push(cluster, &bytes).await;
    }
    shared
}

fn copies(cluster: &TestCluster, node: &Node, blobs: &[(Digest, rows::Blob)]) -> Vec<(Digest, ReplicaId)> {
    blobs.iter().map(|(digest, _)| (*digest, cluster.holder(node, digest).unwrap())).collect()
}

async fn compare(one: &Node, other: &Node) -> PeerComparison {
    // A store has no sketch until its first disk scan has finished.
    until("both stores have a sketch", || [one, other].iter().all(|node| node.context.blobs.sketch().is_some())).await;
    let members = AntiEntropy { context: one.context.clone(), health: one.health.clone(), comparisons: Arc::default() };
    members.compare_all().await;
    let others = members.comparisons.lock();
    others.get(&other.id).map(|(comparison, _)| comparison.clone()).expect("a comparison was recorded")
}

async fn remove(node: &Node, copies: &[(Digest, ReplicaId)]) {
    for (digest, copy) in copies {
        std::fs::remove_file(node.replica_path(digest, *copy)).unwrap();
    }
    node.context.blobs.rescan().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_stores_need_one_small_response() {
    let (cluster, a, b) = two_nodes().await;
    push_to_both(&cluster, &a, &b, 40).await;
    let comparison = compare(&a, &b).await;
    assert!(comparison.bytes < 1024, "{comparison:?}");
    let expected = PeerComparison {
        round_trips: 1,
        bytes: comparison.bytes,
        duration_ms: comparison.duration_ms,
        ..PeerComparison::default()
    };
    assert_eq!(comparison, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_files_are_detected_from_either_side() {
    for detected_locally in [true, false] {
        let (cluster, a, b) = two_nodes().await;
        let shared = push_to_both(&cluster, &a, &b, 40).await;
        let gone = copies(&cluster, &b, &shared[..8]);
        remove(&b, &gone).await;
        b.start_backlog();
        if detected_locally {
            let comparison = compare(&b, &a).await;
            assert_eq!(
                (comparison.only_remote, comparison.missing, comparison.only_local),
                (8, 8, 0),
                "{comparison:?}"
            );
        } else {
            let comparison = compare(&a, &b).await;
            assert_eq!(
                (comparison.only_local, comparison.missing_remote, comparison.only_remote),
                (8, 8, 0),
                "{comparison:?}"
            );
        }
        let healed = |rows: &crate::tests::harness::FakeState| {
            gone.iter().all(|(digest, copy)| rows.holders.get(&(*digest, b.id)).is_some_and(|now| now != copy))
        };
        cluster.until("the missing replicas are refetched", healed).await;
        until("the disks are the same again", || {
            let cells = |node: &Node| node.context.blobs.sketch().map(|sketch| sketch.cells().to_vec());
            cells(&a) == cells(&b)
        })
        .await;
    }
}

/// An unmounted disk looks like an empty directory, so the operator must confirm the loss.
#[tokio::test(flavor = "multi_thread")]
async fn unmounted_disk_requires_loss_confirmation() {
    let (cluster, a, b) = two_nodes().await;
    let shared = push_to_both(&cluster, &a, &b, 40).await;
    let gone = copies(&cluster, &b, &shared);
    remove(&b, &gone).await;
    let comparison = compare(&b, &a).await;
    assert_eq!((comparison.only_remote, comparison.missing), (40, 40), "{comparison:?}");
    compare(&a, &b).await;
    assert!(b.health.needs_confirmation(), "the node must wait for confirmation");
    // A few replicas may be marked lost before the limit is reached.
    let kept = copies_left(&cluster, &b, &gone);
    assert!(kept >= 30, "{kept} of 40 are kept");
}

fn copies_left(cluster: &TestCluster, node: &Node, blobs: &[(Digest, ReplicaId)]) -> usize {
    let rows = cluster.rows();
    blobs.iter().filter(|(digest, copy)| rows.holders.get(&(*digest, node.id)) == Some(copy)).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn scrub_detects_and_repairs_bit_rot() {
    let (cluster, a, b) = two_nodes().await;
    let shared = push_to_both(&cluster, &a, &b, 40).await;
    let bad = copies(&cluster, &b, &shared[10..15]);
    for (digest, copy) in &bad {
        b.corrupt(digest, *copy, 99);
    }
    b.start_backlog();
    let progress = &b.scrubber.progress;
    b.scrubber.trigger.notify_one();
    b.tasks.spawn(runtime::TaskKind::Transfer, "test scrub", b.scrubber.clone().run());
    until("the scrub finishes", || progress.lock().finished_ms > 0).await;
    let read = progress.lock().clone();
    assert_eq!((read.copies, read.corrupt), (40, 5));
    cluster
        .until("the corrupt replicas are refetched", |rows| {
            bad.iter().all(|(digest, copy)| rows.holders.get(&(*digest, b.id)).is_some_and(|now| now != copy))
        })
        .await;
    let note = b.context.blobs.scrub_progress().await.unwrap();
    assert!(note.contains("copies = 40\ndamaged = 5"), "{note}");
}
