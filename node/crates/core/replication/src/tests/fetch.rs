//! Tests of fetch-through, background replication and durability waits, with real stores and in-memory metadata.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::ByteStream;
use bytes::Bytes;
use domain::{ByteRange, Digest, NodeId};
use futures_util::StreamExt;
use futures_util::future::join_all;
use runtime::clock;
use state::command::Command;
use state::rows;

use crate::model::error::FetchError;
use crate::model::metadata::{DurabilityRequirement, replica_ref};
use crate::serve::reader;
use crate::tests::harness::{DEADLINE, NEVER_MS, Node, TestCluster};

pub(crate) const MIB: usize = 1024 * 1024;

pub(crate) fn content(size: usize, seed: u8) -> Bytes {
    let mut state = u64::from(seed) << 32 | 0x9e37_79b9;
    let mut bytes = Vec::with_capacity(size + 8);
    while bytes.len() < size {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(size);
    bytes.into()
}

pub(crate) async fn collect(mut stream: ByteStream<FetchError>) -> Result<Vec<u8>, FetchError> {
    let mut bytes = Vec::new();
    while let Some(piece) = tokio::time::timeout(DEADLINE, stream.next()).await.expect("the stream makes progress") {
        bytes.extend_from_slice(&piece?);
    }
    Ok(bytes)
}

pub(crate) async fn read(
    node: &Node,
    digest: Digest,
    blob: &rows::Blob,
    start: usize,
    end: usize,
) -> Result<Vec<u8>, FetchError> {
    let range = ByteRange { start: start as u64, end: end as u64 };
    collect(reader::read(&node.serve_state, digest, blob.clone(), range).await?).await
}

pub(crate) async fn two_nodes() -> (Arc<TestCluster>, Node, Node) {
    let cluster = TestCluster::new();
    let (a, b) = (Node::start(&cluster, 1).await, Node::start(&cluster, 2).await);
    (cluster, a, b)
}

pub(crate) fn received(node: &Node, from: u64) -> u64 {
    node.peers.sources().get(&NodeId(from)).map_or(0, |source| source.bytes)
}

pub(crate) async fn until(description: &str, mut holds: impl FnMut() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, wait).await.unwrap_or_else(|_| panic!("timed out waiting until {description}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_readers_share_one_fetch() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(5 * MIB + 77, 1);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    cluster.want(&b, digest);
    let read_all = || read(&b, digest, &blob, 0, bytes.len());
    let part = read(&b, digest, &blob, MIB - 3, 3 * MIB + 5);
    let (reads, part) = tokio::join!(join_all((0..8).map(|_| read_all())), part);
    for got in reads {
        assert!(got.unwrap() == bytes);
    }
    assert!(part.unwrap() == bytes[MIB - 3..3 * MIB + 5]);
    cluster.until("B holds it", |rows| rows.holders.contains_key(&(digest, b.id))).await;
    until("the transfer is measured", || received(&b, 1) == bytes.len() as u64).await;
    // B no longer needs A.
    a.server.cancel();
    until("the fetch has finished", || b.fetcher.inflight.get(&digest).is_none()).await;
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn unwanted_blob_is_served_without_creating_replica() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(2 * MIB, 2);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    until("the fetch has finished", || b.fetcher.inflight.get(&digest).is_none()).await;
    assert_eq!(cluster.rows().reports, []);
    assert_eq!(b.context.blobs.inventory(None, 10).await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn range_far_ahead_is_read_directly() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(20 * MIB + 9, 3);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    cluster.want(&b, digest);
    let (start, end) = (15 * MIB + 5, 17 * MIB + 6);
    assert!(read(&b, digest, &blob, start, end).await.unwrap() == bytes[start..end]);
    assert!(read(&b, digest, &blob, bytes.len() - 9, bytes.len()).await.unwrap() == bytes[bytes.len() - 9..]);
    assert!(b.fetcher.inflight.get(&digest).is_none(), "a direct read starts no fetch");
    assert_eq!(received(&b, 1), (3 * MIB + 9) as u64, "only the overlapping chunks are transferred");
}

#[tokio::test(flavor = "multi_thread")]
async fn local_corruption_is_bypassed_and_repaired() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(3 * MIB, 4);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    b.push(&cluster, &bytes).await;
    b.start_backlog();
    let bad = cluster.holder(&b, &digest).unwrap();
    b.corrupt(&digest, bad, 17);
    assert!(
        read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes,
        "corruption at the start falls back to fetch-through"
    );
    let healed = |rows: &crate::tests::harness::FakeState| {
        rows.holders.get(&(digest, b.id)).is_some_and(|copy| *copy != bad) && rows.wanted.is_empty()
    };
    cluster.until("B holds a new replica", healed).await;
    until("the fetch has finished", || b.fetcher.inflight.get(&digest).is_none()).await;
    until("the corrupt replica is quarantined", || !b.replica_path(&digest, bad).exists()).await;
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);

    let second = cluster.holder(&b, &digest).unwrap();
    b.corrupt(&digest, second, 2 * MIB as u64 + 1);
    assert!(
        read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes,
        "corruption in the middle continues from A"
    );
    let healed = |rows: &crate::tests::harness::FakeState| {
        rows.holders.get(&(digest, b.id)).is_some_and(|copy| *copy != second) && rows.wanted.is_empty()
    };
    cluster.until("the backlog refetches the blob", healed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_file_is_reported_and_fetched_again() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(10, 5);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    b.push(&cluster, &bytes).await;
    let gone = cluster.holder(&b, &digest).unwrap();
    std::fs::remove_file(b.replica_path(&digest, gone)).unwrap();
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    cluster
        .until("B holds a new replica", |rows| rows.holders.get(&(digest, b.id)).is_some_and(|copy| *copy != gone))
        .await;
    assert!(matches!(cluster.rows().reports.first(), Some(Command::ReplicasLost { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn fetch_fails_over_from_corrupt_source() {
    let cluster = TestCluster::new();
    let (a, b, c) = (Node::start(&cluster, 1).await, Node::start(&cluster, 2).await, Node::start(&cluster, 3).await);
    let bytes = content(4 * MIB, 6);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    b.push(&cluster, &bytes).await;
    cluster.want(&c, digest);
    let bad = cluster.holder(&a, &digest).unwrap();
    a.corrupt(&digest, bad, 3 * MIB as u64);
    // Make C prefer A as its source.
    for _ in 0..8 {
        c.peers.record_failure(b.id, &digest, &crate::peers::network::SourceError::Unreachable("test".to_owned()));
    }
    assert!(read(&c, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    until("both are measured", || received(&c, 1) + received(&c, 2) >= bytes.len() as u64).await;
    assert_eq!((received(&c, 1), received(&c, 2)), (3 * MIB as u64, MIB as u64), "resumed at the verified offset");
    cluster.until("A reports its loss", |rows| !rows.holders.contains_key(&(digest, a.id))).await;
}

/// A node killed after staging the last byte has nothing left to request and must not loop.
#[tokio::test(flavor = "multi_thread")]
async fn fully_staged_transfer_completes_on_resume() {
    for (size, seed) in [(176, 16), (2 * MIB, 17), (2 * MIB + 176, 18)] {
        let (cluster, a, b) = two_nodes().await;
        let bytes = content(size, seed);
        let (digest, blob) = a.push(&cluster, &bytes).await;
        let copy = cluster.holder(&a, &digest).unwrap();
        let hashes = match size {
            176 => Bytes::copy_from_slice(blob.root.as_bytes()),
            _ => a.context.blobs.chunk_hashes(replica_ref(digest, copy, &blob)).await.unwrap(),
        };
        let mut staged = b.context.blobs.receive_blob(digest, blob.size, blob.root, hashes).await.unwrap();
        for chunk in bytes.chunks(MIB) {
            staged.write_chunk(Bytes::copy_from_slice(chunk)).await.unwrap();
        }
        drop(staged);
        assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes, "{size} bytes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn read_survives_missing_chunk_hash_file() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(3 * MIB, 7);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    let copy = cluster.holder(&a, &digest).unwrap();
    let hashes_file = a.replica_path(&digest, copy).with_extension("groups");
    std::fs::remove_file(&hashes_file).unwrap();
    assert!(
        read(&a, digest, &blob, 0, bytes.len()).await.unwrap() == bytes,
        "the only holder rehashes and serves the blob"
    );
    drop(b);
    let hashes = a.context.blobs.chunk_hashes(replica_ref(digest, copy, &blob)).await.unwrap();
    assert!(blobs::ChunkHashes::from_untrusted(blob.size, &blob.root, hashes).is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn distinguishes_no_holder_from_unreachable_holder() {
    let cluster = TestCluster::new();
    let a = Node::start(&cluster, 1).await;
    let bytes = content(100, 8);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    a.server.cancel();
    let closed = || std::net::TcpStream::connect(a.address).is_err();
    until("A's listener is closed", closed).await;
    // B starts only now, because A would keep serving a connection that B had already opened.
    let b = Node::start(&cluster, 2).await;
    let unreachable = tokio::time::timeout(DEADLINE, read(&b, digest, &blob, 0, 100))
        .await
        .expect("the read fails before the deadline");
    assert!(matches!(unreachable, Err(FetchError::Unreachable { .. })), "{unreachable:?}");
    until("the fetch has finished", || b.fetcher.inflight.get(&digest).is_none()).await;
    cluster.change(|rows| rows.holders.clear());
    assert!(matches!(read(&b, digest, &blob, 0, 100).await, Err(FetchError::NoHolder { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn fetch_fails_over_from_unresponsive_holder() {
    let cluster = TestCluster::new();
    let a = Node::start(&cluster, 1).await;
    let b = Node::with_timeout(&cluster, 2, Duration::from_secs(2)).await;
    let bytes = content(3 * MIB, 13);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    cluster.want(&b, digest);
    // Accepts connections but never responds.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let unresponsive = NodeId(9);
    cluster.change(|rows| {
        rows.addresses.insert(unresponsive, listener.local_addr().unwrap());
        rows.holders.insert((digest, unresponsive), domain::ReplicaId([9; 16]));
    });
    // Make the unresponsive holder rank first.
    b.peers.record_failure(a.id, &digest, &crate::peers::network::SourceError::Unreachable("test".to_owned()));
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    assert!(b.peers.sources()[&unresponsive].failures > 0, "the unresponsive holder was tried first");
    cluster.until("B holds it", |rows| rows.holders.contains_key(&(digest, b.id))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_node_serves_unreported_replica() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(3 * MIB, 14);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    cluster.change(|rows| rows.is_partitioned = true);
    cluster.want(&b, digest);
    b.start_backlog();
    until("the blob is stored", || b.fetcher.counters.fetched_blobs.load(std::sync::atomic::Ordering::Relaxed) == 1)
        .await;
    a.server.cancel();
    assert!(read(&b, digest, &blob, 5, bytes.len()).await.unwrap() == bytes[5..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_upload_does_not_interrupt_readers() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(12 * MIB, 9);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    cluster.want(&b, digest);
    let range = ByteRange { start: 0, end: bytes.len() as u64 };
    let body = reader::read(&b.serve_state, digest, blob, range).await.unwrap();
    // Record an upload after the reader has its first bytes. The fetch may already have stored its replica, but only
    // one of the two remains.
    cluster.change(|rows| rows.is_partitioned = true);
    let (_, _) = b.push(&cluster, &bytes).await;
    let uploaded = cluster.holder(&b, &digest);
    cluster.change(|rows| rows.is_partitioned = false);
    assert!(collect(body).await.unwrap() == bytes);
    until("the fetch has finished", || b.fetcher.inflight.get(&digest).is_none()).await;
    assert!(uploaded.is_some() && cluster.holder(&b, &digest).is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn backlog_fetches_small_and_large_blobs() {
    let (cluster, a, b) = two_nodes().await;
    let mut pushed = Vec::new();
    for seed in 0..40u8 {
        let size = if seed % 10 == 0 { MIB + usize::from(seed) } else { usize::from(seed) * 100 };
        let bytes = content(size, seed);
        pushed.push((a.push(&cluster, &bytes).await, bytes));
    }
    for ((digest, _), _) in &pushed {
        cluster.want(&b, *digest);
    }
    b.start_backlog();
    cluster.until("nothing is wanted", |rows| rows.wanted.is_empty()).await;
    until("all fetches have finished", || b.fetcher.inflight.digests().is_empty()).await;
    a.server.cancel();
    for ((digest, blob), bytes) in &pushed {
        assert!(read(&b, *digest, blob, 0, bytes.len()).await.unwrap() == *bytes, "{digest}");
    }
    let held: usize = cluster
        .rows()
        .reports
        .iter()
        .map(|report| match report {
            Command::ReplicasStored { replicas, .. } => replicas.len(),
            other => panic!("{other:?}"),
        })
        .sum();
    assert_eq!(held, 40, "each was reported once");
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_survive_partition() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(1000, 10);
    let (digest, _) = a.push(&cluster, &bytes).await;
    cluster.change(|rows| rows.is_partitioned = true);
    cluster.want(&b, digest);
    b.start_backlog();
    until("the blob is stored", || b.fetcher.counters.fetched_blobs.load(std::sync::atomic::Ordering::Relaxed) == 1)
        .await;
    let (_, copy, _) = b.context.blobs.inventory(None, 1).await.unwrap()[0];
    assert!(
        !b.context.blobs.delete_replica(digest, copy).await.unwrap(),
        "the replica is pinned until its report commits"
    );
    cluster.change(|rows| rows.is_partitioned = false);
    cluster.until("B is a holder", |rows| rows.holders.get(&(digest, b.id)) == Some(&copy)).await;
}

/// Waits for `regions` replicas of a blob, with a deadline that the test never reaches.
async fn becomes_durable(node: &Node, digest: Digest, regions: u32) -> bool {
    let (digests, never) = ([digest], clock::now() + Duration::from_millis(NEVER_MS));
    let wait = node.durability.wait(&digests, DurabilityRequirement::any_regions(regions), never);
    tokio::time::timeout(DEADLINE, wait).await.expect("the wait ends before its deadline")
}

#[tokio::test(flavor = "multi_thread")]
async fn durability_wait_fails_without_progress() {
    let cluster = TestCluster::new();
    let a = Node::with_config(&cluster, 1, |config| config.durability_stall_ms = 2_000).await;
    let b = Node::start(&cluster, 2).await;
    let (digest, _) = a.push(&cluster, &content(2 * MIB, 11)).await;
    cluster.want(&b, digest);
    assert!(!becomes_durable(&a, digest, 2).await, "B does not fetch: no bytes arrive");
    until("B has prioritized the blob", || b.fetcher.is_urgent(&digest)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn durability_is_waited_for_while_bytes_arrive() {
    let (cluster, a, b) = two_nodes().await;
    let (digest, _) = a.push(&cluster, &content(2 * MIB, 11)).await;
    cluster.want(&b, digest);
    assert!(!becomes_durable(&a, digest, 3).await, "there are only two regions");
    let fetch_when_prioritized = async {
        until("B has prioritized the blob", || b.fetcher.is_urgent(&digest)).await;
        b.start_backlog();
    };
    assert!(tokio::join!(becomes_durable(&a, digest, 2), fetch_when_prioritized).0);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_disconnect_does_not_cancel_wanted_fetch() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(9 * MIB, 12);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    cluster.want(&b, digest);
    let range = ByteRange { start: 0, end: 10 };
    drop(reader::read(&b.serve_state, digest, blob, range).await.unwrap());
    cluster.until("B holds it", |rows| rows.holders.contains_key(&(digest, b.id))).await;
}

/// A dead worker would be indistinguishable from a slow backlog.
#[tokio::test(flavor = "multi_thread")]
async fn backlog_worker_restarts_after_panic() {
    let (cluster, a, b) = two_nodes().await;
    b.start_backlog();
    cluster.change(|rows| rows.panics = 1);
    let (digest, _) = a.push(&cluster, &content(1000, 15)).await;
    cluster.want(&b, digest);
    cluster.until("B holds it", |rows| rows.holders.contains_key(&(digest, b.id))).await;
    assert_eq!(b.tasks.restarts(), 1);
}

fn bytes_received(by: &Node, from: &Node) -> u64 {
    by.peers.sources().get(&from.id).map_or(0, |source| source.bytes)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn origin_sends_relayed_blob_about_once() {
    let cluster = TestCluster::new();
    let origin = Node::start(&cluster, 1).await;
    let receivers = [2, 3, 4].map(|id| Node::start(&cluster, id));
    let receivers = join_all(receivers).await;
    let (large, _) = origin.push(&cluster, &content(24 * MIB, 60)).await;
    let mut small = Vec::new();
    for number in 0..40 {
        small.push(origin.push(&cluster, &content(9_000, 100 + number)).await.0);
    }
    cluster.change(|rows| {
        for receiver in &receivers {
            rows.wanted.extend(small.iter().chain([&large]).map(|digest| (receiver.id, *digest)));
        }
    });
    receivers.iter().for_each(Node::start_backlog);
    cluster.until("all backlogs are empty", |rows| rows.wanted.is_empty()).await;
    let all = (24 * MIB + 40 * 9_000) as u64;
    let sent: u64 = receivers.iter().map(|receiver| bytes_received(receiver, &origin)).sum();
    assert!(sent <= all * 13 / 10, "the origin sent {sent} bytes of {all}");
}

#[tokio::test(flavor = "multi_thread")]
async fn fetch_falls_back_from_idle_relay_to_holder() {
    let cluster = TestCluster::new();
    let origin = Node::start(&cluster, 1).await;
    // Nodes 2 and 3 want all blobs, but only 3 fetches. Node 2 is its predecessor in the relay chain.
    let change = |config: &mut crate::model::config::Config| config.first_byte_ms_max = 400;
    let (idle, busy) = (Node::with_config(&cluster, 2, change).await, Node::with_config(&cluster, 3, change).await);
    for number in 0..8 {
        for size in [9_000, 2 * MIB] {
            let (digest, _) = origin.push(&cluster, &content(size, 70 + number)).await;
            cluster.want(&idle, digest);
            cluster.want(&busy, digest);
        }
    }
    busy.start_backlog();
    cluster.until("3 has everything", |rows| rows.wanted.iter().all(|(node, _)| *node == idle.id)).await;
}

#[tokio::test]
async fn node_whose_log_has_stopped_fetches_a_blob_once() {
    let (cluster, a, b) = two_nodes().await;
    let (digest, _) = a.push(&cluster, &content(MIB, 1)).await;
    cluster.change(|rows| rows.is_log_stopped = true);
    cluster.want(&b, digest);
    b.start_backlog();
    cluster.until("the first report", |rows| !rows.reports.is_empty()).await;
    for _ in 0..20 {
        cluster.change(|_| ());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(cluster.rows().reports.len(), 1);
}
