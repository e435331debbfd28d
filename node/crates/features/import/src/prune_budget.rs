//! Decides how many tags a job may prune within a day. It does no I/O, and all times are cluster time.
//!
//! A release adds tags and deletes old ones, in either order. A new tag therefore offsets one deletion, and only the
//! net loss counts against `--prune-max`.

use domain::deletion_budget::DeletionBudget;

use crate::progress::Progress;

/// A script that empties the source looks like a release at first, so replacements have a limit too. It is this many
/// for each tag that is not new, or a third of all tags if that is more.
const REPLACEMENTS_PER_OLD_TAG: u64 = 3;

/// The tags that a pass wants to delete.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Removal {
    /// All imported tags, including these.
    pub(crate) imported: u64,
    pub(crate) removed: u64,
    /// Those of `removed` whose repository still has tags at the source.
    pub(crate) replaceable: u64,
}

pub(crate) struct PruneBudget {
    /// Deletions that no new tag has offset.
    lost: DeletionBudget,
    /// New tags that have offset no deletion.
    added: DeletionBudget,
    /// Deletions that `added` has offset, and that no further new tag has followed.
    replaced: DeletionBudget,
    /// How many tags the job's repositories have once the permitted deletions are done.
    expected_tags: Option<u64>,
}

impl PruneBudget {
    pub(crate) fn load(stored: &Progress) -> PruneBudget {
        let parse = |text: &str| DeletionBudget::parse(text).unwrap_or_default();
        PruneBudget {
            lost: parse(&stored.prune_budget),
            added: parse(&stored.added_tags),
            replaced: parse(&stored.replaced_tags),
            expected_tags: stored.expected_tags,
        }
    }

    pub(crate) fn save(&self, stored: &mut Progress) {
        stored.prune_budget = self.lost.encode();
        stored.added_tags = self.added.encode();
        stored.replaced_tags = self.replaced.encode();
        stored.expected_tags = self.expected_tags;
    }

    /// Counts the whole removal, or fails with the net loss of the last day.
    pub(crate) fn charge(&mut self, removal: Removal, percent: u32, now_ms: u64) -> Result<(), u64> {
        let Removal { imported, removed, replaceable } = removal;
        let added = self.added.spent(now_ms);
        let replaced = self.replaced.spent(now_ms);
        let replaced_max = (imported.saturating_sub(added) * REPLACEMENTS_PER_OLD_TAG).max((imported + replaced) / 3);
        let offset = replaceable.min(added).min(replaced_max.saturating_sub(replaced));
        if removed - offset > self.lost.available(imported.saturating_sub(offset), percent, now_ms) {
            return Err(self.lost.spent(now_ms));
        }
        self.added.refund(offset, now_ms);
        self.replaced.charge(offset, now_ms);
        self.lost.charge(removed - offset, now_ms);
        self.expected_tags = self.expected_tags.map(|tags| tags.saturating_sub(removed));
        Ok(())
    }

    /// Counts new tags, or permitted deletions that did not happen. Those of the first pass replace nothing.
    pub(crate) fn add(&mut self, count: u64, is_first_pass: bool, now_ms: u64) {
        let left = count - self.lost.refund(count, now_ms);
        self.replaced.refund(left, now_ms);
        self.added.charge(if is_first_pass { 0 } else { left }, now_ms);
        self.expected_tags = self.expected_tags.map(|tags| tags + count);
    }

    /// Takes the actual number of tags. Returns how many of them an interrupted worker has not counted.
    pub(crate) fn count_unexpected(&mut self, tags: u64, was_interrupted: bool) -> u64 {
        let expected = self.expected_tags.filter(|_| was_interrupted).unwrap_or(tags).min(tags);
        self.expected_tags = Some(expected);
        tags - expected
    }

    /// An operator has accepted the deletion of `removed` tags.
    pub(crate) fn reset(&mut self, removed: u64) {
        let expected_tags = self.expected_tags.map(|tags| tags.saturating_sub(removed));
        *self = PruneBudget::load(&Progress { expected_tags, ..Progress::default() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    struct Site {
        budget: PruneBudget,
        tags: u64,
        now_ms: u64,
    }

    impl Site {
        /// The first pass brings `imported` tags, and the feed brings `followed` more.
        fn new(imported: u64, followed: u64) -> Site {
            let mut site = Site { budget: PruneBudget::load(&Progress::default()), tags: imported, now_ms: 0 };
            site.budget.add(imported, true, 0);
            site.add(followed);
            site
        }

        fn add(&mut self, count: u64) {
            self.budget.add(count, false, self.now_ms);
            self.tags += count;
        }

        fn prune(&mut self, removed: u64) -> bool {
            let removal = Removal { imported: self.tags, removed, replaceable: removed };
            let is_permitted = self.budget.charge(removal, 25, self.now_ms).is_ok();
            self.tags -= if is_permitted { removed } else { 0 };
            is_permitted
        }

        /// Deletes single tags until the limit, and returns how many are left.
        fn drain(mut self) -> u64 {
            while self.tags > 0 && self.prune(1) {}
            self.tags
        }
    }

    #[test]
    fn services_can_be_released_together_at_any_interval() {
        for (services, kept) in [(1, 1), (1, 2), (2, 1), (3, 1), (4, 1), (4, 2), (50, 1), (50, 3)] {
            for (hours, batch) in [0, 1, 12, 24, 25, 168].into_iter().flat_map(|hours| [(hours, 1), (hours, services)])
            {
                for mut site in [Site::new(services * kept, 0), Site::new(0, services * kept)] {
                    for release in 0..30 {
                        site.now_ms += hours * HOUR_MS;
                        site.add(services);
                        site.now_ms += hours.min(1) * HOUR_MS;
                        let is_pruned = (0..services / batch).all(|_| site.prune(batch));
                        assert!(is_pruned, "release {release} of {services} × {kept} tags, every {hours} h");
                    }
                }
            }
        }
    }

    #[test]
    fn several_releases_can_precede_the_retention_of_the_source() {
        assert!(Site::new(8, 20).prune(20));
    }

    #[test]
    fn release_leaves_the_whole_limit_for_other_deletions() {
        let mut site = Site::new(8, 4);
        assert!(site.prune(4));
        assert_eq!(site.drain(), 6);
    }

    #[test]
    fn mass_deletion_stops_also_after_new_tags() {
        assert_eq!(Site::new(12, 0).drain(), 9);
        assert_eq!(Site::new(100, 10).drain(), 75);
        assert_eq!(Site::new(0, 12).drain(), 6);
        assert_eq!(Site::new(1, 11).drain(), 6);
        assert!(!Site::new(8, 4).prune(7));
    }

    #[test]
    fn new_tags_offset_neither_an_emptied_repository_nor_next_week_s_deletions() {
        let mut site = Site::new(8, 12);
        assert!(site.budget.charge(Removal { imported: 20, removed: 8, replaceable: 0 }, 25, 0).is_err());
        site.now_ms = 25 * HOUR_MS;
        assert_eq!(site.drain(), 15);
    }
}
