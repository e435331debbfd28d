//! Moves upload sessions between nodes, so that a node that stops strands no upload. A session keeps its key.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use blobs::handle::{SessionKey, TenantId, UploadError, UploadReader, Uploader};
use domain::content_range::Chunk;
use domain::{RepositoryName, limits};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use replication::handle::TimeBudget;

use super::{LOCK_TIMEOUT, LocalSessions};
use crate::fault::WriteFault;
use crate::upload::model::{Body, BodyError, Error, Patch, map_upload_error};
use crate::upload::remote::RemoteSessions;
use crate::upload::session_id::SessionId;
use crate::upload::session_lock::RequestKind;

const CONCURRENT_MOVES: usize = 16;
/// A larger session stays, because sending it again would take longer than the restart.
const MOVED_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// A session that has been idle for longer is probably abandoned. It stays, and can continue after the restart.
const IDLE_MAX: Duration = Duration::from_millis(limits::UPLOAD_IDLE_MS);

#[derive(Clone, Default)]
pub(super) struct Handover {
    /// Set at shutdown. The node then refuses to adopt sessions.
    is_stopping: Arc<AtomicBool>,
    /// Sessions whose data is still being transferred to this node. Clients must not see their partial offset.
    arriving: Arc<Mutex<HashSet<SessionKey>>>,
}

impl Handover {
    pub(super) fn is_arriving(&self, session: SessionKey) -> bool {
        self.arriving.lock().contains(&session)
    }
}

impl LocalSessions {
    /// Moves each session in use to the first of `targets` that accepts it, the smallest session first.
    pub(in crate::upload) async fn hand_over(&self, targets: &[RemoteSessions]) {
        self.handover.is_stopping.store(true, Ordering::SeqCst);
        let mut open = self.blobs.uploads().await;
        open.retain(|upload| upload.idle < IDLE_MAX && !targets.is_empty());
        open.sort_by_key(|upload| upload.status.offset);
        let moves = stream::iter(open).for_each_concurrent(CONCURRENT_MOVES, async |upload| {
            let id = SessionId { key: upload.session, node: self.node() };
            match self.move_session(id, &upload.status.repository, targets).await {
                Ok(()) | Err(Error::Unknown | Error::Ended { .. }) => {}
                Err(error) => {
                    tracing::info!(upload_id = id.uuid(), %error, "upload not moved; it can resume after the restart")
                }
            }
        });
        moves.await;
    }

    async fn move_session(
        &self,
        id: SessionId,
        repository: &RepositoryName,
        targets: &[RemoteSessions],
    ) -> Result<(), Error> {
        let guard = self.lock_session(id, RequestKind::Chunk, LOCK_TIMEOUT).await?;
        guard.mark_body_complete();
        let status = self.find(id, repository).await?;
        // The blob is already a replica in this store, and the proposal that records it may still be applied.
        if status.committed.is_some() {
            return Ok(());
        }
        let storage = |error| map_upload_error(error, &self.metadata);
        let file = self.blobs.read_upload(id.key).await.map_err(storage)?;
        if self.blobs.staged_upload_bytes(id.key).await > MOVED_BYTES_MAX
            || file.as_ref().is_some_and(|file| !file.is_whole())
        {
            return Ok(());
        }
        let chunk = (status.offset > 0).then_some(Chunk { offset: 0, length: status.offset });
        let mut last_error = Error::Unknown;
        for target in targets.iter().filter(|target| target.may_receive(&self.metadata, repository)) {
            let body = stream_file(file.clone(), status.offset);
            let patch = Patch { chunk, length: None, budget: TimeBudget::new(None), body };
            match target.adopt(id, repository, self.blobs.upload_tenant(id.key), patch).await {
                Ok(_) => {
                    self.eager.end(id.key);
                    return self.blobs.mark_upload_moved(id.key).await.map_err(storage);
                }
                // The target may have the session now. Trying another target could leave it on three nodes.
                Err(error @ Error::Write(WriteFault::OutcomeUnknown)) => return Err(error),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Takes over a session with its `length` bytes. On error, the partial session is deleted.
    pub(in crate::upload) async fn adopt(
        &self,
        id: SessionId,
        repository: RepositoryName,
        tenant: TenantId,
        length: u64,
        body: Body,
    ) -> Result<u64, Error> {
        let local = self.clone();
        let operation = async move {
            let guard = local.lock_session(id, RequestKind::Chunk, LOCK_TIMEOUT).await?;
            if local.handover.is_stopping.load(Ordering::SeqCst) {
                return Err(map_upload_error(UploadError::Stopping, &local.metadata));
            }
            local.handover.arriving.lock().insert(id.key);
            let received = local.receive(id.key, repository, tenant, length, guard.wrap_body(body)).await;
            local.handover.arriving.lock().remove(&id.key);
            received.map_err(|error| map_upload_error(error, &local.metadata))
        };
        self.run_to_completion("adopt upload", operation).await
    }

    async fn receive(
        &self,
        key: SessionKey,
        repository: RepositoryName,
        tenant: TenantId,
        length: u64,
        body: Body,
    ) -> Result<u64, UploadError> {
        self.blobs.create_upload_with_key(key, repository, None, tenant).await?;
        let appended = self.blobs.append(key, Some(0), Some(length), body).await;
        if appended.is_err() {
            self.blobs.cancel_upload(key).await?;
        }
        appended
    }

    /// Opens an empty session in place of one whose owner is unreachable. Does nothing if it is already open.
    pub(in crate::upload) async fn reopen(
        &self,
        id: SessionId,
        repository: &RepositoryName,
        uploader: &Uploader,
    ) -> Result<(), Error> {
        let _guard = self.lock_session(id, RequestKind::Chunk, LOCK_TIMEOUT).await?;
        let Uploader { client, tenant } = uploader.clone();
        match self.blobs.create_upload_with_key(id.key, repository.clone(), Some(client), tenant).await {
            Ok(_) | Err(UploadError::Busy { .. }) => Ok(()),
            Err(error) => Err(map_upload_error(error, &self.metadata)),
        }
    }
}

/// The first `length` bytes of a session's file. It ends early if the file is shorter, which the receiver refuses.
fn stream_file(file: Option<UploadReader>, length: u64) -> Body {
    let chunks = stream::try_unfold((file, 0), move |(file, offset)| async move {
        let Some(file) = file.filter(|_| offset < length) else { return Ok(None) };
        let size = usize::try_from(length - offset).unwrap_or(usize::MAX).min(limits::BULK_MESSAGE_BYTES);
        let data = file.read(offset, size).await.map_err(|error| BodyError::from_peer(error.to_string()))?;
        let end = offset + data.len() as u64;
        Ok((end > offset).then_some((data, (Some(file), end))))
    });
    Box::pin(chunks)
}
