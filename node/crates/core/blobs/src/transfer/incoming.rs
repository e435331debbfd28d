//! Stages a blob from another member. Chunks arrive in order, are verified before they are written, and can be read
//! while the transfer continues.
//!
//! A resumed transfer verifies the staged data again, so it needs no progress record: data that a crash lost or tore
//! fails its chunk's hash.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use boxed::boxed;
use bytes::Bytes;
use domain::{Blake3Root, Digest};
use ring::digest::Context;
use runtime::threads::heartbeat;

use super::staged::{StagedReader, StagingFile};
use super::transfers::{StagingClaim, Transfers};
use crate::disk::{Source, WriteError, if_exists, is_bucket_unavailable, is_unreadable};
use crate::hash::{Checksums, ChunkHashes, chunk_range};
use crate::model::{CommittedBlob, ReadError, UploadError};
use crate::pins::Pin;
use crate::pipeline::PipelineStage;
use crate::replicas::{rehash, write_chunk_hashes};
use crate::store::Store;
use crate::writeback::Writeback;

/// A verified transfer into staging.
///
/// Dropping it without [`IncomingBlob::finish`] or [`IncomingBlob::discard`] keeps the staged data for the next
/// transfer of the digest.
#[derive(derive_more::Debug)]
#[debug("IncomingBlob {{ digest: {digest:?}, next: {next}, .. }}")]
pub struct IncomingBlob {
    store: Arc<Store>,
    digest: Digest,
    root: Blake3Root,
    staged: Arc<StagingFile>,
    /// The index of the next chunk.
    next: u64,
    /// Computes the digest as data arrives. `None` for a resumed transfer, which rehashes the file at the end.
    hashing: Option<PipelineStage<Context>>,
    /// Taken when the transfer ends.
    writeback: Option<Writeback>,
    /// A write or sync failed, so the staged data must be discarded.
    is_poisoned: bool,
    /// Taken only on drop.
    claim: Option<StagingClaim>,
}

/// Starts or resumes a transfer. See [`crate::Handle::receive_blob`].
pub(crate) async fn begin(
    transfers: &Arc<Transfers>,
    digest: Digest,
    size: u64,
    root: Blake3Root,
    raw_hashes: Bytes,
) -> Result<IncomingBlob, UploadError> {
    let store = &transfers.store;
    let claim = transfers.claim(&digest).ok_or(UploadError::Busy { offset: 0 })?;
    // Do all setup in one job. For a small blob, a thread handoff costs more than the I/O.
    let opened = store.run(move |store| {
        let detail = || format!("the chunk hashes of `{digest}` do not match its root");
        let hashes = ChunkHashes::from_untrusted(size, &root, raw_hashes)
            .ok_or_else(|| UploadError::Storage { detail: detail() })?;
        let path = store.layout.fetch(&digest);
        // Reuse the blob if it is in the pull cache.
        if if_exists(fs::metadata(&path))?.is_none() {
            store.pull_cache.move_out(&digest, &path)?;
        }
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let next = count_valid_chunks(&file, &hashes)?;
        let written = chunk_range(size, next).start.min(size);
        file.set_len(written)?;
        store.disk.admit(size - written)?;
        Ok::<_, UploadError>((hashes, file, next, written))
    });
    let (hashes, file, next, written) = opened.await??;
    let stage = PipelineStage::new(digest.algorithm().hasher(), &store.hash_permits, &store.threads);
    let staged = Arc::new(StagingFile::new(store, digest, file.into(), hashes, written));
    let hashing = (next == 0).then_some(stage);
    let (writeback, store) = (Some(Writeback::new(&store.threads, &staged.file)), Arc::clone(store));
    Ok(IncomingBlob { store, digest, root, staged, next, hashing, writeback, is_poisoned: false, claim: Some(claim) })
}

/// Counts the valid chunks at the start of the file. Blocks.
fn count_valid_chunks(file: &File, hashes: &ChunkHashes) -> io::Result<u64> {
    let length = file.metadata()?.len();
    let mut buffer = Vec::new();
    for index in 0..hashes.count() {
        let range = chunk_range(hashes.size(), index);
        if range.is_empty() || range.end > length {
            return Ok(index);
        }
        buffer.resize(usize::try_from(range.end - range.start).map_err(io::Error::other)?, 0);
        match Source::read_exact_at(file, &mut buffer, range.start) {
            Ok(()) if hashes.verify(index, &buffer) => {}
            Err(error) if !is_unreadable(&error) => return Err(error),
            // A corrupt or unreadable chunk is fetched again.
            _ => return Ok(index),
        }
        heartbeat();
    }
    Ok(hashes.count())
}

impl IncomingBlob {
    /// The bytes that are readable so far. Always a chunk boundary or the end of the blob.
    pub fn written(&self) -> u64 {
        self.staged.written.load(Ordering::Acquire)
    }

    /// Verifies and appends the next chunk. After an error, earlier chunks remain readable.
    ///
    /// # Errors
    ///
    /// `Corrupt` if the bytes are not the next chunk, or the blob is already complete. `Storage` if the disk failed or
    /// is full.
    #[boxed]
    pub async fn write_chunk(&mut self, bytes: Bytes) -> Result<(), ReadError> {
        let (staged, index, chunk) = (Arc::clone(&self.staged), self.next, bytes.clone());
        let length = bytes.len() as u64;
        let is_valid = self.store.run_io(move |store| {
            if let Err(failure) = store.disk.admit(length) {
                return Ok(Err(failure));
            }
            if !staged.hashes.verify(index, &chunk) {
                return Ok(Ok(false));
            }
            store.checksums.insert(&staged.hashes, index, Checksums::of(&chunk));
            let range = chunk_range(staged.hashes.size(), index);
            staged.file.write_all_at(&chunk, range.start)?;
            Ok(Ok(true))
        });
        let is_valid =
            is_valid.await.inspect_err(|_| self.is_poisoned = true).map_err(|error| storage_error(error.into()))?;
        if !is_valid.map_err(storage_error)? {
            return Err(ReadError::Corrupt {
                detail: format!("chunk {index} of `{}` does not match its hash", self.digest),
            });
        }
        if let Some(hashing) = &mut self.hashing {
            let pushed = hashing.push(move |context| {
                context.update(&bytes);
                Ok(())
            });
            if pushed.await.is_err() {
                self.hashing = None;
            }
        }
        self.next += 1;
        let end = chunk_range(self.staged.hashes.size(), index).end;
        self.staged.written.store(end, Ordering::Release);
        if let Some(writeback) = &mut self.writeback
            && let Err(error) = writeback.record_write_throttled(length).await
        {
            self.is_poisoned = true;
            return Err(storage_error(error.into()));
        }
        Ok(())
    }

    /// A reader of the staged data, which stays valid after `finish` or `discard`. It does not wait for data beyond
    /// `written`.
    pub fn reader(&self) -> StagedReader {
        StagedReader { staged: Arc::clone(&self.staged) }
    }

    /// Verifies the digest and commits the replica durably. Completes even if the caller is cancelled.
    ///
    /// # Errors
    ///
    /// `DigestMismatch` if the chunks match the root but not the digest, which means that the root is wrong; the staged
    /// data is deleted. `Length` if chunks are missing; the staged data is kept.
    #[boxed]
    pub async fn finish(self) -> Result<(CommittedBlob, Pin), UploadError> {
        let store = Arc::clone(&self.store);
        store.run_to_completion("ingest finish", self.finish_inner()).await
    }

    async fn finish_inner(mut self) -> Result<(CommittedBlob, Pin), UploadError> {
        let (size, given) = (self.staged.hashes.size(), self.written());
        if given != size || self.is_poisoned {
            return Err(UploadError::Length { expected: size, given });
        }
        // Sync while the last chunk is still being hashed.
        let store = Arc::clone(&self.store);
        let writeback = self.writeback.take().unwrap_or_else(|| Writeback::new(&store.threads, &self.staged.file));
        let (actual, synced) = tokio::join!(compute_digest(&mut self), writeback.finish(true));
        if let Err(error) = synced {
            self.remove().await;
            return Err(error.into());
        }
        let actual = actual?;
        if actual != self.digest {
            self.remove().await;
            return Err(UploadError::DigestMismatch { expected: self.digest, actual });
        }
        let digest = self.digest;
        let committed = CommittedBlob { digest, size, root: self.root, copy: runtime::random::copy_id() };
        let pin = store.pins.pin(digest, committed.copy).ok_or(UploadError::Unknown)?;
        write_chunk_hashes(&store, digest, committed.copy, &self.staged.hashes).await?;
        let moved = store.run_io(move |store| store.commit_staged(&store.layout.fetch(&digest), &committed));
        if let Err(error) = moved.await {
            // Keep the staged data through a bucket outage, so that it is not fetched again.
            if !is_bucket_unavailable(&error) {
                self.remove().await;
            }
            return Err(error.into());
        }
        Ok((committed, pin))
    }

    /// Moves the blob into the pull cache instead of committing a replica. Deletes it if it is incomplete or too large.
    /// See [`crate::Handle::read_cached`].
    #[boxed]
    pub async fn move_to_cache(mut self) {
        let (digest, hashes) = (self.digest, self.staged.hashes.clone());
        // Check for a failed sync now. It is reported only once, and the cached file may later become a replica.
        let is_synced = match self.writeback.take() {
            Some(writeback) => writeback.finish(false).await.is_ok(),
            None => false,
        };
        let is_complete = self.written() == hashes.size() && !self.is_poisoned && is_synced;
        if !is_complete || !self.store.pull_cache.can_hold(hashes.size()) {
            return self.remove().await;
        }
        let file = Arc::clone(&self.staged.file);
        let inserted = self.store.run_io(move |store| {
            if hashes.count() > 1 {
                file.write_all_at(hashes.as_bytes(), hashes.size())?;
            }
            store.pull_cache.insert(&digest, &store.layout.fetch(&digest))
        });
        if let Err(error) = inserted.await {
            tracing::warn!(code = "pull_cache_write_failed", %digest, %error, "failed to add a blob to the pull cache");
            self.remove().await;
        }
    }

    /// Aborts the transfer and deletes the staged data.
    #[boxed]
    pub async fn discard(self) {
        self.remove().await;
    }

    async fn remove(&self) {
        let digest = self.digest;
        let removed = self.store.run_io(move |store| if_exists(fs::remove_file(store.layout.fetch(&digest))));
        if let Err(error) = removed.await {
            tracing::warn!(
                code = "transfer_staging_removal_failed",
                %digest,
                %error,
                "failed to remove a transfer's staging file"
            );
        }
    }
}

impl Drop for IncomingBlob {
    fn drop(&mut self) {
        if self.is_poisoned {
            // Hold the claim until the file is deleted, so that no transfer resumes from a failed write. If the
            // deletion fails, the next transfer still verifies the data.
            let (store, digest, claim) = (Arc::clone(&self.store), self.digest, self.claim.take());
            drop(self.store.threads.start(move || {
                let _claim = claim;
                let _best_effort = fs::remove_file(store.layout.fetch(&digest));
            }));
        }
    }
}

async fn compute_digest(incoming: &mut IncomingBlob) -> Result<Digest, UploadError> {
    let algorithm = incoming.digest.algorithm();
    if let Some(stage) = incoming.hashing.take()
        && let (Some(context), Ok(())) = stage.finish().await
    {
        return Ok(algorithm.finish(context));
    }
    let staged = Arc::clone(&incoming.staged);
    let file: Arc<dyn Source> = staged.file.clone();
    Ok(rehash(&incoming.store, &file, staged.hashes.size(), algorithm).await?.0)
}

fn storage_error(failure: WriteError) -> ReadError {
    match failure {
        WriteError::Full { .. } => ReadError::storage(UploadError::from(failure)),
        WriteError::Failed(error) => ReadError::storage(error),
    }
}

#[cfg(test)]
mod tests {
    use runtime::{Tasks, ThreadPool};

    use super::*;
    use crate::disk::Reserve;
    use crate::disk::format::format;
    use crate::store::Config;

    #[tokio::test]
    async fn failed_staging_is_deleted_in_background_before_resume() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = domain::ClusterId([7; 16]);
        let mut config = Config::new(directory.path().join("blobs"), cluster, directory.path().join("index"));
        config.reserve = Reserve::Bytes(0);
        format(&config.root, cluster, false).unwrap();
        let threads = ThreadPool::new("test", 1);
        let store = Arc::new(Store::open(&config, Tasks::new(), threads.clone()).unwrap());
        let transfers = Arc::new(Transfers::new(&store));
        let (digest, root) = (Digest::Sha256([1; 32]), Blake3Root(*blake3::hash(b"some").as_bytes()));
        let result = begin(&transfers, digest, 4, root, Bytes::copy_from_slice(root.as_bytes())).await;
        let mut incoming = result.unwrap();
        incoming.is_poisoned = true;
        let staging = store.layout.fetch(&digest);
        let (release, held) = std::sync::mpsc::channel::<()>();
        let hanging = threads.start(move || held.recv().is_err());
        drop(incoming);
        assert!(staging.exists(), "drop does not wait for the hung disk");
        assert!(transfers.claim(&digest).is_none());
        drop(release);
        assert!(hanging.await.unwrap());
        threads.start(|| ()).await.unwrap();
        assert!(!staging.exists());
        assert!(transfers.claim(&digest).is_some());
    }
}
