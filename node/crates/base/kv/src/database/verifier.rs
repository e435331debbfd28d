//! Verifies each page as redb reads it from the file. redb stores checksums, but checks them only in a full repair.
//!
//! redb can find a page in only two ways. Either this process wrote it, and its hash was recorded then. Or it was in
//! the file at opening, and redb has read its parent, which lists its checksum and was verified in the same way. So a
//! changed, zeroed, misplaced or stale page is always detected, and the file format needs no change.

use std::cell::Cell;
use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::page::{self, Checksum, HEADER_BYTES, PAGE_BYTES, Pointer, Tree};

thread_local! {
    static SHOULD_UNWIND: Cell<bool> = const { Cell::new(false) };
}

/// Makes a corrupt page unwind this thread, until dropped. The caller catches that.
///
/// After the backend returns an error, redb refuses all further I/O. A reader holds no locks, so it unwinds instead,
/// and the other pages stay readable.
pub(super) struct UnwindOnCorruption(bool);

impl UnwindOnCorruption {
    pub(super) fn enter() -> Self {
        UnwindOnCorruption(SHOULD_UNWIND.replace(true))
    }
}

impl Drop for UnwindOnCorruption {
    fn drop(&mut self) {
        SHOULD_UNWIND.set(self.0);
    }
}

/// What a page must contain.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Expected {
    /// No verified page points to it.
    #[default]
    Unknown,
    /// The checksum that its parent lists.
    Listed(Checksum, Tree),
    /// The hash of the whole page. Nothing more can be learned from its pointers.
    Whole(Checksum),
}

/// One entry for each page of the file, which takes 2 MiB of memory per GiB.
#[derive(Default)]
struct Expectations(Vec<Expected>);

impl Expectations {
    fn at(&mut self, offset: u64) -> &mut Expected {
        let index = (offset / PAGE_BYTES) as usize;
        if index >= self.0.len() {
            self.0.resize(index + 1, Expected::Unknown);
        }
        &mut self.0[index]
    }

    fn learn<'a>(&mut self, pointers: impl IntoIterator<Item = &'a Pointer>) {
        for pointer in pointers {
            let expected = self.at(pointer.offset);
            if *expected == Expected::Unknown {
                *expected = Expected::Listed(pointer.checksum, pointer.tree);
            }
        }
    }
}

#[derive(Default, derive_more::Debug)]
pub(super) struct Verifier {
    #[debug(skip)]
    expectations: Mutex<Expectations>,
    length_at_opening: OnceLock<u64>,
    /// True during redb's full repair. That verifies every page itself, and must be able to read a torn commit.
    is_repairing: AtomicBool,
    /// Describes the first corrupt page.
    corruption: OnceLock<String>,
    bytes_read: AtomicU64,
}

impl Verifier {
    /// Opens a database whose reads pass through this verifier.
    pub(super) fn open(
        self: &Arc<Self>,
        mut builder: redb::Builder,
        inner: impl StorageBackend,
    ) -> Result<redb::Database, redb::DatabaseError> {
        let verifier = Arc::clone(self);
        builder.set_repair_callback(move |_| verifier.is_repairing.store(true, Ordering::Relaxed));
        let opened = builder.create_with_backend(VerifyingBackend { inner, verifier: Arc::clone(self) });
        self.is_repairing.store(false, Ordering::Relaxed);
        opened
    }

    pub(super) fn corruption(&self) -> Option<&str> {
        self.corruption.get().map(String::as_str)
    }

    pub(super) fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }

    /// Learns the root pages. redb verifies the checksum of the commit that names them.
    fn verify_header(&self, header: &[u8], file_length: u64) -> Result<(), &'static str> {
        let length = *self.length_at_opening.get_or_init(|| file_length);
        let roots = page::roots(header).ok_or("has an invalid region size")?;
        self.expectations.lock().learn(roots.iter().filter(|root| root.offset < length));
        Ok(())
    }

    fn verify_page(&self, offset: u64, bytes: &[u8]) -> Result<(), &'static str> {
        if self.is_repairing.load(Ordering::Relaxed) {
            self.record(offset, bytes);
            return Ok(());
        }
        let expected = *self.expectations.lock().at(offset);
        match expected {
            Expected::Whole(checksum) if page::hash(bytes) == checksum => Ok(()),
            Expected::Listed(checksum, tree) if page::checksum(bytes, tree) == Some(checksum) => {
                self.learn_pointers(offset, bytes, tree)
            }
            _ => Err("does not match its checksum"),
        }
    }

    fn learn_pointers(&self, offset: u64, bytes: &[u8], tree: Tree) -> Result<(), &'static str> {
        let pointers = page::pointers(bytes, tree).ok_or("is malformed")?;
        // redb would reuse the pages that a truncation cut off, and this pointer would then lead to other rows.
        if pointers.iter().any(|pointer| Some(&pointer.offset) >= self.length_at_opening.get()) {
            return Err("refers to a page beyond the end of the file");
        }
        if !pointers.is_empty() {
            self.expectations.lock().learn(&pointers);
            self.record(offset, bytes);
        }
        Ok(())
    }

    fn record(&self, offset: u64, bytes: &[u8]) {
        let expected = Expected::Whole(page::hash(bytes));
        *self.expectations.lock().at(offset) = expected;
    }

    fn report(&self, offset: u64, problem: &str) -> io::Error {
        let detail = format!("the page at offset {offset} {problem}");
        self.corruption.get_or_init(|| detail.clone());
        if SHOULD_UNWIND.get() {
            // Unlike a panic, this does not run the panic hook.
            std::panic::resume_unwind(Box::new(detail));
        }
        io::Error::new(io::ErrorKind::InvalidData, detail)
    }
}

#[derive(Debug)]
struct VerifyingBackend<B> {
    inner: B,
    verifier: Arc<Verifier>,
}

impl<B: StorageBackend> StorageBackend for VerifyingBackend<B> {
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.verifier.bytes_read.fetch_add(out.len() as u64, Ordering::Relaxed);
        let verified = match self.inner.read(offset, out) {
            Err(BackendError::Io(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err("is beyond the end of the file")
            }
            Err(error) => return Err(error),
            Ok(()) if offset > 0 => self.verifier.verify_page(offset, out),
            Ok(()) if out.len() >= HEADER_BYTES => self.verifier.verify_header(out, self.inner.len()?),
            // Only the magic number.
            Ok(()) => Ok(()),
        };
        verified.map_err(|problem| self.verifier.report(offset, problem).into())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.verifier.record(offset, data);
        self.inner.write(offset, data)
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.inner.len()
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.inner.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.inner.sync_data()
    }

    fn close(&self) -> Result<(), BackendError> {
        self.inner.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.inner.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.inner.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.inner.query_lock_range(start, end)
    }
}
