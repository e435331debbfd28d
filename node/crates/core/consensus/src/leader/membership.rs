//! Performs the reconcile actions that change Raft's membership.

use std::collections::BTreeSet;
use std::time::Duration;

use domain::NodeId;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::impls::BasicNode;
use openraft::{ChangeMembers, Precondition};
use runtime::clock;

use super::action::Action;
use crate::model::{Reachability, format_nodes};
use crate::raft::types::TypeConfig;
use crate::raft_node::RaftNode;

/// Applies a membership change. Does nothing for actions that are state machine commands.
pub(super) async fn perform(raft_node: &RaftNode, action: Action) -> Result<(), String> {
    let raft = &raft_node.raft;
    let timeout = raft_node.timing().failover_wait;
    match action {
        Action::AddLearner(node, address) => {
            with_timeout(timeout, raft.add_learner(node.0, BasicNode::new(address), false)).await
        }
        Action::ChangeVoters(voters) => {
            if let Err(unreachable) = poll_nodes(raft_node).await?.check_change(&voters) {
                tracing::info!(
                    unreachable = format_nodes(&unreachable),
                    "change of voters deferred: a majority of the voters would be unreachable"
                );
                return Ok(());
            }
            // A leader that gave up its vote would leave the cluster to wait for an election.
            if !voters.contains(&raft_node.identity.node) && raft_node.transfer.start(None).await {
                return Ok(());
            }
            change_voters(raft_node, voters.into_iter().map(|node| node.0).collect()).await
        }
        Action::Remove(nodes) => {
            let nodes = poll_nodes(raft_node).await?.removable(&nodes);
            if nodes.is_empty() {
                tracing::info!("voter removal deferred: the remaining voters would have no quorum");
                return Ok(());
            }
            if nodes.contains(&raft_node.identity.node) {
                // A removed node must not lead. The next leader performs the change.
                raft_node.transfer.start_for_removal(&nodes).await;
                return Ok(());
            }
            let ids: BTreeSet<u64> = nodes.iter().map(|node| node.0).collect();
            let voters: BTreeSet<u64> =
                raft_node.membership().latest().voter_ids().filter(|id| ids.contains(id)).collect();
            if voters.is_empty() {
                return with_timeout(timeout, raft.change_membership(ChangeMembers::RemoveNodes(ids), false)).await;
            }
            let remaining = raft_node.membership().latest().voter_ids().filter(|id| !ids.contains(id)).count();
            apply_voters(raft_node, ChangeMembers::RemoveVoters(voters), remaining, false).await
        }
        Action::LeaveJoint => {
            let latest = raft_node.membership().latest();
            let target = latest.membership().get_joint_config().last().cloned().unwrap_or_default();
            change_voters(raft_node, target).await
        }
        Action::Backfill(_)
        | Action::ForgetStore(_)
        | Action::FinishRemoval(_)
        | Action::RaiseFormat(_)
        | Action::ApplyPlacement(_)
        | Action::CountUsage(_)
        | Action::IndexDigests
        | Action::Recover(..) => Ok(()),
    }
}

/// A demoted voter stays as a learner. Removed voters then do too, until the next action drops them.
async fn change_voters(raft_node: &RaftNode, voters: BTreeSet<u64>) -> Result<(), String> {
    let topology = raft_node.topology.get().map_err(|error| error.to_string())?;
    let is_demoted = |node: &NodeId| !voters.contains(&node.0) && topology.member_of(*node).is_some();
    let should_retain = raft_node.membership().voters().iter().any(is_demoted);
    let count = voters.len();
    apply_voters(raft_node, ChangeMembers::ReplaceAllVoters(voters), count, should_retain).await
}

/// Makes a change that leaves `voter_count` voters. A sole voter commits without the acknowledgements that read leases
/// hold back, so that change waits until no lease is left. The next reconciliation repeats it.
async fn apply_voters(
    raft_node: &RaftNode,
    change: ChangeMembers<u64, BasicNode>,
    voter_count: usize,
    should_retain: bool,
) -> Result<(), String> {
    let Some(leader) = raft_node.leader_check.own_leader_id() else { return Ok(()) };
    let outgoing = raft_node.membership().voter_sets();
    if voter_count == 1 && !raft_node.peers.read_leases().grantor().drain(leader, outgoing, clock::now()) {
        return Ok(());
    }
    let same_term = Precondition::CommittedLeaderId { committed_leader_id: leader };
    let changing = raft_node.raft.change_membership_if(change, should_retain, [same_term]);
    with_timeout(raft_node.timing().failover_wait, changing).await
}

/// Checks reachability right before a change. Nodes may have failed since it was requested, even while the leader's
/// lease is valid.
async fn poll_nodes(raft_node: &RaftNode) -> Result<Reachability, String> {
    raft_node.leader_check.poll_nodes().await.ok_or_else(|| "this node is no longer the leader".to_owned())
}

async fn with_timeout<T>(
    timeout: Duration,
    change: impl Future<Output = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>>,
) -> Result<(), String> {
    match tokio::time::timeout(timeout, change).await.map_err(|_| "no quorum within the deadline")? {
        // A new leader must first commit an entry of its own. The next reconciliation repeats the change.
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::UncommittedLeaderLog(_),
        ))) => Ok(()),
        changed => changed.map(drop).map_err(|error| error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use state::Command;
    use state::rows::MemberState;

    use super::change_voters;
    use crate::tests::support::{cluster_with, leader, origin, until};
    use crate::{LeaseState, Profile};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn leader_does_not_become_the_sole_voter_while_a_lease_is_held() {
        let root = tempfile::tempdir().unwrap();
        // With this profile, a lease lasts 3 s.
        let nodes = cluster_with(root.path(), 2, |config| config.profile = Profile::Wan).await;
        let member = nodes[1].handle().identity().member;
        until("the second member is ready", async || {
            let state = nodes[0].handle().local_view().unwrap().member(member).unwrap().map(|row| row.state);
            if state == Some(MemberState::Backfilling) {
                let command = Command::SetMemberState { member, state: MemberState::Ready };
                drop(nodes[0].handle().propose(origin(), command).await);
            }
            state == Some(MemberState::Ready)
        })
        .await;
        let mut at = 0;
        until("the follower holds a lease", async || {
            at = leader(&nodes).await;
            nodes[at].handle().lease_status().members.iter().any(|lease| lease.state == LeaseState::Held)
        })
        .await;
        let handle = nodes[at].handle();
        let last_change = || *handle.raft_node().membership().latest().log_id();
        let before = last_change();
        change_voters(handle.raft_node(), [handle.identity().node.0].into()).await.unwrap();
        assert_eq!(last_change(), before, "the voters changed under a lease");
    }
}
