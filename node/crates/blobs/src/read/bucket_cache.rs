//! An optional local disk cache for client reads from a bucket.
//!
//! Each blob has a sparse file with space for its data and its chunk hashes. A read that finds a hole or corrupt data
//! falls back to the bucket.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use domain::Blake3Root;
use rustix::fs::{SeekFrom, seek};

use crate::disk::{DiskMonitor, OpenFile, PullCache, Source};
use crate::hash::{ChunkHashes, HASH_BYTES, chunk_count};
use crate::model::{DiskSpace, ReplicaDescriptor};
use crate::store::Store;

/// The cache file of one blob.
pub(super) struct BucketCacheFile {
    file: OpenFile,
    size: u64,
    pull_cache: Arc<PullCache>,
    disk: Arc<DiskMonitor>,
}

impl BucketCacheFile {
    /// None if the blob cannot be cached. Blocks.
    pub(super) fn open(store: &Store, replica: &ReplicaDescriptor) -> Option<BucketCacheFile> {
        let size = replica.size;
        let chunks = chunk_count(size);
        let length = if chunks == 1 { size } else { size.checked_add(chunks.checked_mul(HASH_BYTES as u64)?)? };
        if size == 0 || !store.pull_cache.can_hold(length) {
            return None;
        }
        let failed = |error: &io::Error| {
            tracing::debug!(digest = %replica.digest, %error, "cannot open the cache file for a bucket read");
        };
        let file = store.pull_cache.open_sparse(&replica.digest, length).inspect_err(failed).ok()?.into();
        Some(BucketCacheFile { file, size, pull_cache: Arc::clone(&store.pull_cache), disk: Arc::clone(&store.disk) })
    }

    /// The cached chunk hashes, if they match `root`. Blocks.
    pub(super) fn chunk_hashes(&self, root: &Blake3Root) -> Option<ChunkHashes> {
        read_trailing_hashes(&self.file, self.size, root).ok().flatten()
    }

    /// Blocks.
    pub(super) fn put_chunk_hashes(&self, hashes: &ChunkHashes) {
        if chunk_count(self.size) > 1 {
            self.put(self.size, hashes.as_bytes());
        }
    }

    /// The file may be new even though the hashes are cached in memory.
    pub(super) fn lacks_chunk_hashes(&self) -> bool {
        self.is_hole(self.size)
    }

    fn is_hole(&self, offset: u64) -> bool {
        !matches!(seek(&*self.file, SeekFrom::Data(offset)), Ok(next) if next <= offset)
    }

    /// A chunk's unverified data, or None if it is not cached. Blocks.
    pub(super) fn get(&self, chunk: &Range<u64>) -> Option<Bytes> {
        if self.is_hole(chunk.start) {
            return None;
        }
        self.file.read_range(chunk).ok()
    }

    /// Blocks.
    pub(super) fn put(&self, offset: u64, bytes: &Bytes) {
        // Do not write to a full disk, which would evict the cache again immediately.
        if !self.disk.measure().is_ok_and(|DiskSpace { free, reserve, .. }| free > reserve + bytes.len() as u64) {
            return;
        }
        let written =
            self.file.write_all_at(bytes, offset).and_then(|()| self.pull_cache.record_growth(bytes.len() as u64));
        if let Err(error) = written {
            tracing::debug!(%error, "failed to cache a bucket read");
        }
    }
}

/// Reads the chunk hashes that follow the blob in a cache file. None if the file's length or the hashes are wrong.
/// Blocks.
pub(super) fn read_trailing_hashes(file: &File, size: u64, root: &Blake3Root) -> io::Result<Option<ChunkHashes>> {
    let length = file.metadata()?.len();
    if chunk_count(size) == 1 {
        return Ok((length == size).then(|| ChunkHashes::single(size, root)));
    }
    let hashes_length = chunk_count(size).saturating_mul(HASH_BYTES as u64);
    if length != size.saturating_add(hashes_length) {
        return Ok(None);
    }
    Ok(ChunkHashes::from_untrusted(size, root, file.read_range(&(size..length))?))
}
