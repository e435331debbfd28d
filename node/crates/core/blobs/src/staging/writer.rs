//! Appends to a staging file. Batches are hashed and written in parallel, while earlier ones are synced and uploaded.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use domain::limits::BLOB_BYTES_MAX;
use resumable_hash::DigestHasher;
use runtime::clock;

use super::file_writer::{FileWriter, LargeUploads, total_bytes};
use super::journal::{self, CHECKPOINT_BYTES, Checkpoint};
use super::progress::{Progress, upload_lost};
use super::window::{Window, window_bytes};
use crate::bucket::{Backlog, MultipartUpload, SavedUpload};
use crate::disk::{BucketUnavailable, OpenFile, WriteError};
use crate::hash::HASH_BYTES;
use crate::pipeline::PipelineStage;
use crate::store::Store;
use crate::writeback::Writeback;

/// A sender is slowed to this rate before it is stopped, so that its timers see progress. Unit: bytes per second.
const TRICKLE_RATE: u64 = 512 * 1024;
/// How often a paused writer checks whether the bucket has caught up.
const THROTTLE_POLL: Duration = Duration::from_millis(10);

pub(crate) enum Purpose {
    /// A client's request. If it fails, the file returns to its previous length.
    Upload(Arc<LargeUploads>),
    /// An upload that is running in another member.
    Replica,
    /// A fetch or download. Its readers should not wait for the bucket while the disk has space.
    Transfer,
    /// A blob that will not become a replica.
    Cache,
}

/// Running jobs share the path, so it can also hold a claim on the file.
type SharedPath = Arc<dyn AsRef<Path> + Send + Sync>;

pub(crate) struct StagingWriter {
    store: Arc<Store>,
    path: SharedPath,
    pub(crate) file: Arc<OpenFile>,
    purpose: Purpose,
    /// The blob's size, if it is known.
    pub(crate) size: Option<u64>,
    hashing: PipelineStage<DigestHasher>,
    writing: PipelineStage<FileWriter>,
    pub(crate) writeback: Writeback,
    upload: Option<MultipartUpload>,
    pub(crate) window: Arc<Window>,
    /// Includes the batch that is being written.
    length: u64,
    next_checkpoint: u64,
    needed_from: u64,
    /// The bytes that a rollback needs.
    kept: Range<u64>,
}

/// How long to pause after `bytes`. None to stop until the backlog shrinks.
fn pause_for(bytes: u64, backlog: Backlog, window_bytes: u64, should_keep_up: bool) -> Option<Duration> {
    let is_behind = backlog.on_disk > window_bytes / 2 || should_keep_up && backlog.unsent > 0;
    let pause = if is_behind { Duration::from_micros(bytes * 1_000_000 / TRICKLE_RATE) } else { Duration::ZERO };
    (backlog.on_disk <= window_bytes).then_some(pause)
}

fn checkpoint_after(length: u64) -> u64 {
    (length + 1).next_multiple_of(CHECKPOINT_BYTES)
}

impl StagingWriter {
    pub(crate) fn new(
        store: &Arc<Store>,
        path: SharedPath,
        file: OpenFile,
        progress: Progress,
        purpose: Purpose,
        size: Option<u64>,
    ) -> Self {
        let Progress { digest, chunks, upload, needed_from, window } = progress;
        let length = chunks.size();
        let file = Arc::new(file);
        let (large, kept) = match &purpose {
            Purpose::Upload(large) => (Arc::clone(large), needed_from..length),
            Purpose::Replica | Purpose::Transfer | Purpose::Cache => (Arc::new(LargeUploads::new(true)), 0..0),
        };
        StagingWriter {
            hashing: PipelineStage::new(digest, &store.hash_permits, &store.threads),
            writing: PipelineStage::new(
                FileWriter::new(store, &file, chunks, large),
                &store.write_permits,
                &store.threads,
            ),
            writeback: Writeback::new(&store.threads, &file),
            store: Arc::clone(store),
            next_checkpoint: checkpoint_after(length),
            path,
            file,
            purpose,
            size,
            upload,
            window,
            length,
            needed_from,
            kept,
        }
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Starts to write a batch, and waits while the disk or the bucket is behind. `on_written` runs once the batch is
    /// in the file. After an error or a cancellation, the writer's progress must be dropped.
    ///
    /// A batch that is one chunk with a `verified_hash` is not hashed with BLAKE3 again.
    pub(crate) async fn write<P: AsRef<[u8]> + Send + Sync + 'static>(
        &mut self,
        pieces: Arc<[P]>,
        verified_hash: Option<[u8; HASH_BYTES]>,
        on_written: impl FnOnce(&[P]) + Send + 'static,
    ) -> Result<(), WriteError> {
        let bytes = total_bytes(&pieces);
        if bytes == 0 {
            return Ok(());
        }
        // Blobs that a peer already holds are exempt.
        if self.length + bytes > self.size.unwrap_or(0).max(BLOB_BYTES_MAX) {
            return Err(WriteError::TooLarge);
        }
        let hashed = Arc::clone(&pieces);
        let path = Arc::clone(&self.path);
        let write = move |writer: &mut FileWriter| {
            let _claim = path;
            writer.write(&pieces, verified_hash).map(|()| on_written(&pieces))
        };
        let hash = move |digest: &mut DigestHasher| {
            hashed.iter().for_each(|piece| digest.update(piece.as_ref()));
            Ok(())
        };
        self.writing.push(write).await?;
        self.hashing.push(hash).await?;
        // The jobs own the pieces now, so the waits below hold no buffers.
        self.length += bytes;
        if self.size == Some(self.length) {
            return Ok(());
        }
        if self.length >= self.next_checkpoint {
            self.checkpoint().await?;
        }
        self.wait_for_bucket(bytes).await
    }

    /// Waits until all batches are in the file.
    pub(crate) async fn flush(&mut self) -> Result<(), WriteError> {
        self.writing.flush().await
    }

    /// Deletes the parts in the bucket, for a file that is about to be deleted.
    pub(crate) fn abort_upload(&mut self) {
        self.upload.take().into_iter().for_each(MultipartUpload::abort);
    }

    async fn checkpoint(&mut self) -> Result<(), WriteError> {
        let digest_state = self.hashing.state().await?.save();
        let chunks = &self.writing.state().await?.chunks;
        let chunk_hashes = chunks.finalized()[self.window.hashes.lock().len()..].to_vec();
        self.window.hashes.lock().extend_from_slice(&chunk_hashes);
        let upload = self.upload.as_ref().and_then(MultipartUpload::save);
        self.needed_from = upload.as_ref().map_or(0, SavedUpload::stored_bytes).min(self.window.hashed_bytes());
        self.next_checkpoint = checkpoint_after(self.length);
        let checkpoint = Checkpoint {
            offset: self.length,
            digest_state,
            chunk_hashes,
            last_hash: chunks.last_hash().to_vec(),
            upload,
        };
        let unneeded = self.needed_from.min(self.length.saturating_sub(self.window.bytes_to_keep(&self.store)));
        let unneeded = unneeded - unneeded % domain::limits::HASH_CHUNK_BYTES as u64;
        let path = Arc::clone(&self.path);
        let window = Arc::clone(&self.window);
        let kept = self.kept.clone();
        let record = move |file: &OpenFile| {
            journal::append((*path).as_ref(), &checkpoint).map(|()| window.release(file, unneeded, &kept))
        };
        Ok(self.writeback.sync_then(CHECKPOINT_BYTES, record).await?)
    }

    /// Uploads what precedes the last `bytes`, and pauses while the bucket is behind.
    async fn wait_for_bucket(&mut self, bytes: u64) -> Result<(), WriteError> {
        if self.upload.as_ref().is_some_and(MultipartUpload::is_lost) {
            // A running checkpoint may still release bytes.
            self.writeback.wait().await?;
            if self.window.start() > 0 {
                return Err(upload_lost().into());
            }
            self.upload = None;
        }
        if self.upload.is_none() && !matches!(self.purpose, Purpose::Cache) {
            self.upload = self.store.bucket.as_ref().and_then(|bucket| bucket.begin_upload(self.length, self.size));
        }
        let Some(upload) = &self.upload else { return Ok(()) };
        let started = clock::now();
        while !upload.is_lost() && !self.store.tasks.token().is_cancelled() {
            let backlog = upload.advance(&self.file, self.length - bytes);
            let failure = upload.failure();
            // A client waits for whatever is left at the end. During an outage, slowing it would not shorten that.
            let should_keep_up = failure.is_none() && matches!(self.purpose, Purpose::Upload(_) | Purpose::Replica);
            match (pause_for(bytes, backlog, window_bytes(&self.store), should_keep_up), failure) {
                (Some(pause), _) if started.elapsed() >= pause => break,
                (None, Some(detail)) => return Err(io::Error::other(BucketUnavailable(detail)).into()),
                _ => tokio::time::sleep(THROTTLE_POLL).await,
            }
        }
        Ok(())
    }

    /// Waits for all jobs, and optionally syncs the file. After a failed sync, the file's content is unknown.
    pub(crate) async fn finish(self, should_sync: bool) -> Result<Progress, WriteError> {
        let StagingWriter { file, hashing, writing, writeback, upload, window, length, needed_from, .. } = self;
        let written = writing.finish().await;
        if let Some(upload) = upload.as_ref().filter(|_| written.is_ok()) {
            upload.advance(&file, length);
        }
        writeback.finish(should_sync && written.is_ok()).await?;
        Ok(Progress { chunks: written?.chunks, digest: hashing.finish().await?, upload, needed_from, window })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sender_is_slowed_before_it_is_stopped() {
        let seconds = |bytes, should_keep_up| {
            let backlog = Backlog { unsent: bytes, on_disk: bytes };
            pause_for(TRICKLE_RATE, backlog, 100, should_keep_up).map(|pause| pause.as_secs())
        };
        assert_eq!([0, 1, 100, 101].map(|bytes| seconds(bytes, true)), [Some(0), Some(1), Some(1), None]);
        assert_eq!([50, 51, 101].map(|bytes| seconds(bytes, false)), [Some(0), Some(1), None]);
    }
}
