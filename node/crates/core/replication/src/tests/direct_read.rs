//! Stalled clients, and holders that fail to return a blob, must not block other transfers.

use std::time::Duration;

use consensus::ChannelClass;
use domain::{ByteRange, ReplicaId};
use futures_util::StreamExt;

use crate::serve::direct::SLICES_MAX;
use crate::serve::reader;
use crate::tests::fetch::{MIB, collect, content, read, received, two_nodes};
use crate::tests::harness::{Node, TestCluster};

/// Exceeds both the HTTP/2 connection window and a holder's concurrent read limit.
const STALLED: usize = 80;

#[tokio::test(flavor = "multi_thread")]
async fn stalled_clients_do_not_block_other_transfers() {
    let (cluster, a, b) = two_nodes().await;
    cluster.change(|rows| rows.connections = Some(Default::default()));
    let bytes = content(12 * MIB, 31);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    let range = ByteRange { start: 9 * MIB as u64, end: bytes.len() as u64 };
    let mut stalled = Vec::new();
    for _ in 0..STALLED {
        let mut body = reader::read(&b.serve_state, digest, blob.clone(), range).await.unwrap();
        let first = body.next().await.unwrap().unwrap();
        assert!(bytes[9 * MIB..].starts_with(&first));
        stalled.push((first.len(), body));
    }
    assert!(
        b.context.blobs.cached_chunk_hashes(blob.size, &blob.root).is_some(),
        "chunk hashes are cached for the next range"
    );
    let used = |class| {
        cluster
            .rows()
            .connections
            .iter()
            .flatten()
            .any(|((_, to, channel_class), _)| *to == a.id && *channel_class == class)
    };
    assert!(used(ChannelClass::Direct), "direct reads use a separate connection");

    let (large, _) = a.push(&cluster, &content(9 * MIB, 32)).await;
    cluster.want(&b, large);
    for seed in 33..36 {
        let (small, _) = a.push(&cluster, &content(1000, seed)).await;
        cluster.want(&b, small);
    }
    b.start_backlog();
    cluster.until("the backlog is empty", |rows| rows.wanted.is_empty()).await;
    assert!(read(&b, digest, &blob, 10 * MIB, 12 * MIB).await.unwrap() == bytes[10 * MIB..], "another client can read");
    let (length, body) = stalled.pop().unwrap();
    assert!(collect(body).await.unwrap() == bytes[9 * MIB + length..], "a stalled client can resume");
    assert_eq!(b.peers.sources()[&a.id].failures, 0, "the holder must not count as failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn holder_that_omits_small_blob_is_tried_only_once() {
    let cluster = TestCluster::new();
    let (near, far, replica) =
        (Node::start(&cluster, 1).await, Node::start(&cluster, 2).await, Node::start(&cluster, 3).await);
    cluster.change(|rows| {
        rows.lagging.insert(near.id);
        rows.round_trips.insert(far.id, Duration::from_millis(500));
    });
    replica.start_backlog();
    let mut digests = Vec::new();
    // Also cover small batches, whose missing blobs are retried individually.
    for seeds in [0..150, 150..152, 152..154, 154..156, 156..158] {
        let before = digests.len();
        for seed in seeds {
            let (digest, _) = far.push(&cluster, &content(500, seed)).await;
            cluster.change(|rows| rows.holders.insert((digest, near.id), ReplicaId([9; 16])));
            digests.push(digest);
        }
        cluster.change(|rows| rows.wanted.extend(digests[before..].iter().map(|digest| (replica.id, *digest))));
        cluster.until("all blobs are fetched", |rows| rows.wanted.is_empty()).await;
    }
    let lookups = |digest| cluster.rows().lookups.get(&(digest, near.id)).copied().unwrap_or(0);
    let counts: Vec<usize> = digests.into_iter().map(lookups).collect();
    assert!(counts.iter().sum::<usize>() > 0, "the nearest holder was tried first");
    // One request makes two lookups: one for the replica, and one to check whether it is being fetched.
    assert!(counts.iter().all(|times| *times <= 2), "{counts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_small_range_crosses_without_its_chunk_until_that_is_cheaper() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(12 * MIB, 37);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    let range = 10 * MIB..10 * MIB + 4096;
    let read_range = async || {
        assert!(read(&b, digest, &blob, range.start, range.end).await.unwrap() == bytes[range.clone()]);
    };
    for _ in 0..SLICES_MAX {
        read_range().await;
    }
    assert!(received(&b, 1) < MIB as u64, "{} bytes crossed", received(&b, 1));
    read_range().await;
    assert!(received(&b, 1) > MIB as u64, "further readers share the whole chunk");
}
