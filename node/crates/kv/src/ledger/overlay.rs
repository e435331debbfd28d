//! Rows that are visible and not in the file yet.
//!
//! A commit of the library copies and checksums every page on the way to each row, however few rows there are. So small commits that
//! need not be durable gather here, and go into the file together.

use std::ops::{Bound, Range};
use std::sync::Arc;

use super::Bounds;

/// Rows that gather at most. More would make the commit that writes them a pause that clients notice.
const ROWS_MAX: usize = 2048;
/// Deletions among them: whoever looks for the first row of a queue passes them one by one.
const DELETED_MAX: usize = 128;
/// Unit: bytes.
const BYTES_MAX: usize = 1024 * 1024;

/// A key with its new value; none where it is deleted.
pub type Change = (Vec<u8>, Option<Vec<u8>>);

/// Changes of one table, in key order. Never changed itself, and cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Overlay {
    table: &'static str,
    rows: Arc<[Arc<Change>]>,
    deleted: usize,
    bytes: usize,
}

fn bytes_of((key, value): &Change) -> usize {
    key.len() + value.as_ref().map_or(0, Vec::len)
}

impl Overlay {
    pub(super) fn table(&self) -> &'static str {
        self.table
    }

    pub(super) fn rows(&self) -> &[Arc<Change>] {
        &self.rows
    }

    /// The same with more changes, which are in key order and count for more. Where it has rows, they are of that table.
    pub(super) fn with(&self, table: &'static str, changes: Vec<Change>) -> Overlay {
        assert!(self.rows.is_empty() || self.table == table, "an overlay is of one table");
        assert!(changes.is_sorted_by(|a, b| a.0 < b.0), "changes are in key order");
        let (mut rows, mut rest) = (Vec::with_capacity(self.rows.len() + changes.len()), &self.rows[..]);
        let Overlay { mut deleted, mut bytes, .. } = *self;
        for change in changes {
            let (before, after) = rest.split_at(rest.partition_point(|row| row.0 < change.0));
            rows.extend_from_slice(before);
            rest = match after.split_first() {
                Some((same, after)) if same.0 == change.0 => {
                    deleted -= usize::from(same.1.is_none());
                    bytes -= bytes_of(same);
                    after
                }
                _ => after,
            };
            deleted += usize::from(change.1.is_none());
            bytes += bytes_of(&change);
            rows.push(Arc::new(change));
        }
        rows.extend_from_slice(rest);
        Overlay { table, rows: rows.into(), deleted, bytes }
    }

    /// Whether it is time to write it.
    pub(super) fn is_full(&self) -> bool {
        self.rows.len() > ROWS_MAX || self.deleted > DELETED_MAX || self.bytes > BYTES_MAX
    }

    /// What became of a key; none where the file knows.
    pub(super) fn get(&self, table: &str, key: &[u8]) -> Option<&Option<Vec<u8>>> {
        let at = self.rows.binary_search_by(|row| row.0.as_slice().cmp(key)).ok()?;
        (self.table == table).then(|| &self.rows[at].1)
    }

    /// Which of its rows lie within bounds that do not cross.
    pub(super) fn within(&self, table: &str, (lower, upper): Bounds<'_>) -> Range<usize> {
        let before = |key: &[u8]| self.rows.partition_point(|row| row.0.as_slice() < key);
        let through = |key: &[u8]| self.rows.partition_point(|row| row.0.as_slice() <= key);
        let start = match lower {
            Bound::Included(key) => before(key),
            Bound::Excluded(key) => through(key),
            Bound::Unbounded => 0,
        };
        let end = match upper {
            Bound::Included(key) => through(key),
            Bound::Excluded(key) => before(key),
            Bound::Unbounded => self.rows.len(),
        };
        if self.table == table { start..end } else { 0..0 }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::RangeBounds as _;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::ledger::{Ledger, Snapshot, Sync};

    const TABLES: &[&str] = &["rows", "other"];
    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(0..4_u8, 0..3)
    }

    fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        prop_oneof![key().prop_map(Bound::Included), key().prop_map(Bound::Excluded), Just(Bound::Unbounded)]
    }

    /// Reads rows singly, and walks from both ends by turns as `turns` says.
    fn compare(seen: &Snapshot, table: &str, model: &Model, bounds: &(Bound<Vec<u8>>, Bound<Vec<u8>>), turns: u32) {
        for key in (0..4).flat_map(|a| [vec![a], vec![a, 0], vec![a, 3]]) {
            assert_eq!(seen.get(table, &key).unwrap().as_ref(), model.get(&key));
        }
        let mut expected = model.clone().into_iter().filter(|(key, _)| bounds.contains(key));
        let borrowed = (bounds.0.as_ref().map(Vec::as_slice), bounds.1.as_ref().map(Vec::as_slice));
        let mut scan = seen.scan(table, borrowed).unwrap();
        for turn in 0..32 {
            let (got, wanted) = match turns >> turn & 1 {
                0 => (scan.next(), expected.next()),
                _ => (scan.next_back(), expected.next_back()),
            };
            assert_eq!(got.transpose().unwrap(), wanted);
        }
    }

    proptest! {
        #[test]
        fn nobody_can_tell_what_is_in_the_file_yet(
            commits in vec((0..8_u8, btree_map(key(), any::<Option<[u8; 1]>>(), 0..8)), 1..12),
            bounds in (bound(), bound()),
            turns in prop_oneof![Just(0), Just(u32::MAX), any::<u32>()],
        ) {
            let ledger = Ledger::in_memory(TABLES).unwrap();
            let (mut models, mut before) = ([Model::new(), Model::new()], Vec::new());
            for (how, changes) in commits {
                let at = usize::from(how == 0);
                let changes: Vec<Change> = changes.into_iter().map(|(key, value)| (key, value.map(Vec::from))).collect();
                for (key, value) in changes.clone() {
                    match value {
                        Some(value) => models[at].insert(key, value),
                        None => models[at].remove(&key),
                    };
                }
                ledger.writer().commit(TABLES[at], changes, if how == 1 { Sync::Durable } else { Sync::Visible }).unwrap();
                match how {
                    2 => ledger.sync().unwrap(),
                    3 => ledger.write().unwrap().table("rows").unwrap().put(&[1], b"never committed").unwrap(),
                    _ => {}
                }
                before.push((ledger.read().unwrap(), models.clone()));
            }
            for (seen, models) in &before {
                TABLES.iter().zip(models).for_each(|(table, model)| compare(seen, table, model, &bounds, turns));
            }
        }
    }

    #[test]
    fn what_gathers_is_bounded_and_in_the_file_once_it_is_closed() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Ledger::open(&folder.path().join("ledger"), 1 << 20, TABLES).unwrap();
        let (ledger, count) = (open(), ROWS_MAX as u32 + 100);
        for number in 0..count {
            ledger.writer().commit("rows", vec![(number.to_be_bytes().into(), Some(vec![7]))], Sync::Visible).unwrap();
        }
        assert_eq!(ledger.open.newest.overlay().rows().len(), 99);
        drop(ledger);
        assert_eq!(open().read().unwrap().scan_all("rows").unwrap().count(), count as usize);
    }
}
