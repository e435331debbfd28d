//! Receives blobs from other members and registries, and resumes interrupted transfers.

use std::sync::Arc;

use boxed::boxed;
use bytes::Bytes;
use domain::{Algorithm, Blake3Root, ByteRange, Digest};

use super::Handle;
use crate::bucket::Bucket;
use crate::model::{DownloadKey, PartialDownload, ReadError, SessionKey, UploadError};
use crate::staging::window::window_bytes;
use crate::staging::{Purpose, journal};
use crate::transfer::{self, IncomingBlob, Resume, Spool, SpoolReader, StagedReplica};

impl Handle {
    /// How far a reader may be behind a blob that is arriving. Unlimited without a bucket.
    pub fn window_bytes(&self) -> u64 {
        window_bytes(&self.0.store)
    }

    /// The bytes that this process has sent to its bucket as parts.
    pub fn stored_part_bytes(&self) -> u64 {
        self.0.store.bucket.as_ref().map_or(0, Bucket::stored_part_bytes)
    }

    /// Whether a blob that will not become a replica may pass through the local disk whole.
    pub fn should_stage_for_cache(&self, size: u64) -> bool {
        let store = &self.0.store;
        size <= self.window_bytes() || store.pull_cache.can_hold(size) && size <= store.disk.headroom() / 2
    }

    /// Reads the start of a written range, as [`Handle::read_for_client`] would, and checks that the disk returns what
    /// was written.
    #[boxed]
    pub async fn read_spool(&self, reader: &SpoolReader, range: ByteRange) -> Result<Bytes, ReadError> {
        reader.read_piece(&self.0.client_reads.context, range).await
    }

    /// Whether [`Handle::receive_blob`] would find bytes of this blob to resume from.
    #[boxed]
    pub async fn has_partial_transfer(&self, digest: Digest) -> bool {
        let length = self.0.store.run_io(move |store| Ok(std::fs::metadata(store.layout.fetch(&digest))?.len()));
        length.await.is_ok_and(|length| length > 0)
    }

    /// Starts a verified transfer into staging, after checking `chunk_hashes` (32 bytes each) against `root`. Resumes
    /// an interrupted transfer of the same digest if its staged data remains.
    #[boxed]
    pub async fn receive_blob(
        &self,
        digest: Digest,
        size: u64,
        root: Blake3Root,
        chunk_hashes: Bytes,
    ) -> Result<IncomingBlob, UploadError> {
        transfer::begin(&self.0.transfers, digest, size, root, chunk_hashes, Purpose::Transfer).await
    }

    /// Like [`Handle::receive_blob`], but sends nothing to the bucket.
    #[boxed]
    pub async fn receive_for_cache(
        &self,
        digest: Digest,
        size: u64,
        root: Blake3Root,
        chunk_hashes: Bytes,
    ) -> Result<IncomingBlob, UploadError> {
        transfer::begin(&self.0.transfers, digest, size, root, chunk_hashes, Purpose::Cache).await
    }

    /// Opens the file for an upload that is running in another member. It continues at its last checkpoint, but not
    /// beyond `resume_max`.
    #[boxed]
    pub async fn stage_replica(
        &self,
        session: SessionKey,
        algorithm: Algorithm,
        resume_max: u64,
    ) -> Result<StagedReplica, UploadError> {
        let path = self.0.store.layout.stream(session);
        StagedReplica::open(&self.0.transfers, path, Resume::FromCheckpoint(resume_max), algorithm, Purpose::Replica)
            .await
    }

    /// Creates a file for a blob from another registry, if `size` bytes fit.
    #[boxed]
    pub async fn spool(&self, digest: Digest, size: u64) -> Result<Spool, UploadError> {
        let path = self.0.store.layout.replica(runtime::random::copy_id());
        let opened = Spool::open(&self.0.transfers, path, Resume::Never, digest).await;
        let mut spool = opened.map_err(|error| self.with_space_details(error))?;
        spool.admit(size).await?;
        Ok(spool)
    }

    /// A spool that continues at the last checkpoint of an interrupted download from the same source.
    #[boxed]
    pub async fn source_spool(&self, source: &str, key: DownloadKey) -> Result<Spool, UploadError> {
        let path = self.0.store.layout.cache_stream(source, &key);
        let opened = Spool::open(&self.0.transfers, path, Resume::FromCheckpoint(u64::MAX), key.digest).await;
        opened.map_err(|error| self.with_space_details(error))
    }

    /// Whether [`Handle::source_spool`] has a checkpoint.
    #[boxed]
    pub async fn has_source_spool(&self, source: &str, key: DownloadKey) -> bool {
        let path = self.0.store.layout.cache_stream(source, &key);
        self.0.store.run(move |_| journal::exists(&path)).await.unwrap_or(false)
    }

    /// Like [`Handle::spool`], but the bytes stay if the spool is dropped or the node stops. It continues after the
    /// bytes that an earlier call has left, and always lacks at least the last one. Waits while another spool has them.
    #[boxed]
    pub async fn resume_spool(&self, key: DownloadKey, size: u64) -> Result<Spool, UploadError> {
        let resume = Resume::FromAnyByte(size.saturating_sub(1));
        Spool::open(&self.0.transfers, self.0.store.layout.download(&key), resume, key.digest)
            .await
            .map_err(|error| self.with_space_details(error))
    }

    /// What [`Handle::resume_spool`] has stored, including running downloads.
    #[boxed]
    pub async fn partial_downloads(&self) -> Result<Vec<PartialDownload>, ReadError> {
        let transfers = Arc::clone(&self.0.transfers);
        Ok(self.0.store.run_io(move |_| transfers.partial_downloads()).await?)
    }

    /// Returns false if the download is running.
    #[boxed]
    pub async fn discard_download(&self, key: DownloadKey) -> Result<bool, ReadError> {
        let transfers = Arc::clone(&self.0.transfers);
        Ok(self.0.store.run_io(move |store| transfers.discard_path(store.layout.download(&key))).await?)
    }
}
