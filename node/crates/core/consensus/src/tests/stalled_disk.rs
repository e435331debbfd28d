//! Tests how stalled disks affect writes, leadership and quorum.

use std::sync::atomic::Ordering;
use std::time::Duration;

use domain::{MemberId, NodeId};
use kv::database::{Database, Write};
use state::command::Command;

use crate::model::{DiskFault, Origin, ProposeError};
use crate::tests::single_node::start_single_node;
use crate::tests::support::{TestNode, cluster, leader, until};

const TIMEOUT: Duration = Duration::from_secs(60);

fn origin() -> Origin {
    Origin::new("test")
}

fn cordon(cordoned: bool) -> Command {
    Command::SetCordoned { member: MemberId(1), cordoned }
}

/// Other crates can exhaust Tokio's shared blocking pool while they wait for their disks.
#[test]
fn writes_succeed_while_blocking_pool_is_exhausted() {
    let runtime = tokio::runtime::Builder::new_multi_thread().max_blocking_threads(1).enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let dir = tempfile::tempdir().expect("folder");
        let (handle, tasks) = start_single_node(dir.path(), |_| {}).await;
        let (release, held) = std::sync::mpsc::channel::<()>();
        let hanging = runtime::spawn_blocking(move || held.recv());
        let written = tokio::time::timeout(TIMEOUT, handle.propose(origin(), cordon(true))).await;
        // Release the thread before asserting, or a failure would hang the test.
        drop(release);
        hanging.await.expect("runs").expect_err("the sender was dropped");
        written.expect("the write should not need the blocking pool").expect("applied");
        handle.shutdown().await;
        tasks.cancel();
    });
}

/// Simulates a stalled disk by holding the database's only write transaction.
async fn stall(database: Database) -> Write {
    runtime::spawn_blocking(move || database.write()).await.expect("runs").expect("begins")
}

fn id(node: &TestNode) -> NodeId {
    node.handle().identity().node
}

/// Waits until leadership has moved away from `old` and writes succeed.
async fn wait_for_new_leader(nodes: &[TestNode], old: usize, cordoned: bool) {
    let other = nodes[(old + 1) % 3].handle();
    until("a write is acknowledged", async || other.propose(origin(), cordon(cordoned)).await.is_ok()).await;
    until("another region leads", async || other.quorum().leader.is_some_and(|now| now != id(&nodes[old]))).await;
    until("writes resume", async || other.propose(origin(), cordon(cordoned)).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn leader_with_stalled_disk_steps_down() {
    let root = tempfile::tempdir().expect("folder");
    let nodes = cluster(root.path(), 3).await;
    for (disk, cordoned) in
        [(DiskFault::Blobs, true), (DiskFault::State, false), (DiskFault::Log, true), (DiskFault::Full, false)]
    {
        let old = leader(&nodes).await;
        let handle = nodes[old].handle();
        let held = match disk {
            DiskFault::Log => Some(stall(handle.raft_node().log.database.clone()).await),
            DiskFault::State => Some(stall(handle.raft_node().state_file.database()).await),
            DiskFault::Blobs | DiskFault::Full => None,
        };
        handle.set_blob_disk_responsive(disk != DiskFault::Blobs);
        let set_full = |is_full| handle.raft_node().log.free_space.force_full.store(is_full, Ordering::Release);
        set_full(disk == DiskFault::Full);
        wait_for_new_leader(&nodes, old, cordoned).await;
        until("the disk fault is reported", async || handle.disk_fault() == Some(disk)).await;
        drop(held);
        assert!(
            !handle.has_stopped() && handle.local_view().is_ok(),
            "Raft should keep running and the state should stay readable"
        );
        handle.set_blob_disk_responsive(true);
        set_full(false);
        until("the disk fault clears", async || handle.disk_fault().is_none()).await;
        until("the old leader catches up", async || {
            let now = nodes[leader(&nodes).await].handle().quorum();
            handle.quorum().has_quorum && handle.quorum().applied == now.applied
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn followers_with_stalled_log_do_not_count_for_quorum() {
    let root = tempfile::tempdir().expect("folder");
    let nodes = cluster(root.path(), 3).await;
    let leading = leader(&nodes).await;
    let handle = nodes[leading].handle();
    let (first, second) = (&nodes[(leading + 1) % 3], &nodes[(leading + 2) % 3]);
    let log = |node: &TestNode| node.handle().raft_node().log.database.clone();
    let mut held = vec![stall(log(first)).await];
    // A stall is only detected when a write is pending.
    handle.propose(origin(), cordon(true)).await.expect("the others are a majority");
    until("the poll omits the stalled follower", async || {
        handle.reachability().await.is_ok_and(|roll| roll.reachable == [id(&nodes[leading]), id(second)].into())
    })
    .await;
    until("the stalled follower's heartbeat expires", async || {
        !handle.raft_node().quorum.reachable_nodes().contains(&id(first))
    })
    .await;
    held.push(stall(log(second)).await);
    let others = async {
        until("quorum is lost", async || !handle.quorum().has_quorum).await;
        let refused = handle.propose(origin(), cordon(true)).await.expect_err("no follower can acknowledge the write");
        assert!(matches!(refused, ProposeError::Unavailable { .. }), "expected a definite failure: {refused}");
        drop(held);
    };
    // The write appended before quorum was lost either commits or ends as unknown.
    let _either = tokio::join!(handle.propose(origin(), cordon(false)), others);
    until("writes resume", async || handle.propose(origin(), cordon(true)).await.is_ok()).await;
}

/// Each write to a log waits for longer than an election timeout, and no two logs are writable together.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_with_slow_disks_elect_a_leader() {
    let root = tempfile::tempdir().expect("folder");
    let nodes = cluster(root.path(), 3).await;
    let old = leader(&nodes).await;
    let voters = [1, 2].map(|offset| nodes[(old + offset) % 3].handle());
    let logs = voters.each_ref().map(|voter| voter.raft_node().log.database.clone());
    let mut held = [Some(stall(logs[0].clone()).await), Some(stall(logs[1].clone()).await)];
    let slow_disks = async move {
        for index in [0, 1].into_iter().cycle() {
            tokio::time::sleep(Duration::from_millis(500)).await;
            held[index] = None;
            tokio::time::sleep(Duration::from_millis(50)).await;
            held[index] = Some(stall(logs[index].clone()).await);
        }
    };
    let election = async {
        nodes[old].handle().raft_node().raft.shutdown().await.expect("Raft stops");
        until("a leader is elected", async || voters.iter().any(|voter| voter.quorum().is_leader)).await;
    };
    tokio::select! {
        () = slow_disks => unreachable!("the disks stay slow"),
        () = election => {}
    }
}
