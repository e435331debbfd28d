//! The one writer, its transaction, and the flush that works beside it.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use redb::{Durability, ReadableTable, WriteTransaction};

use super::overlay::{Change, Overlay};
use super::read::is_empty;
use super::{Bounds, Entry, Error, Open, Sync, Watchers, definition, fail};

/// Whether somebody has a right that one has at a time.
#[derive(Default)]
struct Gate {
    is_taken: Mutex<bool>,
    is_free: Condvar,
}

/// Whose turn it is. They are taken in this order.
#[derive(Default)]
pub(super) struct Gates {
    /// To change rows.
    writer: Arc<Gate>,
    /// To write to the file, until readers are shown what was written.
    file: Arc<Gate>,
    /// To make the next overlay of the newest one.
    overlay: Mutex<()>,
}

impl Gates {
    fn overlay(&self) -> MutexGuard<'_, ()> {
        self.overlay.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Given back when dropped.
struct Turn(Arc<Gate>);

impl Turn {
    fn wait(gate: &Arc<Gate>) -> Turn {
        let is_taken = gate.is_taken.lock().unwrap_or_else(PoisonError::into_inner);
        *gate.is_free.wait_while(is_taken, |is_taken| *is_taken).unwrap_or_else(PoisonError::into_inner) = true;
        Turn(Arc::clone(gate))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *self.0.is_taken.lock().unwrap_or_else(PoisonError::into_inner) = false;
        self.0.is_free.notify_one();
    }
}

/// The right to change a ledger: nothing changes below whoever has it. Given back when dropped.
pub struct Writer {
    open: Arc<Open>,
    watchers: Watchers,
    _turn: Turn,
}

impl Writer {
    pub(super) fn new(open: Arc<Open>, watchers: Watchers) -> Self {
        Writer { _turn: Turn::wait(&open.gates.writer), open, watchers }
    }

    /// Makes changes of one table, which are in key order, all at once. They are visible from now on, and durable if `sync` says so.
    /// Where they need not be, this costs far less than a [`Write`].
    pub fn commit(self, table: &str, changes: Vec<Change>, sync: Sync) -> Result<(), Error> {
        let making = self.open.gates.overlay();
        let (table, shown) = (self.open.known(table)?, self.open.shown()?);
        if !shown.overlay.rows().is_empty() && shown.overlay.table() != table {
            drop(making);
            let write = self.begin()?;
            take_in(&write.transaction, &Overlay::default().with(table, changes), &write.writer.watchers)?;
            return write.commit(sync);
        }
        let overlay = shown.overlay.with(table, changes);
        if sync == Sync::Durable || overlay.is_full() {
            drop(making);
            return self.begin_with(&overlay)?.commit(sync);
        }
        self.open.newest.set(Some(shown.under(overlay)));
        Ok(())
    }

    pub(super) fn begin(self) -> Result<Write, Error> {
        let overlay = self.open.newest.overlay();
        self.begin_with(&overlay)
    }

    fn begin_with(self, overlay: &Overlay) -> Result<Write, Error> {
        // What a flush writes of the overlay meanwhile is written once more, as it is now.
        let turn = Turn::wait(&self.open.gates.file);
        let transaction = self.open.database.begin_write().map_err(fail)?;
        take_in(&transaction, overlay, &self.watchers)?;
        Ok(Write { transaction, _turn: turn, writer: self })
    }
}

/// Commits that are visible, on their way into the file. The writer goes on meanwhile, for as long as it needs no file.
pub struct Flush {
    open: Arc<Open>,
    watchers: Watchers,
    overlay: Overlay,
    _turn: Turn,
}

impl Flush {
    pub(super) fn new(open: Arc<Open>, watchers: Watchers) -> Self {
        let turn = Turn::wait(&open.gates.file);
        Flush { overlay: open.newest.overlay(), open, watchers, _turn: turn }
    }

    /// Writes all that was committed before this began, durably if `sync` says so. Readers see the same rows whatever comes of it.
    pub fn commit(self, sync: Sync) -> Result<(), Error> {
        let transaction = self.open.database.begin_write().map_err(fail)?;
        take_in(&transaction, &self.overlay, &self.watchers)?;
        commit(transaction, sync)?;
        let file = self.open.file()?;
        let _making = self.open.gates.overlay();
        self.open.newest.set(Some(file.under(self.open.newest.overlay().without(&self.overlay))));
        Ok(())
    }
}

fn commit(mut transaction: WriteTransaction, sync: Sync) -> Result<(), Error> {
    match sync {
        Sync::Visible => transaction.set_durability(Durability::None).map_err(fail)?,
        // Quick-repair saves the allocator state with the commit, so that a start after a crash scans nothing.
        Sync::Durable => transaction.set_quick_repair(true),
    }
    transaction.commit().map_err(fail)
}

/// Writes the rows of an overlay.
pub(super) fn take_in(transaction: &WriteTransaction, overlay: &Overlay, watchers: &Watchers) -> Result<(), Error> {
    if overlay.rows().is_empty() {
        return Ok(());
    }
    let mut table = Table { inner: transaction.open_table(definition(overlay.table())).map_err(fail)?, watchers };
    overlay.rows().iter().try_for_each(|row| match &**row {
        (key, Some(value)) => table.put(key, value),
        (key, None) => table.delete(key).map(drop),
    })
}

/// The one open write transaction of a ledger. Dropped without [`Write::commit`] it changes nothing.
pub struct Write {
    transaction: WriteTransaction,
    // Last, so that the transaction has ended when the next one comes.
    _turn: Turn,
    writer: Writer,
}

impl Write {
    /// Opens a table for reading and writing. A table can be open once at a time.
    pub fn table(&self, name: &str) -> Result<Table<'_>, Error> {
        let inner = self.transaction.open_table(definition(self.writer.open.known(name)?)).map_err(fail)?;
        Ok(Table { inner, watchers: &self.writer.watchers })
    }

    /// Ends the transaction; what it wrote is visible from now on, and durable if `sync` says so.
    pub fn commit(self, sync: Sync) -> Result<(), Error> {
        let committed = commit(self.transaction, sync);
        // When it failed, how much of it the file shows is not known; but what was seen before must not go.
        let newest = &self.writer.open.newest;
        if committed.is_ok() || newest.overlay().rows().is_empty() {
            newest.set(None);
        }
        committed
    }
}

/// A table inside the write transaction.
pub struct Table<'txn> {
    inner: redb::Table<'txn, &'static [u8], &'static [u8]>,
    watchers: &'txn Watchers,
}

impl Table<'_> {
    /// The value under a key, with this transaction's writes.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.inner.get(key).map_err(fail)?.map(|guard| guard.value().to_vec()))
    }

    /// Writes a value, over an older one.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.inner.insert(key, value).map_err(fail)?;
        self.watchers.step();
        Ok(())
    }

    /// Removes a key; whether it was there.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Error> {
        let was_there = self.inner.remove(key).map_err(fail)?.is_some();
        self.watchers.step();
        Ok(was_there)
    }

    /// Removes at most `limit` entries within bounds, lowest first; how many were removed.
    ///
    /// Fewer than `limit` means that none is left.
    pub fn delete_range(&mut self, bounds: Bounds<'_>, limit: usize) -> Result<usize, Error> {
        Ok(self.delete_range_counted(bounds, limit)?.0)
    }

    /// As [`Table::delete_range`], with the bytes of the removed values.
    pub fn delete_range_counted(&mut self, bounds: Bounds<'_>, limit: usize) -> Result<(usize, u64), Error> {
        if is_empty(&bounds) || limit == 0 {
            return Ok((0, 0));
        }
        let mut removed = 0;
        let mut bytes = 0;
        for item in self.inner.extract_from_if::<&[u8], _>(bounds, |_, _| true).map_err(fail)?.take(limit) {
            bytes += item.map_err(fail)?.1.value().len() as u64;
            removed += 1;
        }
        Ok((removed, bytes))
    }

    /// At most `limit` entries within bounds, in key order.
    pub fn range(&self, bounds: Bounds<'_>, limit: usize) -> Result<Vec<Entry>, Error> {
        if is_empty(&bounds) {
            return Ok(Vec::new());
        }
        let mut entries = Vec::new();
        for item in self.inner.range::<&[u8]>(bounds).map_err(fail)?.take(limit) {
            let (key, value) = item.map_err(fail)?;
            entries.push((key.value().to_vec(), value.value().to_vec()));
        }
        Ok(entries)
    }

    /// The entry with the highest key.
    pub fn last(&self) -> Result<Option<Entry>, Error> {
        let mut range = self.inner.range::<&[u8]>(..).map_err(fail)?;
        let Some(item) = range.next_back() else { return Ok(None) };
        let (key, value) = item.map_err(fail)?;
        Ok(Some((key.value().to_vec(), value.value().to_vec())))
    }
}
