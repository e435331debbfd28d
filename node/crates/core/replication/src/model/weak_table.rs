//! Finds running work by a key, without keeping it alive.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

pub(crate) struct WeakTable<K, V>(Mutex<HashMap<K, Weak<V>>>);

impl<K, V> Default for WeakTable<K, V> {
    fn default() -> Self {
        WeakTable(Mutex::default())
    }
}

impl<K: Eq + Hash, V> WeakTable<K, V> {
    /// Returns the value that this replaces.
    pub(crate) fn insert(&self, key: K, value: &Arc<V>) -> Option<Arc<V>> {
        let mut table = self.0.lock();
        table.retain(|_, value| value.strong_count() > 0);
        table.insert(key, Arc::downgrade(value))?.upgrade()
    }

    pub(crate) fn get(&self, key: &K) -> Option<Arc<V>> {
        self.0.lock().get(key)?.upgrade()
    }

    pub(crate) fn remove(&self, key: &K) -> Option<Arc<V>> {
        self.0.lock().remove(key)?.upgrade()
    }

    pub(crate) fn values(&self) -> Vec<Arc<V>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }
}
