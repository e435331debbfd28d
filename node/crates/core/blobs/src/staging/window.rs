//! With a bucket, a staging file is a window on its blob: holes replace the bytes that the bucket has stored. The most
//! recent bytes stay for readers, because the parts of an unfinished upload cannot be read.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use domain::limits::{BLOB_BYTES_MAX, HASH_CHUNK_BYTES};
use parking_lot::Mutex;
use rustix::fs::{SeekFrom, seek};

use crate::disk::{Source as _, WriteError};
use crate::hash::{HASH_BYTES, chunk_hash, chunk_range};
use crate::store::Store;

pub(crate) const WINDOW_BYTES_MIN: u64 = 32 * 1024 * 1024;
const WINDOW_BYTES_MAX: u64 = if cfg!(test) { WINDOW_BYTES_MIN } else { 256 * 1024 * 1024 };

/// How many recent bytes a staging file keeps. Windows shrink as the disk fills, so that many blobs can share it.
pub(crate) fn window_bytes(store: &Store) -> u64 {
    store.bucket.as_ref().map_or(u64::MAX, |_| (store.disk.headroom() / 4).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX))
}

/// Fails unless a staging file of `length` bytes can grow to `size`. Blocks.
pub(crate) fn admit(store: &Store, length: u64, size: u64) -> Result<(), WriteError> {
    if size > BLOB_BYTES_MAX {
        return Err(WriteError::TooLarge);
    }
    let missing = size.saturating_sub(length);
    store.disk.admit(if store.bucket.is_some() { missing.min(WINDOW_BYTES_MIN) } else { missing })
}

/// What the readers of a staging file share with its writer.
#[derive(Debug, Default)]
pub(crate) struct Window {
    start: AtomicU64,
    /// A reader that falls behind the window needs another download from outside the cluster.
    is_only_source: AtomicBool,
    /// The chunk hashes of the last checkpoint.
    pub(super) hashes: Mutex<Vec<u8>>,
}

impl Window {
    /// Earlier bytes may read as zeros. A reader checks this after its read.
    pub(crate) fn start(&self) -> u64 {
        self.start.load(Ordering::SeqCst)
    }

    pub(crate) fn set_only_source(&self) {
        self.is_only_source.store(true, Ordering::Relaxed);
    }

    /// How many recent bytes to keep now. A file that is its readers' only source may take as much space as it leaves.
    pub(super) fn bytes_to_keep(&self, store: &Store) -> u64 {
        let spare = store.disk.headroom().saturating_sub(WINDOW_BYTES_MAX);
        window_bytes(store).max(if self.is_only_source.load(Ordering::Relaxed) { spare } else { 0 })
    }

    /// The end of the chunks that [`Window::verify`] knows.
    pub(crate) fn hashed_bytes(&self) -> u64 {
        (self.hashes.lock().len() / HASH_BYTES * HASH_CHUNK_BYTES) as u64
    }

    /// Whether these are the bytes that were written as chunk `index`.
    pub(crate) fn verify(&self, index: u64, chunk: &[u8]) -> bool {
        let expected = self.hashes.lock().as_chunks::<HASH_BYTES>().0.get(index as usize).copied();
        chunk.len() == HASH_CHUNK_BYTES && expected == Some(chunk_hash(index, chunk))
    }

    /// Frees the disk space before `end`, except that of `kept`. Blocks.
    pub(super) fn release(&self, file: &File, end: u64, kept: &Range<u64>) {
        self.start.fetch_max(end, Ordering::SeqCst);
        for hole in [0..end.min(kept.start), kept.end..end].into_iter().filter(|hole| !hole.is_empty()) {
            if let Err(error) = platform::file::punch_hole(file, &hole) {
                tracing::debug!(%error, "cannot free a part of a staging file; it stays until its commit");
            }
        }
    }

    /// Moves the start behind the holes that an earlier writer has left before `limit`. Blocks.
    pub(crate) fn find_start(&self, file: &File, limit: u64) -> io::Result<()> {
        let mut start = 0;
        while start < limit
            && let hole = seek(file, SeekFrom::Hole(start))?
            && hole < limit
        {
            start = seek(file, SeekFrom::Data(hole)).map_or(limit, |data| data.min(limit));
        }
        self.start.store(start, Ordering::SeqCst);
        Ok(())
    }

    /// Like [`Window::find_start`], also on a file system that does not report its holes. `limit` is the start of a
    /// chunk whose predecessors have hashes. Blocks.
    pub(super) fn restore_start(&self, file: &File, limit: u64) -> io::Result<()> {
        self.find_start(file, limit)?;
        let is_intact =
            |index| file.read_range(&chunk_range(limit, index)).is_ok_and(|chunk| self.verify(index, &chunk));
        // A hole begins at the first chunk. If that is a chunk of zeros anyway, the next one decides.
        let zeros = if limit > 0 { vec![0; HASH_CHUNK_BYTES] } else { Vec::new() };
        let mut chunks = 0..limit.min(WINDOW_BYTES_MIN) / HASH_CHUNK_BYTES as u64;
        if self.start() == 0 && !chunks.find(|index| !self.verify(*index, &zeros)).is_some_and(is_intact) {
            self.start.store(limit, Ordering::SeqCst);
        }
        Ok(())
    }
}
