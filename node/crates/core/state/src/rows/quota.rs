//! Quota limits and usage.

use domain::{Digest, RepositoryName};

/// The combined usage of a set of repositories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Size of the blobs and manifests. Shared content counts once per repository.
    pub bytes: u64,
    pub manifests: u64,
    pub tags: u64,
    /// Repositories that are not empty.
    pub repositories: u64,
}

/// Limits on the combined usage under a prefix. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// Size of the blobs and manifests. Shared content counts once per repository.
    pub bytes: Option<u64>,
    pub manifests: Option<u64>,
    pub tags: Option<u64>,
    /// Repositories that are not empty.
    pub repositories: Option<u64>,
}

/// A quota and its current usage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaRow {
    pub allowed: Quota,
    /// The usage counted so far.
    pub used: Usage,
    /// Progress of the initial usage scan, or `None` once it is complete.
    pub cursor: Option<UsageCursor>,
}

/// The position of a new quota's usage scan. Changes behind the cursor update the usage immediately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageCursor {
    /// The repository being scanned. Its manifest and tag counts are already included.
    pub repository: RepositoryName,
    /// The last digest in that repository whose size is included.
    pub last: Option<Digest>,
}

impl QuotaRow {
    /// True if `used` includes the size of `entry`, or the repository's counters if `entry` is `None`.
    pub fn has_counted(&self, repository: &RepositoryName, entry: Option<&Digest>) -> bool {
        let Some(UsageCursor { repository: current, last }) = &self.cursor else { return true };
        match repository.as_str().cmp(current.as_str()) {
            std::cmp::Ordering::Less => true,
            std::cmp::Ordering::Equal => entry.is_none_or(|entry| last.is_some_and(|last| *entry <= last)),
            std::cmp::Ordering::Greater => false,
        }
    }
}
