//! A wrapper of redb: ordered tables of bytes, with a single writer and snapshot reads that do not block it.
//!
//! A [`Database`] is one file. A commit is either durable, and synced before it returns, or only visible. A visible
//! commit becomes durable with the next durable one. Calls block, so callers choose the thread.

mod build;
mod overlay;
mod page;
mod read;
#[cfg(feature = "simulated")]
pub mod simulated;
mod verifier;
mod write;

use std::num::NonZeroU64;
use std::ops::Bound;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use redb::backends::FileBackend;
use redb::{Builder as RedbBuilder, ReadableDatabase, StorageBackend, TableDefinition};
use rustix::fs::SeekFrom;

pub use build::Builder;
pub use overlay::Change;
pub use read::{Derived, Entry, Scan, Snapshot};
use read::{LatestView, ReadView};
use verifier::{UnwindOnCorruption, Verifier};
use write::Locks;
pub use write::{Flush, Table, Write, Writer};

use crate::panics::catch_panic;

/// The durability of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitMode {
    /// Visible to readers immediately, but a crash before the next durable commit may lose it.
    Visible,
    /// Synced to disk, together with the allocator state that makes crash recovery fast.
    Durable,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// Another process or handle has the file open.
    #[error("database file is already open elsewhere")]
    InUse,
    /// The file has a format version that the storage library does not know.
    #[error("the file has format version {version}, which this release cannot read; install a newer release")]
    UnknownVersion { version: u8 },
    /// The file is not a usable database.
    #[error("database file cannot be used: {detail}")]
    Format { detail: String },
    #[error("database file is corrupt: {detail}")]
    Corrupt { detail: String },
    /// The disk failed or is full. A commit that fails this way may or may not be durable.
    #[error("database file cannot be read or written: {detail}")]
    Io { detail: String },
    /// The table was not listed when the database was opened.
    #[error("database has no table `{name}`")]
    NoTable { name: String },
}

fn from_redb(error: impl Into<redb::Error>) -> Error {
    let error: redb::Error = error.into();
    let detail = error.to_string();
    match error {
        redb::Error::DatabaseAlreadyOpen => Error::InUse,
        redb::Error::Corrupted(_) => Error::Corrupt { detail },
        redb::Error::UpgradeRequired(_) => Error::Format { detail },
        redb::Error::Io(inner) if inner.kind() == std::io::ErrorKind::InvalidData => Error::Format { detail },
        _ => Error::Io { detail },
    }
}

/// The file's format version, if it is newer than redb supports. redb reports that as corruption. The header has the
/// version in both commit slots, and real corruption is unlikely to leave the same small number in both.
fn newer_version(path: &Path) -> Option<u8> {
    let mut header = [0; VERSION_OFFSETS[1] + 1];
    std::fs::File::open(path).ok()?.read_exact_at(&mut header, 0).ok()?;
    let [first, second] = VERSION_OFFSETS.map(|offset| header[offset]);
    (header.starts_with(b"redb") && first == second && (FILE_VERSION + 1..32).contains(&first)).then_some(first)
}

/// Source: redb, `tree_store/page_store/header.rs`.
const VERSION_OFFSETS: [usize; 2] = [64, 192];
const FILE_VERSION: u8 = 3;

/// The size of one read-ahead request. Larger ones would delay other reads, and the kernel truncates them.
const READ_AHEAD_BYTES: u64 = 512 << 10;

/// Bytes of keys and values that one commit of a repack rewrites.
const REPACK_BYTES: usize = 4 << 20;

type Definition = TableDefinition<'static, &'static [u8], &'static [u8]>;

type Hook = Arc<dyn Fn() + Send + Sync>;

/// Optional callbacks for each row read or written, and for corruption that a read detects.
#[derive(Clone, Default)]
struct Hooks {
    on_row: Option<Hook>,
    on_corruption: Option<Hook>,
}

impl Hooks {
    fn report_row(&self) {
        if let Some(step) = &self.on_row {
            step();
        }
    }

    /// Runs a read. A corrupt page unwinds from the verifier or panics in redb, which becomes `Error::Corrupt` here.
    fn read<T>(&self, read: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let _unwind = UnwindOnCorruption::enter();
        let result = catch_panic(read).unwrap_or_else(|detail| Err(Error::Corrupt { detail }));
        if let (Err(Error::Corrupt { .. }), Some(hook)) = (&result, &self.on_corruption) {
            hook();
        }
        result
    }
}

/// An open database file. Cheap to clone.
#[derive(Clone)]
pub struct Database {
    shared: Arc<Shared>,
    hooks: Hooks,
}

/// The state shared by all clones of a database.
struct Shared {
    latest: LatestView,
    database: Arc<redb::Database>,
    tables: Box<[&'static str]>,
    locks: Locks,
    verifier: Option<Arc<Verifier>>,
}

impl Shared {
    fn table_name(&self, name: &str) -> Result<&'static str, Error> {
        let candidate = self.tables.iter().copied().find(|candidate| *candidate == name);
        candidate.ok_or_else(|| Error::NoTable { name: name.to_owned() })
    }

    fn view(&self) -> Result<Arc<ReadView>, Error> {
        self.latest.get_or_open(|| self.file_view())
    }

    /// A view of the file's latest commit, without the overlay.
    fn file_view(&self) -> Result<ReadView, Error> {
        let transaction = self.database.begin_read().map_err(from_redb)?;
        let open = |name: &&'static str| Ok((*name, transaction.open_table(Definition::new(name)).map_err(from_redb)?));
        let tables = self.tables.iter().map(open).collect::<Result<Vec<_>, Error>>()?;
        Ok(ReadView::new(tables, Arc::clone(&self.database)))
    }

    /// Writes the overlay to the file and drops the cached view. Requires exclusive access.
    fn flush_exclusive(&mut self) -> Result<(), Error> {
        let overlay = self.latest.overlay();
        if !overlay.rows().is_empty() {
            let mut transaction = self.database.begin_write().map_err(from_redb)?;
            write::write_overlay(&transaction, &overlay, &Hooks::default())?;
            transaction.set_quick_repair(true);
            transaction.commit().map_err(from_redb)?;
        }
        self.latest.set(None);
        Ok(())
    }
}

/// Closing makes all commits durable, unless the disk fails.
impl Drop for Shared {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // Errors are ignored, because these commits were never guaranteed to be durable.
            let _best_effort = catch_panic(|| self.flush_exclusive());
        }
    }
}

impl Database {
    /// Opens or creates a database with these tables. Pages are not verified, so values need their own checksums.
    ///
    /// A new file is built under a temporary name and then renamed, so a crash leaves no partial database. An existing
    /// file is first dropped from the kernel's page cache. `cache_bytes` limits redb's own cache, whose default is 1
    /// GiB.
    pub fn open(path: &Path, cache_bytes: usize, tables: &[&'static str]) -> Result<Self, Error> {
        if path.try_exists().map_err(from_redb)? {
            drop_page_cache(path).map_err(from_redb)?;
        }
        Database::open_or_create(path, |path| Database::from_file(path, cache_bytes, tables, None))
    }

    /// Like [`Database::open`], but verifies each page that is read from the file. The time to open it does not depend
    /// on the number of rows.
    ///
    /// A read that needs a corrupt page fails with `Corrupt`, and other reads continue. A write that needs one fails,
    /// and so does all I/O after it.
    ///
    /// The page cache is kept. A commit refers only to pages whose sync succeeded, and opening rewrites the header.
    pub fn open_verified(path: &Path, cache_bytes: usize, tables: &[&'static str]) -> Result<Self, Error> {
        if std::fs::metadata(path).is_ok_and(|metadata| metadata.len() == 0) {
            // redb would make it a new database.
            return Err(Error::Corrupt { detail: "the file is empty".to_owned() });
        }
        Database::open_or_create(path, |path| Database::from_file(path, cache_bytes, tables, Some(Arc::default())))
    }

    fn open_or_create(path: &Path, open: impl Fn(&Path) -> Result<Self, Error>) -> Result<Self, Error> {
        if path.try_exists().map_err(from_redb)? {
            let explain = |error| newer_version(path).map_or(error, |version| Error::UnknownVersion { version });
            return open(path).map_err(explain);
        }
        let unfinished = &path.with_added_extension("new");
        if unfinished.try_exists().map_err(from_redb)? {
            std::fs::remove_file(unfinished).map_err(from_redb)?;
        }
        let db = open(unfinished)?;
        std::fs::rename(unfinished, path).map_err(from_redb)?;
        if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
            std::fs::File::open(folder).and_then(|folder| folder.sync_all()).map_err(from_redb)?;
        }
        Ok(db)
    }

    fn from_file(
        path: &Path,
        cache_bytes: usize,
        tables: &[&'static str],
        verifier: Option<Arc<Verifier>>,
    ) -> Result<Self, Error> {
        #[cfg(feature = "simulated")]
        if let Some(backend) = simulated::open(path) {
            return Database::from_backend(backend.map_err(from_redb)?, cache_bytes, tables, verifier);
        }
        let file = std::fs::File::options().read(true).write(true).create(true).truncate(false).open(path);
        let backend = FileBackend::new(file.map_err(from_redb)?);
        Database::from_backend(backend, cache_bytes, tables, verifier)
    }

    /// For tests.
    pub fn in_memory(tables: &[&'static str]) -> Result<Self, Error> {
        Database::from_backend(redb::backends::InMemoryBackend::new(), 16 << 20, tables, None)
    }

    fn from_backend(
        backend: impl StorageBackend,
        cache_bytes: usize,
        tables: &[&'static str],
        verifier: Option<Arc<Verifier>>,
    ) -> Result<Self, Error> {
        let mut builder = RedbBuilder::new();
        builder.set_cache_size(cache_bytes);
        let opened = match &verifier {
            Some(verifier) => verifier.open(builder, backend),
            None => builder.create_with_backend(backend),
        };
        let prepared = opened.map_err(from_redb).and_then(|opened| Database::prepare(opened, tables, verifier.clone()));
        prepared.map_err(|error| match verifier.as_deref().and_then(Verifier::corruption) {
            Some(detail) => Error::Corrupt { detail: detail.to_owned() },
            None => error,
        })
    }

    fn prepare(
        database: redb::Database,
        tables: &[&'static str],
        verifier: Option<Arc<Verifier>>,
    ) -> Result<Self, Error> {
        let (database, latest, locks) = (Arc::new(database), LatestView::default(), Locks::default());
        let shared = Arc::new(Shared { latest, database, tables: tables.into(), locks, verifier });
        let db = Database { shared, hooks: Hooks::default() };
        // Write only if a table is missing, to avoid a sync at every start.
        let complete = {
            let transaction = db.shared.database.begin_read().map_err(from_redb)?;
            tables.iter().all(|name| transaction.open_table(Definition::new(name)).is_ok())
        };
        if !complete {
            let write = db.write()?;
            for name in tables {
                write.table(name)?;
            }
            write.commit(CommitMode::Durable)?;
        }
        Ok(db)
    }

    /// A handle that calls `step` after each row that it reads or writes.
    pub fn with_progress_hook(&self, step: impl Fn() + Send + Sync + 'static) -> Self {
        let hooks = Hooks { on_row: Some(Arc::new(step)), ..self.hooks.clone() };
        Database { hooks, ..self.clone() }
    }

    /// Calls `hook` whenever a read detects corruption. The hook must not block.
    #[must_use]
    pub fn on_corruption(mut self, hook: impl Fn() + Send + Sync + 'static) -> Self {
        self.hooks.on_corruption = Some(Arc::new(hook));
        self
    }

    /// Describes the first page that failed verification, if any did. Does not block.
    pub fn corruption(&self) -> Option<&str> {
        self.shared.verifier.as_ref()?.corruption()
    }

    /// The bytes that were read from the file since it was opened, or 0 if its pages are not verified.
    pub fn bytes_verified(&self) -> u64 {
        self.shared.verifier.as_ref().map_or(0, |verifier| verifier.bytes_read())
    }

    /// Begins a write transaction, waiting for any other to end. Dropping it without `commit` rolls it back.
    pub fn write(&self) -> Result<Write, Error> {
        self.writer().begin()
    }

    /// Waits for the writer lock.
    pub fn writer(&self) -> Writer {
        Writer::new(Arc::clone(&self.shared), self.hooks.clone())
    }

    /// A snapshot of the last commit, shared by all readers until the next commit. It keeps its pages from being
    /// reused, so do not hold it for long.
    pub fn read(&self) -> Result<Snapshot, Error> {
        Ok(Snapshot { view: self.shared.view()?, hooks: self.hooks.clone() })
    }

    /// The result of [`Snapshot::memoized`] for the last commit, if it is known. Cheaper than taking a snapshot.
    pub fn memoized(&self) -> Option<u64> {
        self.shared.latest.memoized()
    }

    /// Flushes the overlay and returns the redb database. `InUse` while a clone or a snapshot exists.
    fn exclusive(&mut self) -> Result<&mut redb::Database, Error> {
        let shared = Arc::get_mut(&mut self.shared).ok_or(Error::InUse)?;
        shared.flush_exclusive()?;
        Arc::get_mut(&mut shared.database).ok_or(Error::InUse)
    }

    /// Whether the overlay should be flushed now, before it fills up and a writer has to do it. Does not block.
    pub fn is_flush_due(&self) -> bool {
        self.shared.latest.overlay().is_due()
    }

    /// Begins a flush of all commits so far, waiting for the file lock.
    pub fn flush(&self) -> Flush {
        Flush::new(Arc::clone(&self.shared), self.hooks.clone())
    }

    /// Makes every commit so far durable.
    pub fn sync(&self) -> Result<(), Error> {
        self.flush().commit(CommitMode::Durable)
    }

    /// Rewrites a table into full pages, in small durable commits. Inserts leave pages about two thirds full.
    pub fn repack(&self, table: &str) -> Result<(), Error> {
        let mut last = None;
        loop {
            let write = self.write()?;
            last = write.table(table)?.repack_after(last.as_deref(), REPACK_BYTES)?;
            write.commit(CommitMode::Durable)?;
            if last.is_none() {
                return Ok(());
            }
        }
    }

    /// Compacts the file, and returns its size before and after. Crash-safe, and takes about as long as copying the
    /// file. `InUse` while a clone or a snapshot exists.
    pub fn compact(&mut self, path: &Path) -> Result<(u64, u64), Error> {
        let length = || std::fs::metadata(path).map(|metadata| metadata.len()).map_err(from_redb);
        let before = length()?;
        self.exclusive()?.compact(redb::CompactionMode::Balanced).map_err(from_redb)?;
        Ok((before, length()?))
    }

    /// Verifies every page's checksum, which reads the whole file. Returns `Corrupt` on any mismatch, even if redb
    /// could fall back to an older commit. `InUse` while a clone or a snapshot exists.
    pub fn check(&mut self) -> Result<(), Error> {
        if self.exclusive()?.check_integrity().map_err(from_redb)? {
            return Ok(());
        }
        Err(Error::Corrupt { detail: "some pages do not match their checksums".to_owned() })
    }

    /// The tables that the database was opened with.
    pub fn tables(&self) -> &[&'static str] {
        &self.shared.tables
    }
}

/// Drops a file from the kernel's page cache.
///
/// After a failed fsync, Linux marks the unwritten pages as clean. A restarted process would read log entries and votes
/// from them that are not on the disk, acknowledge them, and lose them in a power failure.
fn drop_page_cache(path: &Path) -> std::io::Result<()> {
    let file = std::fs::File::options().read(true).write(true).open(path)?;
    // Only clean pages can be dropped. If this sync fails, the node does not start.
    file.sync_data()?;
    platform::file::drop_cache(&file, 0, None)
}

/// Loads up to `bytes_max` of a file into the page cache, and blocks until that is done. Otherwise a newly opened
/// database waits for the disk on every page.
pub fn read_ahead(path: &Path, bytes_max: u64) -> std::io::Result<()> {
    let file = std::fs::File::open(path)?;
    let (mut offset, mut remaining) = (0, bytes_max);
    while remaining > 0 {
        // A database file can be mostly holes.
        let Some(begin) = seek_if_any(&file, SeekFrom::Data(offset))? else { return Ok(()) };
        let end = seek_if_any(&file, SeekFrom::Hole(begin))?.unwrap_or(begin).min(begin.saturating_add(remaining));
        offset = begin;
        while let Some(length) = NonZeroU64::new(READ_AHEAD_BYTES.min(end - offset)) {
            platform::file::load_into_cache(&file, offset, length)?;
            offset += length.get();
        }
        remaining = if offset == begin { 0 } else { remaining - (offset - begin) };
    }
    Ok(())
}

/// The offset of the next data or hole, or None at the end of the file.
fn seek_if_any(file: &std::fs::File, from: SeekFrom) -> std::io::Result<Option<u64>> {
    match rustix::fs::seek(file, from) {
        Ok(offset) => Ok(Some(offset)),
        Err(rustix::io::Errno::NXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The lower and upper bound of a key range.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Smallest key above every key that begins with `prefix`; none when there is no such key (all bytes 0xff, or empty).
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod corruption_tests;
#[cfg(test)]
mod tests;
