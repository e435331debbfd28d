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
