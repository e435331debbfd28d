//! The blobs for which this member goes first in its region: it has staged their bytes, or takes over from a sibling.
//! An entry covers the time until the fetch starts.

use std::collections::HashMap;
use std::time::Duration;

use domain::Digest;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};

use crate::model::config::TRACKED_DIGESTS_MAX;

const TTL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct HeadStarts(Mutex<HashMap<Digest, Instant>>);

impl HeadStarts {
    pub(crate) fn insert(&self, digest: Digest) {
        let mut table = self.0.lock();
        if table.len() >= TRACKED_DIGESTS_MAX {
            // A lost entry costs at most a transfer.
            table.clear();
        }
        table.insert(digest, clock::now());
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.0.lock().get(digest).is_some_and(|since| since.elapsed() < TTL)
    }

    pub(crate) fn remove(&self, digest: &Digest) {
        self.0.lock().remove(digest);
    }
}
