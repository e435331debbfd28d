//! Shares the CPU between blob transfers, and lets short requests overtake them.
//!
//! tokio runs tasks in the order in which they wake. When thousands of transfers saturate the CPU, every step of a
//! health check or a manifest request would wait for all of them. Transfers therefore queue here, and only a few are
//! in tokio's queue at a time.
//!
//! Tenants are hashed to a fixed number of queues, which get equal shares (stochastic fairness queueing).

use std::hash::{BuildHasher as _, RandomState};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::connection_limit::ConnectionLimiter;
use super::fair_share::Tenant;
use super::pools::UploadQueue;

/// With fewer connections, tokio's queue is short anyway.
const CROWDED_CONNECTIONS_MIN: usize = 256;
/// Connections that may be in the middle of headers above 64 KiB. Together they hold at most 112 MiB.
pub(super) const LARGE_HEADS_MAX: usize = 256;
/// A connection that moves this many bytes in one step is transferring a blob.
const TRANSFER_BYTES_MIN: usize = 8 * 1024;
const TENANT_QUEUES: usize = 256;
/// How many transfers of one tenant may be in tokio's queue, per worker thread. All tenants together get twice as many.
const TURNS_PER_WORKER: usize = 16;

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The traffic of one connection.
#[derive(Debug, Default)]
pub(super) struct Flow {
    /// The queue of the tenant that made the last request.
    queue: AtomicUsize,
    /// Bytes read and written since the last [`Flow::take_has_transferred`].
    bytes: AtomicUsize,
}

impl Flow {
    pub(super) fn set_tenant(&self, tenant: &Tenant) {
        let queue = HASHER.hash_one(tenant) % TENANT_QUEUES as u64;
        self.queue.store(usize::try_from(queue).unwrap_or(0), Ordering::Relaxed);
    }

    pub(super) fn record(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Whether the connection has moved blob data since the last call.
    pub(super) fn take_has_transferred(&self) -> bool {
        self.bytes.swap(0, Ordering::Relaxed) >= TRANSFER_BYTES_MIN
    }
}

pub(super) struct Scheduler {
    connections: ConnectionLimiter,
    uploads: UploadQueue,
    tenant_turns: Vec<Semaphore>,
    turns: Semaphore,
    large_heads: Arc<Semaphore>,
}

impl Scheduler {
    /// Must be called on the runtime that serves the connections.
    pub(super) fn new(connections: ConnectionLimiter, uploads: UploadQueue) -> Self {
        let turns = tokio::runtime::Handle::current().metrics().num_workers() * TURNS_PER_WORKER;
        let tenant_turns = (0..TENANT_QUEUES).map(|_| Semaphore::new(turns)).collect();
        let large_heads = Arc::new(Semaphore::new(LARGE_HEADS_MAX));
        Scheduler { connections, uploads, tenant_turns, turns: Semaphore::new(2 * turns), large_heads }
    }

    pub(super) fn try_admit_large_head(&self) -> Option<OwnedSemaphorePermit> {
        self.large_heads.clone().try_acquire_owned().ok()
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.connections.open_count() >= CROWDED_CONNECTIONS_MIN
    }

    /// Drives a connection. While `is_transferring`, each poll waits for a turn.
    pub(super) async fn run<F: Future>(
        &self,
        flow: &Flow,
        is_transferring: impl Fn() -> bool,
        mut connection: Pin<&mut F>,
    ) -> F::Output {
        let mut turn = None;
        loop {
            let mut is_woken = false;
            let finished = std::future::poll_fn(|cx| {
                if is_woken && is_transferring() && self.is_crowded() {
                    return Poll::Ready(None);
                }
                is_woken = true;
                let polled = connection.as_mut().poll(cx);
                drop(turn.take());
                polled.map(Some)
            });
            if let Some(output) = finished.await {
                return output;
            }
            let woken = runtime::clock::now();
            let tenant_turn = self.tenant_turns[flow.queue.load(Ordering::Relaxed)].acquire().await;
            turn = Some((tenant_turn, self.turns.acquire().await));
            // A turn covers the wait in tokio's queue. That is what keeps the queue short.
            tokio::task::yield_now().await;
            self.uploads.record_cpu_wait(woken.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runtime::{TaskKind, Tasks};

    use super::*;

    const TRANSFERS: usize = 2000;

    /// Starts transfers that are always ready, and returns how many of their steps run while another connection takes
    /// one.
    async fn steps_waited(is_transfer: bool) -> usize {
        let connections = ConnectionLimiter::new(TRANSFERS);
        let _open: Vec<_> = (0..TRANSFERS).filter_map(|_| connections.try_acquire()).collect();
        let scheduler = Arc::new(Scheduler::new(connections, Default::default()));
        let steps = Arc::new(AtomicUsize::new(0));
        let tasks = Tasks::new();
        for _ in 0..TRANSFERS {
            let (scheduler, steps) = (scheduler.clone(), steps.clone());
            tasks.spawn(TaskKind::Request, "transfer", async move {
                let transfer = std::pin::pin!(std::future::poll_fn(|cx| {
                    steps.fetch_add(1, Ordering::Relaxed);
                    cx.waker().wake_by_ref();
                    Poll::<()>::Pending
                }));
                scheduler.run(&Flow::default(), || true, transfer).await;
            });
        }
        let (sender, waited) = tokio::sync::oneshot::channel();
        tasks.spawn(TaskKind::Request, "other tenant", async move {
            let other = std::pin::pin!(async {
                while steps.load(Ordering::Relaxed) < 3 * TRANSFERS {
                    tokio::task::yield_now().await;
                }
                let before = steps.load(Ordering::Relaxed);
                tokio::task::yield_now().await;
                sender.send(steps.load(Ordering::Relaxed) - before).expect("the test waits");
            });
            let flow = Flow { queue: AtomicUsize::new(1), ..Flow::default() };
            scheduler.run(&flow, || is_transfer, other).await;
        });
        waited.await.expect("the task ends")
    }

    #[tokio::test]
    async fn short_request_overtakes_transfers() {
        let waited = steps_waited(false).await;
        assert!(waited < TRANSFERS / 10, "{waited}");
    }

    #[tokio::test]
    async fn transfer_overtakes_those_of_a_busier_tenant() {
        let waited = steps_waited(true).await;
        assert!(waited < TRANSFERS / 10, "{waited}");
    }
}
