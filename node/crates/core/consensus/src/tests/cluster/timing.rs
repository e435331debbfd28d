//! Vote leases and elections while the cluster's timing changes.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use proto::raft as pb;
use runtime::clock::{self, Instant};
use state::command::ConsensusChange;
use state::rows::TimingSetting;

use super::*;
use crate::Profile;
use crate::raft::wire::vote_to_wire;
use crate::tests::support::cluster_with;

const LONG_LEASE: Duration = Duration::from_secs(3);

async fn fix_round_trip(nodes: &[TestNode], round_trip_ms: u32) {
    write(&nodes[0], Command::Consensus(ConsensusChange::SetTiming(TimingSetting::Fixed { round_trip_ms }))).await;
    let lease = crate::Timing::for_round_trip(round_trip_ms).election_max;
    until("all nodes follow", async || nodes.iter().all(|node| node.handle().timing().election_max == lease)).await;
}

/// Has a follower grant a long lease, shortens the timing and silences the leader. Returns the follower, and when its
/// lease began.
async fn follower_with_old_lease(root: &std::path::Path) -> (TestNode, Instant) {
    let mut nodes = cluster_with(root, 2, |config| config.profile = Profile::Auto).await;
    fix_round_trip(&nodes, 500).await;
    let mut leading = 0;
    let mut granted_at = clock::now();
    until("the follower answers a heartbeat", async || {
        leading = leader(&nodes).await;
        granted_at = clock::now();
        let check = &nodes[leading].handle().raft_node().leader_check;
        let Some(leader_id) = check.own_leader_id() else { return false };
        check.confirm(leader_id).await
    })
    .await;
    let raft_node = nodes[leading].handle().raft_node().clone();
    fix_round_trip(&nodes, 0).await;
    raft_node.retire().await;
    drop(raft_node);
    nodes[leading].stop().await;
    (nodes.remove(1 - leading), granted_at)
}

async fn await_vote(node: &TestNode) {
    let client = PeerClient::for_node(node);
    until("the vote lease expires", async || client.would_vote_for(NodeId(9)).await == Some(true)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vote_lease_survives_shorter_timing() {
    let root = tempfile::tempdir().unwrap();
    let (follower, granted_at) = follower_with_old_lease(root.path()).await;
    await_vote(&follower).await;
    assert!(granted_at.elapsed() >= LONG_LEASE, "voted after {:?}", granted_at.elapsed());
}

/// A request of node 9, to which `from` has transferred leadership.
fn transfer_vote(from: pb::Vote) -> pb::VoteRequest {
    pb::VoteRequest { leadership_transfer: true, transfer_from: Some(from), ..vote_request(NodeId(9)) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vote_lease_survives_a_transfer_by_another_leader() {
    let root = tempfile::tempdir().unwrap();
    let (follower, granted_at) = follower_with_old_lease(root.path()).await;
    let client = PeerClient::for_node(&follower);
    let request = transfer_vote(pb::Vote { term: 1, node: 8, committed: true });
    until("the vote lease expires", async || client.votes(request).await == Some(true)).await;
    assert!(granted_at.elapsed() >= LONG_LEASE, "voted after {:?}", granted_at.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_overrides_the_lease_of_its_own_leader() {
    let root = tempfile::tempdir().unwrap();
    let (follower, _) = follower_with_old_lease(root.path()).await;
    let leader = vote_to_wire(&follower.handle().raft_node().raft.metrics().borrow_watched().vote);
    assert_eq!(PeerClient::for_node(&follower).votes(transfer_vote(leader)).await, Some(true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vote_lease_survives_shorter_timing_and_restart() {
    let root = tempfile::tempdir().unwrap();
    let (mut follower, granted_at) = follower_with_old_lease(root.path()).await;
    follower.handle().raft_node().retire().await;
    follower.stop().await;
    follower.start().await;
    await_vote(&follower).await;
    assert!(granted_at.elapsed() >= LONG_LEASE, "voted after {:?}", granted_at.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn existing_cluster_keeps_lan_timing_until_it_opts_in() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 1).await;
    nodes[0].stop().await;
    nodes[0].config.profile = Profile::Auto;
    nodes[0].start().await;
    write(&nodes[0], put(1, "a", 10)).await;
    assert_eq!(nodes[0].handle().timing().profile, Profile::Lan);
    fix_round_trip(&nodes, 300).await;
    assert_eq!(nodes[0].handle().timing().profile, Profile::Auto);
}
