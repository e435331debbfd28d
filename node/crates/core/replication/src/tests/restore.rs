//! Blobs that no member holds come from a backup.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use domain::{ByteRange, Digest, ReplicaId};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use state::rows;

use crate::fetch::backups::find_source;
use crate::model::backup::{BackupBlob, BackupSource};
use crate::model::error::FetchError;
use crate::model::metadata::replica_ref;
use crate::restore;
use crate::tests::fetch::{MIB, content, read, two_nodes, until};
use crate::tests::harness::{DEADLINE, Node, TestCluster};

#[derive(Default)]
struct FakeBackup {
    /// The chunk hashes and the bytes of each blob.
    blobs: HashMap<Digest, (Bytes, Bytes)>,
    is_down: AtomicBool,
    is_finished: AtomicBool,
}

impl BackupSource for FakeBackup {
    fn name(&self) -> String {
        "/backups".to_owned()
    }

    fn check(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn open(&self, digest: Digest, _: rows::Blob, range: ByteRange) -> BoxFuture<'_, io::Result<BackupBlob>> {
        Box::pin(async move {
            if self.is_down.load(Ordering::SeqCst) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (hashes, bytes) = self.blobs.get(&digest).cloned().ok_or(io::ErrorKind::NotFound)?;
            let piece = bytes.slice(range.start as usize..range.end as usize);
            Ok(BackupBlob { hashes, body: stream::iter([Ok(piece)]).boxed() })
        })
    }

    fn finish(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.is_finished.store(true, Ordering::SeqCst) })
    }
}

type LostBlob = (Digest, rows::Blob, Bytes);

/// Backs blobs up, and then loses the node that had them.
async fn lose(cluster: &Arc<TestCluster>, sizes: &[usize]) -> (FakeBackup, Vec<LostBlob>) {
    let old = Node::start(cluster, 9).await;
    let mut backup = FakeBackup::default();
    let mut lost = Vec::new();
    for (size, seed) in sizes.iter().zip(1..) {
        let bytes = content(*size, seed);
        let (digest, blob) = old.push(cluster, &bytes).await;
        let replica = replica_ref(digest, cluster.holder(&old, &digest).unwrap(), &blob);
        let hashes = if *size > MIB { old.context.blobs.chunk_hashes(replica).await.unwrap() } else { Bytes::new() };
        backup.blobs.insert(digest, (hashes, bytes.clone()));
        lost.push((digest, blob, bytes));
    }
    cluster.change(|rows| {
        rows.holders.clear();
        rows.addresses.remove(&old.id);
        rows.is_recovered = true;
    });
    (backup, lost)
}

fn attach(node: &Node, backup: FakeBackup) -> Arc<FakeBackup> {
    let backup = Arc::new(backup);
    *node.context.restore.source.lock() = Some(backup.clone());
    backup
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_a_blob_that_only_one_nodes_backup_has() {
    let (cluster, restored, joined) = two_nodes().await;
    let (backup, lost) = lose(&cluster, &[20 * MIB + 9, 500]).await;
    attach(&restored, backup);
    for node in [&joined, &restored] {
        let (digest, blob, bytes) = &lost[0];
        let end = read(node, *digest, blob, 20 * MIB + 1, bytes.len()).await.unwrap();
        assert!(end == bytes[20 * MIB + 1..], "a range far ahead is read directly");
        for (digest, blob, bytes) in &lost {
            find_source(&node.fetcher, *digest).await.unwrap();
            assert!(read(node, *digest, blob, 0, bytes.len()).await.unwrap() == *bytes);
        }
    }
    let is_kept = |rows: &super::harness::FakeState| {
        lost.iter().all(|(digest, ..)| rows.holders.contains_key(&(*digest, restored.id)))
    };
    cluster.until("the restored node keeps what it has read", is_kept).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_outlasts_an_outage_and_ends_without_absent_or_corrupt_blobs() {
    let (cluster, node, _other) = two_nodes().await;
    let (mut backup, lost) = lose(&cluster, &[100, 3 * MIB, 0, 2 * MIB + 1, 700]).await;
    backup.blobs.remove(&lost[0].0);
    backup.blobs.get_mut(&lost[1].0).unwrap().1 = content(3 * MIB, 99);
    backup.is_down.store(true, Ordering::SeqCst);
    let backup = attach(&node, backup);
    node.health.mark_reconciled();
    let progress = || node.context.restore.progress.lock().clone();
    let outage = async {
        until("the outage is reported", || progress().is_some_and(|progress| progress.error.is_some())).await;
        assert_eq!(progress().map(|progress| (progress.remaining_blobs, progress.total_blobs)), Some((5, 5)));
        assert!(matches!(find_source(&node.fetcher, lost[4].0).await, Err(FetchError::Unreachable { .. })));
        backup.is_down.store(false, Ordering::SeqCst);
    };
    let (ended, ()) = tokio::join!(tokio::time::timeout(DEADLINE, restore::run(&node.fetcher)), outage);
    ended.unwrap();
    let held: Vec<bool> = lost.iter().map(|(digest, ..)| cluster.holder(&node, digest).is_some()).collect();
    assert_eq!(held, [false, false, true, true, true]);
    assert!(backup.is_finished.load(Ordering::SeqCst) && progress().is_none());
    assert!(matches!(read(&node, lost[0].0, &lost[0].1, 0, 100).await, Err(FetchError::NoHolder { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_waits_for_the_losses_of_a_surviving_store() {
    let (cluster, node, _other) = two_nodes().await;
    let (backup, lost) = lose(&cluster, &[100]).await;
    let row = (lost[0].0, node.id);
    cluster.change(|rows| rows.holders.insert(row, ReplicaId([7; 16])));
    attach(&node, backup);
    let mut running = std::pin::pin!(restore::run(&node.fetcher));
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut running).await.is_err());
    cluster.change(|rows| rows.holders.remove(&row));
    node.health.mark_reconciled();
    tokio::time::timeout(DEADLINE, running).await.unwrap();
    assert!(cluster.rows().holders.contains_key(&row));
}

#[tokio::test(flavor = "multi_thread")]
async fn push_at_a_node_without_the_backup_gives_a_blob_a_replica() {
    let (cluster, restored, joined) = two_nodes().await;
    let (mut backup, lost) = lose(&cluster, &[2 * MIB, 300]).await;
    backup.blobs.remove(&lost[1].0);
    attach(&restored, backup);
    assert!(restore::restore_for_client(&joined.fetcher, &[lost[0].0]).await);
    assert!(cluster.holder(&joined, &lost[0].0).is_some());
    assert!(!restore::restore_for_client(&joined.fetcher, &[lost[0].0, lost[1].0]).await);
}
