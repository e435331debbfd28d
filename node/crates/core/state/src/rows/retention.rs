//! Retention policies and the removal log.

use domain::{Digest, RepositoryName, Revision, Tag};

/// A retention policy. A tag is deleted when no rule keeps it. If `last`, `pushed_ms` and `pulled_ms` are all unset,
/// every tag is kept. Durations are in cluster time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Keeps the newest N tags.
    pub last: Option<u32>,
    /// Keeps tags pushed within this period.
    pub pushed_ms: Option<u64>,
    /// Keeps manifests pulled within this period, and their tags.
    pub pulled_ms: Option<u64>,
    /// Keeps tags that match these globs.
    pub matching: Vec<String>,
    /// Keeps unreferenced manifests for this period. `None` keeps them forever.
    pub untagged_ms: Option<u64>,
    /// Evicts the least recently used images while the repositories under the policy together exceed this size. Of the
    /// other rules, only `matching` protects against that.
    pub size_bytes: Option<u64>,
}

impl Retention {
    /// True if the policy has a rule under which tags or manifests expire.
    pub fn can_expire(&self) -> bool {
        self.can_expire_tags() || self.untagged_ms.is_some()
    }

    /// True if the policy has a rule under which tags expire.
    pub fn can_expire_tags(&self) -> bool {
        self.last.is_some() || self.pushed_ms.is_some() || self.pulled_ms.is_some()
    }

    /// Raises each count and age to that of `other`.
    pub(super) fn keep_at_least(&mut self, other: &Retention) {
        self.last = self.last.max(other.last);
        self.pushed_ms = self.pushed_ms.max(other.pushed_ms);
        self.pulled_ms = self.pulled_ms.max(other.pulled_ms);
        self.untagged_ms = self.untagged_ms.max(other.untagged_ms);
    }
}

/// A stored retention policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetentionRow {
    pub retention: Retention,
    /// Cluster time since which pulls have been tracked. Earlier pulls are unknown.
    pub pulls_tracked_since_ms: Option<u64>,
}

/// An item that retention or garbage collection deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemovedItem {
    /// A tag, with the digest that it pointed to.
    Tag(RepositoryName, Tag, Digest),
    /// An unreferenced manifest.
    Manifest(RepositoryName, Digest),
    /// A blob's entry in a repository where no manifest referenced it.
    BlobEntry(RepositoryName, Digest),
    /// A blob without entries, with its size in bytes.
    Blob(Digest, u64),
}

/// The deletions of one retention or garbage collection command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    pub revision: Revision,
    /// The proposer's Unix time.
    pub at_ms: u64,
    /// The items in order of deletion.
    pub removed: Vec<RemovedItem>,
    /// A size limit, or the age limit or removal of a cache, caused the deletions.
    pub is_eviction: bool,
}
