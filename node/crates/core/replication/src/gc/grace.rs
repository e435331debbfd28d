//! Determines when a grace period has fully elapsed. Does no I/O.
//!
//! Cluster time advances only on ticks, so a row carries the time of the *previous* tick, up to a minute too early. Its
//! grace period is therefore counted from the *next* tick.

use std::collections::VecDeque;

use state::level::TICK_MS_MAX;

/// Covers more than two hours. For longer grace periods, assuming the longest possible tick adds a negligible delay.
const TICKS_MAX: usize = 1_000;

/// The recent ticks that this node has observed.
#[derive(Clone, Default)]
pub(super) struct TickHistory {
    /// Pairs of a cluster time and the monotonic time at which it was first seen, in milliseconds.
    seen: VecDeque<(u64, u64)>,
}

impl TickHistory {
    pub(super) fn observe(&mut self, cluster_ms: u64, monotonic_ms: u64) {
        if self.seen.back().is_none_or(|(last_ms, _)| *last_ms < cluster_ms) {
            self.seen.push_back((cluster_ms, monotonic_ms));
        }
        if self.seen.len() > TICKS_MAX {
            self.seen.pop_front();
        }
    }

    /// The latest timestamp whose grace period has elapsed both in cluster time, which the state machine checks, and in
    /// real time.
    pub(super) fn expiry_cutoff(&self, grace_ms: u64, cluster_ms: u64, monotonic_ms: u64) -> Option<u64> {
        let cluster_cutoff = cluster_ms.checked_sub(grace_ms)?;
        let old = self.seen.iter().rfind(|(_, seen_ms)| seen_ms.saturating_add(grace_ms) <= monotonic_ms);
        let before_old = old.and_then(|(tick_ms, _)| tick_ms.checked_sub(1));
        before_old.max(cluster_cutoff.checked_sub(TICK_MS_MAX)).map(|cutoff| cutoff.min(cluster_cutoff))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn push_just_before_tick_gets_full_grace_period() {
        // A blob pushed at 59 s of monotonic time, after an idle minute, gets the timestamp 500 s.
        let mut ticks = TickHistory::default();
        ticks.observe(500_000, 0);
        ticks.observe(560_000, 60_000);
        ticks.observe(560_000, 70_000);
        assert_eq!(ticks.expiry_cutoff(30_000, 560_000, 89_999), Some(499_999));
        assert_eq!(ticks.expiry_cutoff(30_000, 560_000, 90_000), Some(530_000));
    }

    #[test]
    fn empty_history_assumes_longest_tick() {
        let ticks = TickHistory::default();
        assert_eq!(ticks.expiry_cutoff(30_000, 560_000, 0), Some(410_000));
        assert_eq!(ticks.expiry_cutoff(30_000, 140_000, 0), None);
    }
}
