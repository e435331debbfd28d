//! Snapshots and scans.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use redb::{Database, ReadOnlyTable};

use super::overlay::Overlay;
use super::{Bounds, Error, Watchers, fail, prefix_end};

/// A key with its value.
pub type Entry = (Vec<u8>, Vec<u8>);

type OpenTable = ReadOnlyTable<&'static [u8], &'static [u8]>;
type Tables = Vec<(&'static str, OpenTable)>;

/// All tables as one commit left them. Owned, `Send` and `Sync`; pins the pages it shows until the last of those who share
/// it is dropped.
pub struct Snapshot {
    shown: Arc<Shown>,
    watchers: Watchers,
}

/// What everybody shares who reads between two commits: opening it takes as long as reading some rows.
pub(super) struct Shown {
    file: Arc<File>,
    pub(super) overlay: Overlay,
    number: OnceLock<u64>,
}

/// The tables as one commit of the library left them.
struct File {
    tables: Tables,
    // The file stays open while it is read; last, so that the tables go first.
    _database: Arc<Database>,
}

impl Shown {
    pub(super) fn new(tables: Tables, database: Arc<Database>) -> Self {
        let file = Arc::new(File { tables, _database: database });
        Shown { file, overlay: Overlay::default(), number: OnceLock::new() }
    }

    /// The same file under another overlay.
    pub(super) fn under(&self, overlay: Overlay) -> Self {
        Shown { file: Arc::clone(&self.file), overlay, number: OnceLock::new() }
    }
}

/// The newest state that was read, until the next commit; and the only place of an overlay.
///
/// It is opened under the lock: whoever reads later never sees an older state than those before. The writer lets go of it,
/// or puts the next one there, before anybody hears of the commit.
#[derive(Default)]
pub(super) struct Newest(Mutex<Option<Arc<Shown>>>);

impl Newest {
    fn lock(&self) -> MutexGuard<'_, Option<Arc<Shown>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn or_open(&self, open: impl FnOnce() -> Result<Shown, Error>) -> Result<Arc<Shown>, Error> {
        let mut newest = self.lock();
        if let Some(shown) = &*newest {
            return Ok(shown.clone());
        }
        let shown = Arc::new(open()?);
        *newest = Some(shown.clone());
        Ok(shown)
    }

    /// What is not in the file yet.
    pub(super) fn overlay(&self) -> Overlay {
        self.lock().as_ref().map(|shown| shown.overlay.clone()).unwrap_or_default()
    }

    /// None: the file has everything.
    pub(super) fn set(&self, shown: Option<Shown>) {
        let old = std::mem::replace(&mut *self.lock(), shown.map(Arc::new));
        // Closing it is not done under the lock.
        drop(old);
    }
}

impl Snapshot {
    pub(super) fn new(shown: Arc<Shown>, watchers: Watchers) -> Self {
        Snapshot { shown, watchers }
    }

    /// A number that stands in these rows, read once for all who share them: `read` runs when nobody asked before.
    pub fn number<E>(&self, read: impl FnOnce(&Self) -> Result<u64, E>) -> Result<u64, E> {
        match self.shown.number.get() {
            Some(number) => Ok(*number),
            None => read(self).map(|number| *self.shown.number.get_or_init(|| number)),
        }
    }

    fn table(&self, name: &str) -> Result<&OpenTable, Error> {
        let found = self.shown.file.tables.iter().find(|(known, _)| *known == name);
        found.map(|(_, table)| table).ok_or_else(|| Error::NoTable { name: name.to_owned() })
    }

    /// The value under a key.
    pub fn get(&self, table: &str, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let found = match (self.shown.overlay.get(table, key), self.table(table)?) {
            (Some(value), _) => Ok(value.clone()),
            (None, table) => {
                self.watchers.read(|| Ok(table.get(key).map_err(fail)?.map(|guard| guard.value().to_vec())))
            }
        };
        self.watchers.step();
        found
    }

    /// Entries within bounds, in key order; `.rev()` walks downwards. Reads lazily.
    pub fn scan(&self, table: &str, bounds: Bounds<'_>) -> Result<Scan, Error> {
        if is_empty(&bounds) {
            return Ok(Scan::default());
        }
        let (open, overlay) = (self.table(table)?, self.shown.overlay.clone());
        let inner = self.watchers.read(|| open.range::<&[u8]>(bounds).map_err(fail))?;
        let changed = overlay.within(table, bounds);
        Ok(Scan { inner: Some(inner), ends: [None, None], overlay, changed, watchers: self.watchers.clone() })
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

/// redb refuses bounds that cross; for callers they are simply empty.
pub(super) fn is_empty((lower, upper): &Bounds<'_>) -> bool {
    match (lower, upper) {
        (Bound::Included(a), Bound::Included(b)) => a > b,
        (Bound::Included(a) | Bound::Excluded(a), Bound::Excluded(b)) | (Bound::Excluded(a), Bound::Included(b)) => {
            a >= b
        }
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    }
}

type Range = redb::Range<'static, &'static [u8], &'static [u8]>;
type Guard = redb::AccessGuard<'static, &'static [u8]>;

/// A walk over a snapshot, from both ends. It ends with the first error.
#[derive(Default)]
pub struct Scan {
    inner: Option<Range>,
    /// Rows of the file that were read and not given yet, by [`End`].
    ends: [Option<Entry>; 2],
    overlay: Overlay,
    /// Its rows that are still to come.
    changed: std::ops::Range<usize>,
    watchers: Watchers,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Low,
    High,
}

fn entry(item: Result<(Guard, Guard), redb::StorageError>) -> Result<Entry, Error> {
    let (key, value) = item.map_err(fail)?;
    Ok((key.value().to_vec(), value.value().to_vec()))
}

impl Scan {
    /// The next row of the file from one end.
    fn stored(&mut self, end: End) -> Result<Option<Entry>, Error> {
        if let Some(read) = self.ends[end as usize].take() {
            return Ok(Some(read));
        }
        let Some(inner) = self.inner.as_mut() else { return Ok(None) };
        let next = || if end == End::Low { inner.next() } else { inner.next_back() }.map(entry).transpose();
        let found = self.watchers.read(next)?;
        // The last one may wait at the other end.
        Ok(found.or_else(|| self.ends[1 - end as usize].take()))
    }

    fn walk(&mut self, end: End) -> Option<Result<Entry, Error>> {
        loop {
            let stored = self.stored(end).inspect_err(|_| (self.inner, self.ends, self.changed) = Default::default());
            self.watchers.step();
            let at = if end == End::Low { self.changed.clone().next() } else { self.changed.clone().next_back() };
            let (Ok(row), Some(at)) = (&stored, at) else { return stored.transpose() };
            let (key, value) = &*self.overlay.rows()[at];
            let order = |(other, _): &Entry| if end == End::Low { other.cmp(key) } else { key.cmp(other) };
            match row.as_ref().map(order) {
                Some(Ordering::Less) => return stored.transpose(),
                Some(Ordering::Greater) => self.ends[end as usize] = stored.ok().flatten(),
                Some(Ordering::Equal) | None => {}
            }
            self.changed = if end == End::Low { at + 1..self.changed.end } else { self.changed.start..at };
            if let Some(value) = value {
                return Some(Ok((key.clone(), value.clone())));
            }
        }
    }
}

impl Iterator for Scan {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.walk(End::Low)
    }
}

impl DoubleEndedIterator for Scan {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.walk(End::High)
    }
}
