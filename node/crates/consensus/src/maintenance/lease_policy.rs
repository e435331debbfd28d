//! Tells the leader's lease table who may hold a read lease, and logs its changes.

use std::collections::BTreeSet;

use domain::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use runtime::clock;
use state::rows::RegionState;
use state::view::{self, View};

use crate::member::Member;
use crate::model::{LeaseMode, LeaseState, MemberLease, WatchTopic};
use crate::network::read_lease::{GrantPolicy, Granting, LEASE_MAX};
use crate::raft::types::{LeaderId, RaftMetrics};

/// Runs until Raft stops.
pub(crate) async fn maintain_lease_policy(member: Member) {
    let mut role = member.raft.server_metrics();
    let mut cluster = member.state_file.watch(WatchTopic::Cluster);
    cluster.mark_changed();
    let (mut eligible, mut logged) = (BTreeSet::new(), Vec::new());
    loop {
        if let Some(leader) = member.leader_check.own_leader_id() {
            // Reading the state from a stalled disk would block this thread.
            if cluster.has_changed().unwrap_or(false) && member.disks.write_blocking_fault().is_none() {
                cluster.mark_unchanged();
                match member.local_view().and_then(|view| eligible_nodes(&view)) {
                    Ok(nodes) => eligible = nodes,
                    Err(_) => cluster.mark_changed(),
                }
            }
            let leases = member.peers.read_leases();
            leases.set_policy(leader, policy(&member, leader, eligible.clone()));
            let members = leases.grantor().members(leader, clock::now());
            log_changes(&logged, &members);
            logged = members;
        }
        if let Ok(Err(_)) = tokio::time::timeout(member.timing().heartbeat, role.changed()).await {
            return;
        }
    }
}

fn policy(member: &Member, leader: LeaderId, mut eligible: BTreeSet<NodeId>) -> GrantPolicy {
    let duration = member.timing().election_max.min(LEASE_MAX);
    let is_enabled =
        member.config.read_leases != LeaseMode::Off && member.state_file.format_level() >= state::LEASE_LEVEL;
    let mut members = member.membership().latest_and_committed_nodes();
    members.remove(&member.identity.node);
    let metrics = member.raft.metrics();
    let metrics = metrics.borrow_watched();
    eligible.retain(|node| metrics.membership_config.membership().get_node(&node.0).is_some());
    let granting = if is_enabled { granting(&metrics, leader) } else { Granting::Disabled };
    GrantPolicy { members, eligible, duration, granting }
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

fn eligible_nodes(view: &View) -> Result<BTreeSet<NodeId>, view::Error> {
    let excluded = view.consensus_settings()?.lease_excluded;
    let mut regions = view.regions()?;
    regions.retain(|row| !row.witness && row.state != RegionState::Leaving && !excluded.contains(&row.id));
    let nodes = view.nodes()?.into_iter().filter(|node| !node.removed);
    Ok(nodes.filter(|node| regions.iter().any(|row| row.id == node.region)).map(|node| node.id).collect())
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
