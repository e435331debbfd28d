//! Ages count from the next tick, so a tick must not count time that passed before an earlier tick was appended.

use std::time::Duration;

use runtime::clock;
use state::Command;

use super::leases::id;
use super::{make_leader, put, write};
use crate::tests::support::{TIMEOUT, TestNode, cluster, until};

fn cluster_time_ms(node: &TestNode) -> u64 {
    node.handle().local_view().unwrap().meta().unwrap().unwrap().cluster_time_ms
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pending_tick_is_not_forwarded_to_the_next_leader() {
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster(root.path(), 3).await;
    make_leader(&nodes, 0).await;
    let [old, new] = [&nodes[0], &nodes[1]].map(TestNode::handle);
    let _no_other_ticks = (new.proposer().tick_mark.lock().await, nodes[2].handle().proposer().tick_mark.lock().await);
    let deadline = clock::now() + TIMEOUT;
    let held = loop {
        make_leader(&nodes, 0).await;
        // An idle cluster ticks only once a minute. A tick right after this write makes it idle again.
        write(&nodes[0], put(1, "latest", 10)).await;
        let held = old.raft_node().transfer.hold_proposals().await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let is_pending =
            tokio::time::timeout(Duration::from_millis(200), old.proposer().tick_mark.lock()).await.is_err();
        if is_pending {
            break held;
        }
        assert!(clock::now() < deadline, "timed out waiting until a tick is pending");
    };
    until("another node leads", async || {
        old.raft_node().raft.trigger().transfer_leader(id(&nodes[1]).0).await.unwrap();
        new.quorum().is_leader
    })
    .await;
    write(&nodes[1], put(2, "latest", 10)).await;
    let before = cluster_time_ms(&nodes[1]);

    drop(held);
    let _finished = old.proposer().tick_mark.lock().await;
    assert_eq!(cluster_time_ms(&nodes[1]), before);
}

/// A node requests such a tick to compare states before it sends a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tick_without_elapsed_time_gets_that_of_the_leader() {
    const PAUSE_MS: u64 = 200;
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster(root.path(), 1).await;
    let node = &nodes[0];
    let tick = async || {
        let (hash_index, hash) = node.handle().raft_node().state_file.last_tick().unwrap_or_default();
        write(node, Command::Tick { elapsed_ms: 0, hash_index, hash }).await;
        cluster_time_ms(node)
    };
    until("cluster time runs", async || tick().await > 0).await;
    for _ in 0..3 {
        let before = tick().await;
        tokio::time::sleep(Duration::from_millis(PAUSE_MS)).await;
        // A periodic tick in between may round a millisecond away.
        assert!(tick().await + 1 >= before + PAUSE_MS);
    }
}
