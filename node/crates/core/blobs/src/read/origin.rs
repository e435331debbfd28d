//! Where a blob's chunks come from, and how each origin verifies them.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use domain::injected::{Bug, is_active};
use domain::limits::HASH_CHUNK_BYTES;
use domain::{ByteRange, Digest};

use super::context::ReadContext;
use super::file::SharedFile;
use crate::disk::{Source, is_unreadable, read_with_uncached_retry};
use crate::hash::{ChunkHashes, Mismatches, chunk_range};
use crate::model::{ByteStream, LoadError, ReadError};

pub(super) enum Origin {
    File(LocalFile),
    Object(BucketObject),
    Remote(Box<dyn RemoteSource>),
}

/// The other members that hold a blob. See [`crate::Handle::read_remote`].
pub trait RemoteSource: Send + Sync {
    /// Streams a range of whole chunks, one chunk per item. The source must verify each chunk, and must have a timeout.
    fn fetch(&self, range: ByteRange) -> ByteStream<LoadError>;

    /// How many chunks to request at a time.
    fn chunks_per_request(&self) -> u64;
}

/// A replica, cache file or staging file on the local disk.
pub(crate) struct LocalFile {
    pub(crate) digest: Digest,
    pub(crate) hashes: ChunkHashes,
    pub(crate) file: Arc<SharedFile>,
}

impl LocalFile {
    /// Reads and verifies a chunk, and records its checksums. Blocks.
    pub(super) fn read_chunk(&self, context: &ReadContext, index: u64) -> Result<Bytes, ReadError> {
        let file = self.file.open()?;
        let range = chunk_range(self.hashes.size(), index);
        let length = (range.end - range.start) as usize;
        let read = read_with_uncached_retry(&*file, &range, || {
            let mut block = context.chunk_buffers.take_for(length);
            block.fill(length, |buffer| read_exact(&*file, buffer, range.start))?;
            let is_valid = context.checksums.verify(&self.hashes, index, block.as_ref()) || is_active(Bug::TrustDisk);
            Ok::<_, io::Error>(is_valid.then(|| block.freeze()))
        });
        read.map_err(|error| to_read_error(self.digest, index, error))?.ok_or_else(|| mismatch(self.digest, index))
    }
}

/// Retries once after a medium error.
fn read_exact(file: &dyn Source, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    match file.read_exact_at(bytes, offset) {
        Err(error) if is_unreadable(&error) => file.read_exact_at(bytes, offset),
        read => read,
    }
}

/// A replica in a bucket.
pub(super) struct BucketObject {
    pub(super) digest: Digest,
    pub(super) hashes: ChunkHashes,
    pub(super) source: Box<dyn Source>,
    pub(super) chunks_per_request: u64,
    /// How many requests a reader keeps in flight.
    pub(super) read_concurrency: u64,
}

impl BucketObject {
    /// Reads a range in one request, without verifying it. Blocks.
    pub(super) fn fetch(&self, range: &Range<u64>) -> Result<Bytes, ReadError> {
        let index = range.start / HASH_CHUNK_BYTES as u64;
        self.source.read_range(range).map_err(|error| to_read_error(self.digest, index, error))
    }

    /// Verifies a fetched chunk. Fetches it again after a mismatch, which may have happened in transit. Blocks.
    pub(super) fn verify(&self, index: u64, mut chunk: Bytes) -> Result<Bytes, ReadError> {
        let mut mismatches = Mismatches::default();
        while !self.hashes.verify(index, &chunk) && !is_active(Bug::TrustDisk) {
            if mismatches.confirms_corruption(blake3::hash(&chunk).into()) {
                return Err(mismatch(self.digest, index));
            }
            chunk = self.fetch(&chunk_range(self.hashes.size(), index))?;
        }
        Ok(chunk)
    }
}

fn mismatch(digest: Digest, index: u64) -> ReadError {
    ReadError::Corrupt { detail: format!("chunk {index} of `{digest}` does not match its hash") }
}

fn to_read_error(digest: Digest, index: u64, error: io::Error) -> ReadError {
    // The retry failed too, so the error is not transient. The caller decides whether a sector or the whole disk is
    // bad.
    if is_unreadable(&error) {
        return ReadError::Unreadable { detail: format!("chunk {index} of `{digest}`: {error}") };
    }
    if error.kind() == ErrorKind::UnexpectedEof {
        return ReadError::Corrupt { detail: format!("`{digest}` ends within chunk {index}") };
    }
    error.into()
}
