//! A sparse local file with the verified chunks of a blob from a bucket or a peer, so that readers at different offsets
//! download each chunk only once. It is never synced. A chunk that is missing or corrupt here is downloaded again.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use domain::Digest;
use domain::limits::HASH_CHUNK_BYTES;
use parking_lot::Mutex;
use rustix::fs::{SeekFrom, seek};

use super::file::SharedFile;
use crate::disk::{DiskMonitor, OpenFile, PullCache, Source};
use crate::hash::Checksums;
use crate::model::{DiskSpace, ReadError};
use crate::store::Store;

enum Kind {
    /// The file has no name, and is freed with its last reader.
    Temporary {
        bytes: AtomicU64,
        /// The bytes in all temporary files.
        total_bytes: Arc<AtomicU64>,
    },
    /// The file is in the pull cache, and may have chunks from earlier reads.
    Cached(Arc<PullCache>),
}

pub(super) struct Spill {
    pub(super) file: Arc<SharedFile>,
    kind: Kind,
    disk: Arc<DiskMonitor>,
    /// The chunks that the file is known to have.
    chunks: Mutex<HashMap<u64, Checksums>>,
    /// The last write failed.
    is_failing: AtomicBool,
}

impl Spill {
    /// The file is created by the first write.
    pub(super) fn temporary(store: &Store) -> Self {
        let layout = store.layout.clone();
        let file = SharedFile::new(&store.read_descriptors, move || {
            // After a crash between these two steps, the next start deletes the file.
            let path = layout.replica(runtime::random::copy_id());
            let file: Arc<dyn Source> = Arc::new(OpenFile::from(File::create_new(&path)?));
            fs::remove_file(path)?;
            Ok(file)
        });
        let total_bytes = Arc::clone(&store.spilled_bytes);
        Spill::new(store, file, Kind::Temporary { bytes: AtomicU64::new(0), total_bytes })
    }

    /// A file of `length` bytes in the pull cache.
    pub(super) fn cached(store: &Store, digest: Digest, length: u64) -> Self {
        let pull_cache = Arc::clone(&store.pull_cache);
        let file = SharedFile::new(&store.read_descriptors, move || {
            let file: Arc<dyn Source> = Arc::new(OpenFile::from(pull_cache.open_sparse(&digest, length)?));
            Ok(file)
        });
        Spill::new(store, file, Kind::Cached(Arc::clone(&store.pull_cache)))
    }

    fn new(store: &Store, file: Arc<SharedFile>, kind: Kind) -> Self {
        let disk = Arc::clone(&store.disk);
        Spill { file, kind, disk, chunks: Mutex::default(), is_failing: AtomicBool::new(false) }
    }

    pub(super) fn is_temporary(&self) -> bool {
        matches!(self.kind, Kind::Temporary { .. })
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// None if the file is not known to have the chunk.
    pub(super) fn checksums(&self, index: u64) -> Option<Checksums> {
        self.chunks.lock().get(&index).copied()
    }

    /// Notes that the file has a verified chunk.
    pub(super) fn record(&self, index: u64, chunk: &[u8]) {
        let checksums = Checksums::of(chunk);
        self.chunks.lock().insert(index, checksums);
    }

    pub(super) fn forget(&self, index: u64) {
        self.chunks.lock().remove(&index);
    }

    /// Writes a verified chunk. Returns false if there is no space or no descriptor for it. Blocks.
    pub(super) fn write_chunk(&self, index: u64, chunk: &[u8]) -> bool {
        let is_written = self.write_at(index * HASH_CHUNK_BYTES as u64, chunk);
        if is_written {
            self.record(index, chunk);
        }
        is_written
    }

    /// Blocks.
    pub(super) fn write_at(&self, offset: u64, bytes: &[u8]) -> bool {
        let written = self.try_write_at(offset, bytes);
        if let Err(error) = &written {
            tracing::debug!(%error, "cannot keep a downloaded chunk on the local disk");
        }
        self.is_failing.store(written.is_err(), Ordering::Relaxed);
        written.is_ok()
    }

    fn try_write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), ReadError> {
        if let Some(fault) = self.disk.probe.fault() {
            return Err(ReadError::storage(format!("the blob disk {fault}")));
        }
        let length = bytes.len() as u64;
        // Temporary files cannot be reclaimed, so they leave at least as much space to pushes as they take.
        let margin = match &self.kind {
            Kind::Temporary { total_bytes, .. } => total_bytes.load(Ordering::Relaxed),
            Kind::Cached(_) => 0,
        };
        let DiskSpace { free, reserve, .. } = self.disk.measure()?;
        if free.saturating_sub(reserve) <= margin + length {
            return Err(io::Error::from(ErrorKind::StorageFull).into());
        }
        if self.is_temporary() && !self.file.reserve_descriptor() {
            return Err(ReadError::storage("readers have too many open files"));
        }
        let source = self.file.open()?;
        let file = source.as_file().ok_or_else(|| ReadError::storage("the spill file is not a local file"))?;
        FileExt::write_all_at(file, bytes, offset)?;
        match &self.kind {
            Kind::Temporary { bytes, total_bytes } => {
                bytes.fetch_add(length, Ordering::Relaxed);
                total_bytes.fetch_add(length, Ordering::Relaxed);
            }
            Kind::Cached(pull_cache) => pull_cache.record_growth(length)?,
        }
        Ok(())
    }

    /// The unverified bytes that an earlier read left in the pull cache, if any. Blocks.
    pub(super) fn read_earlier(&self, range: &Range<u64>) -> Option<Bytes> {
        if self.is_temporary() {
            return None;
        }
        let source = self.file.open().ok()?;
        if is_hole(source.as_file()?, range.start) { None } else { source.read_range(range).ok() }
    }
}

impl Drop for Spill {
    fn drop(&mut self) {
        if let Kind::Temporary { bytes, total_bytes } = &self.kind {
            total_bytes.fetch_sub(bytes.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }
}

/// Blocks.
pub(super) fn is_hole(file: &File, offset: u64) -> bool {
    !matches!(seek(file, SeekFrom::Data(offset)), Ok(next) if next <= offset)
}
