//! Reads chunks of an open replica, and verifies each before returning it.

use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use domain::injected::{Bug, is_active};
use domain::limits::HASH_CHUNK_BYTES;
use domain::{Blake3Root, Digest, ReplicaId};
use tokio::sync::OwnedSemaphorePermit;

use super::bucket_cache::{BucketCacheFile, read_trailing_hashes};
use crate::buffers::{Block, BufferPool, with_permit};
use crate::chunk_cache::{ChunkCache, InFlightRead};
use crate::disk::{Backend, OpenFile, Source, is_unreadable, read_with_uncached_retry};
use crate::hash::{ChunkHashes, HASH_BYTES, chunk_count, chunk_range};
use crate::model::{ReadError, ReplicaDescriptor};
use crate::store::Store;

/// Bytes read and hashed at a time.
const PART_BYTES: usize = 128 * 1024;

/// The result of one read, as consecutive buffers.
pub(super) type Pieces = Result<Vec<Bytes>, ReadError>;

/// A replica opened for reading. On a disk it stays readable after deletion, which happens to the older of two replicas
/// of one blob.
pub(crate) struct OpenReplica {
    source: Box<dyn Source>,
    hashes: ChunkHashes,
    digest: Digest,
    buffers: Arc<BufferPool>,
    /// How many reads a reader keeps in flight.
    pub(super) read_concurrency: usize,
    chunks_per_request: u64,
    /// The chunk cache, and this replica's key in it.
    chunk_cache: Option<(Arc<ChunkCache>, ReplicaId)>,
    /// The local disk cache for a replica in a bucket.
    disk_cache: Option<BucketCacheFile>,
}

impl OpenReplica {
    /// Blocks.
    pub(crate) fn open(
        store: &Store,
        buffers: Arc<BufferPool>,
        replica: ReplicaDescriptor,
        caches_bucket_reads: bool,
    ) -> Result<Self, ReadError> {
        let backend = store.backend_for(&replica)?;
        let (source, length) = backend.open(&replica)?;
        if length != replica.size {
            return Err(length_error(replica, length));
        }
        let disk_cache = if caches_bucket_reads { BucketCacheFile::open(store, &replica) } else { None };
        let hashes = match &disk_cache {
            Some(disk_cache) => load_chunk_hashes_cached(store, replica, disk_cache)?,
            None => load_chunk_hashes(store, replica)?,
        };
        let chunk_cache = Some((Arc::clone(&store.chunk_cache), replica.copy));
        Ok(OpenReplica {
            source,
            hashes,
            digest: replica.digest,
            buffers,
            read_concurrency: backend.read_concurrency(),
            chunks_per_request: backend.chunks_per_request(),
            chunk_cache,
            disk_cache,
        })
    }

    /// Opens a blob in the pull cache, and verifies its length and chunk hashes. Evicts it if they are wrong.
    pub(crate) async fn open_cached(
        store: &Arc<Store>,
        buffers: Arc<BufferPool>,
        digest: Digest,
        size: u64,
        root: Blake3Root,
    ) -> Option<Self> {
        // The job owns the permit, because it outlives a caller that gives up on a hung disk.
        let permit = Arc::clone(&store.cache_lookup_permits).try_acquire_owned().ok()?;
        let opened = store.run_io(move |store| {
            let _permit = permit;
            let Some(file) = store.pull_cache.open(&digest)? else { return Ok(None) };
            if let Some(hashes) = read_trailing_hashes(&file, size, &root)? {
                return Ok(Some(OpenReplica {
                    source: OpenFile::source(file, size),
                    hashes,
                    digest,
                    buffers,
                    read_concurrency: 1,
                    chunks_per_request: 1,
                    chunk_cache: None,
                    disk_cache: None,
                }));
            }
            store.pull_cache.remove(&digest)?;
            Ok(None)
        });
        let failed = |error| {
            tracing::warn!(code = "pull_cache_read_failed", %digest, %error, "cannot read a blob from the pull cache");
        };
        opened.await.map_err(failed).ok().flatten()
    }

    /// The chunk-aligned range of the first backend request for `wanted`.
    pub(crate) fn request_range(&self, wanted: &Range<u64>) -> Range<u64> {
        let last = (wanted.start / HASH_CHUNK_BYTES as u64 + self.chunks_per_request - 1)
            .min((wanted.end - 1) / HASH_CHUNK_BYTES as u64);
        self.chunk_at(wanted.start).start..chunk_range(self.hashes.size(), last).end
    }

    pub(crate) fn size(&self) -> u64 {
        self.hashes.size()
    }

    /// The range of the chunk that contains `offset`.
    pub(crate) fn chunk_at(&self, offset: u64) -> Range<u64> {
        chunk_range(self.hashes.size(), offset / HASH_CHUNK_BYTES as u64)
    }

    /// Reads and verifies the part of `wanted` that is in its first chunk. The returned pieces hold `permit`. Blocks.
    pub(super) fn read_chunk(&self, wanted: &Range<u64>, permit: Option<OwnedSemaphorePermit>) -> Pieces {
        self.read_until(wanted, self.chunk_at(wanted.start).end, permit)
    }

    /// The chunk that contains `offset`, if it is in the chunk cache.
    pub(crate) fn cached_chunk(&self, offset: u64) -> Option<Bytes> {
        let (cache, copy) = self.chunk_cache.as_ref()?;
        cache.get(*copy, offset / HASH_CHUNK_BYTES as u64)
    }

    /// Like [`OpenReplica::read_chunk`], for all chunks up to the one that ends at `until`.
    pub(super) fn read_until(&self, wanted: &Range<u64>, until: u64, permit: Option<OwnedSemaphorePermit>) -> Pieces {
        let mut fetched = FetchBuffer { until, permit, bytes: None };
        let (mut pieces, mut offset) = (Vec::new(), wanted.start);
        // Only a chunk that fits in one buffer can be cached.
        let length = length_of(&self.chunk_at(offset));
        let shared = self.chunk_cache.as_ref().filter(|_| length <= self.buffers.block_bytes());
        let in_flight =
            shared.and_then(|(cache, copy)| cache.begin_read(*copy, offset / HASH_CHUNK_BYTES as u64, length));
        while offset < wanted.end.min(until) {
            pieces.extend(self.read_next_chunk(&(offset..wanted.end), &mut fetched, in_flight.as_ref())?);
            offset = self.chunk_at(offset).end;
        }
        Ok(pieces)
    }

    fn read_next_chunk(
        &self,
        wanted: &Range<u64>,
        fetched: &mut FetchBuffer,
        in_flight: Option<&InFlightRead<'_>>,
    ) -> Pieces {
        let chunk = self.chunk_at(wanted.start);
        let (index, length) = (wanted.start / HASH_CHUNK_BYTES as u64, length_of(&chunk));
        if let Some(data) = self.cached_chunk(wanted.start) {
            return Ok(vec![slice_chunk(&data, &chunk, wanted, fetched.split_permit(&chunk))]);
        }
        let admitting_cache =
            || self.chunk_cache.as_ref().filter(|(cache, copy)| cache.should_admit(*copy, index, length, in_flight));
        if let Some((data, permit)) = self.fetch_chunk(index, &chunk, fetched)? {
            if let Some((chunk_cache, copy)) = admitting_cache() {
                // Copy, because a slice would keep the whole response in memory.
                chunk_cache.insert(*copy, index, Bytes::copy_from_slice(&data));
            }
            return Ok(vec![slice_chunk(&data, &chunk, wanted, permit)]);
        }
        let (mut permit, step) = (fetched.split_permit(&chunk), self.buffers.block_bytes());
        let mut blocks = Vec::with_capacity(HASH_CHUNK_BYTES / step);
        for offset in chunk.clone().step_by(step) {
            let length = length_of(&(offset..chunk.end)).min(step);
            blocks.push((offset, length, self.buffers.take_for(length)));
        }
        if read_with_uncached_retry(&*self.source, &chunk, || self.fill(index, &mut blocks))?.is_none() {
            return Err(self.mismatch_error(index));
        }
        if blocks.len() == 1
            && let Some((chunk_cache, copy)) = admitting_cache()
            && let Some((_, _, block)) = blocks.pop()
        {
            let data = block.freeze();
            chunk_cache.insert(*copy, index, data.clone());
            return Ok(vec![slice_chunk(&data, &chunk, wanted, permit)]);
        }
        let pieces = blocks.into_iter().filter_map(|(offset, length, mut block)| {
            block.permit = permit.as_mut().and_then(|permit| permit.split(length));
            let clamp = |edge: u64| usize::try_from(edge.saturating_sub(offset)).unwrap_or(length).min(length);
            let piece = clamp(wanted.start)..clamp(wanted.end);
            (!piece.is_empty()).then(|| block.freeze().slice(piece))
        });
        Ok(pieces.collect())
    }

    /// Fetches and verifies a chunk of a bucket object. Also returns the chunk's permit, unless the bytes already hold
    /// it. None for a local file.
    fn fetch_chunk(
        &self,
        index: u64,
        chunk: &Range<u64>,
        fetched: &mut FetchBuffer,
    ) -> Result<Option<(Bytes, Option<OwnedSemaphorePermit>)>, ReadError> {
        let is_valid = |bytes: &Bytes| self.hashes.verify(index, bytes);
        if let Some(cached) = self.disk_cache.as_ref().and_then(|disk_cache| disk_cache.get(chunk)).filter(is_valid) {
            return Ok(Some((cached, fetched.split_permit(chunk))));
        }
        let fetch = |range: &Range<u64>| self.source.fetch(range).map_err(|error| self.to_read_error(index, error));
        if fetched.chunk(chunk).is_none() {
            let request_range = chunk.start..fetched.until.max(chunk.end);
            let Some(bytes) = fetch(&request_range)? else { return Ok(None) };
            fetched.set_response(request_range.start, bytes);
        }
        let first = fetched.chunk(chunk).unwrap_or_default();
        let data = if is_valid(&first) || is_active(Bug::TrustDisk) {
            first
        } else {
            // Retry once: the response may have been corrupted in transit.
            fetch(chunk)?.filter(is_valid).ok_or_else(|| self.mismatch_error(index))?
        };
        if let Some(disk_cache) = &self.disk_cache {
            disk_cache.put(chunk.start, &data);
        }
        Ok(Some((data, None)))
    }

    fn mismatch_error(&self, index: u64) -> ReadError {
        ReadError::Corrupt { detail: format!("chunk {index} of `{}` does not match its hash", self.digest) }
    }

    /// Reads a chunk into blocks, and returns `None` on a hash mismatch. Each part is hashed while it is in the CPU
    /// cache.
    fn fill(&self, index: u64, blocks: &mut [(u64, usize, Block)]) -> Result<Option<()>, ReadError> {
        let truncated = || ReadError::Corrupt { detail: format!("`{}` ends before chunk {index}", self.digest) };
        let mut verifier = self.hashes.verifier(index).ok_or_else(truncated)?;
        for (offset, length, block) in blocks {
            let read = block.fill(*length, |bytes| {
                for (number, part) in bytes.chunks_mut(PART_BYTES).enumerate() {
                    self.read_exact(part, *offset + (number * PART_BYTES) as u64)?;
                    verifier.update(part);
                }
                Ok(())
            });
            read.map_err(|error| self.to_read_error(index, error))?;
        }
        Ok((verifier.is_valid() || is_active(Bug::TrustDisk)).then_some(()))
    }

    /// Retries once after a medium error.
    fn read_exact(&self, bytes: &mut [u8], offset: u64) -> std::io::Result<()> {
        match self.source.read_exact_at(bytes, offset) {
            Err(error) if is_unreadable(&error) => self.source.read_exact_at(bytes, offset),
            read => read,
        }
    }

    fn to_read_error(&self, index: u64, error: std::io::Error) -> ReadError {
        // The retry failed too, so the error is not transient. The caller decides whether a sector or the whole disk is
        // bad.
        if is_unreadable(&error) {
            return ReadError::Unreadable { detail: format!("chunk {index} of `{}`: {error}", self.digest) };
        }
        if error.kind() == ErrorKind::UnexpectedEof {
            return ReadError::Corrupt { detail: format!("`{}` ends within chunk {index}", self.digest) };
        }
        error.into()
    }
}

/// Holds one bucket response that spans several chunks, up to offset `until`.
struct FetchBuffer {
    until: u64,
    /// The memory budget for data that has not been read yet.
    permit: Option<OwnedSemaphorePermit>,
    /// The response's start offset and data.
    bytes: Option<(u64, Bytes)>,
}

impl FetchBuffer {
    /// Attaches the permit to the response, whose memory is in use until its last slice is dropped.
    fn set_response(&mut self, from: u64, bytes: Bytes) {
        let bytes = match self.permit.take() {
            Some(permit) => with_permit(bytes, permit),
            None => bytes,
        };
        self.bytes = Some((from, bytes));
    }

    fn split_permit(&mut self, chunk: &Range<u64>) -> Option<OwnedSemaphorePermit> {
        self.permit.as_mut()?.split(usize::try_from(chunk.end - chunk.start).ok()?)
    }

    /// A chunk's data, if the response contains it.
    fn chunk(&self, chunk: &Range<u64>) -> Option<Bytes> {
        let (from, bytes) = self.bytes.as_ref()?;
        let edge = |offset: u64| usize::try_from(offset.checked_sub(*from)?).ok();
        let part = edge(chunk.start)?..edge(chunk.end)?;
        (part.end <= bytes.len()).then(|| bytes.slice(part))
    }
}

/// The part of a shared chunk that overlaps `wanted`. It holds `permit` until dropped.
pub(super) fn slice_chunk(
    data: &Bytes,
    chunk: &Range<u64>,
    wanted: &Range<u64>,
    permit: Option<OwnedSemaphorePermit>,
) -> Bytes {
    let clamp = |edge: u64| usize::try_from(edge.saturating_sub(chunk.start)).unwrap_or(usize::MAX).min(data.len());
    let part = data.slice(clamp(wanted.start)..clamp(wanted.end));
    permit.map_or_else(|| part.clone(), |permit| with_permit(part.clone(), permit))
}

/// The length of a range of at most one chunk.
fn length_of(part: &Range<u64>) -> usize {
    usize::try_from(part.end - part.start).unwrap_or(HASH_CHUNK_BYTES)
}

fn length_error(replica: ReplicaDescriptor, length: u64) -> ReadError {
    ReadError::Corrupt { detail: format!("`{}` has {length} bytes, expected {}", replica.digest, replica.size) }
}

/// Loads a replica's chunk hashes, and verifies them against its root. Blocks.
pub(crate) fn load_chunk_hashes(store: &Store, replica: ReplicaDescriptor) -> Result<ChunkHashes, ReadError> {
    if chunk_count(replica.size) == 1 {
        return Ok(ChunkHashes::single(replica.size, &replica.root));
    }
    if let Some(hashes) = store.hash_cache.get(replica.size, &replica.root) {
        return Ok(hashes);
    }
    let expected = chunk_count(replica.size).saturating_mul(HASH_BYTES as u64);
    let values = match store.backend_for(&replica)?.read_chunk_hashes(&replica.digest, replica.copy, expected) {
        Err(error @ ReadError::Storage { .. }) if store.bucket.is_some() => return Err(error),
        other => other,
    };
    let verified = values.ok().and_then(|values| ChunkHashes::from_untrusted(replica.size, &replica.root, values));
    let Some(hashes) = verified else { return Err(missing_hashes_error(store, replica)) };
    store.hash_cache.put(replica.root, &hashes);
    Ok(hashes)
}

/// Like [`load_chunk_hashes`], but also uses the local disk cache. Memory is checked first, so that many range reads do
/// not each verify the hashes.
fn load_chunk_hashes_cached(
    store: &Store,
    replica: ReplicaDescriptor,
    disk_cache: &BucketCacheFile,
) -> Result<ChunkHashes, ReadError> {
    let cached = store.hash_cache.get(replica.size, &replica.root);
    if cached.is_none()
        && let Some(hashes) = disk_cache.chunk_hashes(&replica.root)
    {
        store.hash_cache.put(replica.root, &hashes);
        return Ok(hashes);
    }
    let is_new = cached.is_none() || disk_cache.lacks_chunk_hashes();
    let hashes = cached.map_or_else(|| load_chunk_hashes(store, replica), Ok)?;
    if is_new {
        disk_cache.put_chunk_hashes(&hashes);
    }
    Ok(hashes)
}

/// Distinguishes missing chunk hashes from a missing or truncated replica.
fn missing_hashes_error(store: &Store, replica: ReplicaDescriptor) -> ReadError {
    let length = |backend: Arc<dyn Backend>| backend.length(&replica.digest, replica.copy, Some(replica.size));
    match store.backend_for(&replica).and_then(length) {
        Ok(Some(length)) if length == replica.size => ReadError::NoChunkHashes,
        Ok(Some(length)) => length_error(replica, length),
        Ok(None) => ReadError::Missing,
        Err(error) => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

    use super::*;
    use crate::hash::ChunkHasher;

    /// A file whose page cache has a flipped byte.
    struct BadMemory {
        bytes: Vec<u8>,
        flipped: usize,
        cached: AtomicBool,
        is_disk_corrupt: bool,
    }

    impl Source for BadMemory {
        fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
            let offset = offset as usize;
            bytes.copy_from_slice(&self.bytes[offset..offset + bytes.len()]);
            if self.cached.load(Ordering::Relaxed) && (offset..offset + bytes.len()).contains(&self.flipped) {
                bytes[self.flipped - offset] ^= 1;
            }
            Ok(())
        }

        fn drop_cache(&self, range: &Range<u64>) {
            if range.contains(&(self.flipped as u64)) && !self.is_disk_corrupt {
                self.cached.store(false, Ordering::Relaxed);
            }
        }
    }

    #[test]
    fn mismatch_is_reread_past_page_cache() {
        let bytes: Vec<u8> = (0..2 * HASH_CHUNK_BYTES + 7).map(|offset| (offset / 3) as u8).collect();
        let mut hasher = ChunkHasher::default();
        hasher.update(&bytes);
        let (_, hashes) = hasher.finish();
        for (flipped, is_disk_corrupt) in
            [(0, false), (HASH_CHUNK_BYTES + 9, false), (2 * HASH_CHUNK_BYTES + 6, false), (5, true)]
        {
            let source = BadMemory { bytes: bytes.clone(), flipped, cached: AtomicBool::new(true), is_disk_corrupt };
            let buffers = BufferPool::new(HASH_CHUNK_BYTES / 8);
            let (hashes, digest) = (hashes.clone(), Digest::Sha256([1; 32]));
            let copy = OpenReplica {
                source: Box::new(source),
                hashes,
                digest,
                buffers,
                read_concurrency: 1,
                chunks_per_request: 1,
                chunk_cache: None,
                disk_cache: None,
            };
            let offset = (flipped / HASH_CHUNK_BYTES * HASH_CHUNK_BYTES) as u64;
            let read = copy.read_chunk(&(offset..bytes.len() as u64), None);
            if is_disk_corrupt {
                assert!(matches!(read, Err(ReadError::Corrupt { .. })), "the disk is corrupt too");
            } else {
                let chunk = copy.chunk_at(offset);
                assert!(read.unwrap().concat() == bytes[chunk.start as usize..chunk.end as usize]);
            }
        }
    }

    /// A file that counts the bytes read, and delays the first read until all other readers are waiting.
    struct DelayedSource {
        bytes: Vec<u8>,
        read: Arc<AtomicUsize>,
        chunk_cache: Arc<ChunkCache>,
    }

    const READERS: usize = 16;

    impl Source for DelayedSource {
        fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
            let started = runtime::clock::now();
            while offset == 0 && self.chunk_cache.waiting() < READERS - 1 && started.elapsed().as_secs() < 10 {
                std::thread::yield_now();
            }
            self.read.fetch_add(bytes.len(), Ordering::Relaxed);
            bytes.copy_from_slice(&self.bytes[offset as usize..][..bytes.len()]);
            Ok(())
        }

        fn drop_cache(&self, _range: &Range<u64>) {}
    }

    #[test]
    fn concurrent_readers_share_one_disk_read() {
        let bytes: Vec<u8> = (0..HASH_CHUNK_BYTES).map(|offset| (offset / 3) as u8).collect();
        let mut hasher = ChunkHasher::default();
        hasher.update(&bytes);
        let (chunk_cache, read) = (Arc::new(ChunkCache::new(8 * HASH_CHUNK_BYTES)), Arc::new(AtomicUsize::new(0)));
        let copy = OpenReplica {
            source: Box::new(DelayedSource {
                bytes: bytes.clone(),
                read: Arc::clone(&read),
                chunk_cache: Arc::clone(&chunk_cache),
            }),
            hashes: hasher.finish().1,
            digest: Digest::Sha256([1; 32]),
            buffers: BufferPool::new(HASH_CHUNK_BYTES),
            read_concurrency: 1,
            chunks_per_request: 1,
            chunk_cache: Some((chunk_cache, ReplicaId([1; 16]))),
            disk_cache: None,
        };
        std::thread::scope(|scope| {
            for _ in 0..READERS {
                scope
                    .spawn(|| assert!(copy.read_chunk(&(0..HASH_CHUNK_BYTES as u64), None).unwrap().concat() == bytes));
            }
        });
        assert_eq!(read.load(Ordering::Relaxed), HASH_CHUNK_BYTES);
    }
}
