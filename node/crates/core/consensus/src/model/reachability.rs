//! Decides whether a membership change leaves a reachable majority. Performs no I/O.

use std::collections::BTreeSet;

use domain::NodeId;
use domain::injected::{Bug, is_active};

/// The current voters, and the nodes that the leader can reach.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reachability {
    /// One voter set, or two during a joint consensus change.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// Voters and learners that respond to the leader, including the leader itself.
    pub reachable: BTreeSet<NodeId>,
}

impl Reachability {
    pub fn all_voters(&self) -> BTreeSet<NodeId> {
        self.voters.iter().flatten().copied().collect()
    }

    /// Checks that a majority of both the current and the `new` voters is reachable. Otherwise the change would block
    /// all writes until the missing nodes return.
    ///
    /// Fails with the unreachable nodes of the set that has no majority.
    pub fn check_change(&self, new: &BTreeSet<NodeId>) -> Result<(), BTreeSet<NodeId>> {
        let lacking = self.voters.iter().chain([new]).find(|voters| !is_majority(voters, &self.reachable));
        let lacking = lacking.filter(|_| !is_active(Bug::LeaveWhileNeeded));
        lacking.map_or(Ok(()), |voters| Err(voters.difference(&self.reachable).copied().collect()))
    }

    /// Returns as many `candidates` as can be removed while a majority stays reachable. Unreachable voters go first,
    /// because that shrinks the required majority. Learners are always removable.
    pub fn removable(&self, candidates: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let all_voters = self.all_voters();
        let (voting, others): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            candidates.iter().partition(|node| all_voters.contains(node));
        let unreachable = voting.difference(&self.reachable);
        let mut remaining = all_voters;
        let mut removable = others;
        for node in unreachable.chain(voting.intersection(&self.reachable)) {
            remaining.remove(node);
            if self.check_change(&remaining).is_ok() {
                removable.insert(*node);
            } else {
                remaining.insert(*node);
            }
        }
        removable
    }
}

/// True if `nodes` includes more than half of `voters`.
pub(crate) fn is_majority(voters: &BTreeSet<NodeId>, nodes: &BTreeSet<NodeId>) -> bool {
    voters.intersection(nodes).count() * 2 > voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn reachability(voters: &[u64], reachable: &[u64]) -> Reachability {
        Reachability { voters: vec![ids(voters)], reachable: ids(reachable) }
    }

    #[test]
    fn change_needs_majority_of_old_and_new_voters() {
        let table = [
            // With one of three voters unreachable, only that voter can leave.
            (reachability(&[1, 2, 3], &[1, 2]), ids(&[1, 3]), Err(ids(&[3]))),
            (reachability(&[1, 2, 3], &[1, 2]), ids(&[1, 2]), Ok(())),
            (reachability(&[1, 2, 3], &[1, 2, 3]), ids(&[1, 3]), Ok(())),
            (reachability(&[1, 2, 3], &[1]), ids(&[1]), Err(ids(&[2, 3]))),
            // An unreachable second node must not become a voter.
            (reachability(&[1], &[1]), ids(&[1, 2]), Err(ids(&[2]))),
            (reachability(&[1], &[1, 2]), ids(&[1, 2]), Ok(())),
            // A new node replaces a lost one.
            (reachability(&[1, 2, 3], &[1, 2, 4]), ids(&[1, 2, 4]), Ok(())),
            (reachability(&[1, 2], &[1]), ids(&[1]), Err(ids(&[2]))),
            (reachability(&[1], &[1]), ids(&[]), Err(ids(&[]))),
        ];
        for (reachability, new, expected) in table {
            assert_eq!(reachability.check_change(&new), expected, "{reachability:?} to {new:?}");
        }
        let joint = Reachability { voters: vec![ids(&[1, 2, 3]), ids(&[3, 4, 5])], reachable: ids(&[1, 2, 3]) };
        assert_eq!(joint.check_change(&ids(&[1, 2, 3])), Err(ids(&[4, 5])), "both sets are needed");
    }

    #[test]
    fn removal_preserves_reachable_majority() {
        let table = [
            (reachability(&[1, 2, 3], &[1, 2]), ids(&[2]), ids(&[])),
            (reachability(&[1, 2, 3], &[1, 2]), ids(&[3]), ids(&[3])),
            (reachability(&[1, 2, 3], &[1, 2]), ids(&[2, 3]), ids(&[2, 3])),
            (reachability(&[1, 2, 3, 4, 5], &[1, 2, 5]), ids(&[4, 5]), ids(&[4, 5])),
            (reachability(&[1, 2, 3, 4, 5], &[1, 4, 5]), ids(&[3, 4, 5]), ids(&[3, 4])),
            (reachability(&[1, 2, 3], &[1, 2]), ids(&[2, 9]), ids(&[9])),
            (reachability(&[1, 2, 3], &[1]), ids(&[3]), ids(&[])),
        ];
        for (reachability, candidates, expected) in table {
            assert_eq!(reachability.removable(&candidates), expected, "{reachability:?} without {candidates:?}");
        }
    }
}
