//! An in-memory map that evicts its oldest key when it is full.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;

/// About a megabyte with entries of around a hundred bytes.
pub(crate) const ENTRIES_MAX: usize = 8192;

/// Cheap to clone; clones share the entries.
#[derive(Clone, Debug)]
pub(crate) struct BoundedMap<K, V> {
    inner: Arc<Mutex<Inner<K, V>>>,
}

#[derive(Debug)]
struct Inner<K, V> {
    order: VecDeque<K>,
    entries: HashMap<K, V>,
}

impl<K, V> Default for BoundedMap<K, V> {
    fn default() -> Self {
        BoundedMap { inner: Arc::new(Mutex::new(Inner { order: VecDeque::new(), entries: HashMap::new() })) }
    }
}

impl<K: Clone + Eq + Hash, V: Clone> BoundedMap<K, V> {
    /// Returns the previous value. Replacing a value does not change the eviction order.
    pub(crate) fn insert(&self, key: K, value: V) -> Option<V> {
        let mut inner = self.inner.lock();
        let previous = inner.entries.insert(key.clone(), value);
        if previous.is_none() {
            inner.order.push_back(key);
        }
        if inner.order.len() > ENTRIES_MAX
            && let Some(oldest) = inner.order.pop_front()
        {
            inner.entries.remove(&oldest);
        }
        previous
    }

    /// Undoes the insertion of `value` by restoring `previous`, unless the value has been replaced since.
    pub(crate) fn revert(&self, key: &K, value: &V, previous: Option<V>)
    where
        V: PartialEq,
    {
        let mut inner = self.inner.lock();
        if inner.entries.get(key) != Some(value) {
            return;
        }
        if let Some(previous) = previous {
            inner.entries.insert(key.clone(), previous);
            return;
        }
        inner.entries.remove(key);
        // Search from the back, because the key was inserted recently.
        if let Some(index) = inner.order.iter().rposition(|other| other == key) {
            inner.order.remove(index);
        }
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        self.inner.lock().entries.get(key).cloned()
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
        assert!(map.inner.lock().order.is_empty());
        map.insert(0, "original");
        let previous = map.insert(0, "tentative");
        map.revert(&0, &"tentative", previous);
        assert_eq!(map.get(&0), Some("original"));
        let previous = map.insert(0, "tentative");
        map.insert(0, "confirmed");
        map.revert(&0, &"tentative", previous);
        assert_eq!(map.get(&0), Some("confirmed"));
    }

    #[test]
    fn insert_replaces_value_and_evicts_oldest() {
        let map = BoundedMap::default();
        assert_eq!(map.get(&0), None);
        map.insert(0, "first");
        map.insert(0, "last");
        assert_eq!(map.get(&0), Some("last"));
        for number in 1..ENTRIES_MAX {
            map.insert(number, "other");
        }
        assert_eq!(map.get(&0), Some("last"));
        map.insert(ENTRIES_MAX, "other");
        assert_eq!((map.get(&0), map.get(&ENTRIES_MAX)), (None, Some("other")));
        assert_eq!(map.inner.lock().order.len(), ENTRIES_MAX);
    }
}
