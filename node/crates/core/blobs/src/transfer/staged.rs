//! Reads a transfer's staging file while it is being written.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use boxed::boxed;
use bytes::Bytes;
use domain::limits::HASH_CHUNK_BYTES;
use domain::{ByteRange, Digest};
use runtime::ThreadPool;

use crate::disk::{OpenFile, Source, read_with_uncached_retry};
use crate::hash::{ChunkHashes, chunk_range};
use crate::model::ReadError;
use crate::read::{Cursor, LocalFile, OpenBlob, ReadContext, SharedFile};
use crate::staging::{StagingWriter, Window};
use crate::store::Store;

const CHUNK_BYTES: u64 = HASH_CHUNK_BYTES as u64;

/// The staging file, shared with readers.
#[derive(derive_more::Debug)]
#[debug("StagingFile {{ digest: {digest:?}, .. }}")]
pub(super) struct StagingFile {
    digest: Digest,
    threads: ThreadPool,
    pub(super) file: Arc<OpenFile>,
    pub(super) hashes: ChunkHashes,
    pub(super) written: AtomicU64,
    shared: Arc<SharedFile>,
    pub(super) window: Arc<Window>,
    /// Set by the first client.
    blob: OnceLock<Arc<OpenBlob>>,
}

impl StagingFile {
    pub(super) fn new(
        store: &Store,
        digest: Digest,
        writer: &StagingWriter,
        hashes: ChunkHashes,
        written: u64,
    ) -> Self {
        let file = Arc::clone(&writer.file);
        StagingFile {
            digest,
            threads: store.threads.clone(),
            shared: SharedFile::of_writer(&store.read_descriptors, file.clone()),
            file,
            hashes,
            written: AtomicU64::new(written),
            blob: OnceLock::new(),
            window: Arc::clone(&writer.window),
        }
    }
}

/// Reads verified data from a staging file. The file stays open while a clone exists.
#[derive(Clone, Debug)]
pub struct StagedReader {
    pub(super) staged: Arc<StagingFile>,
}

impl StagedReader {
    /// The blob's verified chunk hashes, 32 bytes each.
    pub fn chunk_hashes(&self) -> Bytes {
        self.staged.hashes.as_bytes().clone()
    }

    /// True if the byte at `offset` has left the local disk. It can be read again once the blob is committed.
    pub fn is_released(&self, offset: u64) -> bool {
        offset < self.staged.window.start()
    }

    /// Charges the file to the descriptor budget of readers, so that they may keep it after the transfer. Returns false
    /// if the budget is exhausted.
    pub fn reserve_descriptor(&self) -> bool {
        self.staged.shared.reserve_descriptor()
    }

    /// See [`crate::Handle::read_staged`].
    pub(crate) async fn read_piece(&self, context: &Arc<ReadContext>, range: ByteRange) -> Result<Bytes, ReadError> {
        let StagingFile { digest, hashes, written, shared, blob, .. } = &*self.staged;
        let chunk_end = (range.start / CHUNK_BYTES + 1) * CHUNK_BYTES;
        let wanted = range.start..range.end.min(chunk_end).min(written.load(Ordering::Acquire));
        if wanted.is_empty() || self.is_released(range.start) {
            return Err(ReadError::Missing);
        }
        let blob = blob.get_or_init(|| {
            let file = LocalFile { digest: *digest, hashes: hashes.clone(), file: Arc::clone(shared) };
            OpenBlob::local(context, file, None)
        });
        Ok(Cursor::new(wanted).next(blob).await?)
    }

    /// Reads exactly `range`, which must be written already and no longer than one chunk. It verifies whole chunks
    /// outside any memory budget, so the number of callers must be limited.
    ///
    /// # Errors
    ///
    /// `Missing` if the range is not written yet. `Corrupt` if it fails verification.
    #[boxed]
    pub async fn read(&self, range: ByteRange) -> Result<Bytes, ReadError> {
        if range.start >= range.end {
            return Ok(Bytes::new());
        }
        if range.end > self.staged.written.load(Ordering::Acquire)
            || range.bytes() > CHUNK_BYTES
            || self.is_released(range.start)
        {
            return Err(ReadError::Missing);
        }
        let (first, last) = (range.start / CHUNK_BYTES, (range.end - 1) / CHUNK_BYTES);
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
        let staged = Arc::clone(&self.staged);
        let read = self.staged.threads.start(move || {
            let range = chunk_range(staged.hashes.size(), index);
            read_with_uncached_retry(&*staged.file, &range, || {
                staged.file.read_range(&range).map(|bytes| staged.hashes.verify(index, &bytes).then_some(bytes))
            })
        });
        let corrupt = || ReadError::Corrupt { detail: format!("staged chunk {index} does not match its hash") };
        read.await.map_err(io::Error::other)??.ok_or_else(corrupt)
    }
}
