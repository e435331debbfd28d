//! Tracks in-flight fetches. Each fetch writes one blob to a staging file, which any number of readers can follow.
//!
//! The backlog scheduler and pulling clients share one fetch per digest. This module holds the state, `transfer` moves
//! the data, and `reader` streams it to clients.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use blobs::handle::StagedReader;
use bytes::Bytes;
use domain::{Digest, ReplicaId};
use link::{Priority, Speed, Transfer};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::trace::{Span, SpanKind};
use state::rows;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::priorities::PRIORITY_TTL_MS;
use crate::model::error::FetchError;
use crate::model::order::Supply;
use crate::model::weak_table::WeakTable;

/// Background fetches yield to an urgent fetch only after it has run this long. For a shorter one, closing and
/// reopening their streams is not worthwhile.
const YIELD_AFTER: Duration = Duration::from_millis(500);
/// How long a priority request lasts. Waiters renew it, so it expires after they leave.
const PRIORITY_TTL: Duration = Duration::from_millis(PRIORITY_TTL_MS);
/// A fetch that has not advanced for this long has no rate.
const SPEED_AGE_MAX: Duration = Duration::from_secs(30);
const PROGRESS_STEP_BYTES: u64 = 16 * 1024;

/// Siblings stop relying on a fetch once it has failed to reach a source this often in a row. One is a holder that is
/// down, but more suggest that this node is cut off.
const UNREACHABLE_SOURCES_MAX: u32 = 2;

/// Where a fetch gets its bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FetchPath {
    #[default]
    Undecided,
    /// From another region, or from staged data.
    Outside,
    SiblingReplica,
    /// From a sibling that may have to wait for the bytes itself.
    SiblingFetch,
}

impl FetchPath {
    pub(crate) fn is_within_region(self) -> bool {
        matches!(self, FetchPath::SiblingReplica | FetchPath::SiblingFetch)
    }
}

#[derive(Clone, Debug)]
pub(crate) enum FetchOutcome {
    /// All bytes are staged and readable, whether or not the replica was kept.
    Complete,
    /// The bytes staged so far remain readable.
    Failed(FetchError),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct FetchState {
    /// The number of verified bytes available from `reader`.
    pub(crate) written: u64,
    /// Set once the staging file exists. Cleared when the fetch has finished and has no readers, or no descriptor for
    /// them. Clients clone it only for one read, so a stalled one cannot keep the file open.
    pub(crate) reader: Option<StagedReader>,
    /// Set before `outcome`, once the blob is stored under its final key. Reads use this replica until the metadata
    /// records it.
    pub(crate) stored_replica: Option<ReplicaId>,
    /// Set once.
    pub(crate) outcome: Option<FetchOutcome>,
}

/// The fetch of one blob.
pub(crate) struct InflightFetch {
    pub(crate) digest: Digest,
    pub(crate) blob: rows::Blob,
    /// The corrupt local replica that this fetch replaces. Any other local replica means that an upload finished first.
    pub(crate) replaces: Option<ReplicaId>,
    /// Cancelled by a local upload that needs the disk space.
    pub(super) preempted: CancellationToken,
    started: Instant,
    state: watch::Sender<FetchState>,
    /// The number of clients reading from this fetch.
    clients: AtomicUsize,
    /// The number of peers that this fetch is relayed to.
    relays: AtomicUsize,
    /// When the latest priority request expires.
    urgent_until: Mutex<Option<Instant>>,
    wanted: AtomicBool,
    path: Mutex<FetchPath>,
    /// The attempts since the last progress that did not reach a source in another region.
    unreachable_sources: AtomicU32,
    speed: Mutex<Speed>,
    published_at: Mutex<Option<Instant>>,
    /// The unverified bytes that the relay chain had delivered while this fetch waited for it.
    streamed: AtomicU64,
    /// The latest call to a source, and the offset at which it began.
    transfer: Mutex<Option<(u64, Transfer)>>,
}

impl InflightFetch {
    pub(crate) fn new(digest: Digest, blob: rows::Blob, replaces: Option<ReplicaId>) -> Arc<Self> {
        Arc::new(InflightFetch {
            digest,
            blob,
            replaces,
            preempted: CancellationToken::new(),
            started: clock::now(),
            state: watch::Sender::new(FetchState::default()),
            clients: AtomicUsize::new(0),
            relays: AtomicUsize::new(0),
            urgent_until: Mutex::default(),
            wanted: AtomicBool::new(false),
            path: Mutex::default(),
            unreachable_sources: AtomicU32::new(0),
            speed: Mutex::default(),
            published_at: Mutex::default(),
            streamed: AtomicU64::new(0),
            transfer: Mutex::default(),
        })
    }

    pub(crate) fn age(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn describe(&self, span: &mut Span) {
        span.set_text("longshore.blob.digest", self.digest);
        span.set_number("longshore.blob.size", self.blob.size);
    }

    /// Makes `written` bytes readable.
    pub(crate) fn publish(&self, reader: &StagedReader, written: u64) {
        self.unreachable_sources.store(0, Ordering::Relaxed);
        self.record_speed(written.saturating_sub(self.staged()));
        self.state.send_modify(|state| {
            state.written = written;
            state.reader.get_or_insert_with(|| reader.clone());
        });
    }

    /// The first call reports what a resumed transfer has found on disk.
    fn record_speed(&self, bytes: u64) {
        let now = clock::now();
        if let Some(since) = self.published_at.lock().replace(now) {
            self.speed.lock().record(bytes, since, now);
        }
    }

    /// Returns how many of the stream's `length` bytes are new.
    pub(super) fn record_streamed(&self, length: u64) -> u64 {
        let arrived = length.saturating_sub(self.streamed.fetch_max(length, Ordering::Relaxed));
        if arrived > 0 {
            self.record_speed(arrived);
        }
        arrived
    }

    /// The bytes on the disk, including those that are not verified yet.
    pub(super) fn staged(&self) -> u64 {
        let state = self.state.borrow();
        if state.reader.is_some() { state.written } else { state.written.max(self.streamed.load(Ordering::Relaxed)) }
    }

    pub(crate) fn set_stored(&self, copy: ReplicaId) {
        self.state.send_modify(|state| state.stored_replica = Some(copy));
    }

    pub(crate) fn stored_replica(&self) -> Option<ReplicaId> {
        self.state.borrow().stored_replica
    }

    /// Sets the outcome; only the first call has an effect. The staging file stays open only for current readers, and
    /// within their descriptor budget.
    pub(crate) fn finish(&self, outcome: FetchOutcome) {
        self.state.send_if_modified(|state| {
            let first = state.outcome.is_none();
            if first {
                state.outcome = Some(outcome);
                if !self.has_readers() || !state.reader.as_ref().is_some_and(StagedReader::reserve_descriptor) {
                    state.reader = None;
                }
            }
            first
        });
    }

    /// Closes the staging file if the fetch has finished and has no readers.
    fn close_reader(&self) {
        self.state.send_if_modified(|state| {
            if !self.has_readers() && state.outcome.is_some() {
                state.reader = None;
            }
            // No reader needs a notification.
            false
        });
    }

    /// Acts as if the descriptor budget were exhausted.
    #[cfg(test)]
    pub(crate) fn close_staging_file(&self) {
        self.state.send_modify(|state| state.reader = None);
    }

    /// True if the staging file is open, and has the byte at `offset`.
    pub(crate) fn has_staged(&self, offset: u64) -> bool {
        let state = self.state.borrow();
        state.reader.as_ref().is_some_and(|reader| !reader.is_released(offset)) && offset < state.written
    }

    pub(crate) fn written(&self) -> u64 {
        self.state.borrow().written
    }

    /// The recent rate. Zero if it is unknown, or the fetch has ended.
    pub(super) fn bytes_per_second(&self) -> u64 {
        let speed = *self.speed.lock();
        speed.latest().filter(|_| self.is_running() && speed.age(clock::now()) < SPEED_AGE_MAX).unwrap_or(0.0) as u64
    }

    /// Records the call that brings the next bytes.
    pub(super) fn set_transfer(&self, transfer: Transfer) {
        *self.transfer.lock() = Some((self.written(), transfer));
        if self.is_urgent() {
            self.raise_transfer_priority();
        }
    }

    fn raise_transfer_priority(&self) {
        self.transfer.lock().iter().for_each(|(_, transfer)| transfer.set_priority(Priority::Urgent));
    }

    /// Includes the bytes of an incomplete chunk, which takes long on a slow link.
    pub(crate) fn received(&self) -> u64 {
        let arrived = self.transfer.lock().as_ref().map_or(0, |(start, transfer)| start + transfer.received_bytes());
        // The headers and keepalive messages of a call are no progress.
        (arrived - arrived % PROGRESS_STEP_BYTES).min(self.blob.size).max(self.staged())
    }

    pub(crate) fn clients(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    fn has_readers(&self) -> bool {
        self.clients() > 0 || self.relays.load(Ordering::Relaxed) > 0
    }

    /// True if a client is reading, or a local or remote waiter has prioritized the fetch.
    pub(crate) fn is_urgent(&self) -> bool {
        self.clients() > 0 || self.urgent_until.lock().is_some_and(|until| clock::now() < until)
    }

    /// Temporarily exempts the fetch from throttling and from the batching delay of its report.
    pub(crate) fn prioritize(&self) {
        *self.urgent_until.lock() = Some(clock::now() + PRIORITY_TTL);
        self.raise_transfer_priority();
    }

    /// Records whether this member currently has a wanted row for the blob.
    pub(crate) fn set_wanted(&self, wanted: bool) {
        self.wanted.store(wanted, Ordering::Relaxed);
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::Relaxed)
    }

    pub(crate) fn set_path(&self, path: FetchPath) {
        *self.path.lock() = path;
    }

    pub(crate) fn path(&self) -> FetchPath {
        *self.path.lock()
    }

    pub(super) fn record_unreachable_source(&self) {
        self.unreachable_sources.fetch_add(1, Ordering::Relaxed);
    }

    /// True if a sibling should take over.
    pub(crate) fn is_failing(&self) -> bool {
        self.path() == FetchPath::Outside && self.unreachable_sources.load(Ordering::Relaxed) >= UNREACHABLE_SOURCES_MAX
    }

    /// What the fetch offers to siblings. `None` if it has nothing yet, or has ended without a replica.
    pub(super) fn supply(&self) -> Option<Supply> {
        if self.stored_replica().is_some() {
            return Some(Supply::Complete);
        }
        match self.path() {
            _ if !self.is_running() => None,
            _ if self.is_failing() => Some(Supply::Declined),
            FetchPath::Outside | FetchPath::SiblingReplica => Some(Supply::Arriving),
            FetchPath::Undecided | FetchPath::SiblingFetch => (self.written() > 0).then_some(Supply::Partial),
        }
    }

    /// The blob's verified chunk hashes, while the staging file is open.
    pub(crate) fn chunk_hashes(&self) -> Option<Bytes> {
        self.state.borrow().reader.as_ref().map(StagedReader::chunk_hashes)
    }

    pub(super) fn is_running(&self) -> bool {
        self.state.borrow().outcome.is_none()
    }

    /// Subscribes a client until the returned value is dropped.
    pub(crate) fn subscribe_client(self: &Arc<Self>) -> Subscription {
        self.clients.fetch_add(1, Ordering::Relaxed);
        let mut span = Span::child("fetch-through", SpanKind::Internal);
        self.describe(&mut span);
        Subscription { state: self.state.subscribe(), fetch: self.clone(), is_client: true, span: Some(span) }
    }

    /// Subscribes a peer. Unlike a client, a peer neither makes the fetch urgent nor keeps an unwanted fetch running.
    pub(crate) fn subscribe_relay(self: &Arc<Self>) -> Subscription {
        self.relays.fetch_add(1, Ordering::Relaxed);
        Subscription { state: self.state.subscribe(), fetch: self.clone(), is_client: false, span: None }
    }
}

/// A subscription to a fetch's progress.
pub(crate) struct Subscription {
    pub(crate) state: watch::Receiver<FetchState>,
    fetch: Arc<InflightFetch>,
    is_client: bool,
    span: Option<Span>,
}

impl Subscription {
    /// Waits for the next change of `state`. False if no bytes arrive for `limit`.
    pub(crate) async fn wait_for_change(&mut self, limit: Duration) -> bool {
        loop {
            let received = self.fetch.received();
            match tokio::time::timeout(limit, self.state.changed()).await {
                Err(_) if self.fetch.received() > received => {}
                changed => return matches!(changed, Ok(Ok(()))),
            }
        }
    }

    /// True if the fetch has ended, and has not kept its staging file open.
    pub(crate) fn is_file_closed(&self) -> bool {
        let state = self.state.borrow();
        state.outcome.is_some() && state.reader.is_none()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Some(span) = &mut self.span
            && matches!(self.state.borrow().outcome, Some(FetchOutcome::Failed(_)))
        {
            span.fail("fetch_failed");
        }
        let counter = if self.is_client { &self.fetch.clients } else { &self.fetch.relays };
        if counter.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.fetch.close_reader();
        }
    }
}

/// All fetches on this node, by digest. Permits bound the running fetches. No fetch starts once `UNCOMMITTED_MAX`
/// finished ones await their commit, so only those already running can exceed that limit.
#[derive(Default)]
pub(crate) struct InflightFetches {
    map: Mutex<HashMap<Digest, Arc<InflightFetch>>>,
    /// Complete fetches that stored no replica, while clients keep their staging files open.
    finished: WeakTable<Digest, InflightFetch>,
    uncommitted: AtomicUsize,
}

impl InflightFetches {
    pub(crate) fn get(&self, digest: &Digest) -> Option<Arc<InflightFetch>> {
        self.map.lock().get(digest).cloned()
    }

    /// A fetch that has ended, but whose whole staging file is still open. For a blob that the pull cache cannot hold,
    /// this saves each later client a transfer.
    pub(crate) fn get_finished(&self, digest: &Digest) -> Option<Arc<InflightFetch>> {
        self.finished.get(digest).filter(|fetch| fetch.has_staged(0))
    }

    fn remember_finished(&self, fetch: &Arc<InflightFetch>) {
        if fetch.stored_replica().is_none() && fetch.has_staged(fetch.blob.size.saturating_sub(1)) {
            self.finished.insert(fetch.digest, fetch);
        }
    }

    pub(crate) fn digests(&self) -> BTreeSet<Digest> {
        self.map.lock().keys().copied().collect()
    }

    /// True if this background fetch should pause for a long-running urgent one. The oldest background fetch from
    /// another region never pauses, so the backlog cannot starve.
    pub(crate) fn should_yield(&self, fetch: &InflightFetch) -> bool {
        let now = clock::now();
        let (mut has_urgent, mut is_oldest) = (false, true);
        for other in self.map.lock().values().filter(|other| other.digest != fetch.digest && other.is_running()) {
            if other.is_urgent() {
                has_urgent |= now.saturating_duration_since(other.started) >= YIELD_AFTER;
            } else if !other.path().is_within_region() {
                is_oldest &= (fetch.started, fetch.digest) < (other.started, other.digest);
            }
        }
        has_urgent && !is_oldest
    }

    /// The unfinished fetches that take disk space, and for which no client waits. The largest come first.
    pub(super) fn preemptible(&self) -> Vec<Arc<InflightFetch>> {
        let mut fetches = Vec::from_iter(self.map.lock().values().cloned());
        fetches.retain(|fetch| {
            fetch.is_running() && !fetch.is_urgent() && (1..fetch.blob.size).contains(&fetch.written())
        });
        fetches.sort_by_cached_key(|fetch| std::cmp::Reverse(fetch.written()));
        fetches
    }

    /// True if a fetch has all its bytes, and is moving them into the store. With a bucket, that can take minutes.
    pub(super) fn is_storing(&self) -> bool {
        self.map.lock().values().any(|fetch| fetch.is_running() && fetch.written() == fetch.blob.size)
    }

    /// The number of stored replicas whose report is not committed yet.
    pub(crate) fn uncommitted(&self) -> usize {
        self.uncommitted.load(Ordering::Relaxed)
    }

    /// Counts a replica as uncommitted until the guard is dropped.
    pub(crate) fn track_uncommitted(self: &Arc<Self>) -> UncommittedGuard {
        self.uncommitted.fetch_add(1, Ordering::Relaxed);
        UncommittedGuard(self.clone())
    }

    /// Returns `None` if the digest already has a fetch.
    pub(crate) fn register(self: &Arc<Self>, fetch: Arc<InflightFetch>) -> Option<FetchGuard> {
        let mut map = self.map.lock();
        if map.contains_key(&fetch.digest) {
            return None;
        }
        map.insert(fetch.digest, fetch.clone());
        Some(FetchGuard { fetch, inflight: self.clone() })
    }
}

pub(crate) struct UncommittedGuard(Arc<InflightFetches>);

impl Drop for UncommittedGuard {
    fn drop(&mut self) {
        self.0.uncommitted.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Ownership of a registered fetch. Dropping it unregisters the fetch and fails it if it has not finished.
pub(crate) struct FetchGuard {
    pub(crate) fetch: Arc<InflightFetch>,
    inflight: Arc<InflightFetches>,
}

impl Drop for FetchGuard {
    fn drop(&mut self) {
        self.inflight.remember_finished(&self.fetch);
        self.inflight.map.lock().remove(&self.fetch.digest);
        let detail = "transfer was stopped".to_owned();
        self.fetch.finish(FetchOutcome::Failed(FetchError::Local { digest: self.fetch.digest, detail }));
    }
}

#[cfg(test)]
mod tests {
    use domain::Blake3Root;

    use super::*;

    fn fetch_with_age(byte: u8, age: Duration) -> Arc<InflightFetch> {
        let blob = rows::Blob { size: 1, root: Blake3Root([0; 32]), references: 1, unreferenced_since_ms: None };
        let mut fetch = InflightFetch::new(Digest::Sha256([byte; 32]), blob, None);
        Arc::get_mut(&mut fetch).unwrap().started -= age;
        fetch
    }

    #[test]
    fn all_but_oldest_yield_to_urgent_fetch() {
        let inflight = Arc::new(InflightFetches::default());
        let [oldest, second, third] =
            [(1, 30), (2, 20), (3, 10)].map(|(byte, s)| fetch_with_age(byte, Duration::from_secs(s)));
        let _guards = [&oldest, &second, &third].map(|fetch| inflight.register(fetch.clone()).unwrap());
        let yielding = || [&oldest, &second, &third].map(|fetch| inflight.should_yield(fetch));
        assert_eq!(yielding(), [false; 3], "no fetch is urgent");
        let quick = fetch_with_age(4, Duration::ZERO);
        let guard = inflight.register(quick.clone()).unwrap();
        quick.prioritize();
        assert_eq!(yielding(), [false; 3], "the urgent fetch has only just started");
        let urgent = fetch_with_age(5, YIELD_AFTER);
        let _urgent_guard = inflight.register(urgent.clone()).unwrap();
        drop(guard);
        let subscription = urgent.subscribe_client();
        assert_eq!(yielding(), [false, true, true]);
        drop(subscription);
        assert_eq!(yielding(), [false; 3], "the client disconnected");
        urgent.prioritize();
        assert_eq!(yielding(), [false, true, true]);
        urgent.urgent_until.lock().iter_mut().for_each(|until| *until -= PRIORITY_TTL);
        assert_eq!(yielding(), [false; 3], "the priority expired");
        urgent.prioritize();
        assert_eq!(yielding(), [false, true, true]);
        urgent.finish(FetchOutcome::Complete);
        assert_eq!(yielding(), [false; 3], "the urgent fetch finished");
    }

    #[test]
    fn only_unfinished_background_fetches_are_preemptible() {
        let inflight = Arc::new(InflightFetches::default());
        let guards = [0, 10, 50, 60, 100].map(|written| {
            let mut fetch = fetch_with_age(written, Duration::ZERO);
            Arc::get_mut(&mut fetch).unwrap().blob.size = 100;
            fetch.state.send_modify(|state| state.written = u64::from(written));
            inflight.register(fetch).unwrap()
        });
        guards[3].fetch.prioritize();
        assert_eq!(Vec::from_iter(inflight.preemptible().iter().map(|fetch| fetch.written())), [50, 10]);
    }

    #[test]
    fn digest_is_exclusive_until_guard_is_dropped() {
        let inflight = Arc::new(InflightFetches::default());
        let digest = Digest::Sha256([1; 32]);
        let blob = rows::Blob { size: 1, root: Blake3Root([0; 32]), references: 1, unreferenced_since_ms: None };
        let guard =
            inflight.register(InflightFetch::new(digest, blob.clone(), None)).expect("the first registration succeeds");
        assert!(inflight.register(InflightFetch::new(digest, blob.clone(), None)).is_none());
        let subscription = guard.fetch.subscribe_client();
        assert_eq!(guard.fetch.clients(), 1);
        drop(guard);
        assert!(matches!(subscription.state.borrow().outcome, Some(FetchOutcome::Failed(FetchError::Local { .. }))));
        assert!(inflight.register(InflightFetch::new(digest, blob, None)).is_some());
    }
}
