//! Results of reconciliation, anti-entropy, scrubs and replica checks.

use domain::{Digest, NodeId};

/// The latest comparison of this node's disk with the metadata and with other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReconcileReport {
    /// Requested runs that have completed since process start.
    pub completed_runs: u64,
    /// Replicas that the metadata lists for this store.
    pub held: u64,
    /// Listed replicas that were not on disk.
    pub missing: u64,
    pub duration_ms: u64,
    /// The latest comparison with each other node.
    pub peers: Vec<(NodeId, PeerComparison)>,
}

/// The result of comparing this store with a peer's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerComparison {
    /// Empty if the comparison succeeded.
    pub error: String,
    /// Blobs that only this store has.
    pub only_local: u64,
    /// Blobs that only the peer has.
    pub only_remote: u64,
    /// Blobs in `only_remote` that the metadata also lists for this store.
    pub missing: u64,
    /// Blobs in `only_remote` that are in this region's backlog.
    pub in_backlog: u64,
    /// Blobs in `only_remote` that this region does not need to hold.
    pub placed_elsewhere: u64,
    /// Replicas that the peer confirmed as missing from its disk.
    pub missing_remote: u64,
    /// Bytes exchanged.
    pub bytes: u64,
    pub round_trips: u64,
    pub duration_ms: u64,
    /// The time since the comparison.
    pub age_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubProgress {
    /// The last digest read in the current scrub. `None` between scrubs.
    pub after: Option<Digest>,
    /// When the current or latest scrub started, in milliseconds since the Unix epoch. 0 means never.
    pub started_ms: u64,
    /// When the latest complete scrub finished, in milliseconds since the Unix epoch.
    pub finished_ms: u64,
    /// Replicas read in the current or latest scrub.
    pub copies: u64,
    /// How many of those were corrupt or missing.
    pub corrupt: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckOptions {
    /// Read and verify the contents.
    pub deep: bool,
    /// Refetch bad replicas, within the loss budget.
    pub repair: bool,
}

/// The result of checking one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaCondition {
    Intact,
    /// The metadata lists no replica on this node.
    Absent,
    /// The metadata lists a replica, but its file is gone.
    Missing,
    /// The contents do not match their hashes or cannot be read.
    Corrupt,
}
