//! A cache with a limit on the total weight of its entries. Eviction depends only on the order of calls, so it is
//! deterministic in a simulation.

use std::hash::Hash;

use lru::LruCache;

/// Evicts the least recently used entries. The caller chooses the unit of weight, such as bytes or entries.
#[derive(Debug)]
pub struct Lru<K: Eq + Hash, V, const WEIGHT_MAX: usize> {
    entries: LruCache<K, (V, usize)>,
    weight: usize,
}

impl<K: Eq + Hash, V, const WEIGHT_MAX: usize> Default for Lru<K, V, WEIGHT_MAX> {
    fn default() -> Self {
        Lru { entries: LruCache::unbounded(), weight: 0 }
    }
}

impl<K: Eq + Hash, V: Clone, const WEIGHT_MAX: usize> Lru<K, V, WEIGHT_MAX> {
    pub fn get(&mut self, key: &K) -> Option<V> {
        self.entries.get(key).map(|(value, _)| value.clone())
    }

    /// Inserts an entry of weight 1, and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.insert_weighted(key, value, 1)
    }

    /// Returns the previous value.
    pub fn insert_weighted(&mut self, key: K, value: V, weight: usize) -> Option<V> {
        let previous = self.remove(&key);
        self.entries.put(key, (value, weight));
        self.weight += weight;
        while self.weight > WEIGHT_MAX
            && let Some((_, (_, evicted))) = self.entries.pop_lru()
        {
            self.weight -= evicted;
        }
        previous
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (value, weight) = self.entries.pop(key)?;
        self.weight -= weight;
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_entry_evicts_the_least_recently_used_ones() {
        let mut cache = Lru::<u8, (), 3>::default();
        for key in 0..3 {
            cache.insert(key, ());
        }
        cache.get(&0);
        cache.insert_weighted(3, (), 2);
        assert_eq!([0, 1, 2, 3].map(|key| cache.get(&key).is_some()), [true, false, false, true]);
    }

    #[test]
    fn replaced_entry_gives_its_weight_back() {
        let mut cache = Lru::<u8, &str, 3>::default();
        cache.insert_weighted(0, "old", 3);
        assert_eq!(cache.insert(0, "new"), Some("old"));
        cache.insert_weighted(1, "other", 2);
        assert_eq!(cache.get(&0), Some("new"));
    }
}
