//! An in-memory cache of recently verified chunks, so that many concurrent pulls of one image read and hash it about
//! once.
//!
//! Concurrent reads of a chunk are coalesced. A chunk is admitted only if another reader waited for it, or if it is
//! read twice within one cache capacity of other reads. Scans therefore evict nothing, and their buffers are reused
//! while still in the CPU cache. Entries expire quickly, so that disk corruption is noticed soon and memory corruption
//! reaches few clients.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use domain::ReplicaId;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::threads::{expect_long_step, heartbeat};

/// Smaller chunks are just as fast to read again.
const BYTES_MIN: usize = 32 * 1024;
const TTL: Duration = Duration::from_secs(5);
/// How long waiting for another thread's read is exempt from stall detection. If the disk hangs, the reading thread
/// shows the stall.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Slots in the table of recent reads.
const HISTORY_SLOTS: usize = 4096;

type Key = (ReplicaId, u64);

struct CachedChunk {
    bytes: Bytes,
    expires_at: Instant,
    /// The value of `uses` at the last access, for LRU order.
    last_use: u64,
}

#[derive(Default)]
struct State {
    chunks: HashMap<Key, CachedChunk>,
    used_bytes: usize,
    uses: u64,
    /// Total bytes read, which measures the distance between two reads of a chunk.
    bytes_read: u64,
    /// Chunk fingerprints, each with the value of `bytes_read` at its last read.
    history: Vec<(u64, u64)>,
    /// Reads in flight, keyed by their first chunk. The cell is set when the read finishes.
    in_flight: HashMap<Key, Arc<OnceLock<()>>>,
}

/// Makes other readers of the same chunk wait until it is dropped.
pub(crate) struct InFlightRead<'a> {
    cache: &'a ChunkCache,
    key: Key,
    done: Arc<OnceLock<()>>,
}

impl InFlightRead<'_> {
    fn has_waiters(&self) -> bool {
        // This guard and the table hold one reference each.
        Arc::strong_count(&self.done) > 2
    }
}

impl Drop for InFlightRead<'_> {
    fn drop(&mut self) {
        self.cache.state.lock().in_flight.remove(&self.key);
        self.done.get_or_init(|| ());
    }
}

pub(crate) struct ChunkCache {
    bytes_max: usize,
    state: Mutex<State>,
}

/// A collision is harmless: it only admits a chunk early.
fn fingerprint((copy, index): &Key) -> u64 {
    let head = copy.0.first_chunk().map_or(0, |head| u64::from_le_bytes(*head));
    head.wrapping_add(index.wrapping_mul(0x9E37_79B9_7F4A_7C15)) | 1
}

impl State {
    fn remove(&mut self, key: &Key) {
        if let Some(removed) = self.chunks.remove(key) {
            self.used_bytes -= memory_use(&removed.bytes);
        }
    }
}

/// Estimates a chunk's memory use. A chunk that fills most of a pooled block occupies all of it.
fn memory_use(bytes: &Bytes) -> usize {
    bytes.len().next_power_of_two()
}

impl ChunkCache {
    pub(crate) fn new(bytes_max: usize) -> ChunkCache {
        ChunkCache { bytes_max, state: Mutex::default() }
    }

    pub(crate) fn get(&self, copy: ReplicaId, index: u64) -> Option<Bytes> {
        if self.bytes_max == 0 {
            return None;
        }
        let (mut state, key) = (self.state.lock(), (copy, index));
        state.uses += 1;
        let uses = state.uses;
        let chunk = state.chunks.get_mut(&key)?;
        if chunk.expires_at <= clock::now() {
            state.remove(&key);
            return None;
        }
        chunk.last_use = uses;
        Some(chunk.bytes.clone())
    }

    fn is_cacheable(&self, length: usize) -> bool {
        (BYTES_MIN..=self.bytes_max / 4).contains(&length)
    }

    /// Registers a read that starts at this chunk. If one is already in flight, blocks until it finishes and returns
    /// None.
    ///
    /// A reader waits at most once, so failing or uncached reads are not serialized.
    pub(crate) fn begin_read(&self, copy: ReplicaId, index: u64, length: usize) -> Option<InFlightRead<'_>> {
        if !self.is_cacheable(length) {
            return None;
        }
        let (mut state, key) = (self.state.lock(), (copy, index));
        let Some(other) = state.in_flight.get(&key).cloned() else {
            return Some(InFlightRead { cache: self, key, done: Arc::clone(state.in_flight.entry(key).or_default()) });
        };
        drop(state);
        expect_long_step(WAIT_MAX);
        other.wait();
        heartbeat();
        None
    }

    /// Records a read, and returns whether the chunk should be cached.
    pub(crate) fn should_admit(
        &self,
        copy: ReplicaId,
        index: u64,
        length: usize,
        in_flight: Option<&InFlightRead<'_>>,
    ) -> bool {
        if !self.is_cacheable(length) {
            return false;
        }
        let (mut state, fingerprint) = (self.state.lock(), fingerprint(&(copy, index)));
        state.history.resize(HISTORY_SLOTS, (0, 0));
        state.bytes_read += length as u64;
        let (slot, bytes_read) = (usize::try_from(fingerprint >> 1).unwrap_or(0) % HISTORY_SLOTS, state.bytes_read);
        let (previous, previous_position) = std::mem::replace(&mut state.history[slot], (fingerprint, bytes_read));
        previous == fingerprint && bytes_read - previous_position <= self.bytes_max as u64
            || in_flight.is_some_and(InFlightRead::has_waiters)
    }

    /// The number of threads that are waiting for another thread's read.
    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.state.lock().in_flight.values().map(|done| Arc::strong_count(done) - 2).sum()
    }

    pub(crate) fn remove_expired(&self) {
        let (mut state, now) = (self.state.lock(), clock::now());
        let expired: Vec<Key> =
            state.chunks.iter().filter(|(_, chunk)| chunk.expires_at <= now).map(|(key, _)| *key).collect();
        expired.iter().for_each(|key| state.remove(key));
    }

    /// Caches a verified chunk, evicting the least recently used ones.
    pub(crate) fn insert(&self, copy: ReplicaId, index: u64, bytes: Bytes) {
        let (mut state, key) = (self.state.lock(), (copy, index));
        state.remove(&key);
        while state.used_bytes + memory_use(&bytes) > self.bytes_max {
            let Some(oldest) = state.chunks.iter().min_by_key(|(_, chunk)| chunk.last_use).map(|(key, _)| *key) else {
                return;
            };
            state.remove(&oldest);
        }
        state.used_bytes += memory_use(&bytes);
        state.uses += 1;
        let last_use = state.uses;
        state.chunks.insert(key, CachedChunk { bytes, expires_at: clock::now() + TTL, last_use });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_read_admits_chunk_and_lru_is_evicted() {
        let cache = ChunkCache::new(4 * BYTES_MIN);
        let (copy, other) = (ReplicaId([1; 16]), ReplicaId([2; 16]));
        let bytes = Bytes::from(vec![7; BYTES_MIN]);
        assert!(!cache.should_admit(copy, 0, BYTES_MIN, None) && cache.should_admit(copy, 0, BYTES_MIN, None));
        assert!(
            !cache.should_admit(copy, 1, BYTES_MIN - 1, None) && !cache.should_admit(copy, 1, BYTES_MIN - 1, None),
            "too small to cache"
        );
        assert!(
            !cache.should_admit(copy, 1, 4 * BYTES_MIN, None) && !cache.should_admit(copy, 1, 4 * BYTES_MIN, None),
            "too large to cache"
        );
        // Four other chunks are read in between, so chunk 2 would already have been evicted.
        assert!(
            (2..7).all(|index| !cache.should_admit(copy, index, BYTES_MIN, None))
                && !cache.should_admit(copy, 2, BYTES_MIN, None)
        );
        for index in 0..4 {
            cache.insert(copy, index, bytes.clone());
        }
        assert!(cache.get(copy, 0).is_some() && cache.get(other, 0).is_none());
        cache.insert(other, 0, bytes.clone());
        assert!(cache.get(copy, 0).is_some() && cache.get(copy, 1).is_none() && cache.get(other, 0).is_some());
        cache.insert(other, 0, bytes);
        cache.remove_expired();
        assert_eq!(cache.state.lock().used_bytes, 4 * BYTES_MIN);
        cache.state.lock().chunks.values_mut().for_each(|chunk| chunk.expires_at = clock::now());
        cache.remove_expired();
        let state = cache.state.lock();
        assert_eq!((state.used_bytes, state.chunks.len()), (0, 0));
        assert!(
            ChunkCache::new(0).get(copy, 0).is_none() && !ChunkCache::new(0).should_admit(copy, 0, BYTES_MIN, None)
        );
    }
}
