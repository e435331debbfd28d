//! Counts this node's unfinished uploads against byte quotas, so that a team cannot fill the disk with them. The state
//! machine checks the quota again when a blob is recorded.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{DiskSpace, IdleUpload, SessionKey, SessionStatus};
use consensus::ReadConsistency;
use domain::limits::UPLOAD_ABANDONED_MS;
use domain::{Digest, RepositoryName};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use state::access::covers;
use state::outcome::{QuotaCause, QuotaResource};
use state::scope::ReadTarget;

use super::{CANCEL_LOCK_TIMEOUT, LocalSessions};
use crate::fault::{QuotaExceeded, WriteFault};
use crate::upload::model::Error;
use crate::upload::session_id::SessionId;

/// Up to this total, unfinished uploads are left to the exact check of the state machine.
const IGNORED_BYTES_MAX: u64 = 1024 * 1024;
/// Lets uploads that are only between two requests continue, before they cause a refusal.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Bounds the work of one request.
const EVICTIONS_MAX: usize = 256;
/// The operators' trash may always hold this multiple of a quota. Its size includes layers that live images share.
const TRASH_QUOTAS: u64 = 2;

/// The repository and length of each upload that has data, and is receiving more.
pub(super) type RunningUploads = Arc<Mutex<HashMap<SessionKey, (RepositoryName, u64)>>>;

/// An upload that needs `size` bytes in total.
#[derive(Clone)]
pub(super) struct Demand {
    pub(super) key: SessionKey,
    pub(super) repository: RepositoryName,
    pub(super) size: u64,
    pub(super) digest: Option<Digest>,
}

/// What competes for one quota, in bytes.
#[derive(Clone, Copy, Default)]
struct Load {
    allowed: u64,
    stored: u64,
    /// The size of the upload in question.
    size: u64,
    /// Its blob may be one that `stored` includes.
    may_be_stored: bool,
    /// The other uploads.
    idle: u64,
    running: u64,
}

impl Load {
    /// Running uploads may take the quota once more. Two pushes can send the same layer, and a retry can begin before
    /// the node notices that the first attempt has broken.
    fn fits(&self) -> bool {
        let free = self.allowed.saturating_sub(self.stored);
        let added = self.idle.saturating_add(if self.may_be_stored { 0 } else { self.size });
        added <= free.max(IGNORED_BYTES_MAX)
            && (self.running == 0
                || self.size <= IGNORED_BYTES_MAX
                || self.size.saturating_add(self.running) <= free.saturating_add(self.allowed))
    }
}

/// The space that `pending` bytes would leave, if that is less than a quarter of what blobs may use.
fn scarce_space(space: DiskSpace, pending: u64) -> Option<u64> {
    let left = space.headroom().saturating_sub(pending);
    (left < space.total.saturating_sub(space.reserve) / 4).then_some(left)
}

/// A trash that is smaller than the space left is not what fills the disk.
fn is_trash_excessive(trash: u64, allowed: u64, left: u64) -> bool {
    trash > allowed.saturating_mul(TRASH_QUOTAS).max(left)
}

struct Excess {
    prefix: String,
    load: Load,
    /// The next upload to evict, if evictions can make the demand fit.
    victim: Option<IdleUpload>,
}

impl LocalSessions {
    /// Refuses a body that would exceed a quota before it is sent, and otherwise frees disk space for it.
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
        let demand = Demand { key, repository: status.repository.clone(), size, digest };
        self.check_trash(&demand, size - status.offset).await?;
        self.check_quotas(&demand).await?;
        self.replication.free_space_for(size - status.offset).await;
        Ok(())
    }

    /// Checks a session that stays open after a body, whose length may have been unknown. Needs the session lock.
    pub(super) async fn end_if_over_quota(&self, id: SessionId) -> Result<(), Error> {
        let Ok(SessionStatus { repository, offset: size @ 1.., committed: None }) =
            self.blobs.upload_status(id.key).await
        else {
            return Ok(());
        };
        let demand = Demand { key: id.key, repository, size, digest: None };
        let result = self.check_quotas(&demand).await;
        if result.is_err() {
            self.end_refused(id, &demand.repository).await;
        }
        result
    }

    pub(super) async fn end_refused(&self, id: SessionId, repository: &RepositoryName) {
        Box::pin(self.abandon(id, repository)).await;
        self.outcomes.insert(id.key, None);
    }

    /// Keeps the operators' trash, which counts for no quota, from filling a disk. `pending` bytes are yet to arrive.
    async fn check_trash(&self, demand: &Demand, pending: u64) -> Result<(), Error> {
        if self.find_trash_excess(demand, pending).is_none() {
            return Ok(());
        }
        // A peer may have gained space since, and the local state may lack a purge that was already acknowledged.
        self.replication.refresh_disks().await;
        drop(self.metadata.view_of(ReadTarget::Everything, ReadConsistency::Linearizable, None).await);
        let Some(exceeded) = self.find_trash_excess(demand, pending) else { return Ok(()) };
        Err(WriteFault::Quota(Box::new(exceeded)).into())
    }

    /// Only the nearest byte quota applies, because the trash under a parent's quota includes that of other teams.
    fn find_trash_excess(&self, demand: &Demand, pending: u64) -> Option<QuotaExceeded> {
        let view = self.metadata.reads.local_view().ok()?;
        let quotas = view.quotas_of(&demand.repository).ok()?;
        let (prefix, allowed, stored) =
            quotas.into_iter().find_map(|(prefix, row)| Some((prefix, row.allowed.bytes?, row.used.bytes)))?;
        let zones = self.metadata.reads.zones().ok()?;
        let trash = self.replication.disks().into_iter().find_map(|(node, space)| {
            let member = view.node(node).ok()??.member;
            let region = view.region_of(member).ok()?;
            let is_placed = |name: &RepositoryName| zones.of(name.as_str()).placement.includes(region);
            // A member that lags behind will still fetch its backlog, even from the trash.
            let backlog = view.member(member).ok()??.wanted_bytes;
            let left =
                scarce_space(space, pending.saturating_add(backlog)).filter(|_| is_placed(&demand.repository))?;
            let usage = view.trash_usage_under(&prefix).ok()?;
            let placed: u64 = usage.iter().filter(|(name, _)| is_placed(name)).map(|(_, usage)| usage.bytes).sum();
            let trash = placed.saturating_sub(view.team_trash_bytes(&prefix).ok()?);
            is_trash_excessive(trash, allowed, left).then_some(trash)
        })?;
        Some(QuotaExceeded {
            prefix,
            resource: QuotaResource::Bytes,
            used: stored + trash,
            requested: demand.size,
            allowed,
            cause: QuotaCause::Disk,
        })
    }

    pub(super) async fn check_quotas(&self, demand: &Demand) -> Result<(), Error> {
        self.check_trash(demand, 0).await?;
        let started = clock::now();
        let Some(excess) = self.find_excess(demand, started, &[]) else { return Ok(()) };
        if excess.load.idle > 0 {
            tokio::time::sleep(SETTLE_TIME).await;
        }
        // The local state may lack a change that was already acknowledged.
        drop(self.metadata.view_of(ReadTarget::Everything, ReadConsistency::Linearizable, None).await);
        let mut locked = Vec::new();
        for _ in 0..EVICTIONS_MAX {
            let Some(idle) = self.find_excess(demand, started, &locked).and_then(|excess| excess.victim) else { break };
            let id = SessionId { key: idle.session, node: self.node() };
            // A request that still holds the victim's lock may be checking its quota too, and waiting for this one's.
            // Only the lower key waits, so that the two neither deadlock nor refuse each other.
            let wait = if demand.key.0 < idle.session.0 { CANCEL_LOCK_TIMEOUT } else { Duration::ZERO };
            match Box::pin(self.cancel_within(id, &idle.repository, wait)).await {
                Ok(true) => {
                    tracing::info!(
                        upload_id = id.uuid(),
                        bytes = idle.bytes,
                        "evicted an idle upload to free its quota"
                    );
                }
                Err(Error::Busy { .. }) => locked.push(idle.session),
                Ok(false) | Err(_) => {}
            }
        }
        let Some(excess) = self.find_excess(demand, started, &locked) else { return Ok(()) };
        // Its competitors may continue before its bytes are deleted.
        self.running.lock().remove(&demand.key);
        Err(WriteFault::Quota(Box::new(self.describe(excess))).into())
    }

    fn describe(&self, Excess { prefix, load, .. }: Excess) -> QuotaExceeded {
        let Load { allowed, stored, size: requested, .. } = load;
        let (used, cause) = if (Load { idle: 0, running: 0, ..load }).fits() {
            (stored + load.idle + load.running, QuotaCause::Uploads)
        } else {
            let view = self.metadata.reads.local_view();
            (stored, view.map_or(QuotaCause::Images, |view| view.quota_cause(&prefix, stored, requested, allowed)))
        };
        QuotaExceeded { prefix, resource: QuotaResource::Bytes, used, requested, allowed, cause }
    }

    /// Only uploads that were idle by `idle_by` count as idle, so that two uploads do not refuse each other. Those
    /// that are `locked` cannot be evicted.
    fn find_excess(&self, demand: &Demand, idle_by: Instant, locked: &[SessionKey]) -> Option<Excess> {
        let Demand { key, ref repository, size, digest } = *demand;
        let view = self.metadata.reads.local_view().ok()?;
        view.quotas_of(repository).ok()?.into_iter().find_map(|(prefix, quota)| {
            let (allowed, stored) = (quota.allowed.bytes?, quota.used.bytes);
            let competes = |session, name: &RepositoryName| session != key && covers(&prefix, name.as_str());
            let found = digest.and_then(|digest| crate::blob::find_in_repository(&view, repository, &digest).ok()?);
            let contains_blob = found.is_some_and(|blob| size <= blob.size);
            let mut idle = if contains_blob { Vec::new() } else { self.blobs.idle_uploads() };
            idle.retain(|idle| competes(idle.session, &idle.repository) && idle.last_used <= idle_by);
            let running = self.running.lock();
            let running = running.iter().filter(|(session, (name, _))| competes(**session, name));
            let load = Load {
                allowed,
                stored,
                size,
                may_be_stored: contains_blob || digest.is_none() && size <= stored,
                idle: idle.iter().map(|idle| idle.bytes).sum(),
                running: running.map(|(_, (_, bytes))| bytes).sum(),
            };
            // A client that retries a layer opens a new session, and must not be refused because of its earlier one.
            idle.retain(|idle| {
                idle.repository == *repository || clock::elapsed_ms(idle.last_used) >= UPLOAD_ABANDONED_MS
            });
            idle.retain(|idle| !locked.contains(&idle.session));
            let evictable: u64 = idle.iter().map(|idle| idle.bytes).sum();
            let victim = idle.into_iter().next().filter(|_| Load { idle: load.idle - evictable, ..load }.fits());
            (!load.fits()).then_some(Excess { prefix, load, victim })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn running_uploads_may_take_the_quota_once_more() {
        let load = Load { allowed: 100 * MIB, size: 64 * MIB, ..Load::default() };
        assert!(Load { running: 136 * MIB, ..load }.fits());
        assert!(!Load { running: 137 * MIB, ..load }.fits());
        assert!(!Load { idle: 37 * MIB, ..load }.fits());
    }

    #[test]
    fn space_is_scarce_in_the_last_quarter_outside_the_reserve() {
        let space = DiskSpace { total: 500, free: 220, reserve: 100 };
        assert_eq!([0, 20, 21, 999].map(|pending| scarce_space(space, pending)), [None, None, Some(99), Some(0)]);
    }

    #[test]
    fn trash_is_excessive_beyond_twice_the_quota_and_the_space_left() {
        assert!(is_trash_excessive(51, 25, 50));
        assert!(!is_trash_excessive(50, 25, 0));
        assert!(!is_trash_excessive(51, 25, 51));
    }

    #[test]
    fn stored_layer_can_be_sent_again_into_a_full_quota() {
        let load = Load { allowed: 50 * MIB, stored: 100 * MIB, size: 64 * MIB, ..Load::default() };
        assert!(!load.fits());
        assert!(Load { may_be_stored: true, ..load }.fits());
    }
}
