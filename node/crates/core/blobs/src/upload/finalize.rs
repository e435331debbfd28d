//! Finalizes an upload: verifies its digest, and commits the staged file as a replica.
//!
//! The writes are ordered: data, chunk hashes, the session record that names the replica, the rename, and the directory
//! sync. A crash before the record leaves the session open. After the record, the next use of the session repeats the
//! rename. Data in the final request is first acknowledged by that record, so an earlier failure rolls it back.
//!
//! On a disk, a blob that arrives entirely in the final request needs no record, because the session has no
//! acknowledged data. After a crash the session is empty, and a staging file or replica that remains is an orphan. A
//! bucket needs the record, because it protects the parts of an interrupted commit from cleanup.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use domain::Digest;
use tokio::sync::OwnedSemaphorePermit;

use super::append::{self, AppendRequest};
use super::batch::Batch;
use super::table::SessionGuard;
use super::uploads::Uploads;
use super::{sessions, small};
use crate::buffers::BLOCK_BYTES;
use crate::model::{BodyFault, CommittedBlob, SessionKey, TenantId, UploadError};
use crate::pins::Pin;
use crate::replicas::write_chunk_hashes;
use crate::staging::Progress;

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
    *guard.session.algorithm.lock() = expected.algorithm();
    let Some(progress) = sessions::reopen(uploads, &mut guard, None).await?.map(|(_, progress)| progress) else {
        sessions::delete(uploads, guard).await;
        return Err(UploadError::Unknown);
    };
    let verification = prepare_replica(uploads, key, guard.session.tenant, progress, expected).await?;
    commit(uploads, guard, verification, expected).await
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
    let may_be_small = guard.session.announced_bytes.load(Ordering::Relaxed) <= BLOCK_BYTES as u64;
    *guard.session.algorithm.lock() = expected.algorithm();
    let state = guard.state()?;
    if let Some(committed) = state.record.committed {
        return handle_retry(uploads, guard, committed, expected).await;
    }
    if state.empty_slot.is_some() && may_be_small {
        append::check_offset(state, request.offset)?;
        if let Some(batch) = small::try_buffer(uploads, tenant, &mut request).await {
            drop(request);
            return small::complete(uploads, guard, batch, expected).await;
        }
    }
    let received = append::receive(uploads, guard, request, true).await?;
    match prepare_replica(uploads, key, tenant, received.progress, expected).await {
        Ok(verification) => commit(uploads, received.guard, verification, expected).await,
        Err(error) => Err(append::roll_back(uploads, received.guard, error).await),
    }
}

enum Verification {
    /// The permit covers all steps of the commit, so that the upload queues only once.
    Match(CommittedBlob, Box<Progress>, Pin, Option<OwnedSemaphorePermit>),
    /// The data has this digest instead of the expected one.
    Mismatch(Digest),
}

/// Verifies the staged data, pins a new replica, and writes its chunk hashes. A failure leaves the session unchanged.
async fn prepare_replica(
    uploads: &Arc<Uploads>,
    key: SessionKey,
    tenant: TenantId,
    progress: Progress,
    expected: Digest,
) -> Result<Verification, UploadError> {
    let (progress, actual) =
        progress.digest(&uploads.store, &uploads.store.layout.upload(key), expected.algorithm()).await?;
    if actual != expected {
        progress.abort();
        return Ok(Verification::Mismatch(actual));
    }
    let permit = uploads.jobs.commits.acquire(tenant).await;
    let (root, hashes) = progress.chunks.finish();
    let committed = CommittedBlob { digest: actual, size: progress.length(), root, copy: progress.copy_id() };
    let pin = uploads.store.pins.pin(committed.digest, committed.copy).ok_or(UploadError::Unknown)?;
    write_chunk_hashes(&uploads.store, committed.digest, committed.copy, &hashes).await?;
    Ok(Verification::Match(committed, Box::new(progress), pin, permit))
}

/// Records and commits the replica, or deletes the session after a digest mismatch.
async fn commit(
    uploads: &Arc<Uploads>,
    mut guard: SessionGuard,
    verification: Verification,
    expected: Digest,
) -> Result<(CommittedBlob, Pin), UploadError> {
    let (committed, progress, pin, _permit) = match verification {
        Verification::Match(committed, progress, pin, permit) => (committed, progress, pin, permit),
        Verification::Mismatch(actual) => {
            sessions::delete(uploads, guard).await;
            return Err(UploadError::DigestMismatch { expected, actual });
        }
    };
    let (key, state) = (guard.session.key, guard.state()?);
    let record = state.record.committing(committed, uploads.now_ms());

    let needs_record = state.empty_slot.is_none() || uploads.store.bucket.is_some();
    if needs_record {
        if let Err(error) = sessions::update_record(uploads, key, state, record.clone()).await {
            return Err(sessions::handle_io_error(uploads, guard, error).await);
        }
        // From here on, a retry of the final request completes any remaining steps.
        guard.publish();
    }
    let moved = uploads.store.run_io(move |store| progress.commit(store, &store.layout.upload(key), &committed));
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
    use domain::{Algorithm, ClusterId, RepositoryName};
    use futures_util::{StreamExt as _, stream};
    use runtime::{Tasks, ThreadPool};

    use super::*;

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
