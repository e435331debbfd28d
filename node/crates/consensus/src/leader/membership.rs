//! Performs the reconcile actions that change Raft's membership.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::impls::BasicNode;

use super::action::Action;
use crate::member::Member;
use crate::model::{Reachability, format_nodes};
use crate::raft::types::TypeConfig;

/// Applies a membership change. Does nothing for actions that are state machine commands.
pub(super) async fn perform(member: &Member, action: Action) -> Result<(), String> {
    let raft = &member.raft;
    let timeout = member.timing().failover_wait;
    match action {
        Action::AddLearner(node, address) => {
            with_timeout(timeout, raft.add_learner(node.0, BasicNode::new(address), false)).await
        }
        Action::Promote(voters) => {
            if let Err(unreachable) = poll_members(member).await?.check_change(&voters) {
                tracing::info!(
                    unreachable = format_nodes(&unreachable),
                    "promotion deferred: a majority of the voters would be unreachable"
                );
                return Ok(());
            }
            let voters: BTreeSet<u64> = voters.into_iter().map(|node| node.0).collect();
            with_timeout(timeout, raft.change_membership(voters, false)).await
        }
        Action::Remove(nodes) => {
            let nodes = poll_members(member).await?.removable(&nodes);
            if nodes.is_empty() {
                tracing::info!("voter removal deferred: the remaining voters would have no quorum");
                return Ok(());
            }
            if nodes.contains(&member.identity.node) {
                // A removed node must not lead. The next leader performs the change.
                member.transfer.start(None).await;
                return Ok(());
            }
            let ids: BTreeSet<u64> = nodes.iter().map(|node| node.0).collect();
            let voters: BTreeSet<u64> =
                member.membership().latest().voter_ids().filter(|id| ids.contains(id)).collect();
            let change =
                if voters.is_empty() { ChangeMembers::RemoveNodes(ids) } else { ChangeMembers::RemoveVoters(voters) };
            with_timeout(timeout, raft.change_membership(change, false)).await
        }
        Action::LeaveJoint => {
            let latest = member.membership().latest();
            let target = latest.membership().get_joint_config().last().cloned().unwrap_or_default();
            with_timeout(timeout, raft.change_membership(target, false)).await
        }
        Action::Backfill(_)
        | Action::ForgetStore(_)
        | Action::FinishRemoval(_)
        | Action::RaiseFormat(_)
        | Action::ApplyPlacement(_)
        | Action::CountUsage(_)
        | Action::Recover(..) => Ok(()),
    }
}

/// Checks reachability right before a change. Nodes may have failed since it was requested, even while the leader's
/// lease is valid.
async fn poll_members(member: &Member) -> Result<Reachability, String> {
    member.leader_check.poll_members().await.ok_or_else(|| "this node is no longer the leader".to_owned())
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
