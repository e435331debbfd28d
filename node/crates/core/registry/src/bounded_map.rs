//! An in-memory map that evicts its least recently used key when it is full.

use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;
use runtime::Lru;

/// About a megabyte with entries of around a hundred bytes.
pub(crate) const ENTRIES_MAX: usize = 8192;

/// Cheap to clone; clones share the entries.
#[derive(Clone, Debug)]
pub(crate) struct BoundedMap<K: Eq + Hash, V> {
    inner: Arc<Mutex<Lru<K, V, ENTRIES_MAX>>>,
}

impl<K: Eq + Hash, V> Default for BoundedMap<K, V> {
    fn default() -> Self {
        BoundedMap { inner: Arc::default() }
    }
}

impl<K: Clone + Eq + Hash, V: Clone> BoundedMap<K, V> {
    /// Returns the previous value.
    pub(crate) fn insert(&self, key: K, value: V) -> Option<V> {
        self.inner.lock().insert(key, value)
    }

    /// Undoes the insertion of `value` by restoring `previous`, unless the value has been replaced since.
    pub(crate) fn revert(&self, key: &K, value: &V, previous: Option<V>)
    where
        V: PartialEq,
    {
        let mut inner = self.inner.lock();
        if inner.get(key).as_ref() != Some(value) {
            return;
        }
        match previous {
            Some(previous) => inner.insert(key.clone(), previous),
            None => inner.remove(key),
        };
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        self.inner.lock().get(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revert_restores_previous_value_unless_replaced() {
        let map = BoundedMap::default();
        let previous = map.insert(0, "tentative");
        map.revert(&0, &"tentative", previous);
        assert_eq!(map.get(&0), None);
        map.insert(0, "original");
        let previous = map.insert(0, "tentative");
        map.revert(&0, &"tentative", previous);
        assert_eq!(map.get(&0), Some("original"));
        let previous = map.insert(0, "tentative");
        map.insert(0, "confirmed");
        map.revert(&0, &"tentative", previous);
        assert_eq!(map.get(&0), Some("confirmed"));
    }
}
