//! Lets an overloaded node begin only as many uploads as it can finish in time.
//!
//! A new upload waits at its POST. Later it could not: a whole layer fits into the socket buffers, and then its
//! client's response timer runs. The limit counts the running push requests, and those that are about to follow a 202.
//! It grows while they wait for their clients, and shrinks while they wait for the cluster.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use registry::overtime::TimeBudget;
use runtime::clock::{self, Instant};
use runtime::{TaskKind, Tasks};
use tokio::sync::oneshot;

use super::queue::{FairQueue, Priority, Ticket};
use crate::fair_share::Tenant;

const LIMIT_INITIAL: usize = 64;
const LIMIT_MIN: usize = 16;
const TICK: Duration = Duration::from_millis(200);
/// The limit stops growing once a quarter of the requests are delayed by this much, and shrinks at twice as much.
const DELAY_TARGET: Duration = Duration::from_secs(3);
/// How long a place is kept for the next request of an upload.
const RESERVED_FOR: Duration = Duration::from_secs(20);
/// One upload begins at least this often, so that large layers cannot stop all others.
const ADMISSION_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// A tenant with fewer running requests does not wait for those of others.
const TENANT_REQUESTS_MIN: usize = 4;

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct UploadQueue(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    limit: usize,
    /// A POST has no budget here, because its time in this queue is no sign of too many admissions.
    running: BTreeMap<u64, (Tenant, Option<TimeBudget>)>,
    last_id: u64,
    /// When each reservation expires.
    reserved: VecDeque<(Tenant, Instant)>,
    waiting: FairQueue<Waiter>,
    admitted_at: Option<Instant>,
    /// When a reserved request last arrived.
    entered_at: Option<Instant>,
    cpu_saturated_at: Option<Instant>,
    has_ticker: bool,
}

#[derive(Debug)]
struct Waiter {
    id: u64,
    tenant: Tenant,
    admitted: oneshot::Sender<()>,
}

impl State {
    fn load(&self) -> usize {
        self.running.len() + self.reserved.len()
    }

    fn admit(&mut self, waiter: Waiter, now: Instant) {
        self.admitted_at = Some(now);
        if waiter.admitted.send(()).is_ok() {
            self.running.insert(waiter.id, (waiter.tenant, None));
        }
    }

    fn fill(&mut self, now: Instant) {
        while self.reserved.pop_front_if(|(_, expiry)| *expiry <= now).is_some() {}
        while self.load() < self.limit
            && let Some(waiter) = self.waiting.pop(false, |_| true)
        {
            self.admit(waiter, now);
        }
    }

    fn tick(&mut self, now: Instant) {
        let budgets = || self.running.values().filter_map(|(_, budget)| budget.as_ref());
        let exceeds = |delay| budgets().filter(|budget| budget.recent_delay() >= delay).count() >= self.limit / 4;
        // Uploads that have sent nothing yet do not show that the node keeps up. They could all arrive together.
        let is_untested =
            self.reserved.len() > LIMIT_INITIAL && self.entered_at.is_some_and(|last| now < last + DELAY_TARGET);
        if exceeds(DELAY_TARGET * 2) {
            self.limit = (self.limit - self.limit / 16).max(LIMIT_MIN);
        } else if self.cpu_saturated_at.is_some_and(|last| now < last + TICK * 2) {
            self.limit -= self.limit.saturating_sub(LIMIT_INITIAL) / 32;
        } else if !exceeds(DELAY_TARGET) {
            self.limit += if is_untested { 1 } else { self.limit / 16 };
        }
        self.fill(now);
        if self.admitted_at.is_none_or(|last| now >= last + ADMISSION_INTERVAL_MAX)
            && let Some(waiter) = self.waiting.pop(false, |_| true)
        {
            self.admit(waiter, now);
        }
    }

    /// True if the load is that of other tenants, and there are not too many of them.
    fn is_exempt(&self, tenant: &Tenant) -> bool {
        let all = self.running.values().map(|(tenant, _)| tenant).chain(self.reserved.iter().map(|(tenant, _)| tenant));
        (self.limit..self.limit.max(LIMIT_INITIAL) * 2).contains(&self.load())
            && all.filter(|other| *other == tenant).nth(TENANT_REQUESTS_MIN - 1).is_none()
    }
}

impl UploadQueue {
    /// Waits until a new upload may begin. Returns `None` if the request was shed.
    pub(crate) async fn admit(&self, tenant: Tenant, priority: Priority, tasks: &Tasks) -> Option<PushPermit> {
        let (admitted, admission) = oneshot::channel();
        let permit = {
            let mut state = self.0.lock();
            if !state.has_ticker {
                // A limit that is no longer used says nothing about the next burst.
                state.limit = state.limit.clamp(LIMIT_INITIAL, LIMIT_INITIAL + state.load());
            }
            state.last_id += 1;
            let id = state.last_id;
            if state.is_exempt(&tenant) {
                state.running.insert(id, (tenant, None));
                return Some(PushPermit { queue: self.clone(), id, ticket: None });
            }
            let ticket = state.waiting.push(tenant.clone(), priority, Waiter { id, tenant, admitted });
            state.fill(clock::now());
            if !state.waiting.is_empty() && !std::mem::replace(&mut state.has_ticker, true) {
                tasks.spawn(TaskKind::Request, "upload queue", self.clone().tick_while_waiting());
            }
            PushPermit { queue: self.clone(), id, ticket: Some(ticket) }
        };
        admission.await.ok().map(|()| permit)
    }

    /// Counts a request that never waits here: a later one of an upload, or a manifest.
    pub(crate) fn enter(&self, tenant: Tenant, budget: TimeBudget, is_reserved: bool) -> PushPermit {
        let mut state = self.0.lock();
        if is_reserved && let Some(index) = state.reserved.iter().position(|(other, _)| *other == tenant) {
            state.reserved.remove(index);
            state.entered_at = Some(clock::now());
        }
        state.last_id += 1;
        let id = state.last_id;
        state.running.insert(id, (tenant, Some(budget)));
        PushPermit { queue: self.clone(), id, ticket: None }
    }

    /// Records how long a task waited for the CPU. No request's budget sees that time.
    pub(crate) fn record_cpu_wait(&self, wait: Duration) {
        if wait > TICK / 4 {
            self.0.lock().cpu_saturated_at = Some(clock::now());
        }
    }

    pub(super) fn shed(&self, count: usize) {
        self.0.lock().waiting.shed(count);
    }

    async fn tick_while_waiting(self) {
        loop {
            let due = clock::now() + TICK;
            tokio::time::sleep_until(due).await;
            self.record_cpu_wait(due.elapsed());
            let mut state = self.0.lock();
            state.has_ticker = !state.waiting.is_empty();
            if !state.has_ticker {
                return;
            }
            state.tick(clock::now());
        }
    }
}

/// Released when dropped.
pub(crate) struct PushPermit {
    queue: UploadQueue,
    id: u64,
    ticket: Option<Ticket>,
}

impl PushPermit {
    /// Keeps the place for the upload's next request.
    pub(crate) fn reserve_next(self) {
        let mut state = self.queue.0.lock();
        let reservation = state.running.remove(&self.id).map(|(tenant, _)| (tenant, clock::now() + RESERVED_FOR));
        state.reserved.extend(reservation);
    }
}

impl Drop for PushPermit {
    fn drop(&mut self) {
        let mut state = self.queue.0.lock();
        self.ticket.iter().for_each(|ticket| drop(state.waiting.remove(ticket)));
        state.running.remove(&self.id);
        state.fill(clock::now());
    }
}

#[cfg(test)]
mod tests;
