//! The saved count of recent deletions.

use domain::deletion_budget::DeletionBudget;

const HOUR_MS: u64 = 3_600_000;
const NOW_MS: u64 = 500 * HOUR_MS;

pub fn check(bytes: &[u8]) {
    let Some(mut budget) = DeletionBudget::parse(&String::from_utf8_lossy(bytes)) else { return };
    assert_eq!(DeletionBudget::parse(&budget.encode()).as_ref(), Some(&budget));
    assert!(budget.available(1000, 10, NOW_MS) <= 100, "no text gives more than an unused budget");
    let spent = budget.spent(NOW_MS);
    budget.charge(1, NOW_MS);
    assert_eq!(budget.spent(NOW_MS), spent.saturating_add(1));
    assert!(budget.encode().split(' ').count() <= 25);
    assert_eq!(budget.spent(NOW_MS + 25 * HOUR_MS), 0, "entries from the future expire too");
}
