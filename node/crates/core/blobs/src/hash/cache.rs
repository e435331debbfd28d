//! Caches the verified chunk hashes of local and remote blobs. The root determines the hashes, so entries never go
//! stale.

use domain::Blake3Root;
use parking_lot::Mutex;
use runtime::Lru;

use super::chunks::ChunkHashes;

/// At 32 bytes per MiB, this covers 128 GiB of blobs.
const CACHE_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Debug, Default)]
pub(crate) struct ChunkHashCache {
    entries: Mutex<Lru<Blake3Root, ChunkHashes, CACHE_BYTES_MAX>>,
}

impl ChunkHashCache {
    pub(crate) fn get(&self, size: u64, root: &Blake3Root) -> Option<ChunkHashes> {
        self.entries.lock().get(root).filter(|hashes| hashes.size() == size)
    }

    pub(crate) fn put(&self, root: Blake3Root, hashes: &ChunkHashes) {
        let bytes = hashes.as_bytes().len();
        // A single-chunk blob needs no entry: its hash is its root.
        if hashes.count() != 1 && bytes <= CACHE_BYTES_MAX / 4 {
            self.entries.lock().insert_weighted(root, hashes.clone(), bytes);
        }
    }
}
