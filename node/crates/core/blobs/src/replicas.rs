//! Operations on stored replicas: existence checks, deletion, quarantine, scrubbing and rebuilding of chunk hashes.

mod rehash;
mod scrub;

use std::io;
use std::sync::Arc;

use domain::{Digest, ReplicaId};

use crate::disk::{Source, WriteError};
use crate::hash::{ChunkHashes, Mismatches};
use crate::model::{ReadError, ReplicaDescriptor};
use crate::pins::RemovalClaim;
use crate::store::Store;
pub(crate) use rehash::{read_pieces, rehash};
pub(crate) use scrub::scrub;

/// See [`crate::Handle::probe`].
pub(crate) async fn probe(store: &Arc<Store>, digest: Digest, copy: ReplicaId, size: u64) -> Result<bool, ReadError> {
    let found = store.run_io(move |store| {
        let found = store.backend.length(&digest, copy, Some(size))?;
        // A replica only counts as missing if the store itself is present.
        if found.is_none() && store.backend.identity()? != Some(store.identity) {
            return Err(io::Error::other("the STORE file is not readable: the disk may not be mounted"));
        }
        Ok(found == Some(size))
    });
    found.await.map_err(ReadError::storage)
}

fn require_may_delete(store: &Store) -> io::Result<()> {
    if store.may_delete() { Ok(()) } else { Err(io::Error::other("this node's metadata may be outdated")) }
}

/// Blocks.
pub(crate) fn delete_now(store: &Store, removal: &RemovalClaim) -> Result<(), ReadError> {
    let (digest, copy) = removal.replica();
    require_may_delete(store)?;
    store.backend.delete(&digest, copy)?;
    Ok(record_removal(store, digest, copy)?)
}

/// See [`crate::Handle::quarantine`].
pub(crate) async fn quarantine(store: &Arc<Store>, digest: Digest, copy: ReplicaId) -> Result<bool, ReadError> {
    let Some(removal) = store.pins.claim_removal(digest, copy) else { return Ok(false) };
    let moved = store.run_io(move |store| {
        let _removal = removal;
        require_may_delete(store)?;
        store.backend.quarantine(&digest, copy)?;
        record_removal(store, digest, copy)?;
        if let Err(error) = store.quarantine.trim().and(store.disk.restore_reserve()) {
            tracing::warn!(code = "quarantine_cleanup_failed", %error, "failed to delete old replicas from quarantine");
        }
        Ok(true)
    });
    Ok(moved.await?)
}

/// See [`crate::Handle::mark_suspect`].
pub(crate) async fn mark_suspect(store: &Arc<Store>, digest: Digest, copy: ReplicaId) -> Result<bool, ReadError> {
    // Do not mark a replica that is being removed: the marker would outlive it.
    let Some(pin) = store.pins.pin(digest, copy) else { return Ok(false) };
    // Mark it in memory before any I/O, so that clients are no longer redirected to it.
    store.suspects.mark(digest, copy);
    let marked = store.run_io(move |store| {
        let _pin = pin;
        let written = store.backend.length(&digest, copy, None).and_then(|length| match length {
            Some(_) => store.suspects.persist(digest, copy),
            None => store.suspects.clear(digest, copy).and(Err(io::ErrorKind::NotFound.into())),
        });
        written.inspect_err(|_| store.suspects.record_persist_failure(digest, copy))?;
        Ok(true)
    });
    Ok(marked.await?)
}

/// Updates the inventory and the suspect list after a removal. Blocks.
///
/// Removals are not synced. Copy ids are never reused, so a file that reappears after a power failure is an orphan and
/// gets collected.
fn record_removal(store: &Store, digest: Digest, copy: ReplicaId) -> io::Result<()> {
    store.inventory.remove(digest, copy);
    store.suspects.clear(digest, copy)
}

/// See [`crate::Handle::rebuild_chunk_hashes`].
pub(crate) async fn rebuild_chunk_hashes(store: &Arc<Store>, replica: ReplicaDescriptor) -> Result<(), ReadError> {
    let ReplicaDescriptor { digest, copy, size, root, section: _ } = replica;
    let corrupt =
        || ReadError::Corrupt { detail: format!("the content of `{digest}` does not match its digest or BLAKE3 root") };
    let (file, length) = store.run(move |store| store.backend.open(&replica)).await??;
    let file: Arc<dyn Source> = file.into();
    if length != size {
        return Err(corrupt());
    }
    let mut mismatches = Mismatches::default();
    let hashes = loop {
        let (actual, hasher) = rehash(store, &file, size, digest.algorithm()).await?;
        let (actual_root, hashes) = hasher.finish();
        if actual == digest && actual_root == root {
            break hashes;
        } else if mismatches.confirms_corruption(actual_root.0) {
            return Err(corrupt());
        }
        // The page cache may be corrupt, so read again from the disk.
        file.drop_cache(&(0..size));
    };
    // The data is intact, so an error here must not be reported as corruption.
    let written = store.run_io(move |store| {
        if hashes.count() > 1 {
            store.backend.replace_chunk_hashes(&digest, copy, hashes.as_bytes())?;
        }
        store.suspects.clear(digest, copy)
    });
    written.await.map_err(ReadError::storage)
}

/// Call this before committing the replica. A single-chunk blob needs no hashes file.
pub(crate) async fn write_chunk_hashes(
    store: &Arc<Store>,
    digest: Digest,
    copy: ReplicaId,
    hashes: &ChunkHashes,
) -> Result<(), WriteError> {
    if hashes.count() == 1 {
        return Ok(());
    }
    let values = hashes.as_bytes().clone();
    store.admit(values.len() as u64).await?;
    Ok(store.run_io(move |store| store.backend.add_chunk_hashes(&digest, copy, &values)).await?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::disk::DIRECTORY_SYNCS;
    use crate::disk::format::format;
    use crate::store::Config;

    #[test]
    fn deletion_does_not_sync_directory() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = domain::ClusterId([7; 16]);
        let config = Config::new(directory.path().join("blobs"), cluster, directory.path().join("index"));
        format(&config.root, cluster, false).unwrap();
        let store = Store::open(&config, runtime::Tasks::new(), runtime::ThreadPool::new("test", 1)).unwrap();
        let (digest, copy) = (Digest::Sha256([1; 32]), ReplicaId([2; 16]));
        store.layout.make_prefix(&digest).unwrap();
        fs::write(store.layout.blob(&digest, copy), b"gone").unwrap();
        let before = DIRECTORY_SYNCS.get();
        delete_now(&store, &store.pins.claim_removal(digest, copy).unwrap()).unwrap();
        assert!(!store.layout.blob(&digest, copy).exists());
        assert_eq!(DIRECTORY_SYNCS.get(), before, "deletion needs no directory sync");
    }
}
