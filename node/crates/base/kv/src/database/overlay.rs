//! An in-memory write buffer for rows that are committed and visible, but not yet in the file.
//!
//! Every redb commit copies and checksums all pages on the path to each changed row. Small non-durable commits are
//! therefore buffered here and written together.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};
use std::sync::Arc;

use super::Bounds;

/// The row count at which a flush is due.
const ROWS_MAX: usize = 2048;
/// Tombstones have a lower limit, because a scan for the head of a queue skips them one by one.
const DELETED_MAX: usize = 128;
const BYTES_MAX: usize = 1024 * 1024;
/// During a flush the overlay may grow to this multiple of its limits. Then the writer blocks.
const FULL_FACTOR: usize = 4;
/// One commit with more rows than this does not count for those limits until it is flushed. Writing it inline would
/// make all other commits wait, and its rows are in memory anyway.
const LARGE_COMMIT_ROWS: usize = FULL_FACTOR * ROWS_MAX;

/// A key and its new value, or None for a deletion.
pub type Change = (Vec<u8>, Option<Vec<u8>>);

/// The changes to one table, in key order. Immutable, and cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Overlay {
    table: &'static str,
    rows: Arc<[Arc<Change>]>,
    deleted: usize,
    bytes: usize,
    /// The size right after a large commit that is still among the rows.
    exempt: Option<Size>,
}

#[derive(Clone, Copy, Default)]
struct Size {
    rows: usize,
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

    /// Returns the overlay with `changes` applied on top. They must be in key order, and for the same table as any
    /// existing rows.
    pub(super) fn with_changes(&self, table: &'static str, changes: Vec<Change>) -> Overlay {
        assert!(self.rows.is_empty() || self.table == table, "an overlay covers only one table");
        assert!(changes.is_sorted_by(|a, b| a.0 < b.0), "changes are in key order");
        let (mut rows, mut rest) = (Vec::with_capacity(self.rows.len() + changes.len()), &self.rows[..]);
        let Overlay { mut deleted, mut bytes, .. } = *self;
        let is_large = changes.len() > LARGE_COMMIT_ROWS;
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
        let exempt = self.exempt.or(is_large.then_some(Size { rows: rows.len(), deleted, bytes }));
        Overlay { table, rows: rows.into(), deleted, bytes, exempt }
    }

    /// Returns the overlay without the rows that a flush has written.
    pub(super) fn without(&self, written: &Overlay) -> Overlay {
        // Compare by pointer, so that a row that was changed since the flush began is kept.
        let written: BTreeSet<_> = written.rows.iter().map(Arc::as_ptr).collect();
        let rows: Arc<[_]> = self.rows.iter().filter(|row| !written.contains(&Arc::as_ptr(row))).cloned().collect();
        let deleted = rows.iter().filter(|row| row.1.is_none()).count();
        let exempt = self.exempt.filter(|_| rows.len() > LARGE_COMMIT_ROWS);
        Overlay { table: self.table, deleted, bytes: rows.iter().map(|row| bytes_of(row)).sum(), rows, exempt }
    }

    fn exceeds(&self, exempt: Size, times: usize) -> bool {
        self.rows.len() > exempt.rows + times * ROWS_MAX
            || self.deleted > exempt.deleted + times * DELETED_MAX
            || self.bytes > exempt.bytes + times * BYTES_MAX
    }

    /// Whether a flush is due.
    pub(super) fn is_due(&self) -> bool {
        self.exceeds(Size::default(), 1)
    }

    /// Whether the writer must write the overlay before it commits more.
    pub(super) fn is_full(&self) -> bool {
        self.exceeds(self.exempt.unwrap_or_default(), FULL_FACTOR)
    }

    /// The buffered change to a key, or None if the file has its current value.
    pub(super) fn get(&self, table: &str, key: &[u8]) -> Option<&Option<Vec<u8>>> {
        let index = self.rows.binary_search_by(|row| row.0.as_slice().cmp(key)).ok()?;
        (self.table == table).then(|| &self.rows[index].1)
    }

    /// The indices of the rows within the bounds, which must not be inverted.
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
    use crate::database::{CommitMode, Database, Snapshot};

    const TABLES: &[&str] = &["rows", "other"];
    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(0..4_u8, 0..3)
    }

    fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        prop_oneof![key().prop_map(Bound::Included), key().prop_map(Bound::Excluded), Just(Bound::Unbounded)]
    }

    /// Checks point reads and a scan against the model. Each bit of `directions` picks the end for one step.
    fn compare(
        snapshot: &Snapshot,
        table: &str,
        model: &Model,
        bounds: &(Bound<Vec<u8>>, Bound<Vec<u8>>),
        directions: u32,
    ) {
        for key in (0..4).flat_map(|a| [vec![a], vec![a, 0], vec![a, 3]]) {
            assert_eq!(snapshot.get(table, &key).unwrap().as_ref(), model.get(&key));
        }
        let mut expected = model.clone().into_iter().filter(|(key, _)| bounds.contains(key));
        let borrowed = (bounds.0.as_ref().map(Vec::as_slice), bounds.1.as_ref().map(Vec::as_slice));
        let mut scan = snapshot.scan(table, borrowed).unwrap();
        for step in 0..32 {
            let (got, wanted) = match directions >> step & 1 {
                0 => (scan.next(), expected.next()),
                _ => (scan.next_back(), expected.next_back()),
            };
            assert_eq!(got.transpose().unwrap(), wanted);
        }
    }

    proptest! {
        #[test]
        fn reads_match_model_regardless_of_flushes(
            commits in vec((0..8_u8, btree_map(key(), any::<Option<[u8; 1]>>(), 0..8)), 1..12),
            bounds in (bound(), bound()),
            directions in prop_oneof![Just(0), Just(u32::MAX), any::<u32>()],
        ) {
            let db = Database::in_memory(TABLES).unwrap();
            let (mut models, mut before) = ([Model::new(), Model::new()], Vec::new());
            let mut flush: Option<crate::database::Flush> = None;
            for (how, changes) in commits {
                let index = usize::from(how == 0);
                let changes: Vec<Change> =
                    changes.into_iter().map(|(key, value)| (key, value.map(Vec::from))).collect();
                for (key, value) in changes.clone() {
                    match value {
                        Some(value) => models[index].insert(key, value),
                        None => models[index].remove(&key),
                    };
                }
                // Finish a pending flush first if this step needs the file lock, or the test would deadlock.
                if how < 5 || db.shared.latest.overlay().table() == TABLES[1] {
                    flush.take().map(|flush| flush.commit(CommitMode::Visible)).transpose().unwrap();
                }
                db.writer()
                    .commit(TABLES[index], changes, if how == 1 { CommitMode::Durable } else { CommitMode::Visible })
                    .unwrap();
                match how {
                    2 => db.sync().unwrap(),
                    3 => db.write().unwrap().table("rows").unwrap().put(&[1], b"never committed").unwrap(),
                    4 | 5 if flush.is_none() => flush = Some(db.flush()),
                    6 => drop(flush.take().map(|flush| flush.commit(CommitMode::Durable)).transpose().unwrap()),
                    _ => {}
                }
                before.push((db.read().unwrap(), models.clone()));
            }
            for (snapshot, models) in &before {
                TABLES.iter().zip(models)
                    .for_each(|(table, model)| compare(snapshot, table, model, &bounds, directions));
            }
        }
    }

    #[test]
    fn commits_proceed_during_flush() {
        let db = Database::in_memory(TABLES).unwrap();
        let commit = |changes| db.writer().commit("rows", changes, CommitMode::Visible).unwrap();
        commit((0..=ROWS_MAX as u32).map(|number| (number.to_be_bytes().into(), Some(vec![7]))).collect());
        assert!(db.is_flush_due());
        let flush = db.flush();
        let (changed, deleted) = (vec![0, 0, 0, 1], vec![0, 0, 0, 2]);
        commit(vec![(changed.clone(), Some(vec![8])), (deleted.clone(), None)]);
        flush.commit(CommitMode::Durable).unwrap();
        assert_eq!(db.shared.latest.overlay().rows().len(), 2);
        let snapshot = db.read().unwrap();
        assert_eq!([changed, deleted].map(|key| snapshot.get("rows", &key).unwrap()), [Some(vec![8]), None]);
        assert_eq!(snapshot.scan_all("rows").unwrap().count(), ROWS_MAX);
    }

    #[test]
    fn one_large_commit_is_left_to_the_flush() {
        let db = Database::in_memory(TABLES).unwrap();
        let commit = |first: u8, count: usize| {
            let row = |number: usize| ([&[first][..], &number.to_be_bytes()].concat(), Some(vec![7]));
            db.writer().commit("rows", (0..count).map(row).collect(), CommitMode::Visible).unwrap();
            db.shared.latest.overlay().rows().len()
        };
        let large = LARGE_COMMIT_ROWS + 1;
        assert_eq!(commit(1, large), large);
        assert_eq!(commit(2, 1), large + 1);
        assert!(db.is_flush_due());
        assert_eq!(commit(3, large), 0, "a second one is written immediately");
        assert_eq!(commit(4, large), large);
        db.flush().commit(CommitMode::Visible).unwrap();
        assert_eq!(commit(5, LARGE_COMMIT_ROWS), LARGE_COMMIT_ROWS);
        assert_eq!(commit(6, 1), 0, "the flush has ended the exemption");
        assert_eq!(db.read().unwrap().scan_all("rows").unwrap().count(), 4 * large + 1);
    }

    /// Each commit increments a counter and adds a row with that number, so a torn view is detectable.
    #[test]
    fn reads_are_atomic_and_monotonic_during_flushes() {
        const COMMITS: u32 = 3000;
        let db = Database::in_memory(TABLES).unwrap();
        let count = || {
            let snapshot = db.read().unwrap();
            let number = |raw: Vec<u8>| u32::from_be_bytes(raw.try_into().unwrap());
            let counted = snapshot.get("rows", &[]).unwrap().map_or(0, number);
            let last = snapshot.scan_all("rows").unwrap().next_back().map_or(0, |row| number(row.unwrap().0));
            assert_eq!(counted, last);
            counted
        };
        std::thread::scope(|threads| {
            let writing = threads.spawn(|| {
                for number in 1..=COMMITS {
                    let raw = number.to_be_bytes().to_vec();
                    let sync = if number % 50 == 0 { CommitMode::Durable } else { CommitMode::Visible };
                    db.writer().commit("rows", vec![(vec![], Some(raw.clone())), (raw, Some(vec![]))], sync).unwrap();
                    assert_eq!(count(), number);
                }
            });
            let mut before = 0;
            while !writing.is_finished() {
                db.flush().commit(CommitMode::Visible).unwrap();
                let now = count();
                assert!(std::mem::replace(&mut before, now) <= now);
            }
        });
        assert_eq!(db.read().unwrap().scan_all("rows").unwrap().count(), COMMITS as usize + 1);
    }

    #[test]
    fn overlay_is_bounded_and_flushed_on_close() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Database::open(&folder.path().join("ledger"), 1 << 20, TABLES).unwrap();
        let (db, count) = (open(), (FULL_FACTOR * ROWS_MAX) as u32 + 100);
        for number in 0..count {
            db.writer()
                .commit("rows", vec![(number.to_be_bytes().into(), Some(vec![7]))], CommitMode::Visible)
                .unwrap();
        }
        assert_eq!(db.shared.latest.overlay().rows().len(), 99);
        drop(db);
        assert_eq!(open().read().unwrap().scan_all("rows").unwrap().count(), count as usize);
    }
}
