//! Queries on Raft's membership.

use std::collections::BTreeSet;
use std::sync::Arc;

use domain::NodeId;
use openraft::async_runtime::watch::WatchReceiver;

use crate::model::is_majority;
use crate::raft::types::StoredMembership;
use crate::state_machine::Raft;

/// The voters and learners. Each call reads openraft's current metrics.
pub(crate) struct Membership<'a>(pub(super) &'a Raft);

impl Membership<'_> {
    /// The latest membership, which may not be committed yet.
    pub(crate) fn latest(&self) -> Arc<StoredMembership> {
        self.0.metrics().borrow_watched().membership_config.clone()
    }

    /// The voters and learners of both the latest and the committed membership.
    pub(crate) fn latest_and_committed_nodes(&self) -> BTreeSet<NodeId> {
        let metrics = self.0.metrics();
        let metrics = metrics.borrow_watched();
        let both = [metrics.membership_config.membership(), metrics.committed_membership_config.membership()];
        both.iter().flat_map(|config| config.voter_ids().chain(config.non_write_voter_ids())).map(NodeId).collect()
    }

    /// The voters of the latest membership. In a joint configuration, the union of both sets.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.latest().voter_ids().map(NodeId).collect()
    }

    /// The voters of the latest committed membership. In a joint configuration, only nodes in both sets, because the
    /// change is not final yet.
    pub(crate) fn committed_voters(&self) -> BTreeSet<NodeId> {
        intersection(self.0.metrics().borrow_watched().committed_membership_config.membership().get_joint_config())
    }

    /// Whether these nodes are a majority of the voters; in a joint membership, of both sets.
    pub(crate) fn is_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        is_joint_majority(self.latest().membership().get_joint_config(), nodes)
    }

    pub(crate) fn voter_sets(&self) -> Vec<BTreeSet<NodeId>> {
        voter_sets(&self.latest())
    }

    pub(super) fn committed_and_latest_voter_sets(&self) -> [Vec<BTreeSet<NodeId>>; 2] {
        let metrics = self.0.metrics();
        let metrics = metrics.borrow_watched();
        [voter_sets(&metrics.committed_membership_config), voter_sets(&metrics.membership_config)]
    }

    /// True if any of `nodes` is a voter or learner in the latest known membership.
    pub(crate) fn contains_any(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.latest().membership().nodes().any(|(id, _)| nodes.contains(&NodeId(*id)))
    }
}

fn voter_sets(stored: &StoredMembership) -> Vec<BTreeSet<NodeId>> {
    let sets = stored.membership().get_joint_config().iter();
    sets.map(|set| set.iter().copied().map(NodeId).collect()).collect()
}

fn intersection(sets: &[BTreeSet<u64>]) -> BTreeSet<NodeId> {
    let Some((first, others)) = sets.split_first() else { return BTreeSet::new() };
    first.iter().filter(|id| others.iter().all(|set| set.contains(id))).copied().map(NodeId).collect()
}

fn is_joint_majority(voters: &[BTreeSet<u64>], nodes: &BTreeSet<NodeId>) -> bool {
    let ids = |voters: &BTreeSet<u64>| voters.iter().copied().map(NodeId).collect();
    voters.iter().all(|voters| is_majority(&ids(voters), nodes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_membership_needs_majority_of_each_set() {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<NodeId>>();
        let three = [set(&[1, 2, 3])];
        assert!(is_joint_majority(&three, &nodes(&[1, 3])));
        assert!(!is_joint_majority(&three, &nodes(&[1])));
        assert!(!is_joint_majority(&three, &nodes(&[1, 4])), "a learner has no vote");
        assert!(!is_joint_majority(&[set(&[1, 2])], &nodes(&[2])), "half is not a majority");
        let joint = [set(&[1, 2, 3]), set(&[3, 4, 5])];
        assert!(!is_joint_majority(&joint, &nodes(&[1, 2, 3])));
        assert!(is_joint_majority(&joint, &nodes(&[2, 3, 4])));
    }
}
