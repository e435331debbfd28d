//! Upload sessions owned by this node.

mod handover;
mod meter;
mod quota;

use std::time::Duration;

use blobs::handle::{CommittedBlob, SessionKey, SessionStatus, UploadError};
use consensus::{Origin, ProposeError};
use domain::{Digest, NodeId, RepositoryName};
use replication::handle::{EagerUploads, TimeBudget, UploadRequest};
use runtime::{TaskKind, Tasks, clock};
use state::command::Command;
use tokio_util::sync::CancellationToken;

use super::model::{BlobCommit, CloseRequest, DigestMismatch, Error, Patch, map_upload_error};
use super::pins::{self, Pins};
use super::session_id::SessionId;
use super::session_lock::{RequestKind, SessionGuard, SessionLocks};
use crate::bounded_map::BoundedMap;
use crate::fault::{self, ReadFault, WriteFault};
use crate::read::MetadataClient;

/// How long a PATCH or closing PUT waits for the session lock. The holder may be an earlier attempt that is still
/// hashing or committing, or a request whose connection died unnoticed. This is shorter than a forwarding node's stall
/// timeout.
const LOCK_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a cancellation waits for the session lock. It preempts the holder where possible.
const CANCEL_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Retries while the blob store has locked the session to check its expiry. Returns `None` after `wait_max`.
async fn retry_while_busy<T, F>(wait_max: Duration, operation: impl Fn() -> F) -> Option<Result<T, UploadError>>
where
    F: Future<Output = Result<T, UploadError>>,
{
    let start = clock::now();
    loop {
        match operation().await {
            Err(UploadError::Busy { .. }) if start.elapsed() >= wait_max => return None,
            Err(UploadError::Busy { .. }) => tokio::time::sleep(BUSY_RETRY_INTERVAL).await,
            other => return Some(other),
        }
    }
}

fn store_busy_error() -> Error {
    Error::Busy { by: "the blob store's cleanup of expired uploads".to_owned() }
}

/// Reports a body error as preemption if another request caused it.
fn map_preempted(error: Error, guard: &SessionGuard) -> Error {
    if guard.is_preempted() && matches!(error, Error::Body { .. }) { Error::Preempted } else { error }
}

/// The sessions of this node. Cheap to clone.
#[derive(Clone)]
pub(super) struct LocalSessions {
    metadata: MetadataClient,
    blobs: blobs::Handle,
    tasks: Tasks,
    pub(super) pins: Pins,
    locks: SessionLocks,
    /// The digest that each recent session completed with, or `None` if it was cancelled or failed permanently. A
    /// closing PUT for a finished session may succeed only if it retries the successful one. For an evicted session, as
    /// for an unreachable owner, the PUT succeeds if the repository has the blob.
    outcomes: BoundedMap<SessionKey, Option<Digest>>,
    replication: replication::Handle,
    eager: EagerUploads,
    handover: handover::Handover,
    running: quota::RunningUploads,
}

impl LocalSessions {
    pub(super) fn new(
        metadata: MetadataClient,
        blobs: blobs::Handle,
        replication: replication::Handle,
        tasks: Tasks,
    ) -> Self {
        let (pins, locks, outcomes, handover, running) = Default::default();
        let eager = replication.eager_uploads();
        LocalSessions { metadata, blobs, tasks, pins, locks, outcomes, eager, replication, handover, running }
    }

    pub(super) fn node(&self) -> NodeId {
        self.metadata.reads.identity().node
    }

    fn has_peers(&self) -> bool {
        self.metadata.reads.member_count().is_ok_and(|count| count > 1)
    }

    /// The budget of a request whose client is connected to another node.
    pub(super) fn forwarded_budget(&self, length: Option<u64>, is_patient: bool) -> TimeBudget {
        let budget = TimeBudget::new(length);
        budget.set_limit(self.metadata.wait_max(), is_patient);
        budget
    }

    /// Releases expired pins until shutdown.
    pub(super) async fn run_pin_cleanup(self, stop: CancellationToken) {
        pins::run(&self.pins, &self.metadata, &self.blobs, stop).await;
    }

    /// Runs an operation to completion even if the client disconnects.
    pub(super) async fn run_to_completion<T: Send + 'static>(
        &self,
        name: &'static str,
        operation: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let result = self.tasks.run_to_completion(TaskKind::Request, name, operation).await;
        result.unwrap_or(Err(WriteFault::OutcomeUnknown.into()))
    }

    async fn lock_session(&self, id: SessionId, kind: RequestKind, wait_max: Duration) -> Result<SessionGuard, Error> {
        let result = self.locks.acquire(id.key, kind, wait_max).await;
        result.map_err(|holder| Error::Busy { by: holder.to_string() })
    }

    /// Cancels a session that no client will resume and deletes its data. Its proposal must have been refused or never
    /// made.
    pub(super) async fn abandon(&self, id: SessionId, repository: &RepositoryName) {
        let committed = self.blobs.upload_status(id.key).await.ok().and_then(|status| status.committed);
        self.eager.discard(id.key, self.blobs.staged_upload_bytes(id.key).await);
        // A session that failed during completion may already be gone.
        match self.blobs.cancel_upload(id.key).await {
            Ok(_) | Err(UploadError::Unknown) => {}
            Err(error) => {
                tracing::warn!(
                    code = "upload_cancel_failed",
                    repo = %repository,
                    upload_id = id.uuid(),
                    error = %error,
                    "could not cancel failed upload"
                );
            }
        }
        self.pins.release_unless_in_doubt(id.key);
        let Some(committed) = committed else { return };
        match self.metadata.reads.local_view() {
            Ok(view) => pins::delete_if_unrecorded(&self.blobs, &view, committed.digest, committed.copy).await,
            // The sweep for orphaned replicas deletes it later.
            Err(error) => {
                tracing::warn!(
                    code = "failed_upload_cleanup_failed",
                    repo = %repository,
                    digest = %committed.digest,
                    error = %error,
                    "could not delete data of failed upload; leaving it for the orphan sweep"
                )
            }
        }
    }

    /// Looks up a session and checks its repository, because a forwarded request carries the repository name without
    /// the MAC.
    async fn find(&self, id: SessionId, repository: &RepositoryName) -> Result<SessionStatus, Error> {
        if self.handover.is_arriving(id.key) {
            return Err(Error::Busy { by: "a handover from another node".to_owned() });
        }
        let status = match self.blobs.upload_status(id.key).await {
            Ok(status) => status,
            Err(UploadError::Unknown) => {
                return Err(match self.outcomes.get(&id.key) {
                    Some(closed_as) => Error::Ended { closed_as },
                    None if self.blobs.was_upload_moved(id.key).await => Error::Moved,
                    None => Error::Unknown,
                });
            }
            Err(error) => return Err(map_upload_error(error, &self.metadata)),
        };
        if status.repository == *repository { Ok(status) } else { Err(Error::Unknown) }
    }

    pub(super) async fn status(&self, id: SessionId, repository: &RepositoryName) -> Result<u64, Error> {
        // After an error, the offset only stays where it is.
        drop(self.blobs.recover_upload(id.key).await);
        Ok(self.find(id, repository).await?.offset)
    }

    pub(super) async fn append(&self, id: SessionId, repository: &RepositoryName, patch: Patch) -> Result<u64, Error> {
        let (local, repository) = (self.clone(), repository.clone());
        let operation = async move {
            let guard = local.lock_session(id, RequestKind::Chunk, LOCK_TIMEOUT).await?;
            let result = local.write_chunk(id, repository, Patch { body: guard.wrap_body(patch.body), ..patch }).await;
            if matches!(result, Ok(_) | Err(Error::Body { .. })) {
                local.end_if_over_quota(id).await?;
            }
            if result.as_ref().is_err_and(|error| !matches!(error, Error::Offset { .. })) {
                local.end_replication(id.key).await;
            }
            result.map_err(|error| map_preempted(error, &guard))
        };
        // If the client disconnects, the received bytes must still be synced before the next request gets the lock.
        self.run_to_completion("append chunk", operation).await
    }

    pub(super) async fn close(
        &self,
        id: SessionId,
        repository: &RepositoryName,
        request: CloseRequest,
    ) -> Result<BlobCommit, Error> {
        let (local, repository) = (self.clone(), repository.clone());
        let operation = async move {
            let guard = local.lock_session(id, RequestKind::Closing, LOCK_TIMEOUT).await?;
            let digest = request.digest;
            let body = request.body.map(|body| guard.wrap_body(body));
            if body.is_none() {
                guard.mark_body_complete();
            }
            let request = CloseRequest { body, ..request };
            let finished = local.finish(id, repository.clone(), request).await;
            if matches!(finished, Err(Error::Body { .. })) {
                local.end_if_over_quota(id).await?;
            }
            if matches!(finished, Err(Error::Write(WriteFault::Quota(_) | WriteFault::ReadOnly { .. }))) {
                // Keeping these uploads for a retry would fill the disk.
                local.abandon(id, &repository).await;
            }
            match finished {
                Ok(_) => local.eager.finish(id.key),
                Err(_) => local.end_replication(id.key).await,
            }
            local.record_outcome(id, digest, finished.as_ref().err()).await;
            finished.map_err(|error| map_preempted(error, &guard))
        };
        // A client disconnect must not drop the pin of a pending proposal.
        self.run_to_completion("close upload", operation).await
    }

    pub(super) async fn cancel(&self, id: SessionId, repository: &RepositoryName) -> Result<bool, Error> {
        self.cancel_within(id, repository, CANCEL_LOCK_TIMEOUT).await
    }

    async fn cancel_within(&self, id: SessionId, repository: &RepositoryName, wait: Duration) -> Result<bool, Error> {
        self.find(id, repository).await?;
        let guard = self.lock_session(id, RequestKind::Cancellation, wait).await?;
        guard.mark_body_complete();
        self.eager.discard(id.key, self.blobs.staged_upload_bytes(id.key).await);
        let cancelled = retry_while_busy(CANCEL_LOCK_TIMEOUT, || self.blobs.cancel_upload(id.key)).await;
        let cancelled = cancelled.ok_or_else(store_busy_error)?;
        let existed = cancelled.map_err(|error| map_upload_error(error, &self.metadata))?;
        if existed {
            self.outcomes.insert(id.key, None);
        }
        Ok(existed)
    }
}

/// Operations that require the session lock.
impl LocalSessions {
    /// Records the outcome if the closing PUT ended the session, by success, digest mismatch or exceeded quota.
    async fn record_outcome(&self, id: SessionId, digest: Digest, failed: Option<&Error>) {
        match failed {
            None => {
                self.outcomes.insert(id.key, Some(digest));
            }
            Some(Error::Digest(_) | Error::Write(WriteFault::Quota(_))) => {
                if matches!(self.blobs.upload_status(id.key).await, Err(UploadError::Unknown)) {
                    self.outcomes.insert(id.key, None);
                }
            }
            Some(_) => {}
        }
    }

    /// After a failed request, other members keep their bytes only if the upload can continue.
    async fn end_replication(&self, key: SessionKey) {
        let has_data = self.blobs.upload_status(key).await.is_ok_and(|status| status.offset > 0);
        if has_data || self.blobs.staged_upload_bytes(key).await > 0 {
            self.eager.end(key);
        } else {
            self.eager.discard(key, 0);
        }
    }

    async fn write_chunk(&self, id: SessionId, repository: RepositoryName, patch: Patch) -> Result<u64, Error> {
        let Patch { chunk, length, budget, body } = patch;
        let status = self.find(id, &repository).await?;
        if status.committed.is_some() {
            // The upload is complete, so only a closing PUT may follow.
            return Err(Error::Offset { offset: status.offset });
        }
        self.announce_size(id.key, &status, length, None).await?;
        let meter = self.meter(id.key, &status, None);
        let request =
            UploadRequest { session: id.key, repository, offset: status.offset, length, digest: None, budget };
        let body = self.eager.begin(request).await.throttle(meter.wrap(body));
        let (offset, length) = (chunk.map(|chunk| chunk.offset), chunk.map(|chunk| chunk.length));
        let appended = self.blobs.append(id.key, offset, length, body).await;
        if let Some(refusal) = meter.take_refusal() {
            self.end_refused(id, &status.repository).await;
            return Err(refusal);
        }
        appended.map_err(|error| map_upload_error(error, &self.metadata))
    }

    async fn finish(
        &self,
        id: SessionId,
        repository: RepositoryName,
        request: CloseRequest,
    ) -> Result<BlobCommit, Error> {
        let CloseRequest { digest, chunk, length, budget, body, actor } = request;
        let status = self.find(id, &repository).await?;
        if let (None, None, Some(chunk)) = (status.committed, &body, chunk) {
            return Err(Error::Length { expected: chunk.length, given: 0 });
        }
        self.announce_size(id.key, &status, length, Some(digest)).await?;
        let request = UploadRequest {
            session: id.key,
            repository: repository.clone(),
            offset: status.offset,
            length,
            digest: Some(digest),
            budget,
        };
        let replication = self.eager.begin(request).await;
        let meter = self.meter(id.key, &status, Some(digest));
        let completed = match (status.committed, body) {
            (Some(committed), _) if committed.digest != digest => {
                return Err(Error::Digest(Box::new(DigestMismatch { expected: digest, actual: committed.digest })));
            }
            (None, Some(body)) => {
                let body = replication.throttle(meter.wrap(body));
                let (offset, length) = (chunk.map(|chunk| chunk.offset), chunk.map(|chunk| chunk.length));
                self.blobs.append_and_complete(id.key, offset, length, body, digest).await
            }
            // On a retry the blob is already stored, and the resent body is ignored.
            (Some(_), _) | (None, None) => {
                let completed = retry_while_busy(CANCEL_LOCK_TIMEOUT, || self.blobs.complete(id.key, digest)).await;
                completed.ok_or_else(store_busy_error)?
            }
        };
        meter.take_refusal().map_or(Ok(()), Err)?;
        let (committed, pin) = completed.map_err(|error| map_upload_error(error, &self.metadata))?;
        let meta = self.metadata.reads.local_view().and_then(|view| view.meta()).map_err(ReadFault::from)?;
        self.pins.hold(id.key, pin, meta.map_or(0, |meta| meta.cluster_time_ms));
        replication.catch_up().await;
        self.record(id, repository, committed, actor).await
    }

    async fn record(
        &self,
        id: SessionId,
        repository: RepositoryName,
        committed: CommittedBlob,
        actor: String,
    ) -> Result<BlobCommit, Error> {
        let claim = self.metadata.writes.claim();
        let claim = claim
            .ok_or_else(|| WriteFault::Unavailable(self.metadata.unavailable("its blob store is not open yet")))?;
        let CommittedBlob { digest, size, root, copy: replica } = committed;
        let is_repair = self.replication.health().prepare_repair(digest).await;
        self.replication.trace_replication(digest);

        let push = self.has_peers().then(|| self.eager.push(id.key, &repository, committed));
        let command = Command::RecordBlob { repository, digest, size, root, claim, replica, is_repair };
        match self.metadata.writes.propose(Origin::new(actor), command).await {
            Ok(applied) => {
                if let Some(push) = push {
                    push.detach();
                }
                self.blobs.finish_upload(id.key).await;
                self.pins.release_unless_in_doubt(id.key);
                Ok(BlobCommit { revision: applied.revision })
            }
            Err(error) => {
                // Keep the pin unless the state machine refused the command, because a retried closing PUT may propose
                // it again.
                match error {
                    ProposeError::Refused(_) => self.pins.release_unless_in_doubt(id.key),
                    ProposeError::Unknown => self.pins.mark_in_doubt(id.key),
                    ProposeError::Busy | ProposeError::Unavailable { .. } => {}
                }
                let refusal = fault::extract_refusal(error, &self.metadata.unavailable(""))?;
                Err(self.metadata.explain(&refusal).into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retries_busy_session_until_timeout() {
        let tries = AtomicUsize::new(0);
        let operation = || {
            let attempt = tries.fetch_add(1, Ordering::Relaxed);
            async move { if attempt < 2 { Err(UploadError::Busy { offset: 0 }) } else { Ok(attempt) } }
        };
        assert!(matches!(retry_while_busy(CANCEL_LOCK_TIMEOUT, operation).await, Some(Ok(2))));
        let busy = || async { Err::<(), _>(UploadError::Busy { offset: 0 }) };
        assert!(retry_while_busy(Duration::ZERO, busy).await.is_none());
        let unknown = || async { Err::<(), _>(UploadError::Unknown) };
        assert!(matches!(retry_while_busy(CANCEL_LOCK_TIMEOUT, unknown).await, Some(Err(UploadError::Unknown))));
    }
}
