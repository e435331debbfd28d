//! The fast path for a small blob that arrives entirely in the final request. It is verified in memory, and written
//! directly to the backend.
//!
//! No staging file or record is written. After a crash, the orphaned replica is garbage collected, the session is still
//! empty, and a retry creates a new replica.

use std::sync::Arc;

use domain::Digest;
use domain::limits::HASH_CHUNK_BYTES;

use super::append::{self, AppendRequest, BodyEnd, BodyEvent};
use super::batch::Batch;
use super::record::SessionRecord;
use super::sessions;
use super::table::SessionGuard;
use super::uploads::Uploads;
use crate::buffers::BLOCK_BYTES;
use crate::disk::WriteError;
use crate::hash::{self, ChunkHasher};
use crate::model::{BodyFault, CommittedBlob, UploadError};
use crate::pins::Pin;

/// Reads a whole body into memory. Returns None if the body is too large or incomplete, or the memory is needed
/// elsewhere. The request then keeps what was read, and continues on the normal path.
pub(super) async fn try_buffer<E: BodyFault>(uploads: &Uploads, request: &mut AppendRequest<E>) -> Option<Batch> {
    // A blob of one chunk needs no file of chunk hashes. A bucket would hold the memory for a whole remote request, and
    // a body of unknown length is usually large, so both get a single block.
    let can_buffer_chunk = request.length.is_some() && uploads.store.bucket.is_none();
    let bytes_max = if can_buffer_chunk { HASH_CHUNK_BYTES as u64 } else { BLOCK_BYTES as u64 };
    if request.length.is_some_and(|length| length > bytes_max) {
        return None;
    }
    let share = uploads.budget.join();
    let stop = uploads.store.tasks.token();
    let mut batch = Batch::default();
    let event = loop {
        match append::next_event(&mut request.body, &stop, &uploads.budget, &batch).await {
            BodyEvent::Data(mut chunk) if batch.bytes() + chunk.len() as u64 <= bytes_max => {
                share.fill_whole_share(&mut batch, &mut chunk).await;
                if !chunk.is_empty() {
                    break BodyEvent::Data(chunk);
                }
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
    let (size, parts) = (batch.bytes(), batch.into_parts());
    let committed = uploads.store.run(move |store| {
        let mut context = hash::context(expected.algorithm());
        let mut hasher = ChunkHasher::default();
        for part in &parts {
            context.update(part);
            hasher.update(part);
        }
        let actual = hash::finish(expected.algorithm(), context);
        if actual != expected {
            return Ok(Err(actual));
        }
        let (root, _) = hasher.finish();
        let committed = CommittedBlob { digest: actual, size, root, copy };
        store.disk.admit(committed.size)?;
        store.backend.put_parts(&committed, parts)?;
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
    state.record =
        SessionRecord { offset: committed.size, committed: Some(committed), ..state.record.next(uploads.now_ms()) };
    guard.publish();
    Ok((committed, pin))
}
