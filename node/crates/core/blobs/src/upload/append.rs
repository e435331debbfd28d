//! Appends a request body to an upload. The body is split into batches, which are hashed and written in parallel. Then
//! the file is synced, and the session record is updated.

use std::fs::{self, File};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::StreamExt;
use tokio_util::sync::CancellationToken;

use super::batch::{Batch, BudgetShare, FillOutcome, UploadBudget};
use super::record::SessionRecord;
use super::sessions;
use super::table::{SessionGuard, SessionState};
use super::uploads::Uploads;
use crate::disk::{WriteError, is_transient};
use crate::model::{BodyFault, ByteStream, SessionKey, TenantId, UploadError};
use crate::staging::journal::{self, CHECKPOINT_BYTES};
use crate::staging::{Progress, Purpose, StagingWriter};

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
    let received = receive(uploads, guard, request, false).await?;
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
    /// Includes this body.
    pub(crate) progress: Progress,
}

/// Writes and syncs a body without advancing the session record. Failures are handled by [`resolve_outcome`].
pub(crate) async fn receive<E: BodyFault>(
    uploads: &Arc<Uploads>,
    mut guard: SessionGuard,
    request: AppendRequest<E>,
    is_last: bool,
) -> Result<ReceivedBody, UploadError> {
    let length = request.length;
    let current = check_offset(guard.state()?, request.offset)?;
    let announced = guard.session.announced_bytes.load(Ordering::Relaxed);
    let announced = length.map_or(announced, |length| current.saturating_add(length));
    let Some((file, progress)) = sessions::reopen(uploads, &mut guard, Some(announced)).await? else {
        sessions::delete(uploads, guard).await;
        return Err(UploadError::Unknown);
    };
    let path = Arc::new(uploads.store.layout.upload(guard.session.key));
    let purpose = Purpose::Upload(Arc::clone(&uploads.large_uploads));
    let size = (is_last && announced > current).then_some(announced);
    let writer = StagingWriter::new(&uploads.store, path, file, progress, purpose, size);
    let tenant = guard.session.tenant;
    let mut pipeline = Pipeline { uploads, tenant, writer };
    let end = pump(&mut pipeline, &mut guard, request).await;
    let Pipeline { writer, .. } = pipeline;
    let bytes = writer.length() - current;
    let permit = uploads.jobs.syncs.acquire(tenant).await;
    let finished = writer.finish(end.is_ok() && bytes > 0).await;
    drop(permit);
    match (finished, end) {
        // After a failed write or sync the file's content is unknown. A transient error leaves earlier data intact.
        (Err(WriteError::Failed(error)), _) | (_, Err(WriteError::Failed(error))) if !is_transient(&error) => {
            Err(sessions::handle_io_error(uploads, guard, error).await)
        }
        (Err(failure), _) | (_, Err(failure)) => Err(roll_back(uploads, guard, failure.into()).await),
        (Ok(progress), Ok(end)) => resolve_outcome(uploads, ReceivedBody { guard, bytes, progress }, length, end).await,
    }
}

/// Feeds the body through the pipeline until it ends, is interrupted, or a write fails.
async fn pump<E: BodyFault>(
    pipeline: &mut Pipeline<'_>,
    guard: &mut SessionGuard,
    request: AppendRequest<E>,
) -> Result<BodyEnd, WriteError> {
    let AppendRequest { length, mut body, prefetched: (mut batch, mut prefetched), .. } = request;
    let uploads = pipeline.uploads;
    let share = uploads.budget.join(pipeline.tenant);
    let key = guard.session.key;
    let mut bytes = batch.bytes();
    let stop = uploads.store.tasks.token();
    loop {
        let event = match prefetched.take() {
            Some(event) => event,
            None => next_event(&mut body, &stop, &uploads.budget, &batch).await,
        };
        match event {
            BodyEvent::Data(chunk) => {
                bytes += chunk.len() as u64;
                if length.is_some_and(|length| bytes > length) {
                    return Ok(BodyEnd::TooLong(bytes));
                }
                pipeline.feed(&share, &mut batch, chunk).await?;
            }
            BodyEvent::BuffersNeeded => pipeline.push(&mut batch).await?,
            BodyEvent::End(end) => return pipeline.push(&mut batch).await.map(|()| end),
        }
        // Without a record, the next start would delete the file and its checkpoints.
        if bytes > CHECKPOINT_BYTES
            && let Ok(state) = guard.state()
            && state.empty_slot.is_some()
        {
            let record = state.record.next(uploads.now_ms());
            sessions::update_record(uploads, key, state, record).await?;
        }
    }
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
        () = budget.wait_for_contention(batch), if !batch.is_empty() => BodyEvent::BuffersNeeded,
    }
}

/// The stages that process a body concurrently.
struct Pipeline<'a> {
    uploads: &'a Uploads,
    tenant: TenantId,
    writer: StagingWriter,
}

impl Pipeline<'_> {
    /// Adds data to the batch, and pushes each batch that is ready.
    async fn feed(&mut self, share: &BudgetShare<'_>, batch: &mut Batch, mut chunk: Bytes) -> Result<(), WriteError> {
        while share.fill(batch, &mut chunk).await == FillOutcome::Push {
            self.push(batch).await?;
        }
        share.wait_for_turn(batch).await;
        Ok(())
    }

    async fn push(&mut self, batch: &mut Batch) -> Result<(), WriteError> {
        let bytes = batch.bytes();
        if bytes == 0 {
            *batch = Batch::default();
            return Ok(());
        }
        self.writer.write(batch.take(), None, |_| ()).await?;
        let writers = self.uploads.budget.writers();
        let permits = &self.uploads.jobs.background_syncs;
        Ok(self.writer.writeback.record_shared_write(bytes, writers, permits, self.tenant).await?)
    }
}

/// Accepts a complete body. Otherwise rolls the session back, or keeps the partial body.
async fn resolve_outcome(
    uploads: &Arc<Uploads>,
    received: ReceivedBody,
    length: Option<u64>,
    end: BodyEnd,
) -> Result<ReceivedBody, UploadError> {
    let bytes = received.bytes;
    let rejection = match end {
        BodyEnd::Complete if length.is_none_or(|expected| expected == bytes) => return Ok(received),
        BodyEnd::Complete => UploadError::Length { expected: length.unwrap_or(bytes), given: bytes },
        BodyEnd::TooLong(given) => UploadError::Length { expected: length.unwrap_or(bytes), given },
        BodyEnd::Interrupted(detail, should_keep) if should_keep && length.is_none() => {
            advance(uploads, received).await?;
            return Err(UploadError::Body { detail });
        }
        BodyEnd::Interrupted(detail, _) => UploadError::Body { detail },
        // The checkpoints stay for `sessions::recover`.
        BodyEnd::Stopped => return Err(UploadError::Stopping),
    };
    if received.progress.length() == bytes {
        received.progress.abort();
    }
    Err(roll_back(uploads, received.guard, rejection).await)
}

/// Deletes the bytes beyond the session's offset, and returns `reason`.
pub(super) async fn roll_back(uploads: &Arc<Uploads>, mut guard: SessionGuard, reason: UploadError) -> UploadError {
    let Ok(offset) = guard.state().map(|state| state.record.offset) else { return UploadError::Unknown };
    let path = uploads.store.layout.upload(guard.session.key);
    let truncated =
        uploads.store.run_io(move |_| journal::truncate(&path, &File::options().write(true).open(&path)?, offset));
    // If truncation fails, the next request truncates the file.
    if let Err(error) = truncated.await {
        tracing::debug!(upload_id = %guard.session.key, %error, "failed to truncate an upload's staging file");
    }
    reason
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

            return Err(sessions::handle_io_error(uploads, received.guard, error).await);
        }
    }
    state.progress = Some(received.progress);
    received.guard.publish();
    Ok(offset)
}
