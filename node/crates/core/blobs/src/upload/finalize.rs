//! Finalizes an upload: verifies its digest, and commits the staged file as a replica.
//!
//! The writes are ordered: data, chunk hashes, the session record that names the replica, the rename, and the directory
//! sync. A crash before the record leaves the session open. After the record, the next use of the session repeats the
//! rename. Data in the final request is first acknowledged by that record, so an earlier failure rolls it back.
//!
//! On a disk, a blob that arrives entirely in the final request needs no record, because the session has no
//! acknowledged data. After a crash the session is empty, and a staging file or replica that remains is an orphan. A
//! bucket needs the record, because it protects the parts of an interrupted commit from cleanup.

use std::fs::File;
use std::sync::Arc;

use domain::{Algorithm, Digest, ReplicaId};
use tokio::sync::OwnedSemaphorePermit;

use super::append::{self, AppendRequest};
use super::batch::Batch;
use super::table::SessionGuard;
use super::uploads::Uploads;
use super::{sessions, small};
use crate::disk::{OpenFile, Source};
use crate::hash::HashState;
use crate::model::{BodyFault, CommittedBlob, SessionKey, TenantId, UploadError};
use crate::pins::Pin;
use crate::replicas::{rehash, write_chunk_hashes};

/// See [`crate::Handle::complete`].
pub(crate) async fn complete(
    uploads: &Arc<Uploads>,
    key: SessionKey,
    expected: Digest,
) -> Result<(CommittedBlob, Pin), UploadError> {
    let mut guard = sessions::acquire(uploads, key).await?;
    let state = guard.state()?;
    if let Some(committed) = state.record.committed {
        return handle_retry(uploads, guard, committed, expected).await;
    }
    if state.empty_slot.is_some() {
        return small::complete(uploads, guard, Batch::default(), expected).await;
    }
    let size = state.record.offset;
    if sessions::reopen(uploads, &mut guard, None).await?.is_none() {
        sessions::delete(uploads, guard).await;
        return Err(UploadError::Unknown);
    }
    let tenant = guard.session.tenant;
    let state = guard.state()?;
    let verification = prepare_replica(uploads, key, tenant, size, state.hash.as_ref(), (state.copy, expected)).await;
    commit(uploads, guard, verification?, expected).await
}

/// See [`crate::Handle::append_and_complete`].
pub(crate) async fn append_and_complete<E: BodyFault>(
    uploads: &Arc<Uploads>,
    key: SessionKey,
    mut request: AppendRequest<E>,
    expected: Digest,
) -> Result<(CommittedBlob, Pin), UploadError> {
    let mut guard = sessions::acquire(uploads, key).await?;
    let tenant = guard.session.tenant;
    let state = guard.state()?;
    if let Some(committed) = state.record.committed {
        return handle_retry(uploads, guard, committed, expected).await;
    }
    if state.empty_slot.is_some() {
        append::check_offset(state, request.offset)?;
        if let Some(batch) = small::try_buffer(uploads, tenant, &mut request).await {
            drop(request);
            return small::complete(uploads, guard, batch, expected).await;
        }
    }
    let mut received = append::receive(uploads, guard, request).await?;
    let state = received.guard.state()?;
    let (size, copy) = (state.record.offset + received.bytes, state.copy);
    match prepare_replica(uploads, key, tenant, size, received.hash.as_ref(), (copy, expected)).await {
        Ok(verification) => commit(uploads, received.guard, verification, expected).await,
        Err(error) => Err(received.roll_back(uploads, error).await),
    }
}

enum Verification {
    /// The permit covers all steps of the commit, so that the upload queues only once.
    Match(CommittedBlob, Pin, Option<OwnedSemaphorePermit>),
    /// The data has this digest instead of the expected one.
    Mismatch(Digest),
}

/// Verifies the staged data, pins a new replica, and writes its chunk hashes. A failure leaves the session unchanged.
async fn prepare_replica(
    uploads: &Arc<Uploads>,
    key: SessionKey,
    tenant: TenantId,
    size: u64,
    hash: Option<&HashState>,
    (ahead_copy, expected): (ReplicaId, Digest),
) -> Result<Verification, UploadError> {
    let algorithm = expected.algorithm();
    let running = hash.filter(|hash| algorithm == Algorithm::Sha256 && hash.chunks.size() == size);
    let (actual, (root, hashes)) = match running {
        Some(running) => (algorithm.finish(running.sha256.clone()), running.chunks.finish()),
        None => {
            let file = uploads.store.run_io(move |store| File::open(store.layout.upload(key))).await?;
            let file: Arc<dyn Source> = Arc::new(OpenFile::from(file));
            let (digest, chunks) = rehash(&uploads.store, &file, size, algorithm).await?;
            (digest, chunks.finish())
        }
    };
    if actual != expected {
        return Ok(Verification::Mismatch(actual));
    }
    let permit = uploads.jobs.commits.acquire(tenant).await;
    // Each attempt gets a new copy id, unless parts were already uploaded under one.
    let copy = if uploads.store.backend.is_uploading(ahead_copy) { ahead_copy } else { runtime::random::copy_id() };
    let committed = CommittedBlob { digest: actual, size, root, copy };
    let pin = uploads.store.pins.pin(committed.digest, committed.copy).ok_or(UploadError::Unknown)?;
    write_chunk_hashes(&uploads.store, committed.digest, committed.copy, &hashes).await?;
    Ok(Verification::Match(committed, pin, permit))
}

/// Records and commits the replica, or deletes the session after a digest mismatch.
async fn commit(
    uploads: &Arc<Uploads>,
    mut guard: SessionGuard,
    verification: Verification,
    expected: Digest,
) -> Result<(CommittedBlob, Pin), UploadError> {
    let (committed, pin, _permit) = match verification {
        Verification::Match(committed, pin, permit) => (committed, pin, permit),
        Verification::Mismatch(actual) => {
            sessions::delete(uploads, guard).await;
            return Err(UploadError::DigestMismatch { expected, actual });
        }
    };
    let (key, state) = (guard.session.key, guard.state()?);
    let record = state.record.committing(committed, uploads.now_ms());
    state.hash = None;
    let needs_record = state.empty_slot.is_none() || uploads.store.bucket.is_some();
    if needs_record {
        if let Err(error) = sessions::update_record(uploads, key, state, record.clone()).await {
            return Err(sessions::handle_io_error(uploads, guard, error).await);
        }
        // From here on, a retry of the final request completes any remaining steps.
        guard.publish();
    }
    let moved = uploads.store.run_io(move |store| store.commit_staged(&store.layout.upload(key), &committed));
    if let Err(error) = moved.await {
        return Err(sessions::handle_io_error(uploads, guard, error).await);
    }
    if !needs_record {
        let state = guard.state()?;
        state.record = record;
        state.has_files = false;
        guard.publish();
    }
    Ok((committed, pin))
}

/// Handles a retry on a finalized session, and returns the same replica.
async fn handle_retry(
    uploads: &Arc<Uploads>,
    guard: SessionGuard,
    committed: CommittedBlob,
    expected: Digest,
) -> Result<(CommittedBlob, Pin), UploadError> {
    if committed.digest != expected {
        return Err(UploadError::DigestMismatch { expected, actual: committed.digest });
    }
    let pin = uploads.store.pins.pin(committed.digest, committed.copy);
    let key = guard.session.key;
    let _permit = uploads.jobs.commits.acquire(guard.session.tenant).await;
    let is_committed = uploads.store.run_io(move |store| sessions::ensure_committed(store, key, &committed));
    match pin {
        Some(pin) if is_committed.await? => Ok((committed, pin)),
        // The replica was garbage collected meanwhile, so the client must upload it again.
        _ => {
            sessions::delete(uploads, guard).await;
            Err(UploadError::Unknown)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::time::Duration;

    use bytes::Bytes;
    use domain::{ClusterId, RepositoryName};
    use futures_util::{StreamExt as _, stream};
    use runtime::{Tasks, ThreadPool};

    use super::*;
    use crate::buffers::BLOCK_BYTES;
    use crate::disk::Reserve;
    use crate::disk::format::format;
    use crate::store::{Config, Store};

    fn is_open(path: &Path) -> bool {
        let mut targets = fs::read_dir("/proc/self/fd").unwrap().filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
        targets.any(|target| target == path)
    }

    #[tokio::test]
    async fn upload_holds_no_descriptor_while_it_waits_for_its_commit() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let cluster = ClusterId([7; 16]);
        let mut config = Config::new(root.join("blobs"), cluster, root.join("index"));
        config.reserve = Reserve::Bytes(0);
        format(&config.root, cluster, false).unwrap();
        let store = Arc::new(Store::open(&config, Tasks::new(), ThreadPool::new("test", 8)).unwrap());
        let uploads = Arc::new(Uploads::open(&store, &config).unwrap());
        let repository = RepositoryName::parse("a").unwrap();
        let key = sessions::create(&uploads, SessionKey([1; 16]), repository, None, Default::default()).await.unwrap();
        let bytes = Bytes::from(vec![1; 2 * BLOCK_BYTES]);
        let mut hasher = Algorithm::Sha256.hasher();
        hasher.update(&bytes);
        let request = AppendRequest::new(None, None, stream::iter([Ok::<_, String>(bytes)]).boxed());
        let permits = uploads.jobs.commits.permits.forget_permits(usize::MAX);
        let release_once_closed = async {
            let path = store.layout.upload(key);
            while !path.exists() || is_open(&path) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            uploads.jobs.commits.permits.add_permits(permits);
        };
        let completing = append_and_complete(&uploads, key, request, Algorithm::Sha256.finish(hasher));
        let both = async { tokio::join!(completing, release_once_closed).0 };
        let completed = tokio::time::timeout(Duration::from_secs(30), both).await;
        assert!(completed.expect("the staging file is closed").is_ok());
    }
}
