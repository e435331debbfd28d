//! Decides when tags stay although the source no longer has them.

use domain::{RepositoryName, Tag};

use crate::failure::Failure;
use crate::pass::listing::Repository;
use crate::pass::{Mode, Pass, rollback};
use crate::prune_budget::Removal;
use crate::safeguards::Reservation;
use crate::source::SourceKind;
use crate::tally::{LISTED_MAX, ProblemKind};

impl Pass {
    /// A restore replays deletions that this cluster had accepted, and a verification deletes nothing.
    fn is_pruning_limited(&self) -> bool {
        !self.job.settings.options.restore && self.mode != Mode::Verify && !self.job.is_pruning_confirmed()
    }

    /// Fails unless the budget covers the whole removal.
    pub(super) async fn reserve_deletions(&self, removal: Removal) -> Result<Option<Reservation>, Failure> {
        let Removal { imported, removed, .. } = removal;
        if removed == 0 {
            return Ok(None);
        }
        self.check_history().await?;
        if self.job.is_pruning_confirmed() {
            self.safeguards.reset_budget(removed);
        }
        let percent = self.job.settings.options.prune_max_percent;
        if !self.is_pruning_limited() || percent >= 100 {
            return Ok(None);
        }
        let reserved = self.safeguards.reserve(removal, percent, self.services.cluster_time_ms()?);
        let reservation = reserved.map_err(|spent| {
            self.tally.lock().counts.withheld += removed;
            Failure::Permanent(format!(
                "nothing was pruned: the source no longer lists {removed} of {imported} imported tags; with the \
                 {spent} pruned in the last day, that is more than {percent}% (--prune-max); check the source; {}",
                self.job.resume_advice()
            ))
        })?;
        if self.mode == Mode::Copy {
            reservation.wait_until_stored().await;
        }
        Ok(Some(reservation))
    }

    /// A repository keeps its old tags until those that may replace them are here. `names` are the source's tags.
    pub(super) async fn find_reason_to_keep(
        &self,
        source: &RepositoryName,
        target: &RepositoryName,
        names: &[String],
    ) -> Result<Option<String>, Failure> {
        if self.is_additive() {
            return Ok(Some(format!("the source lacks this tag; {}", rollback::KEPT)));
        }
        if !self.is_pruning_limited() {
            return Ok(None);
        }
        let selected = names.iter().filter(|name| self.job.settings.options.selects_tag(name));
        let tags: Vec<Tag> = selected.filter_map(|name| Tag::parse(name).ok()).collect();
        for tag in tags {
            tokio::task::coop::consume_budget().await;
            if self.has_failed_to_copy(source, target, &tag).await? {
                let advice = self.job.resume_advice();
                return Ok(Some(format!(
                    "the source has deleted this tag, but it stays until `{tag}` is copied; otherwise {advice}"
                )));
            }
        }
        Ok(None)
    }

    /// First copies a tag that is so new that the pass has not tried it.
    async fn has_failed_to_copy(
        &self,
        source: &RepositoryName,
        target: &RepositoryName,
        tag: &Tag,
    ) -> Result<bool, Failure> {
        let is_listed = |kind: &ProblemKind| self.tally.lock().is_listed(*kind, target.as_str(), tag.as_str());
        let is_untried = self.view()?.tag(target, tag)?.is_none() && !ProblemKind::OF_PASS.iter().any(is_listed);
        if is_untried && self.tally.lock().counts.failed >= LISTED_MAX as u64 {
            return Ok(true);
        }
        if is_untried && self.mode == Mode::Copy && self.source.kind() == SourceKind::Registry {
            let repository =
                Repository { source: source.clone(), target: target.clone(), attachments: Default::default() };
            Box::pin(self.copy_tag(repository, tag)).await?;
        }
        Ok(is_listed(&ProblemKind::Failed))
    }
}
