//! During quorum loss and disk faults, resource use and replica loss stay bounded and pulls still succeed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use blobs::Reserve;
use blobs::handle::{ReadError, ReplicaDescriptor};
use bytes::Bytes;
use domain::{Digest, ReplicaId};
use futures_util::future::join_all;
use state::command::Command;
use state::rows;
use test_support::skip::{Requirement, skip};

use crate::model::config::UNCOMMITTED_MAX;
use crate::model::metadata::replica_ref;
use crate::report::in_doubt;
use crate::tests::fetch::{MIB, content, read, received, two_nodes, until};
use crate::tests::harness::{Node, TestCluster};

/// Counts the store's files that this process has open.
fn open_files(root: &Path) -> usize {
    let links = std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| entry.unwrap().path().read_link().ok());
    links.filter(|file| file.starts_with(root.join("data")) || file.starts_with(root.join("staging"))).count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn pulls_without_quorum_keep_bounded_replicas() {
    let (cluster, a, b) = two_nodes().await;
    let mut pushed = Vec::new();
    for number in 0..UNCOMMITTED_MAX + 100 {
        let bytes = Bytes::from(format!("blob number {number}"));
        let (digest, blob) = a.push(&cluster, &bytes).await;
        cluster.want(&b, digest);
        pushed.push((digest, blob, bytes));
    }
    cluster.change(|rows| rows.is_partitioned = true);
    for batch in pushed.chunks(16) {
        let reads = batch.iter().map(async |(digest, blob, bytes)| {
            assert!(read(&b, *digest, blob, 0, bytes.len()).await.unwrap() == *bytes, "{digest}");
        });
        join_all(reads).await;
    }
    let inflight = &b.fetcher.inflight;
    until("all fetched blobs are stored", || inflight.uncommitted() == inflight.digests().len()).await;
    let kept = inflight.digests().len();
    let limit = UNCOMMITTED_MAX + b.context.config.fetch_through_max;
    assert!((UNCOMMITTED_MAX..=limit).contains(&kept), "{kept} replicas are waiting for a quorum");
    until("all files are closed", || open_files(&b.root) == 0).await;
    // Uncommitted replicas are served without any peer.
    a.server.cancel();
    let (digest, blob, bytes) = &pushed[0];
    assert!(b.fetcher.unrecorded_replica(digest).is_some());
    assert!(read(&b, *digest, blob, 0, bytes.len()).await.unwrap() == *bytes);
    cluster.change(|rows| rows.is_partitioned = false);
    cluster
        .until("all replicas are reported", |rows| {
            rows.holders.keys().filter(|(_, node)| *node == b.id).count() == kept
        })
        .await;
    until("all reports are committed", || b.fetcher.inflight.uncommitted() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_serves_pulls_without_storing() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(2 * MIB + 5, 40);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    cluster.want(&b, digest);
    b.context.blobs.set_reserve(Reserve::Bytes(u64::MAX));
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    assert_eq!(b.context.blobs.inventory(None, 10).await.unwrap(), []);
}

/// A 4 KiB file whose reads all fail with EIO, if the kernel provides one.
fn failing_file() -> Option<PathBuf> {
    let devices =
        ["software/power", "pnp0/power", "system/cpu/power", "system/cpu/cpu0/power", "virtual/mem/null/power"];
    let mut files = devices.iter().map(|device| Path::new("/sys/devices").join(device).join("autosuspend_delay_ms"));
    files.find(|file| {
        let is_large = std::fs::metadata(file).is_ok_and(|metadata| metadata.len() == 4096);
        is_large && std::fs::read(file).is_err_and(|error| error.raw_os_error() == Some(5))
    })
}

/// Pushes `count` blobs to both nodes and returns B's replicas.
async fn push_to_both(
    cluster: &TestCluster,
    a: &Node,
    b: &Node,
    count: u8,
) -> Vec<(ReplicaDescriptor, rows::Blob, Bytes)> {
    let mut shared = Vec::new();
    for seed in 0..count {
        let bytes = content(4096, seed);
        let (digest, blob) = a.push(cluster, &bytes).await;
        b.push(cluster, &bytes).await;
        shared.push((replica_ref(digest, cluster.holder(b, &digest).unwrap(), &blob), blob, bytes));
    }
    shared
}

fn quarantined(node: &Node) -> usize {
    std::fs::read_dir(node.root.join("quarantine")).unwrap().count()
}

/// Corrupts all of B's replicas. Ten are marked lost, the rest wait for confirmation, and every read succeeds.
async fn check_disk_failure(corrupt: impl Fn(&Node, &Digest, ReplicaId)) {
    let (cluster, a, b) = two_nodes().await;
    let shared = push_to_both(&cluster, &a, &b, 15).await;
    for (stored, ..) in &shared {
        corrupt(&b, &stored.digest, stored.copy);
    }
    let read_all = async || {
        for (stored, blob, bytes) in &shared {
            let got = read(&b, stored.digest, blob, 0, bytes.len()).await;
            assert!(got.unwrap() == *bytes, "{}", stored.digest);
        }
    };
    read_all().await;
    until("loss confirmation is required", || b.health.needs_confirmation()).await;
    read_all().await;
    let lost = |rows: &crate::tests::harness::FakeState| {
        let all = rows.reports.iter().map(|report| match report {
            Command::ReplicasLost { replicas: copies, .. } => copies.len(),
            _ => 0,
        });
        all.sum::<usize>()
    };
    cluster.until("ten replicas are reported lost", |rows| lost(rows) == 10).await;
    until("ten replicas are quarantined", || quarantined(&b) == 10).await;
    assert_eq!(b.health.corrupt_count(), 10);
    b.health.confirm_loss();
    assert!(!b.health.needs_confirmation());
    b.start_backlog();
    read_all().await;
    let healed = |rows: &crate::tests::harness::FakeState| {
        let is_new = |stored: &ReplicaDescriptor| {
            rows.holders.get(&(stored.digest, b.id)).is_some_and(|copy| *copy != stored.copy)
        };
        shared.iter().all(|(stored, ..)| is_new(stored))
    };
    cluster.until("all replicas are refetched", healed).await;
    assert_eq!(lost(&cluster.rows()), 15);
}

#[tokio::test(flavor = "multi_thread")]
async fn mass_corruption_needs_confirmation() {
    check_disk_failure(|node, digest, copy| node.corrupt(digest, copy, 99)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mass_read_errors_need_confirmation() {
    let Some(failing) = failing_file() else {
        skip(Requirement::UnreadableFile, "no file in /sys/devices fails every read with EIO");
        return;
    };
    check_disk_failure(|node, digest, copy| {
        std::fs::remove_file(node.replica_path(digest, copy)).unwrap();
        std::os::unix::fs::symlink(&failing, node.replica_path(digest, copy)).unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transient_read_error_keeps_replica() {
    let (cluster, a, b) = two_nodes().await;
    let shared = push_to_both(&cluster, &a, &b, 1).await;
    let (stored, blob, bytes) = &shared[0];
    let failure = ReadError::Unreadable { detail: "transient error".to_owned() };
    b.health.repair(*stored, failure).await.unwrap();
    until("the replica is rehashed", || !b.health.is_suspect(stored.copy)).await;
    assert!(read(&b, stored.digest, blob, 0, bytes.len()).await.unwrap() == *bytes);
    assert_eq!((cluster.rows().reports.len(), quarantined(&b)), (0, 0));
    assert_eq!(cluster.holder(&b, &stored.digest), Some(stored.copy));
}

/// A push replaces the replica between the metadata lookup and the file read.
#[tokio::test(flavor = "multi_thread")]
async fn read_follows_concurrently_replaced_replica() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(2 * MIB, 41);
    let (digest, blob) = b.push(&cluster, &bytes).await;
    let older = cluster.holder(&b, &digest).unwrap();
    b.push(&cluster, &bytes).await;
    assert!(b.context.blobs.delete_replica(digest, older).await.unwrap());
    let outdated = || cluster.change(|rows| rows.outdated.insert((digest, b.id), older));
    outdated();
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    // The same applies to reads by peers.
    outdated();
    assert!(read(&a, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    until("the transfer is measured", || received(&a, b.id.0) == bytes.len() as u64).await;
    assert_eq!(b.health.corrupt_count(), 0);
    assert_eq!(cluster.rows().reports, []);
}

/// Sets up a report whose first proposal has an unknown outcome and could be applied after its retry.
async fn in_doubt() -> (Arc<TestCluster>, Node, Node, Digest, ReplicaId) {
    let (cluster, a, b) = two_nodes().await;
    let (digest, _) = a.push(&cluster, &content(1000, 42)).await;
    cluster.change(|rows| (rows.dropped_reports, rows.time_ms) = (1, 1_000_000));
    cluster.want(&b, digest);
    b.start_backlog();
    cluster.until("B holds it", |rows| rows.holders.contains_key(&(digest, b.id))).await;
    until("the report is committed", || b.fetcher.inflight.digests().is_empty()).await;
    let copy = cluster.holder(&b, &digest).unwrap();
    (cluster, a, b, digest, copy)
}

#[tokio::test(flavor = "multi_thread")]
async fn in_doubt_replica_stays_pinned() {
    let (cluster, _a, b, digest, copy) = in_doubt().await;
    assert!(!b.context.blobs.delete_replica(digest, copy).await.unwrap(), "the lost proposal may still be applied");
    let window_ms = domain::limits::DEDUPLICATION_WINDOW_MS;
    cluster.change(|rows| rows.time_ms += 2 * window_ms);
    in_doubt::release_expired(&b.context, &b.reporter.in_doubt_pins).await;
    assert!(!b.context.blobs.delete_replica(digest, copy).await.unwrap());
    cluster.change(|rows| (rows.time_ms, rows.is_partitioned) = (rows.time_ms + 1, true));
    in_doubt::release_expired(&b.context, &b.reporter.in_doubt_pins).await;
    assert!(
        !b.context.blobs.delete_replica(digest, copy).await.unwrap(),
        "releasing the pin needs a linearizable read"
    );
    cluster.change(|rows| rows.is_partitioned = false);
    in_doubt::release_expired(&b.context, &b.reporter.in_doubt_pins).await;
    assert!(b.replica_path(&digest, copy).exists(), "a recorded replica is kept");
    assert!(
        b.context.blobs.delete_replica(digest, copy).await.unwrap(),
        "the pin is released once the proposal has expired"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unrecorded_in_doubt_replica_goes_to_the_guard_after_expiry() {
    let (cluster, _a, b, digest, copy) = in_doubt().await;
    cluster.change(|rows| {
        rows.holders.remove(&(digest, b.id));
        rows.time_ms += 2 * domain::limits::DEDUPLICATION_WINDOW_MS + 1;
    });
    in_doubt::release_expired(&b.context, &b.reporter.in_doubt_pins).await;
    assert!(b.replica_path(&digest, copy).exists(), "the other region's row is no confirmation");
    assert_eq!(b.context.unrecorded.take(), [state::command::ReplicaRef { digest, replica: copy }]);
}

/// If the replica were deleted before the lost proposal is applied, that proposal would condemn the push that repaired
/// the blob.
#[tokio::test(flavor = "multi_thread")]
async fn reinstated_replica_stays_pinned_while_in_doubt() {
    let (cluster, a, _b) = two_nodes().await;
    let (digest, blob) = a.push(&cluster, &content(1000, 43)).await;
    let copy = cluster.holder(&a, &digest).unwrap();
    cluster.change(|rows| {
        rows.holders.clear();
        (rows.dropped_reports, rows.time_ms) = (1, 1_000_000);
    });
    a.health.reinstate(replica_ref(digest, copy, &blob)).await;
    assert_eq!(cluster.holder(&a, &digest), Some(copy));
    assert!(!a.context.blobs.delete_replica(digest, copy).await.unwrap(), "the lost proposal may still be applied");
    assert!(a.context.blobs.mark_suspect(digest, copy).await.unwrap(), "a pinned replica can still be marked corrupt");
    cluster.change(|rows| {
        rows.holders.clear();
        rows.time_ms += 2 * domain::limits::DEDUPLICATION_WINDOW_MS + 1;
    });
    in_doubt::release_expired(&a.context, &a.reporter.in_doubt_pins).await;
    assert!(a.replica_path(&digest, copy).exists(), "the last replica is kept even if it is unrecorded");
    assert!(a.context.blobs.delete_replica(digest, copy).await.unwrap());
}
