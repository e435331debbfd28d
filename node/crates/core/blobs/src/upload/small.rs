//! The fast path for a blob that arrives entirely in the final request and fits in one block. It is verified in memory,
//! and written directly to the backend.
//!
//! No staging file or record is written. After a crash, the orphaned replica is garbage collected, the session is still
//! empty, and a retry creates a new replica.

use std::sync::Arc;

use domain::Digest;

use super::append::{self, AppendRequest, BodyEnd, BodyEvent};
use super::batch::Batch;
use super::sessions;
use super::table::SessionGuard;
use super::uploads::Uploads;
use crate::buffers::BLOCK_BYTES;
use crate::disk::WriteError;
use crate::hash::ChunkHasher;
use crate::model::{BodyFault, CommittedBlob, TenantId, UploadError};
use crate::pins::Pin;

/// Reads a whole body into one block. Returns None if the body is too large or incomplete, or the block is needed
/// elsewhere. The request then keeps what was read, and continues on the normal path.
pub(super) async fn try_buffer<E: BodyFault>(
    uploads: &Uploads,
    tenant: TenantId,
    request: &mut AppendRequest<E>,
) -> Option<Batch> {
    if request.length.is_some_and(|length| length > BLOCK_BYTES as u64) {
        return None;
    }
    // A queue of its own keeps a config from waiting behind its tenant's layers.
    let share = uploads.budget.join(TenantId::of((tenant, "small")));
    let stop = uploads.store.tasks.token();
    let mut batch = Batch::default();
    let event = loop {
        match append::next_event(&mut request.body, &stop, &uploads.budget, &batch).await {
            BodyEvent::Data(mut chunk) if batch.bytes() + chunk.len() as u64 <= BLOCK_BYTES as u64 => {
                share.fill(&mut batch, &mut chunk).await;
            }
            BodyEvent::End(BodyEnd::Complete) if request.length.is_none_or(|length| length == batch.bytes()) => {
                return Some(batch);
            }
            other => break other,
        }
    };
    request.prefetched = (batch, Some(event));
    None
}

/// Finalizes an empty session with the complete blob in `batch`.
pub(super) async fn complete(
    uploads: &Arc<Uploads>,
    mut guard: SessionGuard,
    batch: Batch,
    expected: Digest,
) -> Result<(CommittedBlob, Pin), UploadError> {
    let copy = runtime::random::copy_id();
    let pin = uploads.store.pins.pin(expected, copy).ok_or(UploadError::Unknown)?;
    let bytes = batch.into_bytes();
    let _permit = uploads.jobs.small_commits.acquire(guard.session.tenant).await;
    let committed = uploads.store.run(move |store| {
        let mut context = expected.algorithm().hasher();
        context.update(&bytes);
        let actual = expected.algorithm().finish(context);
        if actual != expected {
            return Ok(Err(actual));
        }
        let mut hasher = ChunkHasher::default();
        hasher.update(&bytes);
        let (root, _) = hasher.finish();
        let committed = CommittedBlob { digest: actual, size: bytes.len() as u64, root, copy };
        store.disk.admit(committed.size)?;
        store.backend.put(&committed, bytes)?;
        store.inventory.insert(actual, copy, committed.size);
        Ok::<_, WriteError>(Ok(committed))
    });
    let committed = match committed.await.unwrap_or_else(|error| Err(error.into())) {
        Ok(Ok(committed)) => committed,
        Ok(Err(actual)) => {
            sessions::delete(uploads, guard).await;
            return Err(UploadError::DigestMismatch { expected, actual });
        }
        Err(WriteError::Failed(error)) => return Err(sessions::handle_io_error(uploads, guard, error).await),
        Err(full) => return Err(full.into()),
    };
    let state = guard.state()?;
    state.record = state.record.committing(committed, uploads.now_ms());
    guard.publish();
    Ok((committed, pin))
}
