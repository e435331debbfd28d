//! Tests of the pull cache, in which a member keeps pulled blobs that it holds no replica of.

use std::sync::atomic::Ordering;
use std::time::Duration;

use domain::ReplicaId;

use crate::tests::fetch::{MIB, content, read, two_nodes};
use crate::tests::harness::{DEADLINE, Node};

fn cache_path(node: &Node, digest: &domain::Digest) -> std::path::PathBuf {
    node.root.join("cache").join(format!("{}-{}", digest.algorithm().name(), digest.hex()))
}

async fn await_fetch(node: &Node, digest: &domain::Digest) {
    let gone = async {
        while node.fetcher.inflight.get(digest).is_some() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, gone).await.expect("the fetch finishes");
}

/// Total bytes received from peers.
fn bytes_received(node: &Node) -> u64 {
    node.peers.sources().values().map(|source| source.bytes).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn pulled_blob_is_cached_but_not_a_replica() {
    let (cluster, a, b) = two_nodes().await;
    for (size, seed) in [(700, 41), (3 * MIB + 5, 42)] {
        let bytes = content(size, seed);
        let (digest, blob) = a.push(&cluster, &bytes).await;
        assert!(read(&b, digest, &blob, 0, size).await.unwrap() == bytes);
        await_fetch(&b, &digest).await;
        assert_eq!(cluster.holder(&b, &digest), None, "a cached blob is not a replica");
        assert_eq!(b.context.blobs.inventory(None, 10).await.unwrap(), []);

        // Further reads need no peer.
        let before = bytes_received(&b);
        cluster.change(|rows| rows.lagging.insert(a.id));
        let served = b.fetcher.counters.cache_hits.load(Ordering::Relaxed);
        assert!(read(&b, digest, &blob, 0, size).await.unwrap() == bytes);
        assert!(read(&b, digest, &blob, size / 2, size).await.unwrap() == bytes[size / 2..]);
        assert_eq!(b.fetcher.counters.cache_hits.load(Ordering::Relaxed), served + 2);
        assert_eq!(bytes_received(&b), before);
        cluster.change(|rows| rows.lagging.remove(&a.id));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_corruption_is_invisible_to_client() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(3 * MIB, 43);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    // Corrupt the data, corrupt the chunk hashes, and truncate the file.
    for at in [2 * MIB + 7, 3 * MIB + 40, usize::MAX] {
        assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
        await_fetch(&b, &digest).await;
        let path = cache_path(&b, &digest);
        let mut corrupt = std::fs::read(&path).unwrap();
        match corrupt.get_mut(at) {
            Some(byte) => *byte ^= 1,
            None => corrupt.truncate(MIB),
        }
        std::fs::write(&path, corrupt).unwrap();
        assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes, "corrupted at offset {at}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wanted_blob_is_promoted_from_cache() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(9 * MIB, 44);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    await_fetch(&b, &digest).await;
    let before = bytes_received(&b);
    cluster.want(&b, digest);
    b.start_backlog();
    cluster.until("B holds the blob", |rows| rows.holders.contains_key(&(digest, b.id))).await;
    assert_eq!(bytes_received(&b), before, "no bytes were fetched again");
    assert!(!cache_path(&b, &digest).exists());
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn wanted_blob_without_holder_is_served_from_cache() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(3 * MIB, 48);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    await_fetch(&b, &digest).await;
    cluster.want(&b, digest);
    cluster.change(|rows| rows.holders.remove(&(digest, a.id)));
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_evicts_deleted_and_replicated_blobs() {
    let (cluster, a, b) = two_nodes().await;
    let mut digests = Vec::new();
    for seed in 45..48 {
        let bytes = content(1000, seed);
        let (digest, blob) = a.push(&cluster, &bytes).await;
        assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
        await_fetch(&b, &digest).await;
        digests.push(digest);
    }
    // The first blob is deleted, and the second gets a local replica.
    cluster.change(|rows| {
        rows.blobs.remove(&digests[0]);
        rows.holders.insert((digests[1], b.id), ReplicaId([3; 16]));
        // The third loses its only holder, so the cache may have the last intact data.
        rows.holders.remove(&(digests[2], a.id));
    });
    crate::reconcile::sweep_pull_cache(&b.context).await.unwrap();
    let left: Vec<_> = b.context.blobs.cached_blobs().await.unwrap().iter().map(|cached| cached.digest).collect();
    assert_eq!(left, digests[2..]);
}
