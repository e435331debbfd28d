//! Snapshots and scans.

use std::any::Any;
use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use redb::{ReadOnlyTable, ReadableTable};

use super::overlay::{Change, Overlay};
use super::{Bounds, Error, Hooks, from_redb, prefix_end};

/// A key with its value.
pub type Entry = (Vec<u8>, Vec<u8>);

type OpenTable = ReadOnlyTable<&'static [u8], &'static [u8]>;
type Tables = Vec<(&'static str, OpenTable)>;

/// A consistent view of all tables at one commit. Owned, `Send` and `Sync`. Its pages cannot be reused until all
/// snapshots of that commit are dropped.
#[derive(Clone)]
pub struct Snapshot {
    pub(super) view: Arc<ReadView>,
    pub(super) hooks: Hooks,
}

/// A place for one value that the caller derives from the rows, such as an index. A commit leaves it empty, unless the
/// writer supplies the next one with [`super::Writer::with_derived`].
pub type Derived = Arc<OnceLock<Arc<dyn Any + Send + Sync>>>;

/// The state at one commit. Readers share it, because opening it costs as much as reading several rows.
pub(super) struct ReadView {
    file: Arc<FileView>,
    pub(super) overlay: Overlay,
    derived: Derived,
    memo: OnceLock<u64>,
    cache: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// The tables at one redb commit.
struct FileView {
    tables: Tables,
    // Keeps the file open. Declared last, so that the tables are dropped first.
    _database: Arc<redb::Database>,
}

impl ReadView {
    pub(super) fn new(tables: Tables, database: Arc<redb::Database>) -> Self {
        let file = Arc::new(FileView { tables, _database: database });
        ReadView {
            file,
            overlay: Overlay::default(),
            derived: Derived::default(),
            memo: OnceLock::new(),
            cache: OnceLock::new(),
        }
    }

    pub(super) fn with_overlay(&self, overlay: Overlay, derived: Derived) -> Self {
        ReadView { file: Arc::clone(&self.file), overlay, derived, memo: OnceLock::new(), cache: OnceLock::new() }
    }
}

/// Caches the view of the latest commit, and owns the current overlay.
///
/// A view is opened under the lock, so reads are monotonic. The writer clears or replaces it before its commit returns.
#[derive(Default)]
pub(super) struct LatestView(Mutex<Option<Arc<ReadView>>>);

impl LatestView {
    pub(super) fn get_or_open(&self, open: impl FnOnce() -> Result<ReadView, Error>) -> Result<Arc<ReadView>, Error> {
        let mut latest = self.0.lock();
        if let Some(view) = &*latest {
            return Ok(view.clone());
        }
        Ok(Arc::clone(latest.insert(Arc::new(open()?))))
    }

    pub(super) fn memoized(&self) -> Option<u64> {
        self.0.lock().as_ref().and_then(|view| view.memo.get().copied())
    }

    pub(super) fn overlay(&self) -> Overlay {
        self.0.lock().as_ref().map(|view| view.overlay.clone()).unwrap_or_default()
    }

    pub(super) fn derived(&self) -> Derived {
        self.0.lock().as_ref().map(|view| view.derived.clone()).unwrap_or_default()
    }

    /// None means that there is no overlay, and the next reader opens a new view.
    pub(super) fn set(&self, view: Option<ReadView>) {
        let old = std::mem::replace(&mut *self.0.lock(), view.map(Arc::new));
        // Close the old view outside the lock.
        drop(old);
    }
}

impl Snapshot {
    /// Memoizes one number that is derived from the rows, for all snapshots of this commit. Every caller must pass an
    /// equivalent `read`.
    pub fn memoized<E>(&self, read: impl FnOnce(&Self) -> Result<u64, E>) -> Result<u64, E> {
        match self.view.memo.get() {
            Some(number) => Ok(*number),
            None => read(self).map(|number| *self.view.memo.get_or_init(|| number)),
        }
    }

    /// A cache that all snapshots of this commit share, and that is empty again at the next commit. There is only one,
    /// so this returns `None` if an earlier caller chose another type.
    pub fn commit_cache<T: Any + Default + Send + Sync>(&self) -> Option<&T> {
        self.view.cache.get_or_init(|| Box::new(T::default())).downcast_ref()
    }

    pub fn derived(&self) -> &Derived {
        &self.view.derived
    }

    /// Returns a private copy with `changes`, which must be in key order. The database must have only this table.
    pub fn with_changes(&self, table: &'static str, changes: Vec<Change>, derived: Derived) -> Snapshot {
        let view = self.view.with_overlay(self.view.overlay.with_changes(table, changes), derived);
        Snapshot { view: Arc::new(view), hooks: self.hooks.clone() }
    }

    fn table(&self, name: &str) -> Result<&OpenTable, Error> {
        let found = self.view.file.tables.iter().find(|(candidate, _)| *candidate == name);
        found.map(|(_, table)| table).ok_or_else(|| Error::NoTable { name: name.to_owned() })
    }

    pub fn get(&self, table: &str, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let found = match (self.view.overlay.get(table, key), self.table(table)?) {
            (Some(value), _) => Ok(value.clone()),
            (None, table) => {
                self.hooks.read(|| Ok(table.get(key).map_err(from_redb)?.map(|guard| guard.value().to_vec())))
            }
        };
        self.hooks.report_row();
        found
    }

    /// Lazily iterates over the entries within the bounds, in key order. Supports `.rev()`.
    pub fn scan(&self, table: &str, bounds: Bounds<'_>) -> Result<Scan, Error> {
        if is_empty(&bounds) {
            return Ok(Scan::default());
        }
        let (open, overlay) = (self.table(table)?, self.view.overlay.clone());
        let inner = self.hooks.read(|| open.range_owned(bounds).map_err(from_redb))?;
        let changed = overlay.within(table, bounds);
        Ok(Scan { inner: Some(inner), peeked: [None, None], overlay, changed, hooks: self.hooks.clone() })
    }

    /// Entries whose keys begin with `prefix`.
    pub fn scan_prefix(&self, table: &str, prefix: &[u8]) -> Result<Scan, Error> {
        let end = prefix_end(prefix);
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.scan(table, (Bound::Included(prefix), upper))
    }

    /// Every entry of a table, in key order.
    pub fn scan_all(&self, table: &str) -> Result<Scan, Error> {
        self.scan(table, (Bound::Unbounded, Bound::Unbounded))
    }
}

/// redb rejects inverted bounds, which this crate treats as an empty range.
pub(super) fn is_empty((lower, upper): &Bounds<'_>) -> bool {
    match (lower, upper) {
        (Bound::Included(a), Bound::Included(b)) => a > b,
        (Bound::Included(a) | Bound::Excluded(a), Bound::Excluded(b)) | (Bound::Excluded(a), Bound::Included(b)) => {
            a >= b
        }
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    }
}

type Range = redb::OwnedRange<&'static [u8], &'static [u8]>;
type Guard = redb::OwnedAccessGuard<&'static [u8]>;

/// A double-ended iterator that merges the file with the overlay. It stops after the first error.
#[derive(Default)]
pub struct Scan {
    inner: Option<Range>,
    /// Rows read from the file but not yet yielded, indexed by [`End`].
    peeked: [Option<Entry>; 2],
    overlay: Overlay,
    /// The indices of the remaining overlay rows.
    changed: std::ops::Range<usize>,
    hooks: Hooks,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Low,
    High,
}

fn entry(item: Result<(Guard, Guard), redb::StorageError>) -> Result<Entry, Error> {
    let (key, value) = item.map_err(from_redb)?;
    Ok((key.value().to_vec(), value.value().to_vec()))
}

impl Scan {
    /// The next row of the file from one end.
    fn next_from_file(&mut self, end: End) -> Result<Option<Entry>, Error> {
        if let Some(read) = self.peeked[end as usize].take() {
            return Ok(Some(read));
        }
        let Some(inner) = self.inner.as_mut() else { return Ok(None) };
        let next = || if end == End::Low { inner.next() } else { inner.next_back() }.map(entry).transpose();
        let found = self.hooks.read(next)?;
        // The last row may have been peeked from the other end.
        Ok(found.or_else(|| self.peeked[1 - end as usize].take()))
    }

    fn advance(&mut self, end: End) -> Option<Result<Entry, Error>> {
        loop {
            let stored =
                self.next_from_file(end).inspect_err(|_| (self.inner, self.peeked, self.changed) = Default::default());
            self.hooks.report_row();
            let index = if end == End::Low { self.changed.clone().next() } else { self.changed.clone().next_back() };
            let (Ok(row), Some(index)) = (&stored, index) else { return stored.transpose() };
            let (key, value) = &*self.overlay.rows()[index];
            let order = |(other, _): &Entry| if end == End::Low { other.cmp(key) } else { key.cmp(other) };
            match row.as_ref().map(order) {
                Some(Ordering::Less) => return stored.transpose(),
                Some(Ordering::Greater) => self.peeked[end as usize] = stored.ok().flatten(),
                Some(Ordering::Equal) | None => {}
            }
            self.changed = if end == End::Low { index + 1..self.changed.end } else { self.changed.start..index };
            if let Some(value) = value {
                return Some(Ok((key.clone(), value.clone())));
            }
        }
    }
}

impl Iterator for Scan {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance(End::Low)
    }
}

impl DoubleEndedIterator for Scan {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.advance(End::High)
    }
}
