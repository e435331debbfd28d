//! A queue that serves tenants in turn, and each tenant's requests by priority and then in order of arrival.

use std::collections::{BTreeMap, HashMap};

use crate::fair_share::Tenant;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// Part of a pull or a push that has begun. Refusing it would waste the work done so far.
    Continued,
    New,
}

type Position = (Priority, u64);

/// Identifies a queued item.
#[derive(Debug)]
pub(super) struct Ticket(Tenant, Position);

#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// Only tenants with items have an entry.
    tenants: HashMap<Tenant, TenantQueue<T>>,
    /// The tenants by their `turn`, so the next one is first.
    rotation: BTreeMap<u64, Tenant>,
    /// Numbers the items and the turns.
    sequence: u64,
}

#[derive(Debug)]
struct TenantQueue<T> {
    turn: u64,
    items: BTreeMap<Position, T>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue { tenants: HashMap::new(), rotation: BTreeMap::new(), sequence: 0 }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn push(&mut self, tenant: Tenant, priority: Priority, item: T) -> Ticket {
        self.sequence += 1;
        let queue = self.tenants.entry(tenant.clone()).or_insert_with(|| {
            self.rotation.insert(self.sequence, tenant.clone());
            TenantQueue { turn: self.sequence, items: BTreeMap::new() }
        });
        queue.items.insert((priority, self.sequence), item);
        Ticket(tenant, (priority, self.sequence))
    }

    /// Returns `None` if the item has left the queue already.
    pub(super) fn remove(&mut self, Ticket(tenant, position): &Ticket) -> Option<T> {
        let queue = self.tenants.get_mut(tenant)?;
        let item = queue.items.remove(position);
        if queue.items.is_empty() {
            self.rotation.remove(&queue.turn);
            self.tenants.remove(tenant);
        }
        item
    }

    /// Removes the first item of the next tenant for which it is admissible. That tenant then has the last turn.
    /// `skips_addresses` leaves out the tenants without an account, of which thousands may be waiting.
    pub(super) fn pop(&mut self, skips_addresses: bool, is_admissible: impl Fn(&T) -> bool) -> Option<T> {
        let is_candidate = |tenant: &&Tenant| !skips_addresses || matches!(tenant, Tenant::Account(_));
        let ticket = self.rotation.values().filter(is_candidate).find_map(|tenant| {
            let (position, item) = self.tenants.get(tenant)?.items.first_key_value()?;
            is_admissible(item).then(|| Ticket(tenant.clone(), *position))
        })?;
        let queue = self.tenants.get_mut(&ticket.0)?;
        self.sequence += 1;
        self.rotation.remove(&queue.turn);
        queue.turn = self.sequence;
        self.rotation.insert(queue.turn, ticket.0.clone());
        self.remove(&ticket)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tenants.is_empty()
    }

    /// The largest number of items that one tenant has.
    pub(super) fn longest_len(&self) -> usize {
        self.tenants.values().map(|queue| queue.items.len()).max().unwrap_or(0)
    }

    /// Drops the last `count` items of the tenant that has the most.
    pub(super) fn shed(&mut self, count: usize) {
        let Some((tenant, queue)) = self.tenants.iter().max_by_key(|(_, queue)| queue.items.len()) else { return };
        let last = queue.items.keys().rev().take(count);
        let tickets: Vec<Ticket> = last.map(|position| Ticket(tenant.clone(), *position)).collect();
        for ticket in &tickets {
            self.remove(ticket);
        }
    }
}
