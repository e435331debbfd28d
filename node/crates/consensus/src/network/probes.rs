//! Answers a new leader's log probes from what the voters said during the election. Performs no I/O.
//!
//! openraft finds the end of each follower's log by binary search, at one round trip per step, and commits nothing
//! meanwhile. A granted vote already names that end, and is sent only once the log before it is durable. All such
//! entries belong to earlier leaders, so acknowledging them commits nothing.

use std::collections::BTreeMap;

use domain::NodeId;

use crate::raft::types::{LeaderId, LogId};

/// The last entry of each voter whose log is a prefix of this node's, and the candidacy that it voted for.
#[derive(Default)]
pub(crate) struct VoterLogs(BTreeMap<NodeId, (LeaderId, LogId)>);

impl VoterLogs {
    /// Records a granted vote. If one leader wrote the ends of both logs, the shorter is a prefix of the longer.
    pub(super) fn record(&mut self, voter: NodeId, me: LeaderId, own_end: Option<LogId>, voter_end: Option<LogId>) {
        if let Some((own_end, voter_end)) = own_end.zip(voter_end)
            && own_end.leader_id == voter_end.leader_id
        {
            self.0.insert(voter, (me, voter_end.min(own_end)));
        }
    }

    pub(super) fn contains(&self, voter: NodeId) -> bool {
        self.0.contains_key(&voter)
    }

    /// True if the voter has the entries up to `last`. Otherwise the request must be sent, and so must all later ones.
    pub(super) fn answer(&mut self, voter: NodeId, me: LeaderId, last: Option<LogId>) -> bool {
        let known = self.0.get(&voter).zip(last);
        let has_entries = known.is_some_and(|((candidate, end), last)| *candidate == me && last.index <= end.index);
        if !has_entries {
            self.0.remove(&voter);
        }
        has_entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTER: NodeId = NodeId(2);

    fn leader(term: u64) -> LeaderId {
        LeaderId { term, node_id: 1 }
    }

    fn entry(term: u64, index: u64) -> LogId {
        LogId::new(leader(term), index)
    }

    fn after_vote(voter_end: LogId) -> VoterLogs {
        let mut logs = VoterLogs::default();
        logs.record(VOTER, leader(5), Some(entry(4, 100)), Some(voter_end));
        logs
    }

    #[test]
    fn probes_are_answered_until_one_passes_the_voters_log() {
        let mut logs = after_vote(entry(4, 90));
        let answers = [50, 90, 91, 50].map(|index| logs.answer(VOTER, leader(5), Some(entry(4, index))));
        assert_eq!(answers, [true, true, false, false]);
    }

    #[test]
    fn log_that_may_have_diverged_is_probed() {
        assert!(!after_vote(entry(3, 90)).answer(VOTER, leader(5), Some(entry(2, 50))));
    }

    #[test]
    fn vote_from_earlier_election_is_ignored() {
        assert!(!after_vote(entry(4, 90)).answer(VOTER, leader(7), Some(entry(4, 50))));
    }
}
