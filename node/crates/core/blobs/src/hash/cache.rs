//! Caches the verified chunk hashes of local and remote blobs. The root determines the hashes, so entries never go
//! stale.

use std::collections::{HashMap, VecDeque};

use domain::Blake3Root;
use parking_lot::Mutex;

use super::chunks::ChunkHashes;

/// At 32 bytes per MiB, this covers 128 GiB of blobs.
const CACHE_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Debug, Default)]
struct CacheState {
    entries: HashMap<Blake3Root, ChunkHashes>,
    order: VecDeque<Blake3Root>,
    bytes: usize,
}

/// A bounded FIFO cache, keyed by root.
#[derive(Debug, Default)]
pub(crate) struct ChunkHashCache {
    state: Mutex<CacheState>,
}

impl ChunkHashCache {
    pub(crate) fn get(&self, size: u64, root: &Blake3Root) -> Option<ChunkHashes> {
        self.state.lock().entries.get(root).filter(|hashes| hashes.size() == size).cloned()
    }

    pub(crate) fn put(&self, root: Blake3Root, hashes: &ChunkHashes) {
        let mut state = self.state.lock();
        let bytes = hashes.as_bytes().len();
        // A single-chunk blob needs no entry: its hash is its root.
        if hashes.count() == 1 || bytes > CACHE_BYTES_MAX / 4 || state.entries.contains_key(&root) {
            return;
        }
        state.bytes += bytes;
        state.entries.insert(root, hashes.clone());
        state.order.push_back(root);
        while state.bytes > CACHE_BYTES_MAX
            && let Some(oldest) = state.order.pop_front()
        {
            if let Some(evicted) = state.entries.remove(&oldest) {
                state.bytes -= evicted.as_bytes().len();
            }
        }
    }
}
