//! Shares a limited number of slots fairly, so that one client cannot starve later clients.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

/// One in this many slots is reserved for holders below their fair share.
const RESERVED_ONE_IN: usize = 8;

/// Identifies a client by source address for per-client limits.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Client(Arc<str>);

impl Client {
    /// All addresses in an IPv6 /64 count as one client, because one machine can use any of them (RFC 4291 §2.5.1).
    pub fn from_address(address: IpAddr) -> Self {
        let text = match address.to_canonical() {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => {
                let [a, b, c, d, ..] = address.segments();
                format!("{a:x}:{b:x}:{c:x}:{d:x}::/64")
            }
        };
        Client(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A pool of slots that tracks each holder's usage.
#[derive(Clone, Debug)]
pub struct FairSharePool<H> {
    capacity: usize,
    in_use: usize,
    held: HashMap<H, usize>,
}

impl<H: Eq + Hash + Clone> FairSharePool<H> {
    pub fn new(capacity: usize) -> Self {
        FairSharePool { capacity, in_use: 0, held: HashMap::new() }
    }

    /// True if `holder` may acquire another slot. Reserved slots go only to holders below their fair share.
    pub fn can_acquire(&self, holder: &H) -> bool {
        let reserved = if self.has_fair_share(holder) { self.capacity / RESERVED_ONE_IN } else { 0 };
        self.in_use + reserved < self.capacity
    }

    /// True if `holder` has reached its fair share: an equal split among the holders plus one future holder.
    pub fn has_fair_share(&self, holder: &H) -> bool {
        let held = self.held.get(holder).copied().unwrap_or_default();
        let holders = self.held.len() + usize::from(held == 0);
        held >= (self.capacity / (holders + 1)).max(1)
    }

    /// Acquires a slot unconditionally. Call `can_acquire` first to enforce the limit.
    pub fn acquire(&mut self, holder: &H) {
        self.in_use += 1;
        *self.held.entry(holder.clone()).or_default() += 1;
    }

    /// Frees one of the slots that `holder` has acquired.
    pub fn release(&mut self, holder: &H) {
        let Some(held) = self.held.get_mut(holder) else { return };
        *held -= 1;
        self.in_use -= 1;
        if *held == 0 {
            self.held.remove(holder);
        }
    }

    /// Acquired slots stay valid, even beyond the new capacity.
    pub fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(pool: &mut FairSharePool<u8>, holder: u8) -> usize {
        let before = pool.in_use;
        while pool.can_acquire(&holder) {
            pool.acquire(&holder);
        }
        pool.in_use - before
    }

    #[test]
    fn one_holder_cannot_exhaust_pool() {
        let mut pool = FairSharePool::new(64);
        assert_eq!([fill(&mut pool, 1), fill(&mut pool, 2), fill(&mut pool, 3)], [56, 8, 0]);
    }

    #[test]
    fn reserved_slots_go_to_holders_below_their_fair_share() {
        let mut pool = FairSharePool::new(64);
        [1; 52].iter().chain(&[2; 8]).for_each(|holder| pool.acquire(holder));
        assert_eq!([fill(&mut pool, 1), fill(&mut pool, 3), fill(&mut pool, 2)], [0, 4, 0]);
    }

    #[test]
    fn holder_without_slots_no_longer_reduces_the_fair_share() {
        let mut pool = FairSharePool::new(6);
        [1, 1, 2].iter().for_each(|holder| pool.acquire(holder));
        assert!(pool.has_fair_share(&1));
        pool.release(&2);
        assert!(!pool.has_fair_share(&1));
        assert_eq!(fill(&mut pool, 1), 4);
    }

    #[test]
    fn last_slot_goes_to_new_holder() {
        let mut pool = FairSharePool::new(16);
        for holder in 0..15 {
            assert!(pool.can_acquire(&holder) || holder >= 14, "{holder}");
            pool.acquire(&holder);
        }
        assert!(pool.can_acquire(&99) && !pool.can_acquire(&0));
    }

    #[test]
    fn small_pool_reserves_no_slots() {
        let mut pool = FairSharePool::new(2);
        assert_eq!(fill(&mut pool, 1), 2);
        assert!(!FairSharePool::new(0).can_acquire(&1));
    }

    #[test]
    fn ipv6_subnet_is_one_client() {
        let client = |text: &str| Client::from_address(text.parse().expect("valid address"));
        assert_eq!(client("2001:db8:1:2:3::4"), client("2001:db8:1:2:ffff::1"));
        assert_ne!(client("2001:db8:1:2::1"), client("2001:db8:1:3::1"));
        assert_eq!(client("::ffff:10.0.0.1"), client("10.0.0.1"));
        assert_ne!(client("10.0.0.1"), client("10.0.0.2"));
        assert_eq!(client("2001:db8::1").as_str(), "2001:db8:0:0::/64");
    }
}
