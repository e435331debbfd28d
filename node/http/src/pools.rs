//! Concurrency limits for authorized requests. Each kind of request has its own pool of permits, so that it cannot
//! starve the others.
//!
//! A request without a permit is queued, because Docker and containerd ignore `Retry-After` and would fail on a 429.

mod queue;
mod upload_queue;

use std::sync::Arc;
use std::time::Duration;

use domain::fair_share::Client;
use http::{Method, header};
use parking_lot::{Mutex, MutexGuard};
use runtime::clock::{self, Instant};
use tokio::sync::oneshot;

use super::SLOW_REQUEST_THRESHOLD;
use super::connection_limit::ConnectionLimiter;
use super::error::{ApiError, Overload};
use super::fair_share::{Holder, Shares};
use super::settings::Settings;
pub(super) use queue::Priority;
use queue::{FairQueue, Ticket};
pub(super) use upload_queue::{PushPermit, UploadQueue};

/// The descriptors that an upload can need beside its socket: its data, its record, and a directory being synced.
const FILES_PER_PUSH: u64 = 3;
/// Short requests are in flight for only a part of the time, so the node counts as busy for this long after each.
const BUSY_TIME: Duration = Duration::from_secs(1);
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
    /// Requests waiting for a permit from another pool, or for a rate limit.
    Queue,
}

impl Pool {
    pub(super) fn for_method(method: &Method) -> Self {
        if matches!(*method, Method::GET | Method::HEAD) { Pool::Pulls } else { Pool::Pushes }
    }
}

#[derive(Debug)]
pub(super) struct Pools {
    state: Mutex<State>,
    connections: ConnectionLimiter,
    pub(super) uploads: UploadQueue,
}

#[derive(Debug, Default)]
struct State {
    settings: Settings,
    shares: [Shares; NAMES.len()],
    /// The permits of all pools but the queue. Sharing these keeps an account from occupying every connection with a
    /// mix of requests.
    active: Shares,
    /// The requests that wait for a pull permit, and for a push permit. Bounded by [`Pool::Queue`].
    queues: [FairQueue<QueuedRequest>; QUEUED_POOLS.len()],
    /// When the last pull or push got its permit.
    last_admission: Option<Instant>,
}

/// The pools that have a queue, in the order of [`Pool`].
const QUEUED_POOLS: [Pool; 2] = [Pool::Pulls, Pool::Pushes];

#[derive(Debug)]
struct QueuedRequest {
    holder: Holder,
    sender: oneshot::Sender<Arc<RequestPermit>>,
}

/// Removes a request from its queue when dropped.
struct QueueGuard<'a> {
    pools: &'a Pools,
    pool: Pool,
    ticket: Ticket,
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        self.pools.state.lock().queues[self.pool as usize].remove(&self.ticket);
    }
}

impl State {
    fn admits(&self, pool: Pool, holder: &Holder) -> bool {
        self.shares[pool as usize].admits(holder) && (pool == Pool::Queue || self.active.admits(holder))
    }

    /// Pushes can only open their files with the descriptors that connections leave free.
    fn limit_pushes(&mut self, open_connections: usize) {
        let free = self.settings.descriptors_max.saturating_sub(open_connections as u64);
        let pushes = usize::try_from(free / FILES_PER_PUSH).unwrap_or(usize::MAX);
        self.shares[Pool::Pushes as usize].max = self.settings.pushes_max.min(pushes.max(1));
    }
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
    pub(super) fn new(settings: &Settings, connections: ConnectionLimiter) -> Arc<Self> {
        let pools = Arc::new(Pools { state: Mutex::default(), connections, uploads: UploadQueue::default() });
        pools.resize(settings);
        pools
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        state.limit_pushes(self.connections.open_count());
        state
    }

    /// Changes the pool sizes. Issued permits stay valid.
    pub(super) fn resize(self: &Arc<Self>, settings: &Settings) {
        let Settings { pulls_max, pushes_max, waiters_max, connections_max, .. } = *settings;
        let events_max = waiters_max.min(connections_max.div_ceil(4));
        let sizes = [pulls_max, pushes_max, waiters_max, events_max, events_max.div_ceil(8), connections_max];
        let mut state = self.state.lock();
        for (shares, max) in state.shares.iter_mut().zip(sizes) {
            shares.max = max;
        }
        state.active.max = connections_max;
        state.settings = settings.clone();
        drop(state);
        self.admit_queued(self.lock());
    }

    /// Returns `None` if the pool is full, or its remaining permits are reserved for other clients.
    pub(super) fn try_acquire(self: &Arc<Self>, pool: Pool, holder: impl Into<Holder>) -> Option<Arc<RequestPermit>> {
        self.take(&mut self.lock(), pool, &holder.into())
    }

    /// Takes a permit for a pull or a push, and queues for it if necessary. `waited` counts against the time that a
    /// request may be queued.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        method: &Method,
        holder: Holder,
        priority: Priority,
        waited: Duration,
    ) -> Result<Arc<RequestPermit>, ApiError> {
        let pool = Pool::for_method(method);
        let (sender, receiver, timeout, _queue_permit, _guard);
        {
            let mut state = self.lock();
            if let Some(permit) = self.take(&mut state, pool, &holder) {
                return Ok(permit);
            }
            _queue_permit = self.take(&mut state, Pool::Queue, &holder).ok_or_else(overloaded)?;
            (sender, receiver) = oneshot::channel();
            let ticket = state.queues[pool as usize].push(holder.tenant(), priority, QueuedRequest { holder, sender });
            _guard = QueueGuard { pools: self, pool, ticket };
            timeout = state.settings.queue_time_max.saturating_sub(waited);
        }
        tokio::time::timeout(timeout, receiver).await.ok().and_then(Result::ok).ok_or_else(overloaded)
    }

    /// Keeps a request in the queue for `delay`.
    pub(super) async fn delay(self: &Arc<Self>, holder: &Holder, delay: Duration) -> Result<(), ApiError> {
        let _permit = self.try_acquire(Pool::Queue, holder.clone()).ok_or_else(overloaded)?;
        tokio::time::sleep(delay).await;
        Ok(())
    }

    /// Refuses up to `count` queued requests of the tenant that has the most, which frees their connections.
    pub(super) fn shed(&self, count: usize) {
        self.uploads.shed(count);
        if let Some(queue) = self.state.lock().queues.iter_mut().max_by_key(|queue| queue.longest_len()) {
            queue.shed(count);
        }
    }

    fn take(self: &Arc<Self>, state: &mut State, pool: Pool, holder: &Holder) -> Option<Arc<RequestPermit>> {
        state.admits(pool, holder).then(|| {
            state.shares[pool as usize].take(holder);
            if pool != Pool::Queue {
                state.active.take(holder);
            }
            if QUEUED_POOLS.contains(&pool) {
                state.last_admission = Some(clock::now());
            }
            let (pools, holder) = (self.clone(), holder.clone());
            Arc::new(RequestPermit { pools, holder, original_pool: pool, current_pool: Mutex::new(pool) })
        })
    }

    /// Passes free permits to the queued requests whose shares allow it.
    fn admit_queued(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let mut admitted = Vec::new();
        for pool in QUEUED_POOLS {
            loop {
                let State { shares, active, queues, .. } = &mut *state;
                let shares = &shares[pool as usize];
                if queues[pool as usize].is_empty() || shares.is_full() || active.is_full() {
                    break;
                }
                let admits = |request: &QueuedRequest| shares.admits(&request.holder) && active.admits(&request.holder);
                let skips_addresses = shares.is_closed_to_anonymous() || active.is_closed_to_anonymous();
                let Some(request) = queues[pool as usize].pop(skips_addresses, admits) else { break };
                admitted.extend(self.take(&mut state, pool, &request.holder).map(|permit| (request.sender, permit)));
            }
        }
        // Unlock first. If a request was just cancelled, dropping its permit takes the lock again.
        drop(state);
        for (sender, permit) in admitted {
            drop(sender.send(permit));
        }
    }

    pub(super) fn is_serving_clients(&self) -> bool {
        let state = self.state.lock();
        QUEUED_POOLS.iter().any(|pool| state.shares[*pool as usize].taken() > 0)
            || state.last_admission.is_some_and(|time| clock::now() < time + BUSY_TIME)
    }

    /// Permits in use and capacity, by pool.
    pub(super) fn usage(&self) -> impl Iterator<Item = (&'static str, (usize, usize))> + use<> {
        NAMES.into_iter().zip(self.lock().shares.each_ref().map(|shares| (shares.taken(), shares.max)))
    }
}

/// The connection is closed, because other clients may be waiting for one.
pub(super) fn overloaded() -> ApiError {
    ApiError::too_many(Overload::Requests, "too many requests are in flight in this region")
        .with_header(header::CONNECTION, "close")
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
        let mut state = self.pools.lock();
        if !state.shares[next as usize].admits(&self.holder) {
            return false;
        }
        state.shares[next as usize].take(&self.holder);
        state.shares[*current_pool as usize].release(&self.holder);
        *current_pool = next;
        self.pools.admit_queued(state);
        true
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        let pool = *self.current_pool.get_mut();
        let mut state = self.pools.lock();
        state.shares[pool as usize].release(&self.holder);
        if pool != Pool::Queue {
            state.active.release(&self.holder);
            self.pools.admit_queued(state);
        }
    }
}

#[cfg(test)]
mod tests;
