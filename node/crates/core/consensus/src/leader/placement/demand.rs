//! The recent history of client writes, and the region that dominates it.
//!
//! Idle time is not recorded. One burst therefore never dominates, and a region that pushes rarely eventually does.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use domain::{MemberId, RegionId};
use runtime::clock::Instant;

const INTERVALS_PER_WINDOW: usize = 6;
const INTERVALS_MAX: usize = 5 * INTERVALS_PER_WINDOW;

pub(super) type WriteCounts = BTreeMap<RegionId, u64>;

/// Sums the writes of siblings. Behind a load balancer, none of them would dominate alone.
pub(super) fn sum_by_region(
    writes: &BTreeMap<MemberId, u64>,
    region_of: impl Fn(MemberId) -> Option<RegionId>,
) -> WriteCounts {
    let mut total = WriteCounts::new();
    for (region, count) in writes.iter().filter_map(|(member, count)| Some((region_of(*member)?, count))) {
        *total.entry(region).or_default() += count;
    }
    total
}

/// A sixth of a window, which starts with a write.
struct Interval {
    end: Instant,
    writes: WriteCounts,
}

pub(super) struct Demand {
    window: Duration,
    /// Newest first.
    intervals: VecDeque<Interval>,
}

impl Demand {
    pub(super) fn new(window: Duration) -> Self {
        Demand { window, intervals: VecDeque::new() }
    }

    pub(super) fn record(&mut self, writes: &WriteCounts, now: Instant) {
        if let Some(open) = self.intervals.front_mut().filter(|interval| now < interval.end) {
            add(&mut open.writes, writes);
        } else if !writes.is_empty() {
            let end = now + self.window / INTERVALS_PER_WINDOW as u32;
            self.intervals.push_front(Interval { end, writes: writes.clone() });
            self.intervals.truncate(INTERVALS_MAX);
        }
    }

    /// The region that dominates the last window of activity, with that window's writes. It must also dominate the
    /// whole history if `needs_history` is set or writes are sparse, because a few pushes in a row may be chance.
    pub(super) fn dominant(&self, now: Instant, needs_history: bool) -> Option<(RegionId, WriteCounts)> {
        let closed = self.intervals.iter().filter(|interval| interval.end <= now);
        let recent: Vec<&Interval> = closed.take(INTERVALS_PER_WINDOW).collect();
        let is_sparse = recent.get(INTERVALS_PER_WINDOW - 1)?.end + 2 * self.window < now;
        let writes = sum(recent.iter().copied());
        let region = supermajority(&writes)?;
        let has_majority = |interval: &Interval| {
            interval.writes.get(&region).is_some_and(|count| 2 * count > interval.writes.values().sum())
        };
        let exceptions = recent.iter().filter(|interval| !has_majority(interval)).count();
        let is_steady = exceptions <= 1 && has_majority(recent.first()?);
        let is_confirmed = !(needs_history || is_sparse) || supermajority(&sum(self.intervals.iter())) == Some(region);
        (is_steady && is_confirmed).then_some((region, writes))
    }
}

fn add(total: &mut WriteCounts, writes: &WriteCounts) {
    for (region, count) in writes {
        *total.entry(*region).or_default() += count;
    }
}

fn sum<'a>(intervals: impl Iterator<Item = &'a Interval>) -> WriteCounts {
    let mut total = WriteCounts::new();
    intervals.for_each(|interval| add(&mut total, &interval.writes));
    total
}

/// The region with at least two thirds of the writes.
fn supermajority(writes: &WriteCounts) -> Option<RegionId> {
    let total: u64 = writes.values().sum();
    writes.iter().find(|(_, count)| 3 * **count >= 2 * total).map(|(region, _)| *region)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn siblings_dominate_together() {
        let writes = [1, 2, 3, 4].map(|member| (MemberId(member), 10)).into();
        let regions = sum_by_region(&writes, |member| Some(RegionId(member.0.min(2))));
        assert_eq!(supermajority(&regions), Some(RegionId(2)));
    }
}
