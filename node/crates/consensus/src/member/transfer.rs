//! Leadership transfer. An operator's request is validated first, and succeeds only once the target is the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use domain::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use state::rows::RegionState;
use state::view;

use super::context::Context;
use super::disks::DiskHealth;
use super::quorum::QuorumTracker;
use crate::model::{QuorumStatus, TransferError};

/// The leader's view of its possible successors.
#[derive(Clone, Debug, Default)]
pub(crate) struct Successors {
    pub(crate) voters: BTreeSet<NodeId>,
    /// Reachable voters, each with its last replicated log index.
    pub(crate) followers: BTreeMap<NodeId, u64>,
    /// Nodes that are leaving, cordoned or witnesses. They would step down again immediately.
    pub(crate) ineligible: BTreeSet<NodeId>,
}

/// Validates the requested target, or picks one if `to` is `None`. Performs no I/O.
pub(crate) fn choose_target(
    me: NodeId,
    quorum: &QuorumStatus,
    successors: &Successors,
    to: Option<NodeId>,
) -> Result<NodeId, TransferError> {
    let Successors { voters, followers, ineligible } = successors;
    if !quorum.has_quorum {
        return Err(TransferError::NoQuorum);
    }
    if !quorum.is_leader {
        return Err(TransferError::NotLeader(quorum.leader));
    }
    match to {
        Some(node) if node == me => Ok(node),
        Some(node) if !voters.contains(&node) => Err(TransferError::NotVoter(node)),
        Some(node) if ineligible.contains(&node) => Err(TransferError::Ineligible(node)),
        Some(node) if !followers.contains_key(&node) => Err(TransferError::Unreachable(node)),
        Some(node) => Ok(node),
        None => successors.most_advanced().ok_or(TransferError::NoCandidate),
    }
}

impl Successors {
    /// The eligible follower with the longest log.
    pub(crate) fn most_advanced(&self) -> Option<NodeId> {
        let eligible = self.followers.iter().filter(|(node, _)| !self.ineligible.contains(node));
        eligible.max_by_key(|(_, matched_index)| **matched_index).map(|(node, _)| *node)
    }
}

pub(crate) struct LeadershipTransfer {
    pub(super) context: Arc<Context>,
    pub(super) disks: Arc<DiskHealth>,
    pub(super) quorum: Arc<QuorumTracker>,
}

impl LeadershipTransfer {
    /// See [`crate::Handle::transfer_leadership`].
    pub(crate) async fn run(&self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let me = self.context.identity.node;
        let node = choose_target(me, &self.quorum.status(), &self.successors(), to)?;
        if node == me {
            return Ok(me);
        }
        if self.context.raft.trigger().transfer_leader(node.0).await.is_err() {
            return Err(TransferError::TimedOut(node));
        }
        let mut changes = self.quorum.watch();
        let elected = changes.wait_for(|quorum| quorum.leader == Some(node));
        match tokio::time::timeout(self.context.timing().failover_wait, elected).await {
            Ok(Ok(_)) => Ok(node),
            Ok(Err(_)) | Err(_) => Err(TransferError::TimedOut(node)),
        }
    }

    /// Starts a transfer to `to` or to the best successor, without waiting. Returns false if there is no successor or
    /// Raft has stopped.
    pub(crate) async fn start(&self, to: Option<NodeId>) -> bool {
        match to.or_else(|| self.successors().most_advanced()) {
            Some(node) => self.context.raft.trigger().transfer_leader(node.0).await.is_ok(),
            None => false,
        }
    }

    pub(crate) fn successors(&self) -> Successors {
        let (me, voters, reachable) =
            (self.context.identity.node, self.context.membership().voters(), self.quorum.reachable_nodes());
        // Reading the state from a stalled disk would block the transfer.
        let ineligible =
            if self.disks.write_blocking_fault().is_some() { Ok(BTreeSet::new()) } else { self.ineligible_nodes() };
        let ineligible = ineligible.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to read which nodes are ineligible to lead");
            BTreeSet::new()
        });
        let metrics = self.context.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched_index = |node: &NodeId| {
            let matched = metrics.replication.as_ref().and_then(|matched| matched.get(&node.0))?.as_ref()?;
            Some(matched.index)
        };
        let others = voters.intersection(&reachable).filter(|node| **node != me);
        let followers = others.map(|node| (*node, matched_index(node).unwrap_or(0))).collect();
        Successors { voters, followers, ineligible }
    }

    /// Nodes that are removed or replaced, or whose region is leaving, cordoned or a witness.
    fn ineligible_nodes(&self) -> Result<BTreeSet<NodeId>, view::Error> {
        let view = self.context.local_view()?;
        let regions = view.regions()?;
        let is_ineligible = |region| {
            let row = regions.iter().find(|row| row.id == region);
            row.is_none_or(|row| {
                row.state == RegionState::Leaving || row.decommission.is_some() || row.cordoned || row.witness
            })
        };
        let nodes = view.nodes()?.into_iter();
        Ok(nodes.filter(|node| node.removed || is_ineligible(node.region)).map(|node| node.id).collect())
    }
}

#[cfg(test)]
mod tests {
    use domain::Revision;

    use super::*;

    fn quorum(leader: u64, has_quorum: bool) -> QuorumStatus {
        QuorumStatus {
            leader: Some(NodeId(leader)),
            is_leader: leader == 1,
            has_quorum,
            term: 3,
            applied: Revision(9),
            committed: Revision(9),
        }
    }

    #[test]
    fn transfer_requires_leader_and_reachable_voter() {
        let successors = Successors {
            voters: BTreeSet::from([1, 2, 3, 4].map(NodeId)),
            followers: BTreeMap::from([(NodeId(2), 7), (NodeId(3), 9)]),
            ineligible: BTreeSet::new(),
        };
        let target =
            |quorum: &QuorumStatus, to: Option<u64>| choose_target(NodeId(1), quorum, &successors, to.map(NodeId));
        let as_leader = quorum(1, true);
        assert_eq!(target(&as_leader, Some(2)), Ok(NodeId(2)));
        assert_eq!(target(&as_leader, Some(1)), Ok(NodeId(1)), "node 1 is already the leader");
        assert_eq!(target(&as_leader, None), Ok(NodeId(3)), "node 3 has the longest log");
        assert_eq!(target(&as_leader, Some(4)), Err(TransferError::Unreachable(NodeId(4))));
        assert_eq!(target(&as_leader, Some(5)), Err(TransferError::NotVoter(NodeId(5))));
        assert_eq!(target(&quorum(2, true), Some(3)), Err(TransferError::NotLeader(Some(NodeId(2)))));
        for leader in [1, 2] {
            assert_eq!(target(&quorum(leader, false), Some(3)), Err(TransferError::NoQuorum));
        }
        let single_voter = Successors { voters: BTreeSet::from([NodeId(1)]), ..Successors::default() };
        assert_eq!(choose_target(NodeId(1), &as_leader, &single_voter, None), Err(TransferError::NoCandidate));
    }

    /// Two leaving regions would pass leadership back and forth forever.
    #[test]
    fn leaving_node_is_never_a_transfer_target() {
        let mut successors = Successors {
            voters: BTreeSet::from([1, 2, 3].map(NodeId)),
            followers: BTreeMap::from([(NodeId(2), 7), (NodeId(3), 9)]),
            ineligible: BTreeSet::from([NodeId(1), NodeId(3)]),
        };
        let as_leader = quorum(1, true);
        let target =
            |successors: &Successors, to: Option<u64>| choose_target(NodeId(1), &as_leader, successors, to.map(NodeId));
        assert_eq!(target(&successors, None), Ok(NodeId(2)), "the node with the longest log is leaving");
        assert_eq!(target(&successors, Some(3)), Err(TransferError::Ineligible(NodeId(3))));
        successors.followers.remove(&NodeId(2));
        assert_eq!(target(&successors, None), Err(TransferError::NoCandidate), "the only eligible node is unreachable");
    }
}
