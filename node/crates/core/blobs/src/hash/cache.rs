//! Caches the verified chunk hashes of local and remote blobs. The root determines the hashes, so entries never go
//! stale.

use domain::Blake3Root;
use parking_lot::Mutex;
use runtime::Lru;

use super::chunks::ChunkHashes;

/// At 32 bytes per MiB, this covers 128 GiB of blobs.
const CACHE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Blobs above 32 GiB have a cache of their own, which holds two of the largest. Without it, each range request would
/// load and verify all their hashes.
const HUGE_CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;

#[derive(Debug, Default)]
pub(crate) struct ChunkHashCache {
    entries: Mutex<Lru<Blake3Root, ChunkHashes, CACHE_BYTES_MAX>>,
    huge: Mutex<Lru<Blake3Root, ChunkHashes, HUGE_CACHE_BYTES_MAX>>,
}

impl ChunkHashCache {
    pub(crate) fn get(&self, size: u64, root: &Blake3Root) -> Option<ChunkHashes> {
        self.entries.lock().get(root).or_else(|| self.huge.lock().get(root)).filter(|hashes| hashes.size() == size)
    }

    pub(crate) fn put(&self, root: Blake3Root, hashes: &ChunkHashes) {
        let bytes = hashes.as_bytes().len();
        if bytes > CACHE_BYTES_MAX / 4 {
            self.huge.lock().insert_weighted(root, hashes.clone(), bytes);
        } else if hashes.count() != 1 {
            // A single-chunk blob needs no entry: its hash is its root.
            self.entries.lock().insert_weighted(root, hashes.clone(), bytes);
        }
    }
}
