//! Results of the peer RPCs that are not part of Raft itself.

use domain::{NodeId, Revision};
use state::Outcome;

use crate::model::StateHash;

/// The result of one attempt to submit a proposal.
#[derive(Debug)]
pub(crate) enum ProposeAttempt {
    /// The leader committed and applied the entry.
    Applied {
        /// Index of this entry.
        index: Revision,
        /// Index of the first entry with this request id. Differs from `index` for a retry.
        revision: Revision,
        outcome: Outcome,
    },
    /// Definitely not appended. Holds the leader, if known.
    NotLeader(Option<NodeId>),
    /// Definitely not appended, because too many proposals are in flight.
    Busy,
    /// The entry may have been appended, and may still commit.
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) enum ReadIndexError {
    /// This node is not the leader. Holds the leader, if known.
    NotLeader(Option<NodeId>),
    /// No quorum confirmed the leadership.
    Unavailable(String),
}

/// A node's response to a request for its state hash at an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordedHash {
    Hash(StateHash),
    /// The index is not applied yet.
    NotReached,
    /// The hash has expired or was never recorded.
    NotRecorded,
    /// The node's state is corrupt, so its mismatch does not indicate divergence.
    Corrupt,
}

/// Whether a node's vote can be relied on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoterStatus {
    /// The end of its log. `None` while it has no quorum or cannot store entries.
    pub(crate) log_index: Option<u64>,
    /// It has been asked to stop, but may be waiting for other voters.
    pub(crate) wants_to_stop: bool,
    /// It may stop at any moment.
    pub(crate) is_stopping: bool,
}
