//! How often somebody may do what costs others: a change that is written down for ever, or a guess at a password.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runtime::clock::{self, Instant};

/// Changes of one, each of which is an entry of the log and a record of who did it.
const CHANGES_MAX: u32 = 60;
const WITHIN: Duration = Duration::from_mins(1);
/// Those that are counted at once. While there are so many, others have to wait: nobody's count is forgotten before its minute is over.
const KEYS_MAX: usize = 50_000;
/// How often counts are looked for whose minute is over.
const SWEEP_EVERY: Duration = Duration::from_secs(5);

/// Counts within a minute, by who or what is counted.
#[derive(Debug)]
pub(crate) struct Pace<K = String> {
    most: u32,
    counts: Mutex<Counts<K>>,
}

#[derive(Debug)]
struct Counts<K> {
    /// How many, and since when.
    of: HashMap<K, (u32, Instant)>,
    swept: Instant,
}

impl Pace {
    /// For changes that are written down.
    pub(crate) fn of_changes() -> Pace {
        Pace::of(CHANGES_MAX)
    }
}

impl<K: Hash + Eq> Pace<K> {
    /// At most so many within a minute.
    pub(crate) fn of(most: u32) -> Pace<K> {
        Pace { most, counts: Mutex::new(Counts { of: HashMap::new(), swept: clock::now() }) }
    }

    fn counts(&self) -> MutexGuard<'_, Counts<K>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts one more; false when there were too many.
    pub(crate) fn may(&self, key: K) -> bool {
        let mut counts = self.counts();
        if counts.swept.elapsed() >= SWEEP_EVERY {
            counts.of.retain(|_, (_, since)| since.elapsed() < WITHIN);
            counts.swept = clock::now();
        }
        if counts.of.len() >= KEYS_MAX && !counts.of.contains_key(&key) {
            return false;
        }
        let (count, since) = counts.of.entry(key).or_insert_with(|| (0, clock::now()));
        if since.elapsed() >= WITHIN {
            (*count, *since) = (0, clock::now());
        }
        *count = count.saturating_add(1);
        *count <= self.most
    }

    /// Whether one more would be too many. Counts nothing.
    pub(crate) fn is_spent(&self, key: &K) -> bool {
        self.counts().of.get(key).is_some_and(|(count, since)| *count >= self.most && since.elapsed() < WITHIN)
    }

    /// One of them does not count.
    pub(crate) fn take_back(&self, key: &K) {
        let mut counts = self.counts();
        match counts.of.get_mut(key) {
            Some((1, _)) => drop(counts.of.remove(key)),
            Some((count, _)) => *count -= 1,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_has_a_pace_of_their_own() {
        let pace = Pace::of(3);
        assert!((0..3).all(|_| !pace.is_spent(&"ada") && pace.may("ada")));
        assert!(pace.is_spent(&"ada") && !pace.may("ada") && pace.may("bob"));
        pace.take_back(&"ada");
        pace.take_back(&"ada");
        assert!(pace.may("ada"), "two of them did not count");
    }

    #[test]
    fn a_crowd_wipes_no_count_and_takes_bounded_room() {
        let pace = Pace::of(1);
        assert!(pace.may(0) && pace.is_spent(&0));
        let counted = (1..2 * KEYS_MAX).filter(|key| pace.may(*key)).count();
        assert_eq!((counted + 1, pace.counts().of.len()), (KEYS_MAX, KEYS_MAX));
        assert!(!pace.may(0), "its minute is not over");
        let mut counts = pace.counts();
        counts.swept -= WITHIN;
        counts.of.values_mut().for_each(|(_, since)| *since -= WITHIN);
        drop(counts);
        assert!(!pace.is_spent(&0) && pace.may(0) && pace.may(2 * KEYS_MAX));
        assert_eq!(pace.counts().of.len(), 2);
    }
}
