//! Remembers when each recent log index was first sent or acknowledged, to measure how far a follower lags in time.

use std::collections::VecDeque;
use std::time::Duration;

use runtime::clock::Instant;

use crate::network::read_lease::LEASE_MAX;

/// Indexes within this interval share a record. Together with `LEASE_MAX`, it bounds the queue.
const RESOLUTION: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct IndexTimes(VecDeque<(u64, Instant)>);

impl IndexTimes {
    pub(super) fn record(&mut self, index: u64, now: Instant) {
        match self.0.back_mut() {
            Some((newest, _)) if *newest >= index => {}
            Some((newest, at)) if now < *at + RESOLUTION => *newest = index,
            _ => self.0.push_back((index, now)),
        }
        // Keep one old record, so that a node that is further behind still lags by more than any lease.
        while self.0.get(1).is_some_and(|(_, at)| *at + LEASE_MAX < now) {
            self.0.pop_front();
        }
    }

    /// When an index above `index` was first recorded, if one was.
    pub(super) fn first_after(&self, index: u64) -> Option<Instant> {
        self.0.get(self.0.partition_point(|(recorded, _)| *recorded <= index)).map(|(_, at)| *at)
    }
}
