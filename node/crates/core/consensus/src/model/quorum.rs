//! Quorum status and leadership transfer errors.

use domain::{NodeId, Revision};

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
    #[error("cannot transfer leadership: no other voter is available")]
    NoCandidate,
    /// The transfer started, but the target is not the leader yet.
    #[error("timed out waiting for node {0} to become the leader")]
    TimedOut(NodeId),
}

/// Whether a follower's own calls reach the leader. Heartbeats prove only the other direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderLink {
    /// Consecutive pings that failed. A time without quorum counts as one.
    pub failures: u32,
    /// The leader that did not answer the last ping.
    pub silent_leader: Option<NodeId>,
}

impl LeaderLink {
    pub fn is_down(self) -> bool {
        self.silent_leader.is_some() && self.failures >= 3
    }

    /// The leader is told before the link counts as down, so that it can hand over while its followers are ready.
    pub(crate) fn reported_leader(self) -> Option<NodeId> {
        self.silent_leader.filter(|_| self.failures >= 2)
    }
}
