//! Tells from the trash entries alone that rules have nothing to delete after a repository's restore. A trial of a
//! large restore would take too long and too much memory.

use domain::{RepositoryName, Revision, Tag};

use super::{Error, View};
use crate::apply::graph::Graph;
use crate::apply::retention::RetentionEvaluator;
use crate::apply::tag_rank::last_push;
use crate::apply::trash::jobs::oldest_deletion;
use crate::rows::{DeletionRules, TagRow, TrashAction};
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState as _;
use crate::table::space::{KeyBuilder, Space};

const PAGE_ROWS: usize = 1_000;

impl View {
    /// False only if the next run of the rules certainly deletes nothing because of the restore. This is slow, so use
    /// `spawn_blocking`.
    pub fn may_delete_after_restore(
        &self,
        repository: &RepositoryName,
        since: Option<Revision>,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<bool, Error> {
        let graph = Graph { state: &self.rows, repository };
        let rules = self.rows.deletion_rules(repository.as_str())?;
        let retention = &rules.retention.retention;
        let now_ms = self.cluster_time_ms()?;
        let trash = graph.usage()?;
        let tags = trash.tags + self.repository(repository)?.map_or(0, |row| row.tags);
        let keeps_all = !retention.can_expire_tags() || retention.last.is_some_and(|last| u64::from(last) >= tags);
        let evaluator = RetentionEvaluator::new(&self.rows, repository)?;
        let mut cutoffs = Vec::new();
        for expiry in &rules.expiry {
            cutoffs.push((&expiry.rule, self.rows.revision_older_than(now_ms, expiry.rule.age_ms)?));
        }
        let is_old = |tag: &Tag, pushed: Revision| {
            !(keeps_all || evaluator.is_recent_push(pushed))
                || cutoffs.iter().any(|(rule, cutoff)| pushed <= *cutoff && rule.matches(tag.as_str()))
        };
        let since = oldest_deletion(&graph, TrashAction::Restore, since)?;
        let mut page = graph.timeline(since, None, PAGE_ROWS)?;
        while let Some((deleted, last)) = page.last() {
            for (_, item) in &page {
                let Some((entry, undo)) = graph.entry(item)?.zip(graph.undo(item)?) else { return Ok(true) };
                let untagged_until_ms =
                    undo.untagged.zip(retention.untagged_ms).map(|(mark, ms)| mark.0.saturating_add(ms));
                if untagged_until_ms.is_some_and(|until_ms| until_ms <= now_ms)
                    || undo.renewal.is_some_and(|renewal| renewal.is_orphaned)
                    || item.tag.as_ref().is_some_and(|tag| is_old(tag, entry.pushed))
                    || !should_continue()
                {
                    return Ok(true);
                }
            }
            page = graph.timeline(since, Some(last.timeline_key(repository, *deleted)), PAGE_ROWS)?;
        }
        // The restored tags can displace live ones from the newest.
        let mut has_old_tag = false;
        self.visit_rows(&KeyBuilder::new(Space::Tags).repository(repository).build(), |tag: Tag, row: TagRow| {
            has_old_tag = has_old_tag || is_old(&tag, last_push(&self.rows, repository, &tag, &row)?);
            Ok(())
        })?;
        Ok(has_old_tag || self.may_exceed_size_limits(&rules, trash.bytes)?)
    }

    fn may_exceed_size_limits(&self, rules: &DeletionRules, added_bytes: u64) -> Result<bool, Error> {
        for (prefix, bytes_max) in &rules.size_limits {
            let free = bytes_max.checked_sub(added_bytes);
            if free.is_none() || self.may_exceed_limits(self.repositories_at(prefix)?.iter(), free, 0)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
