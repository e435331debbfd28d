//! Who holds a read lease and for how long, and leadership transfers after a holder has failed.

use std::time::Duration;

use domain::NodeId;
use state::Command;
use state::command::ConsensusChange;
use state::rows::{MemberState, TimingSetting};

use super::{make_leader, put, read_tag, write};
use crate::tests::support::{TIMEOUT, TestNode, change_timing, cluster, cluster_with, leader, until};
use crate::{LeaseState, Profile, TransferError};

const LEADER: usize = 0;
const SUCCESSOR: usize = 1;
const HOLDER: usize = 2;

pub(super) fn id(node: &TestNode) -> NodeId {
    node.handle().identity().node
}

/// The state of a follower's lease, if `leader` leads.
fn lease_state(leader: &TestNode, follower: NodeId) -> Option<LeaseState> {
    leader.handle().lease_status().members.iter().find(|lease| lease.node == follower).map(|lease| lease.state)
}

pub(super) async fn await_lease_state(nodes: &[TestNode], at: usize, state: LeaseState) {
    until("the lease has the expected state", async || {
        make_leader(nodes, LEADER).await;
        lease_state(&nodes[LEADER], id(&nodes[at])) == Some(state)
    })
    .await;
}

/// No blobs are replicated here, so nothing else ends the backfill.
pub(super) async fn finish_backfill(node: &TestNode) {
    let member = node.handle().identity().member;
    until("the backfill has begun", async || {
        let row = node.handle().local_view().unwrap().member(member).unwrap();
        row.is_some_and(|row| row.state == MemberState::Backfilling)
    })
    .await;
    write(node, Command::SetMemberState { member, state: MemberState::Ready }).await;
}

/// With this profile, a stopped node keeps its lease for 3 s, and counts as reachable for 4 s.
async fn cluster_with_holder(root: &std::path::Path) -> Vec<TestNode> {
    let nodes = cluster_with(root, 3, |config| config.profile = Profile::Wan).await;
    finish_backfill(&nodes[HOLDER]).await;
    await_lease_state(&nodes, HOLDER, LeaseState::Held).await;
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_ready_uncordoned_members_hold_leases() {
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster(root.path(), 3).await;
    finish_backfill(&nodes[HOLDER]).await;
    await_lease_state(&nodes, HOLDER, LeaseState::Held).await;
    await_lease_state(&nodes, SUCCESSOR, LeaseState::Ineligible).await;
    let member = nodes[HOLDER].handle().identity().member;
    for (cordoned, state) in [(true, LeaseState::Ineligible), (false, LeaseState::Held)] {
        write(&nodes[LEADER], Command::SetCordoned { member, cordoned }).await;
        await_lease_state(&nodes, HOLDER, state).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn near_follower_gets_a_short_lease_unless_the_timing_is_fixed() {
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster_with(root.path(), 2, |config| config.profile = Profile::Auto).await;
    for (change, is_short) in [
        (ConsensusChange::MeasuredRoundTrip { round_trip_ms: 500 }, true),
        (ConsensusChange::SetTiming(TimingSetting::Fixed { round_trip_ms: 500 }), false),
    ] {
        write(&nodes[LEADER], Command::Consensus(change)).await;
        until("the lease has the expected duration", async || {
            let status = nodes[leader(&nodes).await].handle().lease_status();
            let is_expected = status.members.iter().any(|lease| (lease.duration < status.duration) == is_short);
            is_expected && status.duration == Duration::from_secs(3)
        })
        .await;
    }
}

/// A slow machine cannot make this pass. The test tries again if the lease runs out first, as under a tick.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_after_a_transfer_do_not_wait_for_a_failed_holder() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with_holder(root.path()).await;
    let holder = id(&nodes[HOLDER]);
    for attempt in 1.. {
        let tag = format!("v{attempt}");
        write(&nodes[LEADER], put(attempt, &tag, 10)).await;
        nodes[HOLDER].stop().await;
        make_leader(&nodes, SUCCESSOR).await;
        for at in [LEADER, SUCCESSOR] {
            assert!(read_tag(&nodes[at], &tag).await.is_some());
        }
        if lease_state(&nodes[SUCCESSOR], holder) == Some(LeaseState::Inherited) {
            break;
        }
        assert!(attempt < 5, "the reads always ended after the lease");
        nodes[HOLDER].start().await;
        await_lease_state(&nodes, HOLDER, LeaseState::Held).await;
    }
}

/// The new leader could serve no read until that write commits, whereas the old one can.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_starts_after_a_pending_write_has_outwaited_a_failed_holder() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with_holder(root.path()).await;
    let holder = id(&nodes[HOLDER]);
    nodes[HOLDER].stop().await;
    let log_end = nodes[LEADER].handle().log_end();
    let transfer = async {
        until("a write is in the log", async || nodes[LEADER].handle().log_end() > log_end).await;
        make_leader(&nodes, SUCCESSOR).await;
        lease_state(&nodes[SUCCESSOR], holder)
    };
    let (_, state) = tokio::join!(write(&nodes[LEADER], put(1, "latest", 10)), transfer);
    assert_ne!(state, Some(LeaseState::Inherited));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_transfer_goes_to_a_node_that_has_just_failed() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(root.path(), 3, |config| config.profile = Profile::Wan).await;
    make_leader(&nodes, LEADER).await;
    let failed = id(&nodes[HOLDER]);
    nodes[HOLDER].stop().await;
    let handle = nodes[LEADER].handle();
    change_timing(handle, |timing| timing.failover_wait = TIMEOUT);
    assert_eq!(handle.transfer_leadership(Some(failed)).await, Err(TransferError::Unreachable(failed)));
    let mut chosen = None;
    until("the other follower answers in time", async || {
        chosen = Some(handle.transfer_leadership(None).await);
        chosen != Some(Err(TransferError::NoCandidate))
    })
    .await;
    assert_eq!(chosen, Some(Ok(id(&nodes[SUCCESSOR]))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_see_the_current_round_trip() {
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster(root.path(), 1).await;
    let handle = nodes[0].handle();
    let peer = NodeId(9);
    let [near, far] = [4, 280].map(Duration::from_millis);
    for round_trip in [near, far] {
        handle.raft_node().peers.record_round_trip(peer, round_trip);
    }
    assert_eq!((handle.round_trip(peer), handle.peers.round_trip(peer)), (Some(far), Some(near)));
}
