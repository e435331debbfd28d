//! Tells the leader's lease table who may hold a read lease, and logs its changes.

use std::collections::BTreeSet;

use domain::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use runtime::clock;
use state::rows::{self, MemberState, TimingSetting};
use state::view::{self, View};

use crate::model::{LeaseMode, LeaseState, MemberLease, Profile, Timing, WatchTopic};
use crate::network::read_lease::{GrantPolicy, Granting, LEASE_MAX, POLICY_INTERVAL};
use crate::raft::types::{LeaderId, RaftMetrics};
use crate::raft_node::RaftNode;

/// The part of the policy that comes from the replicated state.
#[derive(Default)]
struct Settings {
    eligible: BTreeSet<NodeId>,
    /// The timeouts follow measured round trips. Otherwise an operator chose them, and every lease has their length.
    is_timing_measured: bool,
}

/// Runs until Raft stops.
pub(crate) async fn maintain_lease_policy(raft_node: RaftNode) {
    let mut role = raft_node.raft.server_metrics();
    let mut cluster = raft_node.state_file.watch(WatchTopic::Cluster);
    let mut settings = Settings::default();
    let mut is_outdated = true;
    let mut logged = Vec::new();
    loop {
        let leader = raft_node.leader_check.own_leader_id();
        if let Some(leader) = leader {
            let mut has_lost_eligibility = false;
            // Reading the state from a stalled disk would block this thread.
            if is_outdated
                && raft_node.disks.write_blocking_fault().is_none()
                && let Ok(current) = raft_node.local_view().and_then(|view| read_settings(&view))
            {
                has_lost_eligibility = !settings.eligible.is_subset(&current.eligible);
                settings = current;
                is_outdated = false;
            }
            let leases = raft_node.peers.read_leases();
            leases.set_policy(leader, policy(&raft_node, leader, &settings));
            let current = leases.grantor().leases(leader, clock::now());
            log_changes(&logged, &current);
            logged = current;
            // The heartbeat revokes the lease, and an operator may stop the node right after cordoning it.
            if has_lost_eligibility && raft_node.raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }
        let interval = if leader.is_some() { POLICY_INTERVAL } else { raft_node.timing().heartbeat };
        tokio::select! {
            biased;
            changed = cluster.changed() => match changed {
                Ok(()) => is_outdated = true,
                Err(_) => return,
            },
            changed = role.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(interval) => {}
        }
    }
}

fn policy(raft_node: &RaftNode, leader: LeaderId, settings: &Settings) -> GrantPolicy {
    let timing = raft_node.timing();
    let duration_max = timing.election_max.min(LEASE_MAX);
    let follows_round_trips = settings.is_timing_measured && timing.profile == Profile::Auto;
    let duration_min = if follows_round_trips { Timing::ELECTION_MAX_SHORTEST } else { duration_max };
    let is_enabled = raft_node.config.read_leases != LeaseMode::Off;
    let mut nodes = raft_node.membership().latest_and_committed_nodes();
    nodes.remove(&raft_node.identity.node);
    let metrics = raft_node.raft.metrics();
    let metrics = metrics.borrow_watched();
    let mut eligible = settings.eligible.clone();
    eligible.retain(|node| metrics.membership_config.membership().get_node(&node.0).is_some());
    let granting = if is_enabled { granting(&metrics, leader) } else { Granting::Disabled };
    GrantPolicy { nodes, eligible, duration_min, duration_max, granting }
}

fn granting(metrics: &RaftMetrics, leader: LeaderId) -> Granting {
    let membership = &metrics.membership_config;
    let sets = membership.membership().get_joint_config();
    // A sole voter commits without any acknowledgement that could be held back.
    let is_stable =
        matches!(&sets[..], [voters] if voters.len() > 1) && *membership.log_id() <= metrics.local_committed;
    match metrics.local_committed {
        Some(committed) if is_stable && committed.leader_id == leader => {
            Granting::Enabled { committed, voters: vec![membership.voter_ids().map(NodeId).collect()] }
        }
        _ => Granting::Pending,
    }
}

fn read_settings(view: &View) -> Result<Settings, view::Error> {
    let consensus = view.consensus_settings()?;
    let mut members = view.members()?;
    members.retain(|row| gets_clients(row) && !consensus.lease_excluded.contains(&row.id));
    let nodes = view.nodes()?.into_iter().filter(|node| !node.removed);
    Ok(Settings {
        eligible: nodes.filter(|node| members.iter().any(|row| row.id == node.member)).map(|node| node.id).collect(),
        is_timing_measured: matches!(consensus.timing, TimingSetting::Auto { .. }),
    })
}

/// Every write waits for a holder, which only pays off if clients are sent there.
fn gets_clients(row: &rows::Member) -> bool {
    row.state == MemberState::Ready && !row.cordoned && !row.witness && row.decommission.is_none()
}

fn log_changes(before: &[MemberLease], after: &[MemberLease]) {
    for lease in after {
        let Some(previous) = before.iter().find(|previous| previous.node == lease.node) else { continue };
        if lease.suspensions > previous.suspensions {
            tracing::info!(peer = %lease.node, "read lease suspended, because the node delayed writes");
        } else if lease.state == LeaseState::Held && previous.state != LeaseState::Held {
            tracing::info!(peer = %lease.node, "read lease granted");
        }
    }
}
