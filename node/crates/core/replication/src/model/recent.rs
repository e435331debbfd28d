//! A bounded set whose entries expire. Its users only save work with it, so a lost entry is harmless.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::clock::{self, Instant};

use super::config::TRACKED_DIGESTS_MAX;

const TTL: Duration = Duration::from_secs(60);

pub(crate) struct RecentSet<K>(Mutex<HashMap<K, Instant>>);

impl<K> Default for RecentSet<K> {
    fn default() -> Self {
        RecentSet(Mutex::default())
    }
}

impl<K: Eq + Hash> RecentSet<K> {
    /// Adds or renews an entry. Returns true if it is new.
    pub(crate) fn insert(&self, key: K) -> bool {
        let mut table = self.0.lock();
        if table.len() >= TRACKED_DIGESTS_MAX {
            table.clear();
        }
        table.insert(key, clock::now()).is_none_or(|since| since.elapsed() >= TTL)
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.0.lock().get(key).is_some_and(|since| since.elapsed() < TTL)
    }

    pub(crate) fn remove(&self, key: &K) {
        self.0.lock().remove(key);
    }
}
