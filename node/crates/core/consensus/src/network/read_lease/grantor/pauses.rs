//! Notices when the leader's own process did not run, so that this time is not held against a follower.

use std::collections::VecDeque;
use std::time::Duration;

use runtime::clock::Instant;

use crate::network::read_lease::{LEASE_MAX, POLICY_INTERVAL};

/// A running leader updates its table more often than this.
const PAUSE_MIN: Duration = POLICY_INTERVAL.saturating_add(Duration::from_millis(150));

#[derive(Default)]
pub(super) struct Pauses {
    last_seen: Option<Instant>,
    /// The start and end of each pause that ended within `LEASE_MAX`. Oldest first.
    recent: VecDeque<(Instant, Instant)>,
}

impl Pauses {
    /// Records that the process runs at `now`.
    pub(super) fn observe(&mut self, now: Instant) {
        if let Some(start) = self.last_seen.filter(|at| *at + PAUSE_MIN < now) {
            self.recent.push_back((start, now));
        }
        self.last_seen = self.last_seen.max(Some(now));
        while self.recent.front().is_some_and(|(_, end)| *end + LEASE_MAX < now) {
            self.recent.pop_front();
        }
    }

    /// The time from `since` to `now`, without the pauses.
    pub(super) fn running_time(&self, since: Instant, now: Instant) -> Duration {
        let paused: Duration =
            self.recent.iter().map(|&(start, end)| end.saturating_duration_since(start.max(since))).sum();
        now.saturating_duration_since(since).saturating_sub(paused)
    }
}
