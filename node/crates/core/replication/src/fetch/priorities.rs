//! Tracks the blobs that a pull or a durability wait has prioritized. Does no I/O.

use std::collections::HashMap;

use domain::{Digest, NodeId};

use crate::model::config::TRACKED_DIGESTS_MAX;
use crate::model::order::chain_position;

/// How long a priority lasts unless it is renewed.
pub(super) const PRIORITY_TTL_MS: u64 = 30_000;
/// This many prioritized blobs show a burst of pushes.
pub(super) const BURST_BLOBS_MIN: usize = 64;
/// A durability wait renews the priorities that it still needs several times within this period.
const RENEWAL_MS_MAX: u64 = 2_000;
/// In a burst, a blob can be overtaken by those that came this much later, times the number of awaited blobs.
const SHUFFLE_MS_PER_BLOB: u64 = 20;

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
    fn oldest_first(&mut self, now_ms: u64) -> Vec<(Digest, u64)> {
        self.map.retain(|_, priority| priority.until_ms > now_ms);
        let mut list: Vec<_> = self.map.iter().map(|(digest, priority)| (*digest, priority.since_ms)).collect();
        list.sort_unstable_by_key(|(digest, since_ms)| (*since_ms, *digest));
        list
    }

    /// The order in which `node` should fetch, with the time that each blob counts from.
    ///
    /// A push usually needs only some of the regions. In a burst, each therefore starts with different blobs, and
    /// defers those that are no longer awaited. Otherwise one blob would cross the uplink once for every region.
    pub(crate) fn fetch_order(&mut self, node: NodeId, now_ms: u64) -> Vec<(Digest, u64)> {
        let mut list = self.oldest_first(now_ms);
        if list.len() < BURST_BLOBS_MIN {
            return list;
        }
        let is_awaited = |priority: &Priority| priority.until_ms + RENEWAL_MS_MAX >= now_ms + PRIORITY_TTL_MS;
        let shuffle_ms = SHUFFLE_MS_PER_BLOB * self.map.values().filter(|priority| is_awaited(priority)).count() as u64;
        for (digest, since_ms) in &mut list {
            *since_ms += if is_awaited(&self.map[digest]) {
                chain_position(digest, node).0 % shuffle_ms
            } else {
                now_ms + shuffle_ms
            };
        }
        list.sort_by_key(|(_, since_ms)| *since_ms);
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

    #[test]
    fn regions_split_a_burst_and_put_off_what_is_no_longer_awaited() {
        let digests: Vec<Digest> = (0..=200_u8).map(|byte| domain::Algorithm::Sha256.digest(&[byte])).collect();
        let mut priorities = Priorities::default();
        priorities.insert(&digests[..1], 0);
        priorities.insert(&digests[1..], 10_000);
        let [first, second] = [1, 2].map(|node| {
            Vec::from_iter(priorities.fetch_order(NodeId(node), 10_000).into_iter().map(|(digest, _)| digest))
        });
        assert!(first[..20].iter().filter(|digest| second[..20].contains(digest)).count() < 10);
        assert_eq!(first[200], digests[0]);
    }
}
