//! Expiry: deletes the tags that match a pattern and are no longer pushed or used, and the images that only they need.
//!
//! For the tags that it matches, a rule acts like the retention rule `pulled`, so it shares that rule's evaluation. A
//! tag is deleted only if every matching rule agrees. The scan for retention finds the candidates.

use domain::{Digest, RepositoryName, Revision, Tag};

use super::attached_tags::attached_image;
use super::deployments::Deployments;
use super::graph::Graph;
use super::retention::{RetentionEvaluator, is_referenced};
use super::tag_rank::{Rank, last_push};
use super::{ApplyContext, ApplyError, require};
use crate::command::ExpireRequest;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::outcome::InvalidCommand;
use crate::rows::{DeletionRules, EffectiveExpiry, ExpiryRule, RemovedItem, Retention, RetentionRow, TagRow};
use crate::table::Error;
use crate::table::blocks::is_evidence;
use crate::table::expiry::{
    ExpiryRow, UseWindow, UseWindowsRow, expiry_key, recorded_since_ms, use_windows, use_windows_key,
};
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::retention::RenewalRow;
use crate::table::space;
use crate::table::undo::is_held;

/// The manifests and layers that are examined for one image. The parts beyond that stay, without a tag. This is part of
/// the format level.
const IMAGE_COST_MAX: usize = 16_384;

/// Evaluates the expiry rules of one repository at one point in time.
pub(crate) struct ExpiryEvaluator {
    rules: Vec<(EffectiveExpiry, RetentionEvaluator)>,
}

impl ExpiryEvaluator {
    pub(crate) fn new(state: &impl ReadState, repository: &RepositoryName) -> Result<Self, Error> {
        let mut common = state.deletion_rules(repository.as_str())?;
        let all = std::mem::take(&mut common.expiry);
        let windows = if all.is_empty() { Vec::new() } else { use_windows(state, repository.as_str())? };
        let mut rules = Vec::new();
        for expiry in all {
            let Retention { last, pushed_ms, pulled_ms, .. } = expiry.minimum_retention;
            let unused_ms = expiry.rule.age_ms.max(pulled_ms.unwrap_or(0));
            let retention = RetentionRow {
                retention: Retention { last, pushed_ms, pulled_ms: Some(unused_ms), ..Retention::default() },
                pulls_tracked_since_ms: recorded_since_ms(&windows, unused_ms),
            };
            let own = DeletionRules { retention, ..common.clone() };
            rules.push((expiry, RetentionEvaluator::with_rules(state, repository, own)?));
        }
        Ok(ExpiryEvaluator { rules })
    }

    pub(crate) fn has_rules(&self) -> bool {
        !self.rules.is_empty()
    }

    /// The rules that can delete a tag. A signature tag has none until its image is deleted.
    pub(crate) fn rules_of(
        &self,
        state: &impl ReadState,
        repository: &RepositoryName,
        (tag, row): (&Tag, &TagRow),
    ) -> Result<Vec<&RetentionEvaluator>, Error> {
        let matching = self.rules.iter().filter(|(expiry, _)| expiry.rule.matches(tag.as_str()));
        let mut rules = Vec::from_iter(matching.map(|(_, evaluator)| evaluator));
        if !rules.is_empty() && attached_image(state, repository, tag, &row.digest)?.is_some() {
            let renewal: Option<RenewalRow> = state.row(&space::tag_renewal(repository, tag))?;
            rules.retain(|_| renewal.is_some_and(|renewal| renewal.is_orphaned));
        }
        Ok(rules)
    }

    /// `is_displaced` says whether at least that many tags are newer than this one.
    pub(crate) fn is_expired(
        &self,
        state: &impl ReadState,
        repository: &RepositoryName,
        (tag, row): (&Tag, &TagRow),
        is_displaced: impl Fn(u32) -> bool,
    ) -> Result<bool, Error> {
        let rules = self.rules_of(state, repository, (tag, row))?;
        for rule in &rules {
            if rule.should_keep_tag(state, repository, tag, row)?
                || !rule.retention.last.is_none_or(&is_displaced)
                || rule.is_recent_push(last_renewal(state, repository, tag, row)?)
            {
                return Ok(false);
            }
        }
        Ok(!rules.is_empty() && Deployments::of(state, repository)?.of_manifest(&row.digest)?.is_empty())
    }

    /// True if another author's `untagged` rule decides when the tag's image is deleted.
    fn leaves_image(&self, tag: &Tag) -> bool {
        self.rules
            .iter()
            .any(|(expiry, _)| expiry.minimum_retention.untagged_ms.is_some() && expiry.rule.matches(tag.as_str()))
    }
}

/// The last push that restarts a tag's age. For the only tag of an image, that includes a push of the image by its
/// digest, because no rule would delete the image once the tag is gone.
pub(crate) fn last_renewal(
    state: &impl ReadState,
    repository: &RepositoryName,
    tag: &Tag,
    row: &TagRow,
) -> Result<Revision, Error> {
    let pushed = last_push(state, repository, tag, row)?;
    let tags: Vec<Tag> = state.keys(&space::tagged_prefix(repository, &row.digest), None, 2)?;
    let Some(manifest) = state.manifest(repository, &row.digest)?.filter(|_| tags.len() == 1) else {
        return Ok(pushed);
    };
    Ok(pushed.max(Graph { state, repository }.last_push(&row.digest, &manifest)?))
}

/// A manifest that is deleted with an expired tag, unless something else needs it.
struct Part {
    digest: Digest,
    /// A signature or another attachment follows its image, however recently it was pushed or read.
    is_attachment: bool,
}

impl ApplyContext<'_> {
    pub(super) fn check_expiry(&self, rules: &[ExpiryRule]) -> Result<(), ApplyError> {
        require(rules.iter().all(|rule| rule.age_ms > 0), InvalidCommand::ZeroRetention)?;
        self.check_globs(&Vec::from_iter(rules.iter().map(|rule| rule.pattern.clone())))
    }

    /// Stores the operators' rules. Without any list, the prefix follows its parent.
    pub(super) fn set_expiry(&mut self, prefix: &str, rules: Option<&[ExpiryRule]>) -> Result<(), Error> {
        if self.meta.format_level < SAFE_DEFAULTS_LEVEL {
            return Ok(());
        }
        self.set_use_windows(false, prefix, rules.unwrap_or_default())?;
        self.state.set(expiry_key(prefix), rules.map(|rules| ExpiryRow(rules.to_vec())).as_ref())
    }

    /// Has the uses under a prefix recorded for these rules. What was recorded for earlier rules counts, if it is
    /// precise enough.
    pub(super) fn set_use_windows(&mut self, is_team: bool, prefix: &str, rules: &[ExpiryRule]) -> Result<(), Error> {
        let before = use_windows(self.state, prefix)?;
        let now_ms = self.now_ms();
        let window = |rule: &ExpiryRule| UseWindow {
            age_ms: rule.age_ms,
            since_ms: recorded_since_ms(&before, rule.age_ms).unwrap_or(now_ms),
        };
        let row = UseWindowsRow(rules.iter().map(window).collect());
        self.state.set(use_windows_key(is_team, prefix), (!rules.is_empty()).then_some(&row))
    }

    /// Deletes the candidate tags that have expired, until the batch has `changes_max` changes.
    pub(super) fn expire_by_pattern(
        &mut self,
        ExpireRequest { repository, tags, .. }: &ExpireRequest,
        newest: &[Rank],
        changes_max: u64,
    ) -> Result<Vec<RemovedItem>, Error> {
        let evaluator = ExpiryEvaluator::new(self.state, repository)?;
        let mut removed = Vec::new();
        for (tag, revision) in tags {
            if !evaluator.has_rules() || self.state.changes() >= changes_max {
                break;
            }
            let Some(row) = self.state.tag(repository, tag)?.filter(|row| row.revision == *revision) else { continue };
            let rank = Rank::of(self.state, repository, tag, &row)?;
            let is_displaced = |last| rank.is_displaced_by(newest, last);
            if !evaluator.is_expired(self.state, repository, (tag, &row), is_displaced)? {
                continue;
            }
            let rules = evaluator.rules_of(self.state, repository, (tag, &row))?;
            self.discard_tag(repository, tag, &row, &self.deletion(repository)?)?;
            removed.push(RemovedItem::Tag(repository.clone(), tag.clone(), row.digest));
            if !evaluator.leaves_image(tag) {
                self.expire_image(repository, row.digest, &rules, &mut removed)?;
            }
        }
        Ok(removed)
    }

    /// Deletes an image and its parts. A part is examined again whenever something that references it is deleted.
    fn expire_image(
        &mut self,
        repository: &RepositoryName,
        image: Digest,
        rules: &[&RetentionEvaluator],
        removed: &mut Vec<RemovedItem>,
    ) -> Result<(), Error> {
        let mut pending = vec![Part { digest: image, is_attachment: false }];
        let mut cost = 0;
        while let Some(part) = pending.pop().filter(|_| cost < IMAGE_COST_MAX) {
            cost += 1;
            if self.is_needed(repository, &part, rules)? {
                continue;
            }
            let Part { digest, is_attachment } = part;
            let Some(node) = self.graph(repository).node(&digest)? else { continue };
            cost += node.cost();
            let deletion = self.automatic_deletion(repository, &digest)?;
            self.discard_manifest(repository, (&digest, &node.row), None, &deletion)?;
            removed.push(RemovedItem::Manifest(repository.clone(), digest));
            pending.extend(node.body.manifests().map(|digest| Part { digest, is_attachment }));
            let mut attachments = self.graph(repository).referrers(&digest)?;
            for tag in self.graph(repository).live_companions(&digest)? {
                if let Some(row) = self.state.tag(repository, &tag)?
                    && attached_image(self.state, repository, &tag, &row.digest)?.is_some()
                    && let Some(rule) = rules.first()
                    && !rule.is_companion_pinned(self.state, repository, &tag)?
                {
                    self.discard_tag(repository, &tag, &row, &deletion)?;
                    attachments.push(row.digest);
                    removed.push(RemovedItem::Tag(repository.clone(), tag, row.digest));
                }
            }
            pending.extend(attachments.into_iter().map(|digest| Part { digest, is_attachment: true }));
        }
        Ok(())
    }

    /// Also true for a manifest that is no longer live.
    fn is_needed(
        &self,
        repository: &RepositoryName,
        part: &Part,
        rules: &[&RetentionEvaluator],
    ) -> Result<bool, Error> {
        let digest = &part.digest;
        let Some(row) = self.state.manifest(repository, digest)? else { return Ok(true) };
        if is_referenced(self.state, repository, digest, &row)?
            || is_held(self.state, repository, digest)?
            || is_evidence(self.state, repository, digest)?
            || !self.deployments(repository)?.of_manifest(digest)?.is_empty()
        {
            return Ok(true);
        }
        let pushed = self.graph(repository).last_push(digest, &row)?;
        for rule in rules.iter().filter(|_| !part.is_attachment) {
            if rule.is_recent_push(pushed) || rule.is_in_use(self.state, repository, digest)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
