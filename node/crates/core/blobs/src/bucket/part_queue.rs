//! Decides which parts of a multipart upload to send, and how far it is behind. No I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use runtime::clock::Instant;
use serde::{Deserialize, Serialize};

use super::parts::{MIB, PartPlan};

pub(super) const CONCURRENCY_MIN: usize = 2;
const CONCURRENCY_MAX: usize = 8;
/// Lowers the concurrency of long parts, which all wait on the local disk.
const IN_FLIGHT_BYTES_MAX: u64 = 400 * MIB;
/// Each part stored within this time allows one more in flight. What remains after the last byte then takes about as
/// long with a slow bucket as with a fast one.
const RATE_PERIOD: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct StoredPart {
    pub(super) id: String,
    /// The server has confirmed the part's checksum.
    pub(super) is_verified: bool,
}

/// Staged bytes beyond those that keep the bucket busy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    pub(crate) unsent: u64,
    /// Includes stored parts that follow a missing one, because the disk cannot release them yet.
    pub(crate) on_disk: u64,
}

pub(super) struct PartQueue {
    pub(super) plan: PartPlan,
    /// The stored parts before the first gap.
    pub(super) stored: Vec<StoredPart>,
    after_gap: BTreeMap<usize, StoredPart>,
    pub(super) running: BTreeSet<usize>,
    stored_at: VecDeque<Instant>,
    /// The bytes in the file.
    pub(super) length: u64,
    /// No more bytes follow.
    pub(super) is_final: bool,
}

impl PartQueue {
    pub(super) fn new(plan: PartPlan, stored: Vec<StoredPart>) -> Self {
        PartQueue {
            plan,
            stored,
            after_gap: BTreeMap::new(),
            running: BTreeSet::new(),
            stored_at: VecDeque::new(),
            length: 0,
            is_final: false,
        }
    }

    /// The offset of the first part that is not stored.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.plan.range(self.stored.len()).start
    }

    fn concurrency(&self, now: Instant) -> usize {
        let recent = self.stored_at.iter().filter(|time| now < **time + RATE_PERIOD).count();
        let wanted = if self.is_final { CONCURRENCY_MAX } else { CONCURRENCY_MIN + recent };
        let part = self.plan.range(self.stored.len());
        let fitting = IN_FLIGHT_BYTES_MAX / (part.end - part.start).max(1);
        wanted.min(fitting as usize).clamp(CONCURRENCY_MIN, CONCURRENCY_MAX)
    }

    /// The part to send now, if any.
    pub(super) fn next(&self, now: Instant) -> Option<(usize, Range<u64>)> {
        let is_unsent = |number: &usize| !self.running.contains(number) && !self.after_gap.contains_key(number);
        let number = (self.stored.len()..usize::MAX).find(is_unsent)?;
        let planned = self.plan.range(number);
        let range = planned.start..planned.end.min(self.length);
        let is_ready = !range.is_empty() && (self.is_final || range == planned);
        (is_ready && self.running.len() < self.concurrency(now)).then_some((number, range))
    }

    pub(super) fn record_stored(&mut self, number: usize, part: StoredPart, now: Instant) {
        self.running.remove(&number);
        self.after_gap.insert(number, part);
        while let Some(part) = self.after_gap.remove(&self.stored.len()) {
            self.stored.push(part);
        }
        self.stored_at.push_front(now);
        self.stored_at.truncate(CONCURRENCY_MAX);
    }

    pub(super) fn backlog(&self, now: Instant) -> Backlog {
        // One part fills while the others are in flight.
        let beyond = |stored| self.length.saturating_sub(self.plan.range(stored + self.concurrency(now)).end);
        Backlog { unsent: beyond(self.stored.len() + self.after_gap.len()), on_disk: beyond(self.stored.len()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(length: u64) -> PartQueue {
        PartQueue { length, ..PartQueue::new(PartPlan::new(None, true), Vec::new()) }
    }

    fn start_all(queue: &mut PartQueue, now: Instant) -> Vec<usize> {
        let start = || queue.next(now).map(|(number, _)| number).filter(|number| queue.running.insert(*number));
        std::iter::from_fn(start).collect()
    }

    #[test]
    fn short_part_waits_for_the_end_of_the_blob() {
        let now = runtime::clock::now();
        let mut queue = queue(9 * MIB);
        assert_eq!(start_all(&mut queue, now), [0]);
        queue.is_final = true;
        assert_eq!(queue.next(now), Some((1, 8 * MIB..9 * MIB)));
    }

    #[test]
    fn concurrency_and_backlog_follow_the_speed_of_the_bucket() {
        let now = runtime::clock::now();
        let mut queue = queue(100 * MIB);
        assert_eq!(start_all(&mut queue, now), [0, 1]);
        queue.record_stored(1, StoredPart::default(), now);
        assert_eq!(start_all(&mut queue, now), [2, 3]);
        assert_eq!(queue.backlog(now), Backlog { unsent: 60 * MIB, on_disk: 68 * MIB });
        assert_eq!(queue.backlog(now + RATE_PERIOD).unsent, 68 * MIB);
        assert_eq!(queue.stored_bytes(), 0);
        queue.record_stored(0, StoredPart::default(), now);
        assert_eq!(queue.stored_bytes(), 16 * MIB);
    }
}
