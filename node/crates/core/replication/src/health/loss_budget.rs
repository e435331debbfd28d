//! Limits how many replicas a node marks as lost without the operator's confirmation. Does no I/O.
//!
//! Occasional corruption is normal. A failing or unmounted disk makes many replicas unreadable at once, and they may
//! all return with the disk. A node therefore marks at most ten replicas or 1%, whichever is more, as lost per hour.
//! Beyond that, it serves the unreadable blobs from other members until the operator confirms the loss.

use std::collections::VecDeque;

use crate::model::metadata::ReplicaCount;

/// This many losses are allowed regardless of the store's size.
const ALWAYS_ALLOWED: u64 = 10;
/// The sliding window for counting losses, and the lifetime of a confirmation.
const WINDOW_MS: u64 = 3_600_000;
/// How long a replica count stays valid.
const COUNT_TTL_MS: u64 = 600_000;

/// True for more than ten losses that also exceed 1% of the replicas.
fn exceeds_budget(missing: u64, held: u64) -> bool {
    missing > ALWAYS_ALLOWED && missing.saturating_mul(100) > held
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Mark the replica as lost. The budget has been charged.
    MarkLost,
    /// Count the store's replicas up to this limit, then try again.
    CountFirst(u64),
    /// Keep the replica, which is the first to exceed the budget.
    Stop,
    /// Keep the replica, because confirmation is already pending.
    Keep,
}

/// All times are monotonic milliseconds.
#[derive(Debug, Default)]
pub(crate) struct LossBudget {
    /// The times of the losses within the window.
    recent: VecDeque<u64>,
    replica_count: Option<(u64, ReplicaCount)>,
    awaits_confirmation: bool,
    confirmed_until_ms: u64,
}

impl LossBudget {
    /// Decides whether one more replica may be marked lost.
    pub(crate) fn charge(&mut self, now_ms: u64) -> Verdict {
        while self.recent.front().is_some_and(|at_ms| at_ms + WINDOW_MS <= now_ms) {
            self.recent.pop_front();
        }
        if self.is_confirmed(now_ms) {
            return Verdict::MarkLost;
        }
        if self.awaits_confirmation {
            return Verdict::Keep;
        }
        let lost = self.recent.len() as u64 + 1;
        let (at_ms, count) = self.replica_count.unwrap_or_default();
        if exceeds_budget(lost, count.held) {
            if self.replica_count.is_none() || !count.is_exact || at_ms + COUNT_TTL_MS <= now_ms {
                return Verdict::CountFirst(lost.saturating_mul(200));
            }
            self.awaits_confirmation = true;
            return Verdict::Stop;
        }
        self.recent.push_back(now_ms);
        Verdict::MarkLost
    }

    pub(crate) fn set_replica_count(&mut self, count: ReplicaCount, now_ms: u64) {
        self.replica_count = Some((now_ms, count));
    }

    /// Undoes the latest charge, because that replica was not marked lost after all.
    pub(crate) fn refund(&mut self) {
        self.recent.pop_back();
    }

    /// True if `missing` of `held` replicas may be marked lost. Otherwise the budget starts waiting for confirmation.
    pub(crate) fn admit_missing(&mut self, missing: u64, held: u64, now_ms: u64) -> bool {
        if self.is_confirmed(now_ms) {
            return true;
        }
        self.awaits_confirmation |= exceeds_budget(missing, held);
        !self.awaits_confirmation
    }

    pub(crate) fn needs_confirmation(&self) -> bool {
        self.awaits_confirmation
    }

    /// Lifts the limit for one window, so that the operator does not have to confirm repeatedly.
    pub(crate) fn confirm(&mut self, now_ms: u64) {
        self.awaits_confirmation = false;
        self.recent.clear();
        self.confirmed_until_ms = now_ms + WINDOW_MS;
    }

    pub(crate) fn is_confirmed(&self, now_ms: u64) -> bool {
        now_ms < self.confirmed_until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exact_count(held: u64) -> ReplicaCount {
        ReplicaCount { held, is_exact: true }
    }

    /// Charges losses until one is not allowed. Returns the number allowed and the final verdict.
    fn exhaust(budget: &mut LossBudget, now_ms: u64) -> (u64, Verdict) {
        let mut allowed = 0;
        loop {
            match budget.charge(now_ms) {
                Verdict::MarkLost if allowed < 1_000 => allowed += 1,
                verdict => return (allowed, verdict),
            }
        }
    }

    #[test]
    fn losing_over_one_percent_needs_confirmation() {
        assert!(!exceeds_budget(10, 10), "up to ten losses are always allowed");
        assert!(exceeds_budget(11, 1_000));
        assert!(!exceeds_budget(11, 1_100));
        assert!(exceeds_budget(5_000, 5_000));
        let mut budget = LossBudget::default();
        assert!(budget.admit_missing(11, 1_100, 0));
        assert!(!budget.admit_missing(11, 1_000, 0));
        assert!(!budget.admit_missing(1, 1_000, 0), "even one loss waits while confirmation is pending");
        budget.confirm(5);
        assert!(budget.admit_missing(1_000, 1_000, 5));
    }

    #[test]
    fn small_store_needs_confirmation_after_ten_losses() {
        let mut budget = LossBudget::default();
        assert_eq!(exhaust(&mut budget, 5), (10, Verdict::CountFirst(2_200)));
        budget.set_replica_count(exact_count(40), 5);
        assert_eq!(exhaust(&mut budget, 5), (0, Verdict::Stop));
        assert!(budget.needs_confirmation());
        assert_eq!(budget.charge(5 + 2 * WINDOW_MS), Verdict::Keep, "waiting does not lift the limit");
        budget.confirm(6 + 2 * WINDOW_MS);
        assert!(!budget.needs_confirmation());
        for _ in 0..100 {
            assert_eq!(budget.charge(7 + 2 * WINDOW_MS), Verdict::MarkLost, "confirmation lifts the limit");
        }
        assert_eq!(exhaust(&mut budget, 6 + 3 * WINDOW_MS).0, 10, "confirmation expires");
    }

    #[test]
    fn large_store_may_lose_one_percent_per_sliding_hour() {
        let mut budget = LossBudget::default();
        assert_eq!(exhaust(&mut budget, 0), (10, Verdict::CountFirst(2_200)));
        budget.set_replica_count(ReplicaCount { held: 2_200, is_exact: false }, 0);
        assert_eq!(exhaust(&mut budget, 0), (12, Verdict::CountFirst(4_600)), "a partial count must be extended");
        budget.set_replica_count(exact_count(3_000), 0);
        assert_eq!(exhaust(&mut budget, 1), (8, Verdict::Stop));
        let mut budget = LossBudget::default();
        budget.set_replica_count(exact_count(3_000), 0);
        for hour in 0..5 {
            for _ in 0..10 {
                assert_eq!(budget.charge(hour * WINDOW_MS), Verdict::MarkLost);
            }
        }
        budget.refund();
        assert_eq!(budget.recent.len(), 9);
    }
}
