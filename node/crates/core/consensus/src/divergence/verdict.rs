//! Decides by majority which state is correct when hashes differ at one log index. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use domain::NodeId;

use crate::model::StateHash;

/// How this node's state hash compares with those of the voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A strict majority of all voters shares a different hash, so this node has diverged.
    Minority {
        majority: BTreeSet<NodeId>,
        /// The majority's hash.
        hash: StateHash,
    },
    /// A strict majority of all voters shares this node's hash.
    Majority {
        /// Nodes with a different hash.
        diverged: BTreeSet<NodeId>,
    },
    /// No hash is known to have a strict majority.
    NoMajority {
        /// Voters that have not reported a hash.
        unreachable: BTreeSet<NodeId>,
    },
}

/// Compares the hashes that nodes recorded at one index. `votes` may omit voters and include learners. Only voters
/// count towards a majority, but diverged learners are reported too. `local` overrides this node's entry in `votes`.
pub(crate) fn compare_hashes(
    local: (NodeId, StateHash),
    votes: &BTreeMap<NodeId, StateHash>,
    voters: &BTreeSet<NodeId>,
) -> Verdict {
    let mut votes = votes.clone();
    votes.insert(local.0, local.1);
    let mut voters_by_hash: BTreeMap<StateHash, BTreeSet<NodeId>> = BTreeMap::new();
    for (node, hash) in votes.iter().filter(|(node, _)| voters.contains(node)) {
        voters_by_hash.entry(*hash).or_default().insert(*node);
    }
    match voters_by_hash.into_iter().find(|(_, group)| group.len() > voters.len() / 2) {
        Some((hash, _)) if hash == local.1 => Verdict::Majority {
            diverged: votes.iter().filter(|(_, theirs)| **theirs != hash).map(|(node, _)| *node).collect(),
        },
        Some((hash, majority_nodes)) => Verdict::Minority { majority: majority_nodes, hash },
        None => Verdict::NoMajority {
            unreachable: voters.iter().filter(|node| !votes.contains_key(node)).copied().collect(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: StateHash = [1; 32];
    const B: StateHash = [2; 32];
    const C: StateHash = [3; 32];

    fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Returns the verdict for node 1, whose hash is `local`. `votes` holds (node, hash) pairs.
    fn verdict(local: StateHash, votes: &[(u64, StateHash)], voters: &[u64]) -> Verdict {
        let votes = votes.iter().map(|&(node, hash)| (NodeId(node), hash)).collect();
        compare_hashes((NodeId(1), local), &votes, &ids(voters))
    }

    fn minority(majority_nodes: &[u64], hash: StateHash) -> Verdict {
        Verdict::Minority { majority: ids(majority_nodes), hash }
    }

    fn majority(diverged: &[u64]) -> Verdict {
        Verdict::Majority { diverged: ids(diverged) }
    }

    fn no_majority(unreachable: &[u64]) -> Verdict {
        Verdict::NoMajority { unreachable: ids(unreachable) }
    }

    #[test]
    fn strict_majority_of_voters_decides() {
        let three = [1, 2, 3];
        let table = [
            (A, vec![(2, B), (3, B)], minority(&[2, 3], B)),
            (A, vec![(2, A), (3, B)], majority(&[3])),
            (A, vec![(2, A)], majority(&[])),
            (A, vec![(2, A), (3, A)], majority(&[])),
            (A, vec![(2, B), (3, C)], no_majority(&[])),
            (A, vec![(2, B)], no_majority(&[3])),
            (A, vec![], no_majority(&[2, 3])),
        ];
        for (local, votes, expected) in table {
            assert_eq!(verdict(local, &votes, &three), expected, "{votes:?}");
        }
    }

    #[test]
    fn ties_and_missing_hashes_give_no_majority() {
        let table = [
            (vec![(2, B)], vec![1, 2], no_majority(&[])),
            (vec![(2, A)], vec![1, 2], majority(&[])),
            (vec![(2, A), (3, B), (4, B)], vec![1, 2, 3, 4], no_majority(&[])),
            (vec![(2, B), (3, B), (4, B)], vec![1, 2, 3, 4], minority(&[2, 3, 4], B)),
            (vec![(2, B), (3, B)], vec![1, 2, 3, 4, 5], no_majority(&[4, 5])),
            (vec![(2, B), (3, B), (4, B)], vec![1, 2, 3, 4, 5], minority(&[2, 3, 4], B)),
            (vec![(2, A), (3, B), (4, A), (5, C)], vec![1, 2, 3, 4, 5], majority(&[3, 5])),
            (vec![(2, A), (3, B), (4, B), (5, C)], vec![1, 2, 3, 4, 5], no_majority(&[])),
            (vec![], vec![1], majority(&[])),
        ];
        for (votes, voters, expected) in table {
            assert_eq!(verdict(A, &votes, &voters), expected, "{votes:?} of {voters:?}");
        }
    }

    #[test]
    fn learners_are_reported_but_do_not_count() {
        // The voters decide whether a learner has diverged. Its own hash does not count.
        assert_eq!(verdict(A, &[(2, B), (3, B)], &[2, 3]), minority(&[2, 3], B));
        assert_eq!(verdict(A, &[(2, A), (3, B)], &[2, 3]), no_majority(&[]));
        assert_eq!(verdict(A, &[(2, A), (3, A), (9, B)], &[1, 2, 3]), majority(&[9]));
        assert_eq!(verdict(A, &[(2, B), (8, A), (9, A)], &[1, 2]), no_majority(&[]));
        assert_eq!(
            verdict(A, &[(1, B), (2, A)], &[1, 2]),
            majority(&[]),
            "the local hash overrides its entry in the votes"
        );
        assert_eq!(verdict(A, &[(2, A)], &[]), no_majority(&[]), "there are no voters before the first membership");
    }
}
