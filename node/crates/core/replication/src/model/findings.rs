//! Results of reconciliation, anti-entropy, scrubs and replica checks.

use domain::{Digest, MemberId, NodeId};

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
    /// Blobs in `only_remote` that are in this member's backlog.
    pub in_backlog: u64,
    /// Blobs in `only_remote` that this member does not need to hold.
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

/// How a node confirms replicas before another one is given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConfirmOptions {
    /// Read and verify the contents.
    pub(crate) deep: bool,
    /// Refetch bad replicas, within the loss budget.
    pub(crate) repair: bool,
    /// Also confirm another member's object in a shared bucket.
    pub(crate) shared: bool,
}

const EXAMPLES_MAX: usize = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileCount {
    pub files: u64,
    pub bytes: u64,
    /// The first few blobs.
    pub examples: Vec<Digest>,
}

impl FileCount {
    pub(crate) fn add(&mut self, digest: Digest, bytes: u64) {
        self.merge(&FileCount { files: 1, bytes, examples: vec![digest] });
    }

    pub(crate) fn merge(&mut self, other: &FileCount) {
        self.files += other.files;
        self.bytes += other.bytes;
        self.examples.extend(&other.examples);
        self.examples.truncate(EXAMPLES_MAX);
    }
}

/// The files that a node keeps although the metadata does not need them there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeptFiles {
    /// Kept because the remaining replicas are not confirmed.
    pub deferred: FileCount,
    /// Why the first of those is kept.
    pub cause: Option<String>,
    /// The replicas that this node holds outside their placement, by the first member that has yet to fetch them.
    pub held: Vec<(MemberId, FileCount)>,
    /// On the leader: what the running decommission waits for. Completes "waiting for".
    pub leave_waits_for: Option<String>,
    /// The node protects the files that it found after a restore, recovery or join.
    pub is_unconfirmed: bool,
    /// Protected files of blobs that the metadata does not know.
    pub unknown: FileCount,
    /// Protected files that are duplicates, or outside their placement.
    pub redundant: FileCount,
}

impl KeptFiles {
    pub(crate) fn hold(&mut self, owner: MemberId, digest: Digest, bytes: u64) {
        let index = self.held.iter().position(|(other, _)| *other == owner).unwrap_or_else(|| {
            self.held.push((owner, FileCount::default()));
            self.held.len() - 1
        });
        self.held[index].1.add(digest, bytes);
    }

    pub(crate) fn defer(&mut self, digest: Digest, bytes: u64, cause: impl FnOnce() -> String) {
        self.deferred.add(digest, bytes);
        self.cause.get_or_insert_with(cause);
    }
}
