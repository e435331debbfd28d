//! A fixed-window rate limiter for expensive actions, such as permission changes and password attempts.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::clock::{self, Instant};

/// Changes per user and window. Each one adds a Raft log entry and an audit record.
const CHANGES_MAX: u32 = 60;
const WINDOW: Duration = Duration::from_mins(1);
/// Maximum number of tracked keys. At the limit new keys are denied, so that a flood cannot evict an active count.
const KEYS_MAX: usize = 50_000;
/// How often expired counts are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Counts actions per key in one-minute windows.
#[derive(Debug)]
pub struct RateLimiter<K = String> {
    limit: u32,
    counts: Mutex<Counts<K>>,
}

#[derive(Debug)]
struct Counts<K> {
    /// Each key's count and the start of its window.
    by_key: HashMap<K, (u32, Instant)>,
    last_sweep: Instant,
}

impl RateLimiter {
    /// A limiter for changes that are written to the Raft log.
    pub fn for_changes() -> RateLimiter {
        RateLimiter::new(CHANGES_MAX)
    }
}

impl<K: Hash + Eq> RateLimiter<K> {
    /// Allows `limit` actions per key and minute.
    pub fn new(limit: u32) -> RateLimiter<K> {
        RateLimiter { limit, counts: Mutex::new(Counts { by_key: HashMap::new(), last_sweep: clock::now() }) }
    }

    /// Counts one action. Returns false if it exceeds the limit.
    pub fn try_acquire(&self, key: K) -> bool {
        let mut counts = self.counts.lock();
        if counts.last_sweep.elapsed() >= SWEEP_INTERVAL {
            counts.by_key.retain(|_, (_, since)| since.elapsed() < WINDOW);
            counts.last_sweep = clock::now();
        }
        if counts.by_key.len() >= KEYS_MAX && !counts.by_key.contains_key(&key) {
            // Security control: rate-limiter-no-eviction
            return false;
        }
        let (count, since) = counts.by_key.entry(key).or_insert_with(|| (0, clock::now()));
        if since.elapsed() >= WINDOW {
            (*count, *since) = (0, clock::now());
        }
        *count = count.saturating_add(1);
        *count <= self.limit
    }

    /// Whether the next action would exceed the limit. Does not count one.
    pub fn is_exhausted(&self, key: &K) -> bool {
        self.counts
            .lock()
            .by_key
            .get(key)
            .is_some_and(|(count, since)| *count >= self.limit && since.elapsed() < WINDOW)
    }

    /// Undoes one counted action.
    pub fn refund(&self, key: &K) {
        let mut counts = self.counts.lock();
        match counts.by_key.get_mut(key) {
            Some((1, _)) => drop(counts.by_key.remove(key)),
            Some((count, _)) => *count -= 1,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_limited_independently() {
        let limiter = RateLimiter::new(3);
        assert!((0..3).all(|_| !limiter.is_exhausted(&"ada") && limiter.try_acquire("ada")));
        assert!(limiter.is_exhausted(&"ada") && !limiter.try_acquire("ada") && limiter.try_acquire("bob"));
        limiter.refund(&"ada");
        limiter.refund(&"ada");
        assert!(limiter.try_acquire("ada"), "two actions were refunded");
    }

    #[test]
    fn key_flood_is_bounded_and_evicts_no_count() {
        let limiter = RateLimiter::new(1);
        assert!(limiter.try_acquire(0) && limiter.is_exhausted(&0));
        let counted = (1..2 * KEYS_MAX).filter(|key| limiter.try_acquire(*key)).count();
        assert_eq!((counted + 1, limiter.counts.lock().by_key.len()), (KEYS_MAX, KEYS_MAX));
        assert!(!limiter.try_acquire(0), "the window has not expired");
        let mut counts = limiter.counts.lock();
        counts.last_sweep -= WINDOW;
        counts.by_key.values_mut().for_each(|(_, since)| *since -= WINDOW);
        drop(counts);
        assert!(!limiter.is_exhausted(&0) && limiter.try_acquire(0) && limiter.try_acquire(2 * KEYS_MAX));
        assert_eq!(limiter.counts.lock().by_key.len(), 2);
    }
}
