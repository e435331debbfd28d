//! When a node that may have lost state votes or follows a leader. These rules only add conditions to Raft's own, and
//! read no live state.

use proto::raft as pb;

use crate::model::Outdated;
use crate::raft::types::{LeaderId, LogId};
use crate::raft::wire::log_id_from_wire;

/// True if one log cannot contain both entries, because terms never decrease along a log.
fn is_fork(ours: LogId, theirs: LogId) -> bool {
    theirs.index <= ours.index && theirs.leader_id > ours.leader_id
        || theirs.index >= ours.index && theirs.leader_id < ours.leader_id
}

/// True if a log that ends at `last` can contain an entry that a store has recorded.
pub(super) fn reaches(last: Option<LogId>, seen: pb::LogId) -> bool {
    last.map_or(seen.index == 0, |last| last.leader_id.term >= seen.term && last.index >= seen.index)
}

/// True if the entries `ids` show that `leader` lacks one that this node has applied. A deposed leader does not count:
/// Raft rejects it, and its log may lack an older entry that its successor has committed.
pub(super) fn shows_fork(
    applied: LogId,
    vote: LeaderId,
    leader: LeaderId,
    mut ids: impl Iterator<Item = LogId>,
) -> bool {
    applied.leader_id.max(vote) <= leader && ids.any(|id| is_fork(applied, id))
}

/// What a node knows about its own rollback.
#[derive(Default)]
pub(super) struct Rollback {
    pub(super) outdated: Option<Outdated>,
    pub(super) causes: pb::OutdatedCauses,
}

impl Rollback {
    /// An outdated node has forgotten its votes, and must not give a deposed leader a majority again.
    pub(super) fn should_follow(&self, leader: LeaderId) -> bool {
        let Some(outdated) = &self.outdated else { return true };
        outdated.can_catch_up()
            && self.causes.seen_by_peer.is_none_or(|seen| log_id_from_wire(seen).leader_id <= leader)
            && self.causes.seen_by_store.is_none_or(|seen| seen.term <= leader.term)
    }

    /// The candidate's log ends at `last`. `longer_logs` says for each other voter whether its log ends after that, and
    /// has `None` for one that does not answer.
    pub(super) fn permits_vote(
        &self,
        last: Option<LogId>,
        longer_logs: &[Option<bool>],
        has_just_started: bool,
    ) -> bool {
        let Some(outdated) = &self.outdated else {
            // The peers' records lag, so a longer log may be the only sign of a rollback.
            return !has_just_started || !longer_logs.contains(&Some(true));
        };
        // Such a candidate has everything that is left. Without this vote, two voters could never recover.
        outdated.can_catch_up()
            && longer_logs.iter().all(|is_longer| *is_longer == Some(false))
            && last >= self.causes.seen_by_peer.map(log_id_from_wire)
            && self.causes.seen_by_store.is_none_or(|seen| reaches(last, seen))
    }
}

#[cfg(test)]
mod tests {
    use domain::NodeId;

    use super::*;
    use crate::model::Progress;
    use crate::raft::wire::log_id_to_wire;

    fn leader(term: u64) -> LeaderId {
        LeaderId { term, node_id: 1 }
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(leader(term), index)
    }

    /// Two nodes that have lost entry 10 of term 5: one according to a peer, and one according to its store.
    fn reverted() -> [Rollback; 2] {
        let seen = Progress { incarnation: 1, term: 5, revision: 10 };
        let entry = Some(log_id_to_wire(&id(5, 10)));
        let by_peer = Rollback {
            outdated: Some(Outdated::BehindPeer { peer: NodeId(2), seen }),
            causes: pb::OutdatedCauses { seen_by_peer: entry, ..Default::default() },
        };
        let by_store = Rollback {
            outdated: Some(Outdated::BehindStore { seen }),
            causes: pb::OutdatedCauses { seen_by_store: entry, ..Default::default() },
        };
        [by_peer, by_store]
    }

    #[test]
    fn only_entries_that_cannot_share_a_log_are_a_fork() {
        for theirs in [id(4, 9), id(5, 9), id(5, 10), id(5, 11), id(6, 11)] {
            assert!(!is_fork(id(5, 10), theirs), "{theirs}");
        }
        for theirs in [id(6, 9), id(6, 10), id(4, 10), id(4, 11)] {
            assert!(is_fork(id(5, 10), theirs), "{theirs}");
        }
    }

    #[test]
    fn deposed_leader_shows_no_fork() {
        assert!(shows_fork(id(5, 10), leader(6), leader(6), [id(6, 9)].into_iter()));
        assert!(!shows_fork(id(5, 10), leader(7), leader(6), [id(6, 9)].into_iter()));
    }

    #[test]
    fn reverted_node_follows_no_leader_before_its_lost_entries() {
        for node in reverted() {
            assert_eq!([4, 5, 6].map(|term| node.should_follow(leader(term))), [false, true, true]);
        }
        assert!(Rollback::default().should_follow(leader(1)));
    }

    #[test]
    fn reverted_node_votes_only_for_a_candidate_with_its_lost_entries() {
        for node in reverted() {
            let logs = [None, Some(id(4, 20)), Some(id(5, 9)), Some(id(5, 10)), Some(id(6, 11))];
            assert_eq!(logs.map(|last| node.permits_vote(last, &[], false)), [false, false, false, true, true]);
        }
    }

    #[test]
    fn reverted_node_votes_only_if_no_other_voter_can_have_a_longer_log() {
        for node in reverted() {
            let votes =
                [Some(false), Some(true), None].map(|other| node.permits_vote(Some(id(5, 10)), &[other], false));
            assert_eq!(votes, [true, false, false]);
        }
    }

    #[test]
    fn node_that_cannot_catch_up_neither_votes_nor_follows() {
        for outdated in
            [Outdated::StoreTaken, Outdated::Forked { revision: 3 }, Outdated::Superseded { incarnation: 2 }]
        {
            let node = Rollback { outdated: Some(outdated), ..Rollback::default() };
            assert!(!node.should_follow(leader(9)) && !node.permits_vote(Some(id(9, 99)), &[], false));
        }
    }

    #[test]
    fn healthy_node_waits_for_a_longer_log_only_after_its_start() {
        let permits = |other, has_just_started| Rollback::default().permits_vote(None, &[other], has_just_started);
        assert!(!permits(Some(true), true));
        assert!(permits(Some(true), false) && permits(None, true) && permits(Some(false), true));
    }
}
