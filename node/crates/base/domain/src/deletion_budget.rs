//! Limits deletions to a share of all items per sliding day, however they are split into passes.
//!
//! The caller saves the budget as text before it deletes, so that a restart does not refill it.

use std::collections::BTreeMap;

const HOUR_MS: u64 = 3_600_000;
/// A deletion counts for the rest of its hour, and for this many more.
const WINDOW_HOURS: u64 = 24;

/// The number of deletions in each recent hour.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletionBudget(BTreeMap<u64, u64>);

impl DeletionBudget {
    /// Reads the result of [`DeletionBudget::encode`]. An empty text is an unused budget.
    pub fn parse(text: &str) -> Option<Self> {
        let parse_hour = |entry: &str| {
            let (hour, count) = entry.split_once(':')?;
            hour.parse().ok().zip(count.parse().ok())
        };
        text.split_whitespace().map(parse_hour).collect::<Option<_>>().map(DeletionBudget)
    }

    /// One line with at most 25 entries.
    pub fn encode(&self) -> String {
        self.0.iter().map(|(hour, count)| format!("{hour}:{count}")).collect::<Vec<_>>().join(" ")
    }

    /// The deletions within the window.
    pub fn spent(&self, now_ms: u64) -> u64 {
        self.recent(now_ms).fold(0, |sum, (_, count)| sum.saturating_add(count))
    }

    /// How many of the `present` items may still be deleted. `percent` is a share of those and the recently deleted
    /// ones. It is rounded up, so that a small set can lose one item.
    pub fn available(&self, present: u64, percent: u32, now_ms: u64) -> u64 {
        let spent = self.spent(now_ms);
        present.saturating_add(spent).saturating_mul(percent.into()).div_ceil(100).saturating_sub(spent)
    }

    /// Counts deletions. Also moves entries from the future to the present, even if `count` is 0, so that they expire
    /// a day after a wrong clock was corrected.
    pub fn charge(&mut self, count: u64, now_ms: u64) {
        let current = now_ms / HOUR_MS;
        let mut hours = BTreeMap::new();
        for (hour, count) in self.recent(now_ms).chain([(current, count)]).filter(|(_, count)| *count > 0) {
            let sum: &mut u64 = hours.entry(hour.min(current)).or_default();
            *sum = sum.saturating_add(count);
        }
        self.0 = hours;
    }

    /// Forgets up to `count` of the newest entries, and returns how many that were.
    pub fn refund(&mut self, count: u64, now_ms: u64) -> u64 {
        self.charge(0, now_ms);
        let mut left = count;
        for entry in self.0.values_mut().rev() {
            let part = left.min(*entry);
            *entry -= part;
            left -= part;
        }
        self.0.retain(|_, entry| *entry > 0);
        count - left
    }

    fn recent(&self, now_ms: u64) -> impl Iterator<Item = (u64, u64)> {
        self.0.range((now_ms / HOUR_MS).saturating_sub(WINDOW_HOURS)..).map(|(hour, count)| (*hour, *count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_deletions_add_up_across_restarts() {
        let mut saved = String::new();
        let mut present = 12;
        for hour in 0..=WINDOW_HOURS {
            let mut budget = DeletionBudget::parse(&saved).unwrap();
            let count = budget.available(present, 25, hour * HOUR_MS).min(1);
            budget.charge(count, hour * HOUR_MS);
            present -= count;
            saved = budget.encode();
        }
        assert_eq!(present, 9);
        assert_eq!(saved, "0:1 1:1 2:1");
        assert_eq!(DeletionBudget::parse(&saved).unwrap().available(9, 25, 27 * HOUR_MS), 3);
    }

    #[test]
    fn entries_from_the_future_expire_after_one_window() {
        let mut budget = DeletionBudget::default();
        budget.charge(3, 1_000 * HOUR_MS);
        budget.charge(0, 0);
        assert_eq!(budget.spent(24 * HOUR_MS), 3);
        assert_eq!(budget.spent(25 * HOUR_MS), 0);
    }

    #[test]
    fn damaged_text_is_refused() {
        assert_eq!(DeletionBudget::parse("4:1 5"), None);
    }

    #[test]
    fn refund_takes_the_newest_entries_so_that_older_ones_expire() {
        let mut budget = DeletionBudget::parse("0:2 1:2").unwrap();
        assert_eq!(budget.refund(3, HOUR_MS), 3);
        assert_eq!(budget.encode(), "0:1");
        assert_eq!(budget.refund(3, HOUR_MS), 1);
    }
}
