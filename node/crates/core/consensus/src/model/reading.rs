//! Read consistency levels, read errors and watch topics.

use state::view;

/// How fresh a read must be. See `docs/internals/consistency.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Linearizable, but falls back to local state marked `Stale` after `reads.strict_wait_max`, unless the node is
    /// catching up. For successful pulls.
    Pull,
    /// Linearizable or an error. Waits through a failover. For "not found" responses, uploads and reads with a push
    /// scope.
    Linearizable,
    /// Local state, without a read index.
    Local,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The requested consistency is not available right now. HTTP 503, retryable.
    #[error("{detail}")]
    Unavailable { detail: String },
    /// The state cannot be read.
    #[error(transparent)]
    State(#[from] view::Error),
}

/// A part of the state that callers can watch for changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchTopic {
    /// Any applied entry.
    Applied,
    /// Blobs that this node's member has to fetch.
    Wanted,
    /// Replicas that this node's store may delete.
    Condemned,
    /// The replica locations of any blob. Used to wait for durability.
    Holders,
    /// Members, nodes, stores or policies.
    Cluster,
    /// Upstreams, imports or mirrors, including their progress.
    Remotes,
}
