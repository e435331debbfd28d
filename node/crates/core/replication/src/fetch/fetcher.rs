//! State shared by all fetches: the in-flight table, concurrency slots, retries, priorities and counters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blobs::VolumeFault;
use domain::{Digest, NodeId, ReplicaId};
use parking_lot::Mutex;
use runtime::{DurationHistogram, clock};
use state::view;
use tokio::sync::{Notify, Semaphore};

use super::deferred::{Deferral, DeferredFetch};
use super::inflight::InflightFetches;
use super::lag::LagTracker;
use super::priorities::Priorities;
use super::rate_limiter::RateLimiter;
use super::retries::Retries;
use super::slots::Slots;
use super::staged_replicas::StagedReplicas;
use super::store_watch::StoreWatch;
use crate::context::Context;
use crate::context::cluster::blocking;
use crate::health::ReplicaHealth;
use crate::model::config::{SMALL_WRITES_MAX, STAND_IN_AFTER, UNCOMMITTED_MAX};
use crate::model::error::FetchError;
use crate::model::handoff::StoreCondition;
use crate::model::metadata::FetchProgress;
use crate::model::order::chain_position;
use crate::model::recent::RecentSet;
use crate::model::weak_table::WeakTable;
use crate::peers::Peers;
use crate::report::Reporter;

/// Maximum blobs that other members push to this node at once. Each holds up to one chunk in memory.
const PUSHES_MAX: usize = 64;
const WARN_INTERVAL_MS: u64 = 30_000;
/// How long to wait for a region that shares this member's bucket to fetch a blob.
const BUCKET_PEER_TIMEOUT: Duration = Duration::from_secs(30);

/// Counters since process start.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) fetched_blobs: AtomicU64,
    /// Bytes received for blobs that this member wants.
    pub(crate) arrived_bytes: AtomicU64,
    /// Reads served from the pull cache.
    pub(crate) cache_hits: AtomicU64,
    /// Reads redirected to a presigned bucket URL.
    pub(crate) redirected: AtomicU64,
    pub(crate) failures: AtomicU64,
    pub(crate) durations: DurationHistogram,
    pub(crate) running: AtomicU64,
    /// Recent throughput in bytes per second, stored as the bits of an `f64`.
    pub(crate) rate_bits: AtomicU64,
}

pub(crate) struct Fetcher {
    pub(crate) deferred: WeakTable<Digest, Deferral>,
    /// These give no head start until they end, because the sibling that supplies the bytes must not wait for them.
    pub(crate) deferred_in_region: WeakTable<Digest, Deferral>,
    /// The blobs for which this member goes first in its region: it has staged their bytes, or takes over from a
    /// sibling. An entry covers the time until the fetch starts.
    pub(crate) head_starts: Arc<RecentSet<Digest>>,
    pub(crate) context: Context,
    pub(crate) peers: Arc<Peers>,
    pub(crate) health: Arc<ReplicaHealth>,
    pub(super) reporter: Arc<Reporter>,
    pub(crate) inflight: Arc<InflightFetches>,
    pub(crate) replicas: StagedReplicas,
    pub(crate) counters: Counters,
    pub(crate) lag: LagTracker,
    /// Limits the fetches started by the scheduler.
    pub(super) slots: Slots,
    /// Limits the fetches started by clients.
    pub(crate) fetch_through_slots: Arc<Semaphore>,
    /// Limits the fetches started by siblings' reads. These have their own slots, or two members could each fill theirs
    /// with fetches that wait for the other.
    pub(crate) sibling_slots: Arc<Semaphore>,
    /// Limits the fetches started by pushes.
    pub(super) push_slots: Arc<Semaphore>,
    /// Limits concurrent writes of small blobs.
    pub(super) small_write_slots: Semaphore,
    /// Wakes the scheduler.
    pub(super) wake: Notify,
    pub(crate) rate_limiter: RateLimiter,
    pub(super) retries: Mutex<Retries>,
    priorities: Mutex<Priorities>,
    /// The last blob for which the disk had too little space, with its size.
    pub(super) unfit: Mutex<Option<(Digest, u64)>>,
    pub(super) store_watch: StoreWatch,
    /// The earliest monotonic time for the next rate-limited warning.
    warn_at_ms: AtomicU64,
}

impl Fetcher {
    pub(crate) fn new(
        context: Context,
        peers: Arc<Peers>,
        health: Arc<ReplicaHealth>,
        reporter: Arc<Reporter>,
    ) -> Arc<Self> {
        Arc::new(Fetcher {
            deferred: WeakTable::default(),
            deferred_in_region: WeakTable::default(),
            head_starts: Arc::default(),
            peers,
            health,
            reporter,
            inflight: Arc::default(),
            replicas: StagedReplicas::default(),
            counters: Counters::default(),
            lag: LagTracker::default(),
            slots: Slots::new(context.config.fetches_max),
            fetch_through_slots: Arc::new(Semaphore::new(context.config.fetch_through_max)),
            sibling_slots: Arc::new(Semaphore::new(context.config.serves_max)),
            push_slots: Arc::new(Semaphore::new(PUSHES_MAX)),
            small_write_slots: Semaphore::new(SMALL_WRITES_MAX),
            wake: Notify::new(),
            rate_limiter: RateLimiter::new(context.config.bandwidth),
            retries: Mutex::default(),
            priorities: Mutex::default(),
            unfit: Mutex::default(),
            store_watch: StoreWatch::default(),
            warn_at_ms: AtomicU64::new(0),
            context,
        })
    }

    /// A fetched replica that is stored locally but not yet recorded in the metadata.
    pub(crate) fn unrecorded_replica(&self, digest: &Digest) -> Option<ReplicaId> {
        self.inflight.get(digest)?.stored_replica()
    }

    /// `table` is one of the two tables of deferred fetches.
    pub(crate) fn defer(&self, table: &WeakTable<Digest, Deferral>, digest: Digest) -> DeferredFetch {
        let new = || Arc::new(Deferral { digest, head_starts: self.head_starts.clone() });
        let deferral = table.get(&digest).unwrap_or_else(new);
        table.insert(digest, &deferral);
        deferral
    }

    /// True if this member goes first in its region, although no fetch may have started yet.
    pub(super) fn has_head_start(&self, digest: &Digest) -> bool {
        self.replicas.contains(digest) || self.deferred.get(digest).is_some() || self.head_starts.contains(digest)
    }

    /// False while the disk is full or too many replicas await their commit, as happens without quorum.
    pub(super) fn can_store(&self) -> bool {
        let space = self.context.blobs.space();
        space.free > space.reserve && self.inflight.uncommitted() < UNCOMMITTED_MAX
    }

    /// This member's progress in fetching `digests`.
    pub(crate) async fn progress(self: &Arc<Self>, digests: Vec<Digest>) -> Result<FetchProgress, view::Error> {
        let fetcher = self.clone();
        blocking(move || fetcher.read_progress(&digests).map_err(|error| view::Error { detail: error.to_string() }))
            .await
    }

    /// Prioritizes those of the blobs that this member lacks, and returns its progress.
    pub(crate) async fn urge(
        self: &Arc<Self>,
        digests: Vec<Digest>,
        is_stand_in: bool,
    ) -> Result<FetchProgress, view::Error> {
        let progress = self.progress(digests).await?;
        if is_stand_in {
            self.stand_in(&progress.missing);
        } else {
            self.prioritize(&progress.missing);
        }
        Ok(progress)
    }

    fn read_progress(&self, digests: &[Digest]) -> Result<FetchProgress, FetchError> {
        // A fetch that has all its bytes still makes progress while the bucket stores its last parts.
        let stored = if self.inflight.is_storing() { self.context.blobs.stored_part_bytes() } else { 0 };
        let arrived = self.counters.arrived_bytes.load(Ordering::Relaxed) + stored;
        let mut progress = FetchProgress { arrived, store: self.store_condition(), ..FetchProgress::default() };
        for digest in digests {
            if self.health.blob_info(digest)?.0.is_local() {
                continue;
            }
            progress.missing.push(*digest);
            let received = self.inflight.get(digest).map_or(0, |fetch| fetch.received());
            progress.received = progress.received.saturating_add(received);
        }
        Ok(progress)
    }

    fn store_condition(&self) -> StoreCondition {
        let blobs = &self.context.blobs;
        let space = blobs.space();
        let fault = blobs.disk_fault();
        // Until a blob has been refused, the store may still reclaim space for it.
        let usable_bytes = if space.free <= space.reserve || fault == Some(VolumeFault::Full) {
            Some(0)
        } else {
            self.unfit_blob().map(|_| space.headroom())
        };
        let is_failing = fault.is_some_and(|fault| fault != VolumeFault::Full)
            || blobs.stalled_for() >= STAND_IN_AFTER
            || blobs.bucket_read_error().is_some()
            || blobs.bucket_write_error().is_some()
            || self.store_watch.is_overdue(blobs.stored_part_bytes(), clock::now());
        StoreCondition { is_failing, usable_bytes }
    }

    /// Counts bytes received for a wanted blob.
    pub(super) fn record_wanted_bytes(&self, bytes: usize) {
        self.counters.arrived_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Rate-limits a recurring warning.
    pub(super) fn may_warn(&self) -> bool {
        let now_ms = self.context.now_ms();
        let due = |at_ms| (at_ms <= now_ms).then_some(now_ms + WARN_INTERVAL_MS);
        self.warn_at_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, due).is_ok()
    }

    /// How long a client waits for a fetch that makes no progress.
    pub(crate) fn stall_timeout(&self) -> Duration {
        Duration::from_millis(self.context.link_config().first_byte_ms_max.saturating_mul(2))
    }

    /// See [`crate::Handle::sibling_wait`].
    pub(crate) fn sibling_wait(&self) -> Duration {
        if self.context.has_siblings() { self.stall_timeout() } else { Duration::ZERO }
    }

    /// Ranks the sources to try, starting with `first`. Holders that previously failed to return this blob come last.
    pub(crate) fn rank_sources(
        &self,
        digest: &Digest,
        size: u64,
        first: Option<NodeId>,
        holders: &[NodeId],
    ) -> Vec<NodeId> {
        let mut ordered = self.peers.rank(digest, size, holders);
        ordered.splice(0..0, first);
        self.retries.lock().sort_skipped_last(digest, &mut ordered);
        ordered
    }

    /// Schedules a retry. The backoff is shorter for unreachable or busy holders than for other errors.
    pub(super) fn transfer_failed(&self, digest: &Digest, error: &FetchError) {
        self.counters.failures.fetch_add(1, Ordering::Relaxed);
        let max_delay_ms =
            if matches!(error, FetchError::Unreachable { .. } | FetchError::Busy { .. }) { 5_000 } else { 60_000 };
        self.retries.lock().record_failure(digest, max_delay_ms, self.context.now_ms());
    }

    /// Records that a holder's batch omitted this blob. Call `transfer_failed` first.
    pub(super) fn skip_holder(&self, digest: &Digest, node: NodeId) {
        self.retries.lock().skip_holder(digest, node);
    }

    /// True if a region that shares this member's bucket should fetch the blob instead, since one replica serves both.
    /// The regions split the work by digest, and the wait is bounded.
    pub(super) fn defer_to_bucket_peer(&self, bucket_peers: &BTreeSet<NodeId>, digest: &Digest) -> bool {
        if bucket_peers.is_empty() || self.lag.elapsed(digest) >= BUCKET_PEER_TIMEOUT {
            return false;
        }
        let cluster = &self.context.cluster;
        let other_fetchers = cluster.other_fetchers(&[*digest]).unwrap_or_default().concat();
        let local_node = cluster.node();
        let goes_first = |node: &NodeId| {
            bucket_peers.contains(node)
                && cluster.round_trip(*node).is_some()
                && chain_position(digest, *node) < chain_position(digest, local_node)
        };
        let timeout_ms = u64::try_from(BUCKET_PEER_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
        other_fetchers.iter().any(goes_first) && self.retries.lock().defer(digest, timeout_ms, self.context.now_ms())
    }

    pub(super) fn transfer_done(&self, digest: &Digest) {
        self.head_starts.remove(digest);
        self.context.handoffs.remove(digest);
        self.unfit.lock().take_if(|(unfit, _)| unfit == digest);
        self.retries.lock().remove(digest);
        self.priorities.lock().remove(digest);
    }

    /// Marks blobs as urgent because a pull or a durability wait needs them.
    pub(crate) fn prioritize(&self, digests: &[Digest]) {
        self.priorities.lock().insert(digests, self.context.now_ms());
        for digest in digests {
            self.retries.lock().cancel_deferral(digest);
            if let Some(fetch) = self.inflight.get(digest) {
                fetch.prioritize();
            }
        }
        self.wake.notify_one();
    }

    /// Fetches blobs outside their placement, because a region of that cannot store them.
    pub(crate) fn stand_in(&self, digests: &[Digest]) {
        digests.iter().for_each(|digest| _ = self.context.handoffs.insert(*digest));
        self.prioritize(digests);
    }

    /// See [`crate::Handle::unfit_blob`].
    pub(crate) fn unfit_blob(&self) -> Option<(Digest, u64)> {
        let (digest, size) = (*self.unfit.lock())?;
        let is_wanted = self.context.blob_info(&digest).is_ok_and(|info| info.is_wanted());
        let is_retried = self.inflight.get(&digest).is_some_and(|fetch| fetch.written() > 0);
        (is_wanted && !is_retried).then_some((digest, size))
    }

    /// The prioritized digests with the monotonic time of their first request, oldest first.
    pub(super) fn urgent(&self) -> Vec<(Digest, u64)> {
        self.priorities.lock().oldest_first(self.context.now_ms())
    }

    pub(crate) fn is_urgent(&self, digest: &Digest) -> bool {
        self.priorities.lock().contains(digest)
    }
}
