//! Many clients of a blob that this member lacks must cost about one transfer, and few descriptors.

use domain::ByteRange;
use futures_util::StreamExt as _;
use futures_util::future::join_all;

use super::reader;
use crate::tests::fetch::{MIB, collect, content, read, received, two_nodes, until};

#[tokio::test(flavor = "multi_thread")]
async fn direct_readers_share_their_requests() {
    const START: usize = 9 * MIB;
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(12 * MIB, 80);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    let range = ByteRange { start: START as u64, end: blob.size };
    let _stalled = reader::read(&b.serve_state, digest, blob.clone(), range).await.unwrap();
    let starts = (0..20).map(|number| START + number * 100_003);
    let reads = starts.clone().map(|start| read(&b, digest, &blob, start, bytes.len()));
    for (got, start) in join_all(reads).await.into_iter().zip(starts) {
        assert!(got.unwrap() == bytes[start..]);
    }
    assert!(received(&b, 1) <= 2 * range.bytes(), "{} bytes were transferred", received(&b, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn later_clients_share_the_staging_file_of_a_blob_that_is_not_cached() {
    let (cluster, a, b) = two_nodes().await;
    b.context.blobs.set_cache_bytes_max(0);
    let bytes = content(2 * MIB + 5, 81);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    let range = ByteRange { start: 0, end: blob.size };
    let stalled = reader::read(&b.serve_state, digest, blob.clone(), range).await.unwrap();
    until("the fetch has finished", || b.fetcher.inflight.get(&digest).is_none()).await;
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    assert!(collect(stalled).await.unwrap() == bytes);
    assert_eq!(received(&b, 1), blob.size);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_continues_from_the_replica_when_the_staging_file_is_closed() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(2 * MIB + 5, 82);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    cluster.want(&b, digest);
    // The fetch stays registered while its report cannot commit.
    cluster.change(|rows| rows.is_partitioned = true);
    let range = ByteRange { start: 0, end: blob.size };
    let body = reader::read(&b.serve_state, digest, blob.clone(), range).await.unwrap();
    until("the replica is stored", || b.fetcher.unrecorded_replica(&digest).is_some()).await;
    b.fetcher.inflight.get(&digest).unwrap().close_staging_file();
    assert!(collect(body).await.unwrap() == bytes);
    assert_eq!(received(&b, 1), blob.size);
}

#[tokio::test(flavor = "multi_thread")]
async fn direct_read_moves_to_a_new_local_replica_while_the_holder_is_healthy() {
    const START: usize = 9 * MIB;
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(16 * MIB, 83);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    let range = ByteRange { start: START as u64, end: blob.size };
    let mut body = reader::read(&b.serve_state, digest, blob.clone(), range).await.unwrap();
    let first = body.next().await.unwrap().unwrap();
    b.push(&cluster, &bytes).await;
    assert!(collect(body).await.unwrap() == bytes[START + first.len()..]);
    assert!(received(&b, 1) < range.bytes(), "{} bytes were transferred", received(&b, 1));
}
