//! A map whose values live only as long as someone else holds them.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

const PURGE_ENTRIES_MIN: usize = 16;

pub(super) struct WeakMap<K, V> {
    entries: HashMap<K, Weak<V>>,
    /// The size at which dead entries are removed: twice the number that were alive the last time.
    purge_at: usize,
}

impl<K: Eq + Hash, V> WeakMap<K, V> {
    pub(super) fn new() -> Self {
        WeakMap { entries: HashMap::new(), purge_at: PURGE_ENTRIES_MIN }
    }

    pub(super) fn get(&self, key: &K) -> Option<Arc<V>> {
        self.entries.get(key)?.upgrade()
    }

    pub(super) fn insert(&mut self, key: K, value: &Arc<V>) {
        if self.entries.len() >= self.purge_at {
            self.entries.retain(|_, value| value.strong_count() > 0);
            self.purge_at = PURGE_ENTRIES_MIN.max(2 * self.entries.len());
            self.entries.shrink_to(self.purge_at);
        }
        self.entries.insert(key, Arc::downgrade(value));
    }

    pub(super) fn remove(&mut self, key: &K) {
        self.entries.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_entries_do_not_accumulate() {
        let mut map = WeakMap::new();
        let kept = Arc::new(0);
        map.insert(0, &kept);
        (1..1000).for_each(|key| map.insert(key, &Arc::new(key)));
        assert!(map.entries.len() <= PURGE_ENTRIES_MIN);
        assert_eq!((map.get(&0), map.get(&999)), (Some(kept), None));
    }
}
