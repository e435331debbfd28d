//! Stages a blob from another registry. Only its digest is known, so nothing is verified before the last byte. Readers
//! can follow a spool as it grows.

use std::path::PathBuf;
use std::sync::Arc;

use boxed::boxed;
use bytes::Bytes;
use domain::limits::HASH_CHUNK_BYTES;
use domain::{ByteRange, Digest};
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::claimed_file::ClaimedFile;
use super::replica::{Resume, StagedReplica};
use super::transfers::Transfers;
use crate::disk::{OpenFile, WriteError, sync_written};
use crate::hash::{Checksums, GrowingChecksums, chunk_range};
use crate::model::{CommittedBlob, ReadError, UploadError};
use crate::pins::Pin;
use crate::read::{Piece, Queue, ReadContext, SharedFile};
use crate::replicas::read_pieces;
use crate::staging::journal::CHECKPOINT_BYTES;
use crate::staging::{Progress, Purpose, Window};

/// Limits on what is collected from the source while the previous batch is being written.
const BATCH_BYTES_MAX: u64 = 512 * 1024;
const BATCH_PIECES_MAX: usize = 256;

/// A growing file of unverified bytes. Unless it is resumable, it is deleted on drop, or at the next start after a
/// crash.
pub struct Spool {
    staged: StagedReplica,
    digest: Digest,

    written: watch::Sender<u64>,
    file: Arc<SharedFile>,
    /// Covers at least the bytes from the last checkpoint to what `written` announces.
    checksums: Arc<Mutex<GrowingChecksums>>,
}

impl Spool {
    pub(crate) async fn open(
        transfers: &Arc<Transfers>,
        path: PathBuf,
        resume: Resume,
        digest: Digest,
    ) -> Result<Spool, UploadError> {
        let staged = StagedReplica::open(transfers, path, resume, digest.algorithm(), Purpose::Transfer).await?;
        let recent = staged.writer.window.hashed_bytes()..staged.length();
        let mut checksums = GrowingChecksums::new(recent.start);
        if !recent.is_empty() {
            let file = Arc::clone(&staged.writer.file);
            let read = move |_: &_| read_pieces(&*file, recent, |bytes| checksums.update(bytes)).map(|()| checksums);
            checksums = transfers.store.run_io(read).await?;
        }
        Ok(Spool {
            file: SharedFile::of_writer(&transfers.store.read_descriptors, staged.writer.file.clone()),
            checksums: Arc::new(Mutex::new(checksums)),
            written: watch::Sender::new(staged.length()),
            staged,
            digest,
        })
    }

    /// Fails if the disk has no space for the spool to reach `size`.
    #[boxed]
    pub async fn admit(&mut self, size: u64) -> Result<(), UploadError> {
        self.staged.admit(size).await
    }

    /// Deletes the bytes, even those of a resumable spool.
    pub fn discard(self) {
        self.staged.discard();
    }

    /// The bytes appended so far.
    pub fn length(&self) -> u64 {
        self.staged.length()
    }

    /// A reader that stays valid after the spool is committed or dropped. From now on, bytes leave the local disk only
    /// if its space is short.
    pub fn reader(&self) -> SpoolReader {
        self.staged.writer.window.set_only_source();
        let checksums = Arc::clone(&self.checksums);
        SpoolReader {
            file: Arc::clone(&self.file),
            checksums,
            written: self.written.subscribe(),
            window: Arc::clone(&self.staged.writer.window),
        }
    }

    /// Appends a body. If the body fails, the inner result has its error and another body may continue at
    /// [`Spool::length`]. After an outer error or cancellation, the spool must be dropped. `Length` means that it would
    /// exceed `length_max`.
    pub async fn append<E>(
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
                            self.staged.file.set_kept(false);
                            return Err(UploadError::Length { expected: length_max, given: length });
                        }
                        batch.push(bytes);
                    }
                    end => return self.write(batch).await.map(|()| end.map(drop)),
                },
                idle = self.staged.writer.flush(), if !batch.is_empty() => {
                    self.staged.file.check(idle)?;
                    self.write(std::mem::take(&mut batch)).await?;
                }
            }
        }
    }

    async fn write(&mut self, mut batch: Vec<Bytes>) -> Result<(), UploadError> {
        batch.retain(|piece| !piece.is_empty());
        let written = self.written.clone();
        let checksums = Arc::clone(&self.checksums);
        let publish = move |batch: &[Bytes]| {
            batch.iter().for_each(|piece| checksums.lock().update(piece));
            written.send_replace(checksums.lock().length());
        };
        self.staged.write(batch.into(), publish).await
    }

    /// Compares the bytes with the digest. Does not sync them.
    #[boxed]
    pub async fn verify(self) -> Result<VerifiedSpool, UploadError> {
        let StagedReplica { file, writer, resume, .. } = self.staged;
        let data = Arc::clone(&writer.file);
        let progress = file.check(writer.finish(false).await)?;
        let (progress, blob) = file.verify(progress, self.digest).await?;
        let (_, hashes) = progress.chunks.finish();
        for index in (0..hashes.count()).rev() {
            let Some(chunk) = self.checksums.lock().chunk(index) else { break };
            file.transfers.store.checksums.insert(&hashes, index, chunk);
        }
        file.set_kept(matches!(resume, Resume::FromAnyByte(_)));
        Ok(VerifiedSpool { file, data, progress: Box::new(progress), blob })
    }
}

/// A spool whose bytes match their digest. It is deleted on drop, unless it belongs to an import.
pub struct VerifiedSpool {
    file: Arc<ClaimedFile>,
    data: Arc<OpenFile>,
    progress: Box<Progress>,
    blob: CommittedBlob,
}

impl VerifiedSpool {
    /// The replica that [`VerifiedSpool::commit`] creates.
    pub fn blob(&self) -> CommittedBlob {
        self.blob
    }

    /// Makes the bytes a durable replica. The caller must hold the pin until its Raft proposal is resolved.
    #[boxed]
    pub async fn commit(self) -> Result<Pin, UploadError> {
        let VerifiedSpool { file, data, progress, blob } = self;
        let synced = file.transfers.store.run_io(move |_| sync_written(&data, CHECKPOINT_BYTES)).await;
        file.check(synced.map_err(WriteError::from))?;
        file.commit(*progress, blob).await
    }

    /// Hands the bytes to replication, which then need not fetch them from another member.
    #[boxed]
    pub async fn keep_for_transfer(self) -> Result<(), UploadError> {
        self.file.keep_for(*self.progress, self.blob.digest).await
    }
}

/// Follows a spool. See [`crate::Handle::read_spool`].
#[derive(Clone)]
pub struct SpoolReader {
    file: Arc<SharedFile>,
    checksums: Arc<Mutex<GrowingChecksums>>,
    written: watch::Receiver<u64>,
    window: Arc<Window>,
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

    /// True if the byte at `offset` has left the local disk. It can be read again once the blob is committed.
    pub fn is_released(&self, offset: u64) -> bool {
        offset < self.window.start()
    }

    /// Whether these are the bytes of a chunk that the spool has released.
    pub fn verify_released(&self, index: u64, chunk: &[u8]) -> bool {
        self.window.verify(index, chunk)
    }

    /// See [`crate::Handle::read_spool`].
    pub(crate) async fn read_piece(&self, context: &Arc<ReadContext>, range: ByteRange) -> Result<Bytes, ReadError> {
        let index = range.start / HASH_CHUNK_BYTES as u64;
        let (recent, length) = {
            let checksums = self.checksums.lock();
            (checksums.chunk(index), checksums.length())
        };
        let wanted = range.start..range.end.min(length);
        if wanted.is_empty() || self.is_released(range.start) {
            return Err(ReadError::Missing);
        }
        let checksums = match recent {
            Some(checksums) => checksums,
            None => {
                let reader = self.clone();
                context.run(Queue::Disk, move || reader.read_checksums(index)).await?
            }
        };
        let piece = Piece::new(&wanted, checksums, length);
        match piece.read_cached(context, &self.file) {
            Some(bytes) => Ok(bytes),
            None => piece.read(context, &self.file).await,
        }
    }

    /// For a chunk that was written long ago, or by an earlier download. Blocks.
    fn read_checksums(&self, index: u64) -> Result<Checksums, ReadError> {
        let chunk = self.file.open()?.read_range(&chunk_range(u64::MAX, index))?;
        let corrupt = || ReadError::Corrupt { detail: format!("staged chunk {index} does not match its hash") };
        self.window.verify(index, &chunk).then(|| Checksums::of(&chunk)).ok_or_else(corrupt)
    }
}
