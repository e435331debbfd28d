//! When a grace is really over. Pure.
//!
//! Cluster time stands still between ticks, so a row is dated as of the tick *before* it: up to a minute too early. Its grace
//! is therefore counted from the tick *after* it.

use std::collections::VecDeque;

use state::level::TICK_MS_MAX;

/// Ticks that are remembered: more than two hours of them. Beside a longer grace the longest tick does not matter.
const TICKS_MAX: usize = 1_000;

/// The last ticks that this node has seen. Unit of all times: milliseconds.
#[derive(Default)]
pub(super) struct Ticks {
    /// Cluster time, and when it was seen first by a clock that never goes back.
    seen: VecDeque<(u64, u64)>,
}

impl Ticks {
    /// Cluster time is so far now.
    pub(super) fn note(&mut self, cluster_ms: u64, own_ms: u64) {
        if self.seen.back().is_none_or(|(last_ms, _)| *last_ms < cluster_ms) {
            self.seen.push_back((cluster_ms, own_ms));
        }
        if self.seen.len() > TICKS_MAX {
            self.seen.pop_front();
        }
    }

    /// The latest date whose grace is over, by the rule of `apply` and in truth.
    pub(super) fn over_until(&self, grace_ms: u64, cluster_ms: u64, own_ms: u64) -> Option<u64> {
        let by_rule = cluster_ms.checked_sub(grace_ms)?;
        let old = self.seen.iter().rfind(|(_, seen_ms)| seen_ms.saturating_add(grace_ms) <= own_ms);
        let before_old = old.and_then(|(tick_ms, _)| tick_ms.checked_sub(1));
        before_old.max(by_rule.checked_sub(TICK_MS_MAX)).map(|date| date.min(by_rule))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_came_just_before_a_tick_has_its_whole_grace() {
        // Pushed after an idle minute, at 59 s of this clock, and dated 500 s.
        let mut ticks = Ticks::default();
        ticks.note(500_000, 0);
        ticks.note(560_000, 60_000);
        ticks.note(560_000, 70_000);
        assert_eq!(ticks.over_until(30_000, 560_000, 89_999), Some(499_999));
        assert_eq!(ticks.over_until(30_000, 560_000, 90_000), Some(530_000));
    }

    #[test]
    fn a_node_that_has_just_started_allows_for_the_longest_tick() {
        let ticks = Ticks::default();
        assert_eq!(ticks.over_until(30_000, 560_000, 0), Some(410_000));
        assert_eq!(ticks.over_until(30_000, 140_000, 0), None);
    }
}
