//! The blobs that the backlog skips, because the pull-through cache is already copying them from another member.

use std::sync::Arc;

use domain::Digest;

use crate::model::recent::RecentSet;

/// Defers the background fetch of a blob until its last clone is dropped. Pulls and durability waits are not affected.
pub type DeferredFetch = Arc<Deferral>;

pub struct Deferral {
    pub(super) digest: Digest,
    pub(super) head_starts: Arc<RecentSet<Digest>>,
}

impl Drop for Deferral {
    /// The cache has handed its bytes to the next fetch, so no sibling should fetch them again.
    fn drop(&mut self) {
        self.head_starts.insert(self.digest);
    }
}
