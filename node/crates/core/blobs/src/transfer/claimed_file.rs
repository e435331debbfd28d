//! A staging file that one transfer owns, and its commit as a replica.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use domain::Digest;

use super::transfers::{StagingClaim, Transfers};
use crate::disk::{WriteError, if_exists, is_bucket_unavailable};
use crate::model::{CommittedBlob, UploadError};
use crate::pins::Pin;
use crate::replicas::write_chunk_hashes;
use crate::staging::{Progress, journal};

/// Running jobs share it. When the last owner is gone, the file is deleted unless it is kept.
pub(super) struct ClaimedFile {
    pub(super) transfers: Arc<Transfers>,
    pub(super) path: PathBuf,
    /// Taken only on drop.
    claim: Option<StagingClaim>,
    is_kept: AtomicBool,
}

impl AsRef<Path> for ClaimedFile {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

impl Drop for ClaimedFile {
    fn drop(&mut self) {
        if let Some(claim) = self.claim.take().filter(|_| !*self.is_kept.get_mut()) {
            drop(self.transfers.store.threads.start(move || {
                let claim = claim;
                journal::remove_with_data(&claim.path)
            }));
        }
    }
}

impl ClaimedFile {
    /// Opens or creates the file, which is kept. Blocks.
    pub(super) fn open(transfers: Arc<Transfers>, claim: StagingClaim) -> io::Result<(Arc<Self>, File)> {
        let path = claim.path.clone();
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path)?;
        Ok((Arc::new(ClaimedFile { transfers, path, claim: Some(claim), is_kept: AtomicBool::new(true) }), file))
    }

    pub(super) fn set_kept(&self, is_kept: bool) {
        self.is_kept.store(is_kept, Ordering::Relaxed);
    }

    /// A file whose write or sync has failed is not kept, because the kernel reports that only once.
    pub(super) fn check<T>(&self, result: Result<T, WriteError>) -> Result<T, UploadError> {
        match &result {
            Ok(_) => {}
            // This comes from the check before a write. The file system reports no figures.
            Err(WriteError::Full { free, reserve }) if *free > 0 || *reserve > 0 => {}
            Err(WriteError::Failed(error)) if is_bucket_unavailable(error) => {}
            Err(_) => self.set_kept(false),
        }
        Ok(result?)
    }

    /// Deletes the file before it returns.
    pub(super) async fn remove(self: &Arc<Self>) {
        let file = Arc::clone(self);
        let removed = self.transfers.store.run_io(move |_| journal::remove_with_data(&file.path)).await;
        self.set_kept(removed.is_ok());
        if let Err(error) = removed {
            tracing::warn!(
                code = "transfer_staging_removal_failed",
                path = %self.path.display(),
                %error,
                "failed to remove a transfer's staging file"
            );
        }
    }

    /// Deletes the bytes unless they have the expected digest.
    pub(super) async fn verify(
        self: &Arc<Self>,
        progress: Progress,
        expected: Digest,
    ) -> Result<(Progress, CommittedBlob), UploadError> {
        let hashed = progress.digest(&self.transfers.store, &self.path, expected.algorithm()).await;
        let (progress, actual) = self.check(hashed.map_err(WriteError::from))?;
        if actual != expected {
            progress.abort();
            self.remove().await;
            return Err(UploadError::DigestMismatch { expected, actual });
        }
        let blob = CommittedBlob {
            digest: actual,
            size: progress.length(),
            root: progress.chunks.finish().0,
            copy: progress.copy_id(),
        };
        Ok((progress, blob))
    }

    /// Commits verified and synced bytes. They stay through a bucket outage, so that they are not fetched again.
    pub(super) async fn commit(self: &Arc<Self>, progress: Progress, blob: CommittedBlob) -> Result<Pin, UploadError> {
        let store = &self.transfers.store;
        let pin = store.pins.pin(blob.digest, blob.copy).ok_or(UploadError::Unknown)?;
        write_chunk_hashes(store, blob.digest, blob.copy, &progress.chunks.finish().1).await?;
        let file = Arc::clone(self);
        let committed = store.run_io(move |store| progress.commit(store, &file.path, &blob)).await;
        self.check(committed.map_err(WriteError::from)).map(|()| pin)
    }

    /// Hands the bytes to the next fetch of `digest`, unless one is running or has already staged more.
    pub(super) async fn keep_for(self: Arc<Self>, progress: Progress, digest: Digest) -> Result<(), UploadError> {
        self.set_kept(false);
        let Some(target) = self.transfers.claim(&digest) else { return Ok(()) };
        let store = Arc::clone(&self.transfers.store);
        let renamed = store.run_io(move |_| {
            if if_exists(std::fs::metadata(&target.path))?.is_none_or(|staged| staged.len() <= progress.length()) {
                self.transfers.unpark(&target).into_iter().for_each(Progress::abort);
                journal::rename_with_data(&self.path, &target.path)?;
                self.transfers.park(&target, progress);
            }
            Ok(())
        });
        Ok(renamed.await?)
    }
}
