//! Limits the number of open connections. At the limit the longest-idle connection is evicted, so idle connections
//! cannot lock out new clients.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use itertools::Itertools as _;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// How long to wait for an evicted connection to close before evicting another.
const EVICTION_WAIT: Duration = Duration::from_millis(100);
/// The client of a connection that has been idle for less time is probably about to send a request, which would fail.
const EVICTABLE_AFTER_MS: u64 = 1000;

/// Issues connection permits. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct ConnectionLimiter {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    max: AtomicUsize,
    epoch: Instant,
    open: Mutex<OpenConnections>,
    /// The number of open connections, for readers that must not wait for the lock.
    open_count: AtomicUsize,
    freed: Notify,
}

#[derive(Debug, Default)]
struct OpenConnections {
    last_id: u64,
    connections: HashMap<u64, Arc<ConnectionActivity>>,
    /// When a search for idle connections last found none.
    last_empty_search: Option<Instant>,
}

/// Tracks whether a connection is busy or idle.
#[derive(Debug)]
pub(super) struct ConnectionActivity {
    epoch: Instant,
    /// When the connection became idle, as returned by `millis_since`, or 0 while a request is active. Partially
    /// received headers count as idle.
    idle_since: AtomicU64,
    /// Number of active HTTP/2 streams.
    streams: Mutex<usize>,
    eviction: CancellationToken,
}

/// Marks an HTTP/2 stream as active until dropped.
#[derive(Debug)]
pub(super) struct StreamGuard(Arc<ConnectionActivity>);

/// Released when dropped.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    shared: Arc<Shared>,
    id: u64,
    activity: Arc<ConnectionActivity>,
}

impl ConnectionLimiter {
    pub(super) fn new(max: usize) -> Self {
        let shared = Shared {
            max: AtomicUsize::new(max),
            epoch: clock::now(),
            open: Mutex::default(),
            open_count: AtomicUsize::new(0),
            freed: Notify::new(),
        };
        ConnectionLimiter { shared: Arc::new(shared) }
    }

    /// Changes the limit. Connections above it stay open.
    pub(super) fn resize(&self, max: usize) {
        self.shared.max.store(max, Ordering::Relaxed);
    }

    pub(super) fn open_count(&self) -> usize {
        self.shared.open_count.load(Ordering::Relaxed)
    }

    /// Open connections, and the limit.
    pub(super) fn usage(&self) -> (usize, usize) {
        (self.open_count(), self.shared.max.load(Ordering::Relaxed))
    }

    /// How many connections to close at once. Finding them takes a pass over all connections.
    pub(super) fn eviction_batch(&self) -> usize {
        self.open_count() / 128 + 1
    }

    /// Waits until a connection has closed, but only briefly: an evicted one may be slow to close, or may have become
    /// busy. Supports only one caller at a time.
    pub(super) async fn wait_for_close(&self) {
        let _ = tokio::time::timeout(EVICTION_WAIT, self.shared.freed.notified()).await;
    }

    pub(super) fn try_acquire(&self) -> Option<ConnectionPermit> {
        let mut open = self.shared.open.lock();
        if open.connections.len() >= self.shared.max.load(Ordering::Relaxed) {
            return None;
        }
        let activity = Arc::new(ConnectionActivity::new(self.shared.epoch));
        open.last_id += 1;
        let id = open.last_id;
        open.connections.insert(id, activity.clone());
        self.shared.open_count.fetch_add(1, Ordering::Relaxed);
        Some(ConnectionPermit { shared: self.shared.clone(), id, activity })
    }

    pub(super) fn evict_all_idle(&self) {
        let open = self.shared.open.lock();
        open.connections.values().filter(|activity| activity.is_idle()).for_each(|activity| activity.eviction.cancel());
    }

    /// Asks the longest-idle connections to close. Returns false if all are in use or already closing.
    pub(super) fn evict_longest_idle(&self) -> bool {
        let mut open = self.shared.open.lock();
        if open.last_empty_search.is_some_and(|searched| searched.elapsed() < EVICTION_WAIT) {
            return false;
        }
        let now = millis_since(self.shared.epoch);
        let idle = open.connections.iter().filter_map(|(id, activity)| {
            let since = activity.idle_since.load(Ordering::Relaxed);
            let is_evictable = since != 0 && since + EVICTABLE_AFTER_MS <= now && !activity.eviction.is_cancelled();
            is_evictable.then_some((since, *id, activity))
        });
        let idlest = idle.k_smallest_by_key(self.eviction_batch(), |(since, id, _)| (*since, *id));
        let has_evicted = idlest.len() > 0;
        idlest.for_each(|(_, _, activity)| activity.eviction.cancel());
        open.last_empty_search = (!has_evicted).then(clock::now);
        has_evicted
    }
}

/// Milliseconds since `epoch`, plus one so that it is never 0.
fn millis_since(epoch: Instant) -> u64 {
    clock::elapsed_ms(epoch).saturating_add(1)
}

impl ConnectionActivity {
    /// A new connection starts idle. `epoch` is when the listener started.
    pub(super) fn new(epoch: Instant) -> Self {
        let activity = ConnectionActivity {
            epoch,
            idle_since: AtomicU64::new(0),
            streams: Mutex::default(),
            eviction: CancellationToken::new(),
        };
        activity.mark_idle();
        activity
    }

    pub(super) fn mark_busy(&self) {
        self.idle_since.store(0, Ordering::Relaxed);
    }

    /// Marks the connection busy until the guard is dropped.
    pub(super) fn begin_stream(self: &Arc<Self>) -> StreamGuard {
        let mut streams = self.streams.lock();
        *streams += 1;
        self.mark_busy();
        StreamGuard(self.clone())
    }

    /// Resolves once the connection has been idle continuously for `time`.
    pub(super) async fn idle_for(&self, time: Duration) {
        let mut remaining = time;
        while !remaining.is_zero() {
            tokio::time::sleep(remaining).await;
            remaining = match self.idle_since.load(Ordering::Relaxed) {
                0 => time,
                since => time.saturating_sub(Duration::from_millis(millis_since(self.epoch).saturating_sub(since))),
            };
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.idle_since.load(Ordering::Relaxed) != 0
    }

    /// Resolves after `time` if the connection is idle at that moment, and otherwise never.
    pub(super) async fn idle_after(&self, time: Duration) {
        tokio::time::sleep(time).await;
        if !self.is_idle() {
            std::future::pending().await
        }
    }

    /// Called once the last response has been written completely.
    pub(super) fn mark_idle(&self) {
        self.idle_since.store(millis_since(self.epoch), Ordering::Relaxed);
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let mut streams = self.0.streams.lock();
        *streams -= 1;
        if *streams == 0 {
            self.0.mark_idle();
        }
    }
}

impl ConnectionPermit {
    pub(super) fn activity(&self) -> Arc<ConnectionActivity> {
        self.activity.clone()
    }

    /// Resolves when the connection should close after its current requests.
    pub(super) async fn evicted(&self) {
        self.activity.eviction.cancelled().await;
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.shared.open.lock().connections.remove(&self.id);
        self.shared.open_count.fetch_sub(1, Ordering::Relaxed);
        self.shared.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn evicts_longest_idle_connection() {
        let limiter = ConnectionLimiter::new(3);
        let open = [(); 3].map(|()| limiter.try_acquire().expect("free"));
        assert!(limiter.try_acquire().is_none());
        assert!(!limiter.evict_longest_idle(), "a new connection gets time to send its request");
        tokio::time::sleep(Duration::from_millis(EVICTABLE_AFTER_MS)).await;
        open[0].activity.mark_busy();
        assert!(limiter.evict_longest_idle());
        let evicted = || [0, 1, 2].map(|at: usize| open[at].activity.eviction.is_cancelled());
        assert_eq!(evicted(), [false, true, false], "the first is busy, and the second has been idle longest");
        assert!(limiter.evict_longest_idle());
        assert_eq!(evicted(), [false, true, true]);
        assert!(!limiter.evict_longest_idle(), "a busy connection is never evicted");
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_idle_after_last_stream() {
        let activity = Arc::new(ConnectionActivity::new(clock::now()));
        let is_idle = || activity.is_idle();
        let (first, second) = (activity.begin_stream(), activity.begin_stream());
        drop(first);
        assert!(!is_idle());
        drop(second);
        assert!(is_idle());
        let third = activity.begin_stream();
        let idle = || activity.idle_for(Duration::from_millis(20));
        assert!(tokio::time::timeout(Duration::from_millis(200), idle()).await.is_err());
        drop(third);
        idle().await;
    }
}
