//! Remembers the key ranges that a batch has emptied, so that its scans pass each deleted row only once.
//!
//! Deleting the parts of an image asks after each one whether a shared layer has another parent. Without this, each of
//! those scans would pass all the references that were deleted before.

use std::collections::BTreeMap;
use std::ops::Bound;

/// Disjoint ranges without rows, from their first key to the key after them.
#[derive(Default)]
pub(super) struct Gaps(BTreeMap<Vec<u8>, Vec<u8>>);

impl Gaps {
    /// The range that contains `key`.
    pub(super) fn around(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        let (start, end) = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        (key < end.as_slice()).then_some((start.as_slice(), end.as_slice()))
    }

    /// Records that no row exists from `start` to before `end`.
    pub(super) fn insert(&mut self, start: &[u8], end: &[u8]) {
        let start = self.around(start).map_or(start, |(earlier, _)| earlier).to_vec();
        if start.as_slice() < end {
            self.0.extract_if(start.clone()..end.to_vec(), |_, _| true).for_each(drop);
            self.0.insert(start, end.to_vec());
        }
    }

    /// Call this when a row is written.
    pub(super) fn fill(&mut self, key: &[u8]) {
        if let Some(start) = self.around(key).map(|(start, _)| start.to_vec()) {
            self.0.remove(&start);
        }
    }
}
