//! An in-memory cache of recently verified chunks, so that many concurrent pulls of one image read and verify it about
//! once.
//!
//! A chunk is admitted only if several readers waited for it, or if it is read twice within one cache capacity of other
//! reads. Scans therefore evict nothing. Entries expire quickly, so that disk corruption is noticed soon and memory
//! corruption reaches few clients.
//!
//! A chunk counts towards the cache's size until its last reader drops it, even after it has expired. Slow clients can
//! therefore keep other chunks out of the cache, but cannot make it grow.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::ReplicaId;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::buffers::with_permit;

/// The least that an entry is charged, which limits the number of entries.
const ENTRY_BYTES_MIN: usize = 32 * 1024;
const TTL: Duration = Duration::from_secs(5);
/// Slots in the table of recent reads.
const HISTORY_SLOTS: usize = 4096;

type Key = (ReplicaId, u64);

struct CachedChunk {
    bytes: Bytes,
    /// The chunk's part of the cache's size. Each reader of the chunk holds a reference.
    permit: Arc<OwnedSemaphorePermit>,
    expires_at: Instant,
    /// The value of `uses` at the last access, for LRU order.
    last_use: u64,
}

impl CachedChunk {
    fn share(&self) -> Bytes {
        with_permit(self.bytes.clone(), Arc::clone(&self.permit))
    }

    /// Evicting a chunk that a reader holds would free nothing.
    fn is_evictable(&self) -> bool {
        Arc::strong_count(&self.permit) == 1
    }
}

#[derive(Default)]
struct State {
    chunks: HashMap<Key, CachedChunk>,
    uses: u64,
    /// Total bytes read, which measures the distance between two reads of a chunk.
    bytes_read: u64,
    /// Chunk fingerprints, each with the value of `bytes_read` at its last read.
    history: Vec<(u64, u64)>,
}

pub(crate) struct ChunkCache {
    bytes_max: usize,
    /// One permit per byte.
    free: Arc<Semaphore>,
    state: Mutex<State>,
}

/// A collision is harmless: it only admits a chunk early.
fn fingerprint((copy, index): &Key) -> u64 {
    let head = copy.0.first_chunk().map_or(0, |head| u64::from_le_bytes(*head));
    head.wrapping_add(index.wrapping_mul(0x9E37_79B9_7F4A_7C15)) | 1
}

/// Estimates a chunk's memory use. A chunk that fills most of a pooled block occupies all of it.
fn memory_use(length: usize) -> usize {
    length.next_power_of_two().max(ENTRY_BYTES_MIN)
}

impl ChunkCache {
    pub(crate) fn new(bytes_max: usize) -> ChunkCache {
        let bytes_max = bytes_max.min(Semaphore::MAX_PERMITS);
        ChunkCache { bytes_max, free: Arc::new(Semaphore::new(bytes_max)), state: Mutex::default() }
    }

    pub(crate) fn get(&self, copy: ReplicaId, index: u64) -> Option<Bytes> {
        if self.bytes_max == 0 {
            return None;
        }
        let key = (copy, index);
        let mut state = self.state.lock();
        state.uses += 1;
        let uses = state.uses;
        let chunk = state.chunks.get_mut(&key)?;
        if chunk.expires_at <= clock::now() {
            state.chunks.remove(&key);
            return None;
        }
        chunk.last_use = uses;
        Some(chunk.share())
    }

    fn is_cacheable(&self, length: usize) -> bool {
        memory_use(length) <= self.bytes_max / 4
    }

    /// Records that a reader has reached a chunk that is not cached. Returns true if the chunk should be cached, and
    /// it fits.
    pub(crate) fn record_read(&self, copy: ReplicaId, index: u64, length: usize) -> bool {
        if !self.is_cacheable(length) {
            return false;
        }
        let fingerprint = fingerprint(&(copy, index));
        let slot = usize::try_from(fingerprint >> 1).unwrap_or(0) % HISTORY_SLOTS;
        let mut state = self.state.lock();
        state.history.resize(HISTORY_SLOTS, (0, 0));
        state.bytes_read += length as u64;
        let bytes_read = state.bytes_read;
        let (previous, previous_position) = std::mem::replace(&mut state.history[slot], (fingerprint, bytes_read));
        let is_repeated = previous == fingerprint && bytes_read - previous_position <= self.bytes_max as u64;
        is_repeated
            && (self.free.available_permits() >= memory_use(length)
                || state.chunks.values().any(CachedChunk::is_evictable))
    }

    pub(crate) fn remove_expired(&self) {
        let now = clock::now();
        self.state.lock().chunks.retain(|_, chunk| chunk.expires_at > now);
    }

    /// Caches a verified chunk of `length` bytes, and returns it as [`ChunkCache::get`] does. None if it does not fit.
    pub(crate) fn insert(
        &self,
        copy: ReplicaId,
        index: u64,
        length: usize,
        bytes: impl FnOnce() -> Bytes,
    ) -> Option<Bytes> {
        let permit = Arc::new(self.evict_for(length)?);
        let bytes = bytes();
        let mut state = self.state.lock();
        state.uses += 1;
        let chunk = CachedChunk { bytes, permit, expires_at: clock::now() + TTL, last_use: state.uses };
        let shared = chunk.share();
        state.chunks.insert((copy, index), chunk);
        Some(shared)
    }

    /// Evicts the least recently used chunks until one of `length` bytes fits.
    fn evict_for(&self, length: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(memory_use(length)).ok().filter(|_| self.is_cacheable(length))?;
        let mut state = self.state.lock();
        loop {
            if let Ok(permit) = Arc::clone(&self.free).try_acquire_many_owned(bytes) {
                return Some(permit);
            }
            let evictable = state.chunks.iter().filter(|(_, chunk)| chunk.is_evictable());
            let oldest = evictable.min_by_key(|(_, chunk)| chunk.last_use).map(|(key, _)| *key)?;
            state.chunks.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: usize = ENTRY_BYTES_MIN;
    const COPY: ReplicaId = ReplicaId([1; 16]);

    fn insert(cache: &ChunkCache, index: u64) -> Option<Bytes> {
        cache.insert(COPY, index, LENGTH, || Bytes::from(vec![7; LENGTH]))
    }

    fn expire_all(cache: &ChunkCache) {
        cache.state.lock().chunks.values_mut().for_each(|chunk| chunk.expires_at = clock::now());
        cache.remove_expired();
    }

    #[test]
    fn second_read_within_the_capacity_admits_a_chunk() {
        let cache = ChunkCache::new(4 * LENGTH);
        assert_eq!([0, 0].map(|index| cache.record_read(COPY, index, LENGTH)), [false, true]);
        assert_eq!([1, 1].map(|index| cache.record_read(COPY, index, 2 * LENGTH)), [false; 2], "too large to cache");
        // Four other chunks are read in between, so chunk 2 would already have been evicted.
        assert_eq!([2, 3, 4, 5, 6, 2].map(|index| cache.record_read(COPY, index, LENGTH)), [false; 6]);
    }

    #[test]
    fn least_recently_used_chunk_is_evicted() {
        let cache = ChunkCache::new(4 * LENGTH);
        assert!((0..4).all(|index| insert(&cache, index).is_some()));
        assert!(cache.get(COPY, 0).is_some() && cache.get(ReplicaId([2; 16]), 0).is_none());
        assert!(insert(&cache, 4).is_some());
        assert_eq!([0, 1, 4].map(|index| cache.get(COPY, index).is_some()), [true, false, true]);
        expire_all(&cache);
        assert_eq!(cache.free.available_permits(), 4 * LENGTH);
    }

    #[test]
    fn chunks_that_readers_hold_count_until_they_are_dropped() {
        let cache = ChunkCache::new(4 * LENGTH);
        let mut held: Vec<Bytes> = (0..4).map(|index| insert(&cache, index).unwrap().slice(..1)).collect();
        assert!(insert(&cache, 4).is_none() && cache.get(COPY, 0).is_some());
        expire_all(&cache);
        assert!(insert(&cache, 4).is_none());
        assert_eq!([4, 4].map(|index| cache.record_read(COPY, index, LENGTH)), [false; 2]);
        held.pop();
        assert!(insert(&cache, 4).is_some());
    }

    #[test]
    fn size_of_zero_disables_the_cache() {
        let cache = ChunkCache::new(0);
        assert_eq!([0, 0].map(|index| cache.record_read(COPY, index, 1)), [false; 2]);
        assert!(insert(&cache, 0).is_none() && cache.get(COPY, 0).is_none());
    }
}
