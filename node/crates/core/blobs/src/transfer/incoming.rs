//! Stages a blob from another member. Chunks arrive in order, are verified before they are written, and can be read
//! while the transfer continues.
//!
//! A resumed transfer compares the hashes of the staged data with those of the blob, and continues at the first
//! difference.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use boxed::boxed;
use bytes::Bytes;
use domain::{Blake3Root, Digest};

use super::claimed_file::ClaimedFile;
use super::staged::{StagedReader, StagingFile};
use super::transfers::Transfers;
use crate::disk::{Source, WriteError};
use crate::hash::{Checksums, ChunkHashes};
use crate::model::{CommittedBlob, ReadError, UploadError};
use crate::pins::Pin;
use crate::staging::journal::{self, CHECKPOINT_BYTES};
use crate::staging::window::WINDOW_BYTES_MIN;
use crate::staging::{Progress, Purpose, StagingWriter};
use crate::store::Store;

const CHUNK_BYTES: u64 = domain::limits::HASH_CHUNK_BYTES as u64;

/// A verified transfer into staging.
///
/// Dropping it without [`IncomingBlob::finish`] or [`IncomingBlob::discard`] keeps the staged data for the next
/// transfer of the digest.
#[derive(derive_more::Debug)]
#[debug("IncomingBlob {{ digest: {digest:?}, .. }}")]
pub struct IncomingBlob {
    digest: Digest,
    file: Arc<ClaimedFile>,
    staged: Arc<StagingFile>,
    /// It may be ahead of the verified bytes, by less than a chunk.
    writer: Box<StagingWriter>,
    /// A write has failed, so the writer must not be used again.
    is_poisoned: bool,
    /// See [`Transfers::reserve`].
    reservation: Option<Arc<AtomicU64>>,
}

/// Starts or resumes a transfer. See [`crate::Handle::receive_blob`].
pub(crate) async fn begin(
    transfers: &Arc<Transfers>,
    digest: Digest,
    size: u64,
    root: Blake3Root,
    raw_hashes: Bytes,
    purpose: Purpose,
) -> Result<IncomingBlob, UploadError> {
    let store = &transfers.store;
    let claim = transfers.claim(&digest).ok_or(UploadError::Busy { offset: 0 })?;
    let owner = Arc::clone(transfers);
    let is_whole = store.bucket.is_none() || matches!(purpose, Purpose::Cache);
    // Do all setup in one job. For a small blob, a thread handoff costs more than the I/O.
    let opened = store.run(move |store| {
        let detail = || format!("the chunk hashes of `{digest}` do not match its root");
        let hashes = ChunkHashes::from_untrusted(size, &root, raw_hashes)
            .ok_or_else(|| UploadError::Storage { detail: detail() })?;
        if !claim.path.try_exists()? {
            journal::remove(&claim.path)?;
            if !store.pull_cache.move_out(&digest, &claim.path)? && size > CHECKPOINT_BYTES {
                owner.adopt_stream(&claim, &hashes)?;
            }
        }
        let parked = owner.unpark(&claim);
        let (claimed, file) = ClaimedFile::open(owner, claim)?;
        let progress = resume(store, &claimed.path, &file, parked, digest, &hashes)?;
        let missing = size - progress.length();
        store.disk.admit(if is_whole { missing } else { missing.min(WINDOW_BYTES_MIN) })?;
        let reservation =
            (is_whole && missing > CHUNK_BYTES).then(|| claimed.transfers.reserve(missing)).transpose()?;
        Ok::<_, UploadError>((hashes, claimed, file, progress, reservation))
    });
    let (hashes, claimed, file, progress, reservation) = opened.await??;
    let written = progress.chunks.matching_bytes(&hashes);
    let writer = Box::new(StagingWriter::new(store, claimed.clone(), file.into(), progress, purpose, Some(size)));
    let staged = Arc::new(StagingFile::new(store, digest, &writer, hashes, written));
    Ok(IncomingBlob { digest, file: claimed, staged, writer, is_poisoned: false, reservation })
}

/// Cuts the file at its first chunk that differs from the blob's. Blocks.
fn resume(
    store: &Store,
    path: &Path,
    file: &File,
    parked: Option<Progress>,
    digest: Digest,
    hashes: &ChunkHashes,
) -> io::Result<Progress> {
    let restore = |length| Progress::restore_or_reset(store, path, file, length, digest.algorithm());
    let whole_chunks =
        |length: u64| if length >= hashes.size() { hashes.size() } else { length - length % CHUNK_BYTES };
    let length = file.metadata()?.len();
    let mut progress = match parked.filter(|parked| parked.length() == length && length <= hashes.size()) {
        Some(parked) => parked,
        None => restore(whole_chunks(length))?,
    };
    loop {
        let matching = progress.chunks.matching_bytes(hashes);
        if matching == whole_chunks(progress.length()) {
            return Ok(progress);
        }
        drop(progress);
        progress = restore(matching)?;
    }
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
        if self.is_poisoned {
            return Err(ReadError::storage("an earlier write has failed"));
        }
        let start = self.written();
        let index = start.div_ceil(CHUNK_BYTES);
        let unverified = start..self.writer.length();
        let staged = Arc::clone(&self.staged);
        let hash = staged.hashes.get(index).copied().filter(|_| unverified.is_empty() && staged.hashes.count() > 1);
        let rest = self.file.transfers.store.run_io(move |store| {
            if !staged.hashes.verify(index, &bytes) {
                return Ok(None);
            }
            store.checksums.insert(&staged.hashes, index, Checksums::of(&bytes));
            let present = staged.file.read_range(&unverified)?;
            let differs = || io::Error::other("the bytes that arrived during the upload are not those of the blob");
            bytes.starts_with(&present).then(|| Some(bytes.slice(present.len()..))).ok_or_else(differs)
        });
        let rest = self.file.check(rest.await.map_err(WriteError::from)).map_err(ReadError::storage)?;
        let detail = || format!("chunk {index} of `{}` does not match its hash", self.digest);
        let rest = rest.ok_or_else(|| ReadError::Corrupt { detail: detail() })?;
        self.is_poisoned = true;
        let written = async {
            self.writer.write(Arc::new([rest]), hash, |_| ()).await?;
            self.writer.flush().await
        };
        self.file.check(written.await).map_err(ReadError::storage)?;
        self.is_poisoned = false;
        self.staged.written.store(self.writer.length(), Ordering::Release);
        if let Some(reservation) = &self.reservation {
            reservation.store(self.staged.hashes.size() - self.writer.length(), Ordering::Relaxed);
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
        let store = Arc::clone(&self.file.transfers.store);
        store.run_to_completion("ingest finish", self.finish_inner()).await
    }

    async fn finish_inner(self) -> Result<(CommittedBlob, Pin), UploadError> {
        let (size, given) = (self.staged.hashes.size(), self.written());
        if given != size || self.is_poisoned {
            return Err(UploadError::Length { expected: size, given });
        }
        let progress = self.file.check(self.writer.finish(true).await)?;
        let (progress, blob) = self.file.verify(progress, self.digest).await?;
        Ok((blob, self.file.commit(progress, blob).await?))
    }

    /// Moves the blob into the pull cache instead of committing a replica. Deletes it if it is incomplete or too large.
    /// See [`crate::Handle::read_cached`].
    #[boxed]
    pub async fn move_to_cache(self) {
        let (digest, hashes) = (self.digest, self.staged.hashes.clone());
        // Check for a failed sync now. It is reported only once, and the cached file may later become a replica.
        let is_complete = self.written() == hashes.size() && !self.is_poisoned;
        let is_synced = self.writer.finish(false).await.map(Progress::abort).is_ok();
        let is_whole = self.staged.window.start() == 0;
        if !is_complete || !is_synced || !is_whole || !self.file.transfers.store.pull_cache.can_hold(hashes.size()) {
            return self.file.remove().await;
        }
        let file = Arc::clone(&self.staged.file);
        let inserted = self.file.transfers.store.run_io(move |store| {
            journal::remove(&store.layout.fetch(&digest))?;
            if hashes.count() > 1 {
                file.write_all_at(hashes.as_bytes(), hashes.size())?;
            }
            store.pull_cache.insert(&digest, &store.layout.fetch(&digest))
        });
        if let Err(error) = inserted.await {
            tracing::warn!(code = "pull_cache_write_failed", %digest, %error, "failed to add a blob to the pull cache");
            self.file.remove().await;
        }
    }

    /// Aborts the transfer and deletes the staged data.
    #[boxed]
    pub async fn discard(self) {
        drop(self.writer.finish(false).await.map(Progress::abort));
        self.file.remove().await;
    }
}

#[cfg(test)]
mod tests {
    use runtime::{Tasks, ThreadPool};

    use super::*;
    use crate::disk::Reserve;
    use crate::disk::format::format;
    use crate::store::Config;

    fn open_store(directory: &Path, threads: &ThreadPool) -> Arc<Store> {
        let cluster = domain::ClusterId([7; 16]);
        let mut config = Config::new(directory.join("blobs"), cluster, directory.join("index"));
        config.reserve = Reserve::Bytes(0);
        format(&config.root, cluster, false).unwrap();
        Arc::new(Store::open(&config, Tasks::new(), threads.clone()).unwrap())
    }

    #[tokio::test]
    async fn fetch_is_refused_while_another_needs_the_space() {
        let directory = tempfile::tempdir().unwrap();
        let store = open_store(directory.path(), &ThreadPool::new("test", 1));
        let transfers = Transfers::new(&store);
        let bytes = store.disk.headroom() / 3 * 2;
        let first = transfers.reserve(bytes).unwrap();
        assert!(matches!(transfers.reserve(bytes), Err(WriteError::Full { .. })));
        drop(first);
        assert!(transfers.reserve(bytes).is_ok());
    }

    #[tokio::test]
    async fn failed_staging_is_deleted_in_background_before_resume() {
        let directory = tempfile::tempdir().unwrap();
        let threads = ThreadPool::new("test", 1);
        let store = open_store(directory.path(), &threads);
        let transfers = Arc::new(Transfers::new(&store));
        let (digest, root) = (Digest::Sha256([1; 32]), Blake3Root(*blake3::hash(b"some").as_bytes()));
        let result =
            begin(&transfers, digest, 4, root, Bytes::copy_from_slice(root.as_bytes()), Purpose::Transfer).await;
        let incoming = result.unwrap();
        incoming.file.check::<()>(Err(io::Error::other("sync failed").into())).unwrap_err();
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
