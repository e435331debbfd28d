//! Counts this node's unfinished uploads against byte quotas, so that a team cannot fill the disk with them. The state
//! machine checks the quota again when a blob is recorded.

use std::time::Duration;

use blobs::handle::{SessionKey, SessionStatus};
use consensus::ReadConsistency;
use domain::limits::UPLOAD_ABANDONED_MS;
use domain::{Digest, RepositoryName};
use runtime::clock::{self, Instant};
use state::access::covers;
use state::outcome::QuotaResource;
use state::scope::ReadTarget;

use super::LocalSessions;
use crate::fault::{QuotaExceeded, WriteFault};
use crate::upload::model::Error;
use crate::upload::session_id::SessionId;

/// Up to this total, unfinished uploads are left to the exact check of the state machine.
const IGNORED_BYTES_MAX: u64 = 1024 * 1024;
/// Lets uploads that are only between two requests continue, before they cause a refusal.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Bounds the work of one request.
const EVICTIONS_MAX: usize = 256;

/// An upload that needs `size` bytes in total.
struct Demand<'a> {
    key: SessionKey,
    repository: &'a RepositoryName,
    size: u64,
    digest: Option<Digest>,
    /// Only uploads that were idle by then count, so that two uploads do not refuse each other.
    at: Instant,
}

struct Excess {
    exceeded: QuotaExceeded,
    /// Of the other uploads under the quota.
    longest_idle: Option<blobs::handle::IdleUpload>,
}

impl LocalSessions {
    /// Refuses a body that would exceed a quota, before it is sent.
    pub(super) async fn announce_size(
        &self,
        key: SessionKey,
        status: &SessionStatus,
        length: Option<u64>,
        digest: Option<Digest>,
    ) -> Result<(), Error> {
        let size = status.offset.saturating_add(length.unwrap_or(0));
        self.blobs.announce_upload_size(key, size);
        if size == status.offset || status.committed.is_some() {
            return Ok(());
        }
        self.check_quotas(Demand { key, repository: &status.repository, size, digest, at: clock::now() }).await
    }

    /// Checks a session that stays open after a body, whose length may have been unknown. Needs the session lock.
    pub(super) async fn end_if_over_quota(&self, id: SessionId) -> Result<(), Error> {
        let Ok(SessionStatus { repository, offset: size @ 1.., committed: None }) =
            self.blobs.upload_status(id.key).await
        else {
            return Ok(());
        };
        let result = self
            .check_quotas(Demand { key: id.key, repository: &repository, size, digest: None, at: clock::now() })
            .await;
        if result.is_err() {
            Box::pin(self.abandon(id, &repository)).await;
            self.outcomes.insert(id.key, None);
        }
        result
    }

    async fn check_quotas(&self, demand: Demand<'_>) -> Result<(), Error> {
        let Some(excess) = self.find_excess(&demand) else { return Ok(()) };
        if excess.longest_idle.is_some() {
            tokio::time::sleep(SETTLE_TIME).await;
        }
        // The local state may lack a change that was already acknowledged.
        if self.metadata.view_of(ReadTarget::Everything, ReadConsistency::Linearizable, None).await.is_err() {
            return Ok(());
        }
        // A client that starts a push again must not be refused because of its earlier attempt.
        for _ in 0..EVICTIONS_MAX {
            let idle = self.find_excess(&demand).and_then(|excess| excess.longest_idle);
            let Some(idle) = idle.filter(|idle| clock::elapsed_ms(idle.last_used) >= UPLOAD_ABANDONED_MS) else {
                break;
            };
            let id = SessionId { key: idle.session, node: self.node() };
            if Box::pin(self.cancel(id, &idle.repository)).await.is_ok_and(|existed| existed) {
                tracing::info!(upload_id = id.uuid(), bytes = idle.bytes, "evicted an idle upload to free its quota");
            }
        }
        self.find_excess(&demand).map_or(Ok(()), |excess| Err(WriteFault::Quota(Box::new(excess.exceeded)).into()))
    }

    fn find_excess(&self, demand: &Demand<'_>) -> Option<Excess> {
        let Demand { key, repository, size, digest, at } = *demand;
        let view = self.metadata.reads.local_view().ok()?;
        view.quotas_of(repository).ok()?.into_iter().find_map(|(prefix, quota)| {
            let allowed = quota.allowed.bytes?;
            if digest.is_some_and(|digest| view.is_linked(repository, &digest).unwrap_or(true)) {
                return None;
            }
            let mut others = self.blobs.idle_uploads();
            others.retain(|idle| {
                idle.session != key && idle.last_used <= at && covers(&prefix, idle.repository.as_str())
            });
            let idle_bytes: u64 = others.iter().map(|idle| idle.bytes).sum();
            let stored = quota.used.bytes;
            // Without a digest, the blob may be one that is already counted.
            let own_bytes = if digest.is_some() || size > stored { size } else { 0 };
            let is_excess = |added: u64| added > IGNORED_BYTES_MAX && stored.saturating_add(added) > allowed;
            let used = stored + idle_bytes;
            is_excess(own_bytes.saturating_add(idle_bytes)).then(|| Excess {
                exceeded: QuotaExceeded { prefix, resource: QuotaResource::Bytes, used, requested: size, allowed },
                // Evictions do not help an upload that is too large by itself.
                longest_idle: others.into_iter().next().filter(|_| !is_excess(own_bytes)),
            })
        })
    }
}
