//! Stages a blob from another registry. Only its digest is known, so nothing is verified before the last byte. Readers
//! can follow a spool as it grows.
//!
//! A resumable spool needs no progress record: if a crash has torn its bytes, they fail the digest.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use boxed::boxed;
use bytes::Bytes;
use domain::limits::HASH_CHUNK_BYTES;
use domain::{ByteRange, Digest};
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use ring::digest::Context;
use tokio::sync::watch;

use super::replica::StagedReplica;
use super::transfers::Transfers;
use crate::disk::{Source, WriteError};
use crate::hash::{ChunkHasher, ChunkHashes, GrowingChecksums};
use crate::model::{CommittedBlob, DownloadKey, ReadError, UploadError};
use crate::pins::Pin;
use crate::pipeline::PipelineStage;
use crate::read::{Piece, ReadContext, SharedFile};
use crate::replicas::{rehash, write_chunk_hashes};

/// Limits on what is collected from the source while the previous batch is being written.
const BATCH_BYTES_MAX: u64 = 512 * 1024;
const BATCH_PIECES_MAX: usize = 256;

/// A growing file of unverified bytes. Unless it is resumable, it is deleted on drop, or at the next start after a
/// crash.
pub struct Spool {
    staged: StagedReplica,
    digest: Digest,
    hashing: PipelineStage<Context>,
    writing: PipelineStage<ChunkHasher>,
    written: watch::Sender<u64>,
    file: Arc<SharedFile>,
    /// Covers at least the bytes that `written` announces.
    checksums: Arc<Mutex<GrowingChecksums>>,
    /// The hashes and checksums lack the start of the file.
    is_resumed: bool,
}

impl Spool {
    pub(crate) async fn create(transfers: &Arc<Transfers>, digest: Digest, size: u64) -> Result<Self, UploadError> {
        Ok(Spool::new(transfers, StagedReplica::create(transfers, Some(size)).await?, digest))
    }

    pub(crate) async fn resume(transfers: &Arc<Transfers>, key: DownloadKey, size: u64) -> Result<Self, UploadError> {
        Ok(Spool::new(transfers, StagedReplica::resume(transfers, key, size).await?, key.digest))
    }

    fn new(transfers: &Transfers, staged: StagedReplica, digest: Digest) -> Spool {
        let store = &transfers.store;
        Spool {
            is_resumed: staged.length > 0,
            file: SharedFile::of_writer(&store.read_descriptors, staged.file.clone()),
            checksums: Arc::new(Mutex::new(GrowingChecksums::new())),
            staged,
            digest,
            hashing: PipelineStage::new(digest.algorithm().hasher(), &store.hash_permits, &store.threads),
            writing: PipelineStage::new(ChunkHasher::default(), &store.write_permits, &store.threads),
            written: watch::Sender::new(0),
        }
    }

    /// Fails if the disk has no space for the spool to reach `size`.
    #[boxed]
    pub async fn admit(&mut self, size: u64) -> Result<(), UploadError> {
        let missing = size.saturating_sub(self.length());
        Ok(self.staged.transfers.store.admit(missing).await?)
    }

    /// Deletes the bytes, even those of a resumable spool.
    pub fn discard(mut self) {
        self.staged.name.is_kept = false;
    }

    /// The bytes appended so far.
    pub fn length(&self) -> u64 {
        self.staged.length
    }

    /// A reader that stays valid after the spool is committed or dropped. Not for a resumable spool.
    pub fn reader(&self) -> SpoolReader {
        let checksums = Arc::clone(&self.checksums);
        SpoolReader { file: Arc::clone(&self.file), checksums, written: self.written.subscribe() }
    }

    /// Appends a body. If the body fails, the inner result has its error and another body may continue at
    /// [`Spool::length`]. After an outer error or cancellation, the spool must be dropped. `Length` means that it would
    /// exceed `length_max`.
    pub async fn append<E>(
        &mut self,
        body: BoxStream<'_, Result<Bytes, E>>,
        length_max: u64,
    ) -> Result<Result<(), E>, UploadError> {
        let result = self.append_batches(body, length_max).await;
        // A failed sync is reported only once, so a later download would not learn of it.
        self.staged.name.is_kept &= result.is_ok();
        result
    }

    async fn append_batches<E>(
        &mut self,
        mut body: BoxStream<'_, Result<Bytes, E>>,
        length_max: u64,
    ) -> Result<Result<(), E>, UploadError> {
        let (mut batch, mut length) = (Vec::new(), self.length());
        loop {
            let has_capacity = length - self.length() < BATCH_BYTES_MAX && batch.len() < BATCH_PIECES_MAX;
            // Bytes are written as soon as the disk is idle, so a slow source delays no reader, and a fast one gets
            // large batches.
            tokio::select! {
                biased;
                piece = body.next(), if has_capacity => match piece.transpose() {
                    Ok(Some(bytes)) => {
                        length += bytes.len() as u64;
                        if length > length_max {
                            return Err(UploadError::Length { expected: length_max, given: length });
                        }
                        batch.push(bytes);
                    }
                    end => return self.write(batch).await.map(|()| end.map(drop)),
                },
                idle = async { self.hashing.flush().await?; self.writing.flush().await }, if !batch.is_empty() => {
                    idle?;
                    self.write(std::mem::take(&mut batch)).await?;
                }
            }
        }
    }

    async fn write(&mut self, batch: Vec<Bytes>) -> Result<(), UploadError> {
        let bytes: u64 = batch.iter().map(|piece| piece.len() as u64).sum();
        if bytes == 0 {
            return Ok(());
        }
        let (hashed, written, mut offset) = (batch.clone(), self.written.clone(), self.length());
        let (store, file) = (Arc::clone(&self.staged.transfers.store), Arc::clone(&self.staged.file));
        let checksums = Arc::clone(&self.checksums);
        let claim = self.staged.name.claim.clone();
        self.staged.name.is_kept = claim.is_some();
        let hash = move |context: &mut Context| {
            hashed.iter().for_each(|piece| context.update(piece));
            Ok(())
        };
        let write = move |hasher: &mut ChunkHasher| -> Result<(), WriteError> {
            let _claim = claim;
            store.disk.admit(bytes)?;
            for piece in &batch {
                file.write_all_at(piece, offset)?;
                checksums.lock().update(piece);
                offset += piece.len() as u64;
            }
            written.send_replace(offset);
            batch.iter().for_each(|piece| hasher.update(piece));
            Ok(())
        };
        self.hashing.push(hash).await?;
        self.writing.push(write).await?;
        self.staged.length += bytes;
        Ok(self.staged.writeback.record_write(bytes).await?)
    }

    /// Compares the bytes with the digest. Does not wait for a sync.
    #[boxed]
    pub async fn verify(self) -> Result<VerifiedSpool, UploadError> {
        let Spool { mut staged, digest, hashing, writing, checksums, is_resumed, .. } = self;
        let ((context, hashed), (hasher, written)) = tokio::join!(hashing.finish(), writing.finish());
        written.and(hashed).inspect_err(|_| staged.name.is_kept = false)?;
        let (context, hasher) = context.zip(hasher).ok_or(UploadError::Stopping)?;
        let (actual, hasher) = if is_resumed {
            let file: Arc<dyn Source> = staged.file.clone();
            let rehashed = rehash(&staged.transfers.store, &file, staged.length, digest.algorithm()).await;
            rehashed.inspect_err(|_| staged.name.is_kept = false)?
        } else {
            (digest.algorithm().finish(context), hasher)
        };
        if actual != digest {
            staged.name.is_kept = false;
            return Err(UploadError::DigestMismatch { expected: digest, actual });
        }
        let (root, hashes) = hasher.finish();
        let chunks_with_checksums = if is_resumed { 0 } else { hashes.count() };
        for index in 0..chunks_with_checksums {
            let chunk = checksums.lock().chunk(index);
            if let Some(chunk) = chunk {
                staged.transfers.store.checksums.insert(&hashes, index, chunk);
            }
        }
        let blob = CommittedBlob { digest, size: staged.length, root, copy: runtime::random::copy_id() };
        Ok(VerifiedSpool { staged, blob, hashes })
    }
}

/// A spool whose bytes match their digest. It is deleted on drop, unless it is resumable.
pub struct VerifiedSpool {
    staged: StagedReplica,
    blob: CommittedBlob,
    hashes: ChunkHashes,
}

impl VerifiedSpool {
    /// The replica that [`VerifiedSpool::commit`] creates.
    pub fn blob(&self) -> CommittedBlob {
        self.blob
    }

    /// Makes the bytes a durable replica. The caller must hold the pin until its Raft proposal is resolved.
    #[boxed]
    pub async fn commit(self) -> Result<Pin, UploadError> {
        let VerifiedSpool { staged: StagedReplica { transfers, mut name, writeback, .. }, blob, hashes } = self;
        let store = &transfers.store;
        writeback.finish(true).await.inspect_err(|_| name.is_kept = false)?;
        let pin = store.pins.pin(blob.digest, blob.copy).ok_or(UploadError::Unknown)?;
        write_chunk_hashes(store, blob.digest, blob.copy, &hashes).await?;
        store.run_io(move |store| store.commit_staged(name.path(), &blob)).await?;
        Ok(pin)
    }

    /// Hands the bytes to replication, which then need not fetch them from another member.
    #[boxed]
    pub async fn keep_for_transfer(self) -> io::Result<()> {
        self.staged.keep_for(self.blob.digest).await
    }
}

/// Follows a spool. See [`crate::Handle::read_spool`].
#[derive(Clone)]
pub struct SpoolReader {
    file: Arc<SharedFile>,
    checksums: Arc<Mutex<GrowingChecksums>>,
    written: watch::Receiver<u64>,
}

impl SpoolReader {
    /// Waits until the file is longer than `offset`, and returns its length. None if it stopped growing before that.
    #[boxed]
    pub async fn wait_beyond(&mut self, offset: u64) -> Option<u64> {
        self.written.wait_for(|written| *written > offset).await.map(|written| *written).ok()
    }

    /// Charges the file to the descriptor budget of readers, so that they may keep it after the download. Returns false
    /// if the budget is exhausted.
    pub fn reserve_descriptor(&self) -> bool {
        self.file.reserve_descriptor()
    }

    /// See [`crate::Handle::read_spool`].
    pub(crate) async fn read_piece(&self, context: &Arc<ReadContext>, range: ByteRange) -> Result<Bytes, ReadError> {
        let piece = self.first_piece(range).ok_or(ReadError::Missing)?;
        match piece.read_cached(context, &self.file) {
            Some(bytes) => Ok(bytes),
            None => piece.read(context, &self.file).await,
        }
    }

    /// None if the start of `range` is not written yet.
    fn first_piece(&self, range: ByteRange) -> Option<Piece> {
        let checksums = self.checksums.lock();
        let chunk = checksums.chunk(range.start / HASH_CHUNK_BYTES as u64)?;
        let wanted = range.start..range.end.min(checksums.length());
        (!wanted.is_empty()).then(|| Piece::new(&wanted, chunk, checksums.length()))
    }
}
