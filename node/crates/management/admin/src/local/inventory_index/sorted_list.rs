//! A sorted list in chunks. It is nearly as compact as a vector, but a change moves the entries of only one chunk.

use std::cmp::Ordering;

const CHUNK_ENTRIES_MAX: usize = if cfg!(test) { 4 } else { 1_024 };

pub(crate) struct SortedList<T> {
    /// No chunk is empty.
    chunks: Vec<Vec<T>>,
}

impl<T> Default for SortedList<T> {
    fn default() -> Self {
        SortedList { chunks: Vec::new() }
    }
}

/// Most repositories are small, and the default growth starts with four entries.
fn reserve_entry<T>(entries: &mut Vec<T>) {
    if entries.len() == entries.capacity() {
        entries.reserve_exact(entries.len() / 4 + 1);
    }
}

impl<T> SortedList<T> {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flatten()
    }

    pub(crate) fn len(&self) -> usize {
        self.chunks.iter().map(Vec::len).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// True if `order` is `Equal` for an entry.
    pub(crate) fn contains(&self, order: impl Fn(&T) -> Ordering) -> bool {
        self.chunks.get(self.chunk_number(&order)).is_some_and(|chunk| chunk.binary_search_by(order).is_ok())
    }

    /// The first chunk that does not end before the entry.
    fn chunk_number(&self, order: &impl Fn(&T) -> Ordering) -> usize {
        self.chunks.partition_point(|chunk| chunk.last().is_some_and(|last| order(last).is_lt()))
    }

    /// Inserts, replaces or removes the entry for which `order` is `Equal`. Returns the previous one.
    pub(super) fn set(&mut self, order: impl Fn(&T) -> Ordering, entry: Option<T>) -> Option<T> {
        let number = self.chunk_number(&order);
        if number == self.chunks.len() {
            self.push(entry?);
            return None;
        }
        let chunk = &mut self.chunks[number];
        match (chunk.binary_search_by(order), entry) {
            (Ok(at), Some(entry)) => Some(std::mem::replace(&mut chunk[at], entry)),
            (Ok(at), None) => {
                let old = chunk.remove(at);
                if chunk.is_empty() {
                    self.chunks.remove(number);
                }
                Some(old)
            }
            (Err(at), Some(entry)) => {
                reserve_entry(chunk);
                chunk.insert(at, entry);
                if chunk.len() > CHUNK_ENTRIES_MAX {
                    let second_half = chunk.split_off(CHUNK_ENTRIES_MAX / 2);
                    chunk.shrink_to_fit();
                    self.chunks.insert(number + 1, second_half);
                }
                None
            }
            (Err(_), None) => None,
        }
    }

    fn push(&mut self, entry: T) {
        if let Some(chunk) = self.chunks.last_mut().filter(|chunk| chunk.len() < CHUNK_ENTRIES_MAX) {
            reserve_entry(chunk);
            chunk.push(entry);
        } else {
            reserve_entry(&mut self.chunks);
            self.chunks.push(vec![entry]);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn list_equals_a_map_and_keeps_its_chunks_short(
            changes in prop::collection::vec((0_u8..40, prop::option::of(any::<u8>())), 0..150),
        ) {
            let mut list: SortedList<(u8, u8)> = SortedList::default();
            let mut map = BTreeMap::new();
            for (key, value) in changes {
                let old = list.set(|entry| entry.0.cmp(&key), value.map(|value| (key, value)));
                let expected = match value {
                    Some(value) => map.insert(key, value),
                    None => map.remove(&key),
                };
                prop_assert_eq!(old.map(|entry| entry.1), expected);
                prop_assert_eq!(list.contains(|entry| entry.0.cmp(&key)), value.is_some());
                prop_assert!(list.chunks.iter().all(|chunk| (1..=CHUNK_ENTRIES_MAX).contains(&chunk.len())));
            }
            prop_assert_eq!(list.len(), map.len());
            prop_assert!(list.iter().copied().eq(map));
        }
    }
}
