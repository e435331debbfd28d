//! The single writer, write transactions, and flushes that run concurrently with the writer.

use std::ops::Bound;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use redb::{CursorError, Durability, ReadableTable, WriteTransaction};

use super::overlay::{Change, Overlay};
use super::read::{Derived, is_empty};
use super::{Bounds, CommitMode, Definition, Entry, Error, Hooks, Shared, from_redb};

/// A lock whose guard is owned and can move between threads.
#[derive(Default)]
struct OwnedLock {
    is_taken: Mutex<bool>,
    released: Condvar,
}

/// The database's locks, in acquisition order.
#[derive(Default)]
pub(super) struct Locks {
    /// Held while changing rows.
    writer: Arc<OwnedLock>,
    /// Held while writing to the file, until readers can see the result.
    file: Arc<OwnedLock>,
    /// Held while replacing the overlay.
    overlay: Mutex<()>,
}

struct OwnedLockGuard(Arc<OwnedLock>);

impl OwnedLockGuard {
    fn acquire(lock: &Arc<OwnedLock>) -> OwnedLockGuard {
        let mut is_taken = lock.is_taken.lock();
        lock.released.wait_while(&mut is_taken, |is_taken| *is_taken);
        *is_taken = true;
        OwnedLockGuard(Arc::clone(lock))
    }
}

impl Drop for OwnedLockGuard {
    fn drop(&mut self) {
        *self.0.is_taken.lock() = false;
        self.0.released.notify_one();
    }
}

/// Holds the writer lock until dropped, so no other thread can change rows.
pub struct Writer {
    shared: Arc<Shared>,
    hooks: Hooks,
    derived: Option<Derived>,
    _guard: OwnedLockGuard,
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>, hooks: Hooks) -> Self {
        Writer { _guard: OwnedLockGuard::acquire(&shared.locks.writer), shared, hooks, derived: None }
    }

    /// Sets the value that readers get together with the rows of this writer's commit.
    pub fn with_derived(self, derived: Derived) -> Self {
        Writer { derived: Some(derived), ..self }
    }

    /// Atomically commits changes to one table, which must be in key order. A non-durable commit goes to the overlay,
    /// and is much cheaper than a [`Write`].
    pub fn commit(self, table: &str, changes: Vec<Change>, mode: CommitMode) -> Result<(), Error> {
        let overlay_guard = self.shared.locks.overlay.lock();
        let (table, view) = (self.shared.table_name(table)?, self.shared.view()?);
        if !view.overlay.rows().is_empty() && view.overlay.table() != table {
            drop(overlay_guard);
            let write = self.begin()?;
            write_overlay(&write.transaction, &Overlay::default().with_changes(table, changes), &write.writer.hooks)?;
            return write.commit(mode);
        }
        let overlay = view.overlay.with_changes(table, changes);
        if mode == CommitMode::Durable || overlay.is_full() {
            drop(overlay_guard);
            return self.begin_with(&overlay)?.commit(mode);
        }
        self.shared.latest.set(Some(view.with_overlay(overlay, self.derived.unwrap_or_default())));
        Ok(())
    }

    pub(super) fn begin(self) -> Result<Write, Error> {
        let overlay = self.shared.latest.overlay();
        self.begin_with(&overlay)
    }

    fn begin_with(self, overlay: &Overlay) -> Result<Write, Error> {
        // A concurrent flush may write some of these rows first. Writing their current values again is harmless.
        let guard = OwnedLockGuard::acquire(&self.shared.locks.file);
        let transaction = self.shared.database.begin_write().map_err(from_redb)?;
        write_overlay(&transaction, overlay, &self.hooks)?;
        Ok(Write { transaction, _guard: guard, writer: self })
    }
}

/// Writes the overlay to the file. Meanwhile the writer can keep committing to the overlay.
pub struct Flush {
    shared: Arc<Shared>,
    hooks: Hooks,
    overlay: Overlay,
    _guard: OwnedLockGuard,
}

impl Flush {
    pub(super) fn new(shared: Arc<Shared>, hooks: Hooks) -> Self {
        let guard = OwnedLockGuard::acquire(&shared.locks.file);
        Flush { overlay: shared.latest.overlay(), shared, hooks, _guard: guard }
    }

    /// Writes everything that was committed before the flush began. Readers see the same rows whether it succeeds or
    /// fails.
    pub fn commit(self, mode: CommitMode) -> Result<(), Error> {
        let transaction = self.shared.database.begin_write().map_err(from_redb)?;
        write_overlay(&transaction, &self.overlay, &self.hooks)?;
        commit(transaction, mode)?;
        let file = self.shared.file_view()?;
        let _overlay_guard = self.shared.locks.overlay.lock();
        let latest = &self.shared.latest;
        latest.set(Some(file.with_overlay(latest.overlay().without(&self.overlay), latest.derived())));
        Ok(())
    }
}

fn commit(mut transaction: WriteTransaction, mode: CommitMode) -> Result<(), Error> {
    match mode {
        CommitMode::Visible => transaction.set_durability(Durability::None).map_err(from_redb)?,
        // Quick-repair saves the allocator state with the commit, so that a start after a crash scans nothing.
        CommitMode::Durable => transaction.set_quick_repair(true),
    }
    transaction.commit().map_err(from_redb)
}

pub(super) fn write_overlay(transaction: &WriteTransaction, overlay: &Overlay, hooks: &Hooks) -> Result<(), Error> {
    if overlay.rows().is_empty() {
        return Ok(());
    }
    let mut table =
        Table { inner: transaction.open_table(Definition::new(overlay.table())).map_err(from_redb)?, hooks };
    overlay.rows().iter().try_for_each(|row| match &**row {
        (key, Some(value)) => table.put(key, value),
        (key, None) => table.delete(key).map(drop),
    })
}

/// A write transaction. Dropping it without [`Write::commit`] rolls it back.
pub struct Write {
    transaction: WriteTransaction,
    // Declared after the transaction, so that it ends before the locks are released.
    _guard: OwnedLockGuard,
    writer: Writer,
}

impl Write {
    /// Opens a table for reading and writing. Fails if the table is already open.
    pub fn table(&self, name: &str) -> Result<Table<'_>, Error> {
        let inner =
            self.transaction.open_table(Definition::new(self.writer.shared.table_name(name)?)).map_err(from_redb)?;
        Ok(Table { inner, hooks: &self.writer.hooks })
    }

    pub fn commit(self, mode: CommitMode) -> Result<(), Error> {
        let committed = commit(self.transaction, mode);
        // After a failed commit the file's state is unknown. Keep the overlay then, because readers have already seen
        // its rows.
        let latest = &self.writer.shared.latest;
        if committed.is_ok() || latest.overlay().rows().is_empty() {
            let derived = self.writer.derived.filter(|_| committed.is_ok());
            let open = |derived| Some(self.writer.shared.file_view().ok()?.with_overlay(Overlay::default(), derived));
            latest.set(derived.and_then(open));
        }
        committed
    }
}

/// A table inside the write transaction.
pub struct Table<'txn> {
    inner: redb::Table<'txn, &'static [u8], &'static [u8]>,
    hooks: &'txn Hooks,
}

impl Table<'_> {
    /// Sees this transaction's own writes.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.inner.get(key).map_err(from_redb)?.map(|guard| guard.value().to_vec()))
    }

    /// Inserts or overwrites a value.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.inner.insert(key, value).map_err(from_redb)?;
        self.hooks.report_row();
        Ok(())
    }

    /// Puts rows. Those that continue the table in key order are appended in bulk, which is faster and fills the pages.
    pub(super) fn append<'a>(&mut self, rows: impl IntoIterator<Item = &'a Entry>) -> Result<(), Error> {
        self.insert_before(Bound::Unbounded, rows)
    }

    /// Inserts rows in bulk into the gap that ends at `bound`. Rows that do not belong there are put one by one.
    fn insert_before<'a>(
        &mut self,
        bound: Bound<&[u8]>,
        rows: impl IntoIterator<Item = &'a Entry>,
    ) -> Result<(), Error> {
        let mut unordered = Vec::new();
        let mut cursor = self.inner.upper_bound_mut(bound).map_err(from_redb)?;
        for (key, value) in rows {
            match cursor.insert_before(key.as_slice(), value.as_slice()) {
                Err(CursorError::UnorderedKey) => unordered.push((key, value)),
                inserted => inserted.map_err(from_redb)?,
            }
        }
        cursor.close().map_err(from_redb)?;
        unordered.into_iter().try_for_each(|(key, value)| self.put(key, value))
    }

    /// Removes and reinserts about `bytes_max` of the rows after `last`. Returns the last key, or None if there were no
    /// rows.
    pub(super) fn repack_after(&mut self, last: Option<&[u8]>, bytes_max: usize) -> Result<Option<Vec<u8>>, Error> {
        let bounds: Bounds<'_> = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let mut rows: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut extracted = self.inner.extract_if(bounds, |_, _| true).map_err(from_redb)?;
        while bytes < bytes_max
            && let Some(item) = extracted.next()
        {
            let (key, value) = item.map_err(from_redb)?;
            bytes += key.value().len() + value.value().len();
            rows.push((key.value().to_vec(), value.value().to_vec()));
        }
        extracted.close().map_err(from_redb)?;
        if let Some((first, _)) = rows.first() {
            self.insert_before(Bound::Excluded(first.as_slice()), &rows)?;
        }
        Ok(rows.pop().map(|(key, _)| key))
    }

    /// Returns whether the key existed.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Error> {
        let existed = self.inner.remove(key).map_err(from_redb)?.is_some();
        self.hooks.report_row();
        Ok(existed)
    }

    /// Removes the lowest `limit` entries within the bounds, and returns their number and the total size of their
    /// values. Fewer than `limit` means that the range is now empty.
    pub fn delete_range_counted(&mut self, bounds: Bounds<'_>, limit: usize) -> Result<(usize, u64), Error> {
        if is_empty(&bounds) || limit == 0 {
            return Ok((0, 0));
        }
        let mut removed = 0;
        let mut bytes = 0;
        for item in self.inner.extract_if(bounds, |_, _| true).map_err(from_redb)?.take(limit) {
            bytes += item.map_err(from_redb)?.1.value().len() as u64;
            removed += 1;
        }
        Ok((removed, bytes))
    }

    /// The entry with the highest key.
    pub fn last(&self) -> Result<Option<Entry>, Error> {
        let mut range = self.inner.range(..).map_err(from_redb)?;
        let Some(item) = range.next_back() else { return Ok(None) };
        let (key, value) = item.map_err(from_redb)?;
        Ok(Some((key.value().to_vec(), value.value().to_vec())))
    }
}
