//! Limits the number of open connections. At the limit the longest-idle connection is evicted, so idle connections
//! cannot lock out new clients.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::body::BodyObserver;

/// How long to wait for an evicted connection to close before evicting another.
const EVICTION_WAIT: Duration = Duration::from_millis(100);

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
    freed: Notify,
}

#[derive(Debug, Default)]
struct OpenConnections {
    last_id: u64,
    connections: HashMap<u64, Arc<ConnectionActivity>>,
}

/// Tracks whether a connection is busy or idle.
#[derive(Debug)]
pub(super) struct ConnectionActivity {
    epoch: Instant,
    /// When the connection became idle, as returned by `now`, or 0 while a request is active. Partially received
    /// headers count as idle.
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
        let shared =
            Shared { max: AtomicUsize::new(max), epoch: clock::now(), open: Mutex::default(), freed: Notify::new() };
        ConnectionLimiter { shared: Arc::new(shared) }
    }

    /// Changes the limit. Connections above it stay open.
    pub(super) fn resize(&self, max: usize) {
        self.shared.max.store(max, Ordering::Relaxed);
    }

    /// Open connections, and the limit.
    pub(super) fn usage(&self) -> (usize, usize) {
        (self.shared.open.lock().connections.len(), self.shared.max.load(Ordering::Relaxed))
    }

    /// Takes a permit, evicting the longest-idle connection if necessary. Waits while all connections are busy.
    /// Supports only one caller at a time.
    pub(super) async fn acquire(&self) -> ConnectionPermit {
        loop {
            if let Some(permit) = self.try_acquire() {
                return permit;
            }
            self.evict_longest_idle();
            // The evicted connection may be slow to close or may have become busy, so do not wait long for it.
            let _ = tokio::time::timeout(EVICTION_WAIT, self.shared.freed.notified()).await;
        }
    }

    fn try_acquire(&self) -> Option<ConnectionPermit> {
        let mut open = self.shared.open.lock();
        if open.connections.len() >= self.shared.max.load(Ordering::Relaxed) {
            return None;
        }
        let activity = Arc::new(ConnectionActivity::new(self.shared.epoch));
        open.last_id += 1;
        let id = open.last_id;
        open.connections.insert(id, activity.clone());
        Some(ConnectionPermit { shared: self.shared.clone(), id, activity })
    }

    /// Asks the longest-idle connection to close. Returns false if all are busy or already closing.
    pub(super) fn evict_longest_idle(&self) -> bool {
        let open = self.shared.open.lock();
        let idle = open.connections.iter().filter_map(|(id, activity)| {
            let since = activity.idle_since.load(Ordering::Relaxed);
            (since != 0 && !activity.eviction.is_cancelled()).then_some((since, *id, activity))
        });
        let idlest = idle.min_by_key(|(since, id, _)| (*since, *id));
        idlest.map(|(_, _, activity)| activity.eviction.cancel()).is_some()
    }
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
                since => time.saturating_sub(Duration::from_millis(self.now().saturating_sub(since))),
            };
        }
    }

    /// Milliseconds since `epoch`, plus one so that it is never 0.
    fn now(&self) -> u64 {
        clock::elapsed_ms(self.epoch).saturating_add(1)
    }

    /// Resolves after `time` if the connection is idle at that moment, and otherwise never.
    pub(super) async fn idle_after(&self, time: Duration) {
        tokio::time::sleep(time).await;
        if self.idle_since.load(Ordering::Relaxed) == 0 {
            std::future::pending().await
        }
    }

    /// Called once the last response has been written completely.
    pub(super) fn mark_idle(&self) {
        self.idle_since.store(self.now(), Ordering::Relaxed);
    }
}

impl BodyObserver for StreamGuard {}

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
        self.shared.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn evicts_longest_idle_connection() {
        let limiter = ConnectionLimiter::new(3);
        let open = [limiter.acquire().await, limiter.acquire().await, limiter.acquire().await];
        assert!(limiter.try_acquire().is_none());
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
        let is_idle = || activity.idle_since.load(Ordering::Relaxed) != 0;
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

    #[tokio::test]
    async fn acquire_waits_while_all_are_busy() {
        let limiter = ConnectionLimiter::new(1);
        let first = limiter.acquire().await;
        first.activity.mark_busy();
        let (second, ()) = tokio::join!(limiter.acquire(), async {
            tokio::task::yield_now().await;
            drop(first);
        });
        assert!(limiter.try_acquire().is_none());
        drop(second);
        assert!(limiter.try_acquire().is_some());
    }
}
