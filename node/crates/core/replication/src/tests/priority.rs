//! Pulls take priority over background replication.

use std::sync::atomic::Ordering;

use domain::ByteRange;
use futures_util::StreamExt;

use crate::serve::reader;
use crate::tests::fetch::{MIB, collect, content, until};
use crate::tests::harness::{DEADLINE, NEVER_MS, Node, TestCluster};

/// In bytes per second. A throttled fetch gets one chunk every quarter of an hour, far longer than the test runs.
const BANDWIDTH: u64 = 1024;

/// Three large throttled fetches must not fill the HTTP/2 window that a fetch-through also uses.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn throttled_fetches_do_not_delay_pull() {
    let cluster = TestCluster::new();
    cluster.change(|rows| rows.connections = Some(Default::default()));
    let a = Node::start(&cluster, 1).await;
    let b = Node::with_config(&cluster, 2, |config| {
        config.bandwidth = Some(BANDWIDTH);
        // After a timeout the read would use another connection, which would hide the bug.
        (config.first_byte_ms_max, config.progress_ms_max) = (NEVER_MS, NEVER_MS);
    })
    .await;
    for seed in 1..=3 {
        let (large, _) = a.push(&cluster, &content(64 * MIB, seed)).await;
        cluster.want(&b, large);
    }
    let bytes = content(3 * MIB, 4);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    b.start_backlog();
    until("all three fetches have started", || b.fetcher.counters.running.load(Ordering::Relaxed) == 3).await;
    // Wait until no more data arrives. Any excess data is then stuck in the window.
    let (mut received, mut idle_polls) = (0, 0);
    let is_idle = || {
        let before = std::mem::replace(&mut received, b.peers.fetched_bytes());
        idle_polls = if before == received && received > 0 { idle_polls + 1 } else { 0 };
        idle_polls == 50
    };
    until("the fetches are throttled", is_idle).await;
    let range = ByteRange { start: 0, end: bytes.len() as u64 };
    let first = async {
        let mut body = reader::read(&b.serve_state, digest, blob, range).await.unwrap();
        (body.next().await.unwrap().unwrap(), body)
    };
    let (first, body) =
        tokio::time::timeout(DEADLINE, first).await.expect("the pull is not blocked by throttled fetches");
    assert!(collect(body).await.unwrap() == bytes[first.len()..]);
}
