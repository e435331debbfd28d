//! An optional local disk cache for client reads from a bucket. Each blob has a spill file in the pull cache, with
//! space for its data and its chunk hashes. All I/O here blocks.

use std::sync::Arc;

use super::chunk_hashes::{load_chunk_hashes, read_trailing_hashes};
use super::spill::{Spill, is_hole};
use crate::disk::Source;
use crate::hash::{ChunkHashes, HASH_BYTES, chunk_count};
use crate::model::{ReadError, ReplicaDescriptor};
use crate::store::Store;

/// Opens a blob's cache file, and loads its chunk hashes. None if the blob cannot be cached.
pub(super) fn open(store: &Store, replica: ReplicaDescriptor) -> Result<Option<(Spill, ChunkHashes)>, ReadError> {
    let Some((spill, source)) = open_file(store, replica) else { return Ok(None) };
    let Some(file) = source.as_file() else { return Ok(None) };
    // Memory is checked first, so that many range reads do not each verify the hashes.
    let known = store.hash_cache.get(replica.size, &replica.root);
    if known.is_none()
        && let Ok(Some(hashes)) = read_trailing_hashes(file, replica.size, &replica.root)
    {
        store.hash_cache.put(replica.root, &hashes);
        return Ok(Some((spill, hashes)));
    }
    // The file may be new even though the hashes are in memory.
    let lacks_hashes = known.is_none() || is_hole(file, replica.size);
    let hashes = known.map_or_else(|| load_chunk_hashes(store, replica), Ok)?;
    if lacks_hashes && hashes.count() > 1 {
        spill.write_at(replica.size, hashes.as_bytes());
    }
    Ok(Some((spill, hashes)))
}

fn open_file(store: &Store, replica: ReplicaDescriptor) -> Option<(Spill, Arc<dyn Source>)> {
    let ReplicaDescriptor { digest, size, .. } = replica;
    let chunks = chunk_count(size);
    let length = if chunks == 1 { size } else { size.checked_add(chunks.checked_mul(HASH_BYTES as u64)?)? };
    if size == 0 || !store.pull_cache.can_hold(length) {
        return None;
    }
    let spill = Spill::cached(store, digest, length);
    let failed = |error: &ReadError| tracing::debug!(%digest, %error, "cannot open the cache file for a bucket read");
    let file = spill.file.open().inspect_err(failed).ok()?;
    Some((spill, file))
}
