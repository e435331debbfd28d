//! Loads and verifies the chunk hashes of a replica or a cache file. All I/O here blocks.

use std::fs::File;
use std::io;
use std::sync::Arc;

use domain::Blake3Root;

use crate::disk::{Backend, Source};
use crate::hash::{ChunkHashes, HASH_BYTES, chunk_count};
use crate::model::{ReadError, ReplicaDescriptor};
use crate::store::Store;

/// Loads a replica's chunk hashes, and verifies them against its root.
pub(crate) fn load_chunk_hashes(store: &Store, replica: ReplicaDescriptor) -> Result<ChunkHashes, ReadError> {
    if chunk_count(replica.size) == 1 {
        return Ok(ChunkHashes::single(replica.size, &replica.root));
    }
    if let Some(hashes) = store.hash_cache.get(replica.size, &replica.root) {
        return Ok(hashes);
    }
    let expected = chunk_count(replica.size).saturating_mul(HASH_BYTES as u64);
    let values = match store.backend_for(&replica)?.read_chunk_hashes(&replica.digest, replica.copy, expected) {
        Err(error @ (ReadError::Storage { .. } | ReadError::Refused { .. })) if store.bucket.is_some() => {
            return Err(error);
        }
        other => other,
    };
    let verified = values.ok().and_then(|values| ChunkHashes::from_untrusted(replica.size, &replica.root, values));
    let Some(hashes) = verified else { return Err(missing_hashes_error(store, replica)) };
    store.hash_cache.put(replica.root, &hashes);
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

pub(super) fn length_error(replica: ReplicaDescriptor, length: u64) -> ReadError {
    ReadError::Corrupt { detail: format!("`{}` has {length} bytes, expected {}", replica.digest, replica.size) }
}

/// Reads the chunk hashes that follow the blob in a cache file. None if the file's length or the hashes are wrong.
pub(super) fn read_trailing_hashes(file: &File, size: u64, root: &Blake3Root) -> io::Result<Option<ChunkHashes>> {
    let length = file.metadata()?.len();
    if chunk_count(size) == 1 {
        return Ok((length == size).then(|| ChunkHashes::single(size, root)));
    }
    let hashes_length = chunk_count(size).saturating_mul(HASH_BYTES as u64);
    if length != size.saturating_add(hashes_length) {
        return Ok(None);
    }
    Ok(ChunkHashes::from_untrusted(size, root, file.read_range(&(size..length))?))
}
