//! Decides which upload bodies are read at full speed. Does no I/O.
//!
//! The window holds the admitted bodies, and the requests that wait for a commit or for replication. It grows while
//! these wait for their clients, and shrinks while they wait for the cluster. An admitted body is never slowed again,
//! because its socket buffers may have grown to megabytes.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use blobs::handle::TenantId;
use runtime::clock::Instant;
use tokio_util::sync::CancellationToken;

/// Fewer than the uploads that one tenant can stream to other regions.
pub(super) const SIZE_MIN: usize = 96;
/// Tenants take turns in groups of this many bodies, so that the layers of an image finish together.
const TENANT_GROUP: usize = 4;
/// A slow or idle body leaves the window after this time.
const TURN_MAX: Duration = Duration::from_secs(30);
/// A longer wait for a commit or for replication shows a backlog.
const FINISH_MAX: Duration = Duration::from_secs(2);
/// A body counts as delayed for this long after the node has made it wait.
const DELAY_MEMORY: Duration = Duration::from_secs(1);
/// An urgent body overtakes the bodies of this many earlier requests, so none of them waits forever.
const URGENT_LEAD: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    Normal,
    /// It cannot be slowed as much as the others, so it would reach its end in the queue.
    Urgent,
    /// Admitted even to a full window.
    Exempt,
}

struct Waiter {
    tenant: TenantId,
    /// Cancelled at admission.
    token: CancellationToken,
    /// The lowest goes first.
    rank: u64,
}

enum Occupant {
    Body { tenant: TenantId, since: Instant, delayed_at: Option<Instant> },
    Finishing { since: Instant },
}

impl Occupant {
    fn is_delayed(&self, now: Instant) -> bool {
        match *self {
            Occupant::Body { delayed_at, .. } => delayed_at.is_some_and(|time| now < time + DELAY_MEMORY),
            Occupant::Finishing { since } => now >= since + FINISH_MAX,
        }
    }
}

/// Requests are numbered in order of arrival.
#[derive(Default)]
pub(super) struct Window {
    last_id: u64,
    /// The size beyond [`SIZE_MIN`].
    growth: usize,
    occupants: BTreeMap<u64, Occupant>,
    waiters: BTreeMap<u64, Waiter>,
}

impl Window {
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn waiter_count(&self) -> usize {
        self.waiters.len()
    }

    fn free(&self) -> usize {
        (SIZE_MIN + self.growth).saturating_sub(self.occupants.len())
    }

    /// Admits a body or queues it.
    pub(super) fn enter(
        &mut self,
        id: u64,
        tenant: TenantId,
        token: CancellationToken,
        priority: Priority,
        now: Instant,
    ) {
        // A size that is no longer used says nothing about the next burst.
        self.growth = self.growth.min(self.occupants.len() + self.waiters.len());
        let rank = if priority == Priority::Urgent { id } else { id + URGENT_LEAD };
        self.waiters.insert(id, Waiter { tenant, token, rank });
        if priority == Priority::Exempt || self.waiters.len() <= self.free() {
            self.admit(id, now);
        }
    }

    fn admit(&mut self, id: u64, now: Instant) {
        if let Some(Waiter { tenant, token, .. }) = self.waiters.remove(&id) {
            self.occupants.insert(id, Occupant::Body { tenant, since: now, delayed_at: None });
            token.cancel();
        }
    }

    pub(super) fn mark_delayed(&mut self, id: u64, now: Instant) {
        if let Some(Occupant::Body { delayed_at, .. }) = self.occupants.get_mut(&id) {
            *delayed_at = Some(now);
        }
    }

    pub(super) fn mark_finishing(&mut self, id: u64, now: Instant) {
        self.waiters.remove(&id);
        self.occupants.insert(id, Occupant::Finishing { since: now });
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.waiters.remove(&id);
        self.occupants.remove(&id);
    }

    /// Resizes the window and fills it.
    pub(super) fn tick(&mut self, now: Instant, is_cpu_saturated: bool) {
        self.occupants
            .retain(|_, occupant| !matches!(*occupant, Occupant::Body { since, .. } if now >= since + TURN_MAX));
        let size = SIZE_MIN + self.growth;
        let delayed = self.occupants.values().filter(|occupant| occupant.is_delayed(now)).count();
        if is_cpu_saturated || delayed >= size / 4 {
            self.growth = self.growth.saturating_sub(size / 8);
        } else if self.waiters.len() > self.free() {
            self.growth += size / 16;
        }
        let queue = self.fair_order();
        // One tenant's backlog must not stop the pushes of another.
        let is_starved = queue.first().is_some_and(|(round, _)| *round == 0);
        for (_, id) in queue.into_iter().take(self.free().max(usize::from(is_starved))) {
            self.admit(id, now);
        }
    }

    /// The round and the id of each waiter. A tenant's admitted bodies use up its first rounds.
    fn fair_order(&self) -> Vec<(usize, u64)> {
        let mut counts: HashMap<TenantId, usize> = HashMap::new();
        for occupant in self.occupants.values() {
            if let Occupant::Body { tenant, .. } = occupant {
                *counts.entry(*tenant).or_default() += 1;
            }
        }
        let mut queue = Vec::with_capacity(self.waiters.len());
        let mut waiters = Vec::from_iter(&self.waiters);
        waiters.sort_by_key(|(_, waiter)| waiter.rank);
        for (id, Waiter { tenant, .. }) in waiters {
            let count = counts.entry(*tenant).or_default();
            queue.push((*count / TENANT_GROUP, *id));
            *count += 1;
        }
        queue.sort_by_key(|(round, _)| *round);
        queue
    }
}

#[cfg(test)]
mod tests {
    use runtime::clock;

    use super::*;

    const BURST: usize = 1000;

    fn enter(window: &mut Window, tenant: &str, now: Instant) -> CancellationToken {
        let token = CancellationToken::new();
        let id = window.next_id();
        window.enter(id, TenantId::of(tenant), token.clone(), Priority::Normal, now);
        token
    }

    fn burst(now: Instant) -> (Window, Vec<CancellationToken>) {
        let mut window = Window::default();
        let bodies = (0..BURST).map(|_| enter(&mut window, "busy", now)).collect();
        (window, bodies)
    }

    fn admitted(bodies: &[CancellationToken]) -> usize {
        assert!(bodies.is_sorted_by_key(|body| !body.is_cancelled()), "the oldest come first");
        bodies.iter().filter(|body| body.is_cancelled()).count()
    }

    #[test]
    fn overloaded_node_admits_one_body_for_each_that_ends() {
        let now = clock::now();
        let (mut window, bodies) = burst(now);
        (1..=SIZE_MIN as u64).for_each(|id| window.mark_delayed(id, now));
        window.mark_finishing(1, now);
        window.tick(now, false);
        assert_eq!(admitted(&bodies), SIZE_MIN);
        window.remove(1);
        window.tick(now, false);
        assert_eq!(admitted(&bodies), SIZE_MIN + 1);
    }

    #[test]
    fn backlog_holds_back_a_burst_but_not_another_tenant() {
        let now = clock::now();
        let (mut window, bodies) = burst(now);
        (1..=SIZE_MIN as u64).for_each(|id| window.mark_finishing(id, now));
        let other = enter(&mut window, "other", now);
        (0..50).for_each(|_| window.tick(now + FINISH_MAX, false));
        assert_eq!(admitted(&bodies), SIZE_MIN + TENANT_GROUP);
        assert!(other.is_cancelled());
    }

    #[test]
    fn slow_clients_are_all_admitted_while_the_node_keeps_up() {
        let now = clock::now();
        let (mut window, bodies) = burst(now);
        (0..50).for_each(|_| window.tick(now, false));
        assert_eq!(admitted(&bodies), BURST);
    }

    #[test]
    fn idle_clients_leave_the_window_of_an_overloaded_node() {
        let now = clock::now();
        let (mut window, bodies) = burst(now);
        window.tick(now + TURN_MAX, true);
        assert_eq!(admitted(&bodies), 2 * SIZE_MIN);
    }

    #[test]
    fn urgent_body_overtakes_only_recent_ones() {
        let now = runtime::clock::now();
        let mut window = Window::default();
        (0..SIZE_MIN as u64).for_each(|id| window.mark_finishing(id, now));
        let urgent = 200 + URGENT_LEAD;
        for (id, priority) in [(199, Priority::Normal), (201, Priority::Normal), (urgent, Priority::Urgent)] {
            window.enter(id, TenantId::default(), CancellationToken::new(), priority, now);
        }
        assert_eq!(window.fair_order(), [(0, 199), (0, urgent), (0, 201)]);
    }
}
