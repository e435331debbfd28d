//! The blobs that the backlog skips, because the pull-through cache is already copying them from another member.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use domain::Digest;
use parking_lot::Mutex;

use crate::model::recent::RecentSet;

/// Defers the background fetch of a blob until it is dropped. Pulls and durability waits are not affected.
pub struct DeferredFetch {
    digest: Digest,
    head_starts: Arc<RecentSet<Digest>>,
    _alive: Arc<()>,
}

impl Drop for DeferredFetch {
    /// The cache has handed its bytes to the next fetch, so no sibling should fetch them again.
    fn drop(&mut self) {
        self.head_starts.insert(self.digest);
    }
}

#[derive(Default)]
pub(crate) struct DeferredFetches(Mutex<HashMap<Digest, Weak<()>>>);

impl DeferredFetches {
    pub(crate) fn insert(&self, digest: Digest, head_starts: Arc<RecentSet<Digest>>) -> DeferredFetch {
        let mut deferred = self.0.lock();
        deferred.retain(|_, alive| alive.strong_count() > 0);
        let alive = deferred.get(&digest).and_then(Weak::upgrade).unwrap_or_default();
        deferred.insert(digest, Arc::downgrade(&alive));
        DeferredFetch { digest, head_starts, _alive: alive }
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.0.lock().get(digest).is_some_and(|alive| alive.strong_count() > 0)
    }
}
