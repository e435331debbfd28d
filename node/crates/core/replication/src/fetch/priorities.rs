//! Tracks the blobs that a pull or a durability wait has prioritized. Does no I/O.

use std::collections::HashMap;

use domain::Digest;

use crate::model::config::TRACKED_DIGESTS_MAX;

/// How long a priority lasts unless it is renewed.
pub(super) const PRIORITY_TTL_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug)]
struct Priority {
    since_ms: u64,
    until_ms: u64,
}

/// All times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct Priorities {
    map: HashMap<Digest, Priority>,
}

impl Priorities {
    /// Adds or renews priorities. A renewal keeps the original start time.
    pub(crate) fn insert(&mut self, digests: &[Digest], now_ms: u64) {
        if self.map.len() + digests.len() > TRACKED_DIGESTS_MAX {
            self.map.retain(|_, priority| priority.until_ms > now_ms);
        }
        for digest in digests {
            let unexpired = self.map.get(digest).filter(|priority| priority.until_ms > now_ms);
            let since_ms = unexpired.map_or(now_ms, |priority| priority.since_ms);
            if self.map.len() < TRACKED_DIGESTS_MAX || self.map.contains_key(digest) {
                self.map.insert(*digest, Priority { since_ms, until_ms: now_ms + PRIORITY_TTL_MS });
            }
        }
    }

    /// The unexpired digests with their start times.
    pub(crate) fn oldest_first(&mut self, now_ms: u64) -> Vec<(Digest, u64)> {
        self.map.retain(|_, priority| priority.until_ms > now_ms);
        let mut list: Vec<_> = self.map.iter().map(|(digest, priority)| (*digest, priority.since_ms)).collect();
        list.sort_unstable_by_key(|(digest, since_ms)| (*since_ms, *digest));
        list
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.map.contains_key(digest)
    }

    pub(crate) fn remove(&mut self, digest: &Digest) {
        self.map.remove(digest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(byte: u8) -> Digest {
        Digest::Sha256([byte; 32])
    }

    #[test]
    fn renewal_keeps_original_order() {
        let mut priorities = Priorities::default();
        priorities.insert(&[digest(9)], 10);
        priorities.insert(&[digest(5)], 20);
        priorities.insert(&[digest(1), digest(9)], 30);
        assert_eq!(priorities.oldest_first(40), [(digest(9), 10), (digest(5), 20), (digest(1), 30)]);
        priorities.remove(&digest(5));
        assert!(!priorities.contains(&digest(5)));
        assert_eq!(priorities.oldest_first(30 + PRIORITY_TTL_MS - 1), [(digest(9), 10), (digest(1), 30)]);
        assert_eq!(priorities.oldest_first(30 + PRIORITY_TTL_MS), []);
        priorities.insert(&[digest(9)], 99_000);
        assert_eq!(priorities.oldest_first(99_000), [(digest(9), 99_000)], "an expired priority gets a new start time");
    }

    #[test]
    fn size_is_bounded() {
        let mut priorities = Priorities::default();
        for number in 0..TRACKED_DIGESTS_MAX as u64 + 5 {
            let mut raw = [0; 32];
            raw[..8].copy_from_slice(&number.to_le_bytes());
            priorities.insert(&[Digest::Sha256(raw)], 1);
        }
        assert_eq!(priorities.oldest_first(2).len(), TRACKED_DIGESTS_MAX);
    }
}
