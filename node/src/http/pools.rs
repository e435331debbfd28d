//! Concurrency limits for authorized requests. Each kind of request has its own pool of permits, so that it cannot
//! starve the others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use domain::fair_share::Client;
use http::Method;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::SLOW_REQUEST_THRESHOLD;
use super::error::{ApiError, Overload};
use super::fair_share::{Holder, Shares};
use super::settings::Settings;

/// How long a request queues for a permit. containerd ignores `Retry-After`, and would otherwise use its five attempts
/// within milliseconds.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(2);
/// The pools' names in metrics, in the order of [`Pool`].
const NAMES: [&str; 6] = ["pulls", "pushes", "waiters", "events", "anonymous_events", "queue"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pool {
    /// Requests that read.
    Pulls,
    /// Requests that write.
    Pushes,
    /// Requests waiting for a revision, a linearizable read, data from another region or blob durability.
    Waiters,
    /// Readers of the event feed.
    Events,
    /// Anonymous readers of the event feed, when login is enabled.
    AnonymousEvents,
    /// Requests waiting for a permit from another pool.
    Queue,
}

impl Pool {
    pub(super) fn for_method(method: &Method) -> Self {
        if matches!(*method, Method::GET | Method::HEAD) { Pool::Pulls } else { Pool::Pushes }
    }
}

#[derive(Debug, Default)]
pub(super) struct Pools(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    shares: [Shares; NAMES.len()],
    /// Oldest first, and bounded by [`Pool::Queue`].
    queue: VecDeque<QueuedRequest>,
}

#[derive(Debug)]
struct QueuedRequest {
    pool: Pool,
    holder: Holder,
    sender: oneshot::Sender<Arc<RequestPermit>>,
}

/// Released when dropped.
#[derive(Debug)]
pub(super) struct RequestPermit {
    pools: Arc<Pools>,
    holder: Holder,
    original_pool: Pool,
    current_pool: Mutex<Pool>,
}

impl Pools {
    pub(super) fn new(settings: &Settings) -> Arc<Self> {
        let pools = Pools::default();
        pools.resize(settings);
        Arc::new(pools)
    }

    /// Changes the pool sizes. Issued permits stay valid.
    pub(super) fn resize(&self, settings: &Settings) {
        let Settings { pulls_max, pushes_max, waiters_max, connections_max, .. } = *settings;
        let events_max = waiters_max.min(connections_max.div_ceil(4));
        let sizes =
            [pulls_max, pushes_max, waiters_max, events_max, events_max.div_ceil(8), connections_max.div_ceil(8)];
        for (shares, max) in self.0.lock().shares.iter_mut().zip(sizes) {
            shares.max = max;
        }
    }

    /// Returns `None` if the pool is full, or its remaining permits are reserved for other clients.
    pub(super) fn try_acquire(self: &Arc<Self>, pool: Pool, holder: impl Into<Holder>) -> Option<Arc<RequestPermit>> {
        self.take(&mut self.0.lock(), pool, &holder.into())
    }

    /// Like [`Pools::try_acquire`], but queues briefly for a permit.
    pub(super) async fn acquire(self: &Arc<Self>, pool: Pool, holder: Holder) -> Result<Arc<RequestPermit>, ApiError> {
        let busy = || ApiError::too_many(Overload::Requests, "too many requests are in flight in this region");
        let (_queued, receiver) = {
            let mut state = self.0.lock();
            if let Some(permit) = self.take(&mut state, pool, &holder) {
                return Ok(permit);
            }
            let queued = self.take(&mut state, Pool::Queue, &holder).ok_or_else(busy)?;
            let (sender, receiver) = oneshot::channel();
            state.queue.push_back(QueuedRequest { pool, holder, sender });
            (queued, receiver)
        };
        tokio::time::timeout(QUEUE_TIME_MAX, receiver).await.ok().and_then(Result::ok).ok_or_else(busy)
    }

    fn take(self: &Arc<Self>, state: &mut State, pool: Pool, holder: &Holder) -> Option<Arc<RequestPermit>> {
        let shares = &mut state.shares[pool as usize];
        shares.admits(holder).then(|| {
            shares.take(holder);
            let (pools, holder) = (self.clone(), holder.clone());
            Arc::new(RequestPermit { pools, holder, original_pool: pool, current_pool: Mutex::new(pool) })
        })
    }

    /// Frees a permit, and passes it to the oldest queued request whose share allows it.
    fn release(self: &Arc<Self>, mut state: MutexGuard<'_, State>, pool: Pool, holder: &Holder) {
        let State { shares, queue } = &mut *state;
        let shares = &mut shares[pool as usize];
        shares.release(holder);
        queue.retain(|queued| !queued.sender.is_closed());
        let next = queue.iter().position(|queued| queued.pool == pool && shares.admits(&queued.holder));
        if let Some(next) = next.and_then(|index| queue.remove(index))
            && let Some(permit) = self.take(&mut state, pool, &next.holder)
        {
            // Unlock first. If the request was just cancelled, dropping its permit takes the lock again.
            drop(state);
            drop(next.sender.send(permit));
        }
    }

    /// Permits in use and capacity, by pool.
    pub(super) fn usage(&self) -> impl Iterator<Item = (&'static str, (usize, usize))> {
        NAMES.into_iter().zip(self.0.lock().shares.each_ref().map(|shares| (shares.taken(), shares.max)))
    }
}

impl RequestPermit {
    pub(super) fn client(&self) -> &Client {
        &self.holder.address
    }

    pub(super) fn holder(&self) -> &Holder {
        &self.holder
    }

    /// Moves the permit to the waiters pool. Returns false if that pool has no capacity for this client.
    pub(super) fn start_waiting(&self) -> bool {
        self.move_to(Pool::Waiters)
    }

    /// Moves the permit back to its original pool, unless that is full.
    pub(super) fn stop_waiting(&self) {
        self.move_to(self.original_pool);
    }

    /// Runs a write, which may wait for durability in other regions. A slow write moves to the waiters pool if
    /// possible. It is never cancelled for lack of a permit, because it may already be applied.
    pub(super) async fn run_write<T>(&self, write: impl Future<Output = T>) -> T {
        let mut write = std::pin::pin!(write);
        tokio::select! {
            biased;
            written = &mut write => return written,
            () = tokio::time::sleep(SLOW_REQUEST_THRESHOLD) => {}
        }
        let _moved = self.start_waiting();
        write.await
    }

    fn move_to(&self, next: Pool) -> bool {
        let mut current_pool = self.current_pool.lock();
        if *current_pool == next {
            return true;
        }
        let mut state = self.pools.0.lock();
        if !state.shares[next as usize].admits(&self.holder) {
            return false;
        }
        state.shares[next as usize].take(&self.holder);
        self.pools.release(state, *current_pool, &self.holder);
        *current_pool = next;
        true
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        let current_pool = *self.current_pool.lock();
        self.pools.release(self.pools.0.lock(), current_pool, &self.holder);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiter_releases_its_original_permit() {
        let pools = Pools::new(&Settings { pulls_max: 2, pushes_max: 1, waiters_max: 1, ..Settings::default() });
        let client = Client::from_address([127, 0, 0, 1].into());
        let enter = |pool| pools.try_acquire(pool, client.clone());
        let taken = || [0, 1, 2].map(|pool| pools.0.lock().shares[pool].taken());
        let (first, second) = (enter(Pool::Pulls).expect("free"), enter(Pool::Pulls).expect("free"));
        let push = enter(Pool::Pushes).expect("pushes have their own pool");
        assert!(enter(Pool::Pulls).is_none() && enter(Pool::Pushes).is_none());
        assert!(first.start_waiting() && first.start_waiting());
        assert!(!second.start_waiting() && !push.start_waiting(), "the waiters pool has one permit");
        assert_eq!(taken(), [1, 1, 1]);
        let third = enter(Pool::Pulls).expect("the waiter freed its pull permit");
        first.stop_waiting();
        assert_eq!(taken(), [2, 1, 1], "the waiter stays while its original pool is full");
        drop(third);
        first.stop_waiting();
        assert_eq!(taken(), [2, 1, 0]);
        drop((first, second, push));
        assert_eq!(taken(), [0, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_write_releases_push_permit() {
        let pools = Pools::new(&Settings { pushes_max: 1, waiters_max: 1, ..Settings::default() });
        let client = Client::from_address([127, 0, 0, 1].into());
        let permit = pools.try_acquire(Pool::Pushes, client.clone()).expect("free");
        assert_eq!(permit.run_write(async { pools.0.lock().shares[Pool::Pushes as usize].taken() }).await, 1);
        let write = async {
            while pools.try_acquire(Pool::Pushes, client.clone()).is_none() {
                tokio::time::sleep(SLOW_REQUEST_THRESHOLD / 20).await;
            }
        };
        let written = tokio::time::timeout(SLOW_REQUEST_THRESHOLD * 20, permit.run_write(write)).await;
        assert!(written.is_ok(), "the slow write did not release its push permit");
    }

    #[tokio::test(start_paused = true)]
    async fn request_waits_for_permit_in_bounded_queue() {
        let pools = Pools::new(&Settings { pulls_max: 1, connections_max: 16, ..Settings::default() });
        let start = runtime::clock::now();
        let request = async || {
            let permit = pools.acquire(Pool::Pulls, Client::from_address([127, 0, 0, 1].into()).into()).await;
            let waited_ms = start.elapsed().as_millis();
            tokio::time::sleep(Duration::from_millis(1500)).await;
            (permit.is_ok(), waited_ms)
        };
        let outcomes = futures_util::future::join_all((0..4).map(|_| request())).await;
        assert_eq!(outcomes, [(true, 0), (true, 1500), (false, 2000), (false, 0)]);
        assert!(pools.usage().all(|(_, (taken, _))| taken == 0) && pools.0.lock().queue.is_empty());
    }
}
