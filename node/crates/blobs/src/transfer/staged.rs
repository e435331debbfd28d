//! Reads a transfer's staging file while it is being written.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use domain::ByteRange;
use parking_lot::Mutex;
use runtime::ThreadPool;

use crate::disk::{OpenFile, Source, read_with_uncached_retry};
use crate::hash::{ChunkHashes, chunk_range};
use crate::model::ReadError;

/// The staging file, shared with readers.
#[derive(Debug)]
pub(super) struct StagingFile {
    pub(super) threads: ThreadPool,
    pub(super) file: Arc<OpenFile>,
    pub(super) hashes: ChunkHashes,
    pub(super) written: AtomicU64,
}

/// Reads verified data from a staging file. Clones share a cache of the last chunk read.
#[derive(Clone, Debug)]
pub struct StagedReader {
    pub(super) staged: Arc<StagingFile>,
    pub(super) last: Arc<Mutex<Option<(u64, Bytes)>>>,
}

impl StagedReader {
    /// The memory that any read uses, because whole chunks are verified.
    pub(crate) fn chunk_bytes(&self) -> u64 {
        self.staged.hashes.size().min(domain::limits::HASH_CHUNK_BYTES as u64)
    }

    /// The blob's verified chunk hashes, 32 bytes each.
    pub fn chunk_hashes(&self) -> Bytes {
        self.staged.hashes.as_bytes().clone()
    }

    /// Reads exactly `range`, which must be written already and no longer than one chunk.
    ///
    /// # Errors
    ///
    /// `Missing` if the range is not written yet. `Corrupt` if it fails verification.
    pub async fn read(&self, range: ByteRange) -> Result<Bytes, ReadError> {
        let chunk_bytes = domain::limits::HASH_CHUNK_BYTES as u64;
        if range.start >= range.end {
            return Ok(Bytes::new());
        }
        if range.end > self.staged.written.load(Ordering::Acquire) || range.bytes() > chunk_bytes {
            return Err(ReadError::Missing);
        }
        let (first, last) = (range.start / chunk_bytes, (range.end - 1) / chunk_bytes);
        let head = self.read_overlap(first, range).await?;
        if first == last {
            return Ok(head);
        }
        let tail = self.read_overlap(last, range).await?;
        Ok(Bytes::from([head, tail].concat()))
    }

    /// The part of a chunk that overlaps `range`.
    async fn read_overlap(&self, index: u64, range: ByteRange) -> Result<Bytes, ReadError> {
        let bounds = chunk_range(self.staged.hashes.size(), index);
        let bytes = self.read_chunk(index).await?;
        let clamp =
            |offset: u64| usize::try_from(offset.saturating_sub(bounds.start)).unwrap_or(usize::MAX).min(bytes.len());
        Ok(bytes.slice(clamp(range.start)..clamp(range.end)))
    }

    async fn read_chunk(&self, index: u64) -> Result<Bytes, ReadError> {
        if let Some((last, bytes)) = &*self.last.lock()
            && *last == index
        {
            return Ok(bytes.clone());
        }
        let staged = Arc::clone(&self.staged);
        let read = self.staged.threads.start(move || {
            let range = chunk_range(staged.hashes.size(), index);
            read_with_uncached_retry(&*staged.file, &range, || {
                staged.file.read_range(&range).map(|bytes| staged.hashes.verify(index, &bytes).then_some(bytes))
            })
        });
        let corrupt = || ReadError::Corrupt { detail: format!("staged chunk {index} does not match its hash") };
        let bytes = read.await.map_err(io::Error::other)??.ok_or_else(corrupt)?;
        *self.last.lock() = Some((index, bytes.clone()));
        Ok(bytes)
    }
}
