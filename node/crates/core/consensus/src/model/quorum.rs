//! Quorum status and leadership transfer errors.

use std::time::Duration;

use domain::{NodeId, Revision};

/// Twice the longest time for which a failed lease holder can delay a write.
const LOG_WAIT_MAX: Duration = Duration::from_secs(8);

/// This node's view of the leader and the quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumStatus {
    pub leader: Option<NodeId>,
    pub is_leader: bool,
    /// True if the node had quorum contact within the lease duration.
    pub has_quorum: bool,
    /// Raft term.
    pub term: u64,
    /// The last locally applied index.
    pub applied: Revision,
    /// The last index known to be committed.
    pub committed: Revision,
}

/// A failed leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Only the leader can transfer leadership. Holds the current leader, if known.
    #[error("this node is not the leader")]
    NotLeader(Option<NodeId>),
    #[error("cannot transfer leadership: a majority of the voting nodes is unreachable")]
    NoQuorum,
    /// The target is unknown, still joining or already removed.
    #[error("cannot transfer leadership: node {0} is not a voter")]
    NotVoter(NodeId),
    /// The target was removed or replaced, or its member is leaving, cordoned or a witness.
    #[error("cannot transfer leadership: node {0} is leaving, cordoned or a witness")]
    Ineligible(NodeId),
    /// The target has not responded to the leader recently.
    #[error("cannot transfer leadership: node {0} is unreachable from the leader")]
    Unreachable(NodeId),
    #[error("cannot transfer leadership: a link of node {0} is broken, so it would cut another node off")]
    BrokenLink(NodeId),
    #[error("cannot transfer leadership: no other voter is available")]
    NoCandidate,
    /// The transfer started, but the target is not the leader yet.
    #[error("timed out waiting for node {0} to become the leader")]
    TimedOut(NodeId),
}

/// Whether a node's own calls reach the leader, and whether its log advances. Heartbeats prove neither.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderLink {
    /// Consecutive pings that failed.
    pub failures: u32,
    /// The leader that did not answer the last ping.
    pub silent_leader: Option<NodeId>,
    /// How long the node has applied nothing, although the leader has more entries.
    pub log_wait: Duration,
}

impl LeaderLink {
    pub fn is_down(self) -> bool {
        self.silent_leader.is_some() && self.failures >= 4
    }

    /// The silent leader, while it may still transfer leadership. A leader that most nodes cannot call does so after
    /// five or six failed pings.
    pub fn leader_that_may_step_down(self) -> Option<NodeId> {
        self.silent_leader.filter(|_| self.failures < 8)
    }

    pub fn is_log_stalled(self) -> bool {
        self.log_wait >= LOG_WAIT_MAX
    }

    pub(crate) fn record_ping(&mut self, leader: NodeId, is_answered: bool) {
        self.failures = if is_answered { 0 } else { self.failures.saturating_add(1) };
        self.silent_leader = (!is_answered).then_some(leader);
    }
}

/// The regions that must persist a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRequirement {
    pub need: u32,
    pub counts_witnesses: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_leader_may_step_down_until_well_after_the_link_is_down() {
        let (mut link, leader) = (LeaderLink::default(), NodeId(1));
        assert_eq!(link.leader_that_may_step_down(), None);
        (0..6).for_each(|_| link.record_ping(leader, false));
        assert!(link.is_down());
        assert_eq!(link.leader_that_may_step_down(), Some(leader));
        (0..2).for_each(|_| link.record_ping(leader, false));
        assert_eq!(link.leader_that_may_step_down(), None);
    }
}
