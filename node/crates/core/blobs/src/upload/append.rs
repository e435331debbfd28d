//! Appends a request body to an upload. The body is split into batches, which are hashed and written in parallel. Then
//! the file is synced, and the session record is updated.

use std::fs::{self, File};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use domain::ReplicaId;
use futures_util::StreamExt;
use ring::digest::Context;
use tokio_util::sync::CancellationToken;

use super::batch::{Batch, BudgetShare, FillOutcome, UploadBudget};
use super::pacing::Pacer;
use super::record::SessionRecord;
use super::sessions;
use super::table::{SessionGuard, SessionState};
use super::uploads::Uploads;
use super::writer::StagingWriter;
use crate::disk::{OpenFile, WriteError, is_transient};
use crate::hash::{HashState, HasherCheckpoint};
use crate::model::{BodyFault, ByteStream, SessionKey, TenantId, UploadError};
use crate::pipeline::PipelineStage;
use crate::store::Store;
use crate::writeback::Writeback;

/// An upload is never slowed below this rate for a bucket, because the client's response timer runs while the end of
/// its body waits in socket buffers. Unit: bytes per second.
const THROTTLED_RATE_MIN: u64 = 8 * 1024 * 1024;
/// How often a paused upload checks whether the bucket has caught up.
const THROTTLE_POLL: Duration = Duration::from_millis(10);

/// How a body ended.
pub(super) enum BodyEnd {
    Complete,
    /// The transport's error, and whether to keep the bytes received so far.
    Interrupted(String, bool),
    TooLong(u64),
    /// The node is shutting down.
    Stopped,
}

/// The next event while reading a body.
pub(super) enum BodyEvent {
    Data(Bytes),
    /// The client is idle, and another upload needs the buffers that this one holds.
    BuffersNeeded,
    End(BodyEnd),
}

struct PumpResult {
    end: Result<BodyEnd, WriteError>,
    bytes: u64,
    hash: Option<HashState>,
    /// The result of syncing the received data.
    synced: io::Result<()>,
}

pub(crate) struct AppendRequest<E> {
    /// The start offset, or None to append at the end.
    pub(crate) offset: Option<u64>,
    /// The announced length, if any.
    pub(crate) length: Option<u64>,
    pub(crate) body: ByteStream<E>,
    /// The data and the event that the small-blob path has already read from the body.
    pub(super) prefetched: (Batch, Option<BodyEvent>),
}

impl<E> AppendRequest<E> {
    pub(crate) fn new(offset: Option<u64>, length: Option<u64>, body: ByteStream<E>) -> Self {
        AppendRequest { offset, length, body, prefetched: (Batch::default(), None) }
    }
}

/// See [`crate::Handle::append`].
pub(crate) async fn append<E: BodyFault>(
    uploads: &Arc<Uploads>,
    key: SessionKey,
    request: AppendRequest<E>,
) -> Result<u64, UploadError> {
    let mut guard = sessions::acquire(uploads, key).await?;
    let current = check_offset(guard.state()?, request.offset)?;
    if request.length == Some(0) {
        return Ok(current);
    }
    let received = receive(uploads, guard, request).await?;
    advance(uploads, received).await
}

/// Returns the session's offset. Fails if `offset` differs from it, or the session is finalized.
pub(super) fn check_offset(state: &SessionState, offset: Option<u64>) -> Result<u64, UploadError> {
    let current = state.record.offset;
    if offset.is_some_and(|given| given != current) || state.record.committed.is_some() {
        return Err(UploadError::Offset { offset: current, given: offset.unwrap_or(current) });
    }
    Ok(current)
}

/// A body that is durable, but not yet in the session record. Its file is closed, because thousands of uploads may wait
/// for their commits.
pub(crate) struct ReceivedBody {
    pub(crate) guard: SessionGuard,
    pub(crate) bytes: u64,
    /// The running hashes, including this body.
    pub(crate) hash: Option<HashState>,
    /// The hashes before this body, for rollback.
    checkpoint: Option<(Context, HasherCheckpoint)>,
}

/// Writes and syncs a body without updating the session record. Failures are handled by [`resolve_outcome`].
pub(crate) async fn receive<E: BodyFault>(
    uploads: &Arc<Uploads>,
    mut guard: SessionGuard,
    request: AppendRequest<E>,
) -> Result<ReceivedBody, UploadError> {
    let AppendRequest { offset, length, body, prefetched } = request;
    let state = guard.state()?;
    let current = check_offset(state, offset)?;
    let Some(file) = sessions::reopen(uploads, &mut guard, Some(length.unwrap_or(0))).await?.map(Arc::new) else {
        sessions::delete(uploads, guard).await;
        return Err(UploadError::Unknown);
    };
    let cached = guard.state()?.hash.take().filter(|hash| hash.chunks.size() == current);
    let hash = cached.or_else(|| (current == 0).then(HashState::new));
    let checkpoint = hash.as_ref().map(|hash| (hash.sha256.clone(), hash.chunks.checkpoint()));
    let announced = guard.session.announced_bytes.load(Ordering::Relaxed);
    let (store, copy) = (Arc::clone(&uploads.store), guard.state()?.copy);
    let ahead = UploadAhead { store, copy, file, written: current, announced };
    let tenant = guard.session.tenant;
    let PumpResult { end, bytes, hash, synced } = pump(uploads, tenant, ahead, hash, length, (prefetched, body)).await;
    let received = ReceivedBody { guard, bytes, hash, checkpoint };
    resolve_outcome(uploads, received, length, end, synced).await
}

/// Feeds the body through the pipeline until it ends, is interrupted, or a write fails.
async fn pump<E: BodyFault>(
    uploads: &Arc<Uploads>,
    tenant: TenantId,
    ahead: UploadAhead,
    hash: Option<HashState>,
    length: Option<u64>,
    ((mut batch, mut prefetched), mut body): ((Batch, Option<BodyEvent>), ByteStream<E>),
) -> PumpResult {
    let share = uploads.budget.join(tenant);
    let (sha256, hasher) = hash.map(|hash| (hash.sha256, hash.chunks)).unzip();
    let file = Arc::clone(&ahead.file);
    let writer = StagingWriter::new(&uploads.store, &uploads.large_uploads, (&file, ahead.written), hasher);
    let threads = &uploads.store.threads;
    let mut pipeline = Pipeline {
        uploads,
        tenant,
        hashing: PipelineStage::new(sha256, &uploads.store.hash_permits, threads),
        writing: PipelineStage::new(writer, &uploads.store.write_permits, threads),
        writeback: Writeback::new(threads, &file),
        ahead,
        writing_bytes: 0,
        pacer: Pacer::new(length),
    };
    let mut bytes = batch.bytes();
    let stop = uploads.store.tasks.token();
    let end = loop {
        let event = match prefetched.take() {
            Some(event) => event,
            None => next_event(&mut body, &stop, &uploads.budget, &batch).await,
        };
        let pushed = match event {
            BodyEvent::Data(chunk) => {
                bytes += chunk.len() as u64;
                if length.is_some_and(|length| bytes > length) {
                    break Ok(BodyEnd::TooLong(bytes));
                }
                pipeline.feed(&share, &mut batch, chunk).await
            }
            BodyEvent::BuffersNeeded => pipeline.push(&mut batch).await,
            BodyEvent::End(end) => break pipeline.push(&mut batch).await.map(|()| end),
        };
        if let Err(failure) = pushed {
            break Err(failure);
        }
    };
    drop((share, batch));
    pipeline.drain(end, bytes).await
}

pub(super) async fn next_event<E: BodyFault>(
    body: &mut ByteStream<E>,
    stop: &CancellationToken,
    budget: &UploadBudget,
    batch: &Batch,
) -> BodyEvent {
    tokio::select! {
        biased;
        () = stop.cancelled() => BodyEvent::End(BodyEnd::Stopped),
        chunk = body.next() => match chunk {
            Some(Ok(chunk)) => BodyEvent::Data(chunk),
            Some(Err(fault)) => {
                BodyEvent::End(BodyEnd::Interrupted(fault.to_string(), fault.should_keep_partial_body()))
            }
            None => BodyEvent::End(BodyEnd::Complete),
        },
        () = budget.wait_for_contention(), if !batch.is_empty() => BodyEvent::BuffersNeeded,
    }
}

/// The stages that process a body concurrently.
struct Pipeline<'a> {
    uploads: &'a Uploads,
    tenant: TenantId,
    hashing: PipelineStage<Option<Context>>,
    writing: PipelineStage<StagingWriter>,
    writeback: Writeback,
    ahead: UploadAhead,
    /// The size of the batch that is being written.
    writing_bytes: u64,
    pacer: Pacer,
}

/// Reports write progress to the backend, so that a bucket can start its multipart upload early.
struct UploadAhead {
    store: Arc<Store>,
    copy: ReplicaId,
    file: Arc<OpenFile>,
    written: u64,
    announced: u64,
}

impl UploadAhead {
    /// Reports newly written bytes. Returns true if the bucket has fallen behind.
    fn record_write(&mut self, bytes: u64) -> bool {
        self.written += bytes;
        self.store.backend.upload_ahead(self.copy, &self.file, self.written, self.announced)
    }
}

/// Pauses after `bytes` while the bucket is behind, so that little is left to send when the upload is closed.
async fn throttle(bytes: u64, mut is_behind: impl FnMut() -> bool) {
    let until = runtime::clock::now() + Duration::from_micros(bytes * 1_000_000 / THROTTLED_RATE_MIN);
    while runtime::clock::now() < until && is_behind() {
        tokio::time::sleep_until(until.min(runtime::clock::now() + THROTTLE_POLL)).await;
    }
}

impl Pipeline<'_> {
    /// Adds data to the batch, and pushes each batch that is ready.
    async fn feed(&mut self, share: &BudgetShare<'_>, batch: &mut Batch, mut chunk: Bytes) -> Result<(), WriteError> {
        self.pacer.record_read(chunk.len());
        while share.fill(batch, &mut chunk).await == FillOutcome::Push {
            self.push(batch).await?;
        }
        let Uploads { store, jobs, .. } = self.uploads;
        if store.bucket.is_some() && self.pacer.should_pause(jobs, self.tenant) {
            // A paused upload must hold no blocks.
            self.push(batch).await?;
            store.tasks.token().run_until_cancelled(self.pacer.pause(jobs, self.tenant)).await;
        }
        let started = runtime::clock::now();
        share.wait_for_turn(batch).await;
        self.pacer.record_turn(started.elapsed());
        Ok(())
    }

    async fn push(&mut self, batch: &mut Batch) -> Result<(), WriteError> {
        let bytes = batch.bytes();
        if bytes == 0 {
            *batch = Batch::default();
            return Ok(());
        }
        let blocks = batch.take();
        let hashed = Arc::clone(&blocks);
        // `push` waits for the previous batch, so that batch is in the file afterwards.
        self.writing.push(move |writer| writer.write(&blocks)).await?;
        let hash = move |context: &mut Option<Context>| {
            if let Some(context) = context {
                hashed.iter().for_each(|block| context.update(block.as_ref()));
            }
            Ok(())
        };
        self.hashing.push(hash).await?;
        // The jobs own the blocks now, so the waits below hold none.
        let previous_bytes = std::mem::replace(&mut self.writing_bytes, bytes);
        let is_behind = self.ahead.record_write(previous_bytes);
        let writers = self.uploads.budget.writers();
        let permits = &self.uploads.jobs.background_syncs;
        let recorded = self.writeback.record_shared_write(previous_bytes, writers, permits, self.tenant);
        recorded.await.map_err(WriteError::Failed)?;
        if is_behind {
            throttle(bytes, || self.ahead.record_write(0)).await;
        }
        Ok(())
    }

    /// Waits for all stages. The final sync overlaps with the last hashing.
    async fn drain(self, end: Result<BodyEnd, WriteError>, bytes: u64) -> PumpResult {
        let Pipeline { uploads, tenant, hashing, writing, writeback, mut ahead, writing_bytes, pacer: _pacer } = self;
        let should_sync = end.is_ok();
        let finish_writing = async {
            let (writer, written) = writing.finish().await;
            if written.is_ok() {
                ahead.record_write(writing_bytes);
            }
            let _permit = uploads.jobs.syncs.acquire(tenant).await;
            let synced = writeback.finish(should_sync && written.is_ok() && bytes > 0).await;
            (writer, written, synced)
        };
        let ((sha256, hashed), (writer, written, synced)) = tokio::join!(hashing.finish(), finish_writing);
        let chunks = writer.and_then(StagingWriter::into_hasher);
        let hash = sha256.flatten().zip(chunks).map(|(sha256, chunks)| HashState { sha256, chunks });
        let end = end.and_then(|end| written.and(hashed).map(|()| end));
        PumpResult { end, bytes, hash, synced }
    }
}

/// Accepts a complete body. Otherwise rolls the session back, keeps the partial body, or deletes the session, depending
/// on the error.
async fn resolve_outcome(
    uploads: &Arc<Uploads>,
    received: ReceivedBody,
    length: Option<u64>,
    end: Result<BodyEnd, WriteError>,
    synced: io::Result<()>,
) -> Result<ReceivedBody, UploadError> {
    let bytes = received.bytes;
    // After a failed write or sync the file's content is unknown, so the session is deleted. A transient error leaves
    // earlier data intact.
    let end = match (synced, end) {
        (Err(error), _) | (_, Err(WriteError::Failed(error))) if is_transient(&error) => Err(WriteError::from(error)),
        (Err(error), _) | (_, Err(WriteError::Failed(error))) => {
            return Err(sessions::handle_io_error(uploads, received.guard, error).await);
        }
        (Ok(()), end) => end,
    };
    let rejection = match end {
        Ok(BodyEnd::Complete) if length.is_none_or(|expected| expected == bytes) => return Ok(received),
        Ok(BodyEnd::Complete) => UploadError::Length { expected: length.unwrap_or(bytes), given: bytes },
        Ok(BodyEnd::TooLong(given)) => UploadError::Length { expected: length.unwrap_or(bytes), given },
        Ok(BodyEnd::Interrupted(detail, should_keep)) if should_keep && length.is_none() => {
            advance(uploads, received).await?;
            return Err(UploadError::Body { detail });
        }
        Ok(BodyEnd::Interrupted(detail, _)) => UploadError::Body { detail },
        Ok(BodyEnd::Stopped) => UploadError::Stopping,
        Err(failure) => failure.into(),
    };
    Err(received.roll_back(uploads, rejection).await)
}

impl ReceivedBody {
    /// Restores the hashes from before this body.
    fn roll_back_hashes(&mut self) {
        if let (Some(hash), Some((sha256, mark))) = (&mut self.hash, self.checkpoint.take()) {
            hash.sha256 = sha256;
            hash.chunks.roll_back(&mark);
        }
        if let Ok(state) = self.guard.state() {
            state.hash = self.hash.take();
        }
    }

    /// Restores the session to its state before this body, and returns `reason`.
    pub(crate) async fn roll_back(mut self, uploads: &Arc<Uploads>, reason: UploadError) -> UploadError {
        self.roll_back_hashes();
        let ReceivedBody { mut guard, .. } = self;
        let offset = match guard.state() {
            Ok(state) => {
                // A retry may send different data, so discard the parts that were uploaded ahead.
                uploads.store.backend.abort_upload(state.copy);
                state.copy = runtime::random::copy_id();
                state.record.offset
            }
            Err(unknown) => return unknown,
        };
        let path = uploads.store.layout.upload(guard.session.key);
        // If truncation fails, the next request truncates the file.
        if let Err(error) = uploads.store.run_io(move |_| File::options().write(true).open(path)?.set_len(offset)).await
        {
            tracing::debug!(upload_id = %guard.session.key, %error, "failed to truncate an upload's staging file");
        }
        reason
    }
}

/// Advances the session record over the synced data.
async fn advance(uploads: &Arc<Uploads>, mut received: ReceivedBody) -> Result<u64, UploadError> {
    let (key, bytes) = (received.guard.session.key, received.bytes);
    let tenant = received.guard.session.tenant;
    let state = received.guard.state()?;
    let offset = state.record.offset + bytes;
    if bytes > 0 {
        // The sync must have covered the file's length, or the recorded range could read as a hole after a crash.
        debug_assert!(
            fs::metadata(uploads.store.layout.upload(key)).ok().is_none_or(|metadata| metadata.len() >= offset),
            "synced bytes are in the file"
        );
        let record = SessionRecord { offset, ..state.record.next(uploads.now_ms()) };
        let permit = uploads.jobs.syncs.acquire(tenant).await;
        let updated = sessions::update_record(uploads, key, state, record).await;
        drop(permit);
        if let Err(error) = updated {
            // Do not truncate the file, because the new record may have reached the disk.
            received.roll_back_hashes();
            return Err(sessions::handle_io_error(uploads, received.guard, error).await);
        }
    }
    state.hash = received.hash;
    received.guard.publish();
    Ok(offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn upload_pauses_for_a_slow_bucket_but_keeps_a_minimum_rate() {
        for (behind_ms, paused_ms) in [(0, 0), (50, 50), (60_000, 1000)] {
            let started = runtime::clock::now();
            throttle(THROTTLED_RATE_MIN, || started.elapsed().as_millis() < behind_ms).await;
            assert_eq!(started.elapsed().as_millis(), paused_ms);
        }
    }
}
