//! Retention: deletes the tags and manifests that no rule keeps.
//!
//! The leader scans repositories and proposes candidates. `apply` rechecks each candidate against the current state. To
//! show that a tag is not among the newest N, the proposal lists N newer tags.
//!
//! Invariant: an untagged mark is valid only while no tag, index or existing subject has referenced the manifest since
//! the mark. Removing such a reference clears the mark, and the next scan restarts the clock.

use std::collections::BTreeSet;

use domain::injected::{Bug, is_active};
use domain::{Digest, RepositoryName, Revision, Tag};

use super::attached_tags::attached_image;
use super::deployments::Deployments;
use super::tag_rank::{Rank, last_push};
use super::{ApplyContext, ApplyError, ApplyResult, check_limit, require};
use crate::command::{Command, ExpireRequest};
use crate::level::{
    IN_USE_LEVEL, PULL_REPORTS_PER_WINDOW, QUOTA_LEVEL, SAFE_DEFAULTS_LEVEL, SAFEGUARDS_LEVEL, SAFETY_LEVEL,
};
use crate::outcome::{InvalidCommand, LimitKind, Outcome};
use crate::rows::{DeletionRules, Manifest, Meta, Policy, RemovedItem, Retention, RetentionRow, TagRow};
use crate::table::Error;
use crate::table::blocks::is_evidence;
use crate::table::expiry::use_windows;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::remote::ReadRemotes as _;
use crate::table::retention::{AgeRow, RemovalRow, RenewalRow, TimestampRow};
use crate::table::sites::oldest_use_report;
use crate::table::space::{self, Space};
use crate::table::undo::{is_held, restored_key};

/// Sets the density of the age samples. See `record_age_sample`.
const AGE_SAMPLES: u64 = 64;
/// Maximum number of signature and attestation tags that are orphaned with one image.
const COMPANIONS_MAX: usize = 16;

/// Evaluates a retention policy for one repository at one point in time.
pub(crate) struct RetentionEvaluator {
    /// Has no rules while an import suspends retention.
    pub(crate) retention: Retention,
    rules: DeletionRules,
    /// Tags pushed after this revision are kept.
    tag_cutoff: Revision,
    /// Manifests and orphaned signature tags pushed after this revision are kept.
    untagged_cutoff: Revision,
    /// Pulls and untagged marks before these cluster times have expired.
    pulls_before_ms: u64,
    marks_before_ms: u64,
}

/// Returns the cluster time before which an event is certainly `age_ms` old.
///
/// Cluster time only advances at ticks, so an event's timestamp can be up to a minute early. Its age therefore counts
/// from the next tick.
pub(crate) fn expired_before(state: &impl ReadState, meta: Option<&Meta>, age_ms: u64) -> Result<u64, Error> {
    let Some(meta) = meta else { return Ok(0) };
    if meta.format_level < SAFEGUARDS_LEVEL {
        return Ok((meta.cluster_time_ms + 1).saturating_sub(age_ms));
    }
    Ok(state.tick_older_than(meta.cluster_time_ms, age_ms)?.map_or(0, |tick| tick.time_ms))
}

impl RetentionEvaluator {
    pub(crate) fn new(state: &impl ReadState, repository: &RepositoryName) -> Result<Self, Error> {
        Self::with_rules(state, repository, state.deletion_rules(repository.as_str())?)
    }

    pub(super) fn with_rules(
        state: &impl ReadState,
        repository: &RepositoryName,
        rules: DeletionRules,
    ) -> Result<Self, Error> {
        let mut meta = state.meta()?;
        let has_safeguards = meta.as_ref().is_some_and(|meta| meta.format_level >= SAFEGUARDS_LEVEL);
        let RetentionRow { retention, pulls_tracked_since_ms } = match state.retention_suspended_by(repository)? {
            Some(_) => RetentionRow::default(),
            None => rules.retention.clone(),
        };
        let now_ms = meta.as_ref().map_or(0, |meta| meta.cluster_time_ms);
        let age_ms = retention.pushed_ms.max(retention.pulled_ms);
        let mut tag_cutoff =
            age_ms.map_or(Ok(Revision(u64::MAX)), |age_ms| state.revision_older_than(now_ms, age_ms))?;
        // An image may be in use at a site that has not reported since, so the time without a use ends there.
        if let Some((meta, (through_ms, _))) = meta.as_mut().zip(oldest_use_report(state, repository.as_str())?) {
            meta.cluster_time_ms = through_ms;
            if let Some(pulled_ms) = retention.pulled_ms {
                tag_cutoff = tag_cutoff.min(state.revision_older_than(through_ms, pulled_ms)?);
            }
        }
        let before = |age_ms: Option<u64>| age_ms.map_or(Ok(0), |age_ms| expired_before(state, meta.as_ref(), age_ms));
        let (mut pulls_before_ms, marks_before_ms) = (before(retention.pulled_ms)?, before(retention.untagged_ms)?);
        if retention.pulled_ms.is_some() && pulls_tracked_since_ms.is_none_or(|since_ms| since_ms >= pulls_before_ms) {
            // Pulls have not been tracked for long enough, so keep all tags.
            tag_cutoff = Revision(0);
        }
        let mut untagged_cutoff = Revision(u64::MAX);
        if has_safeguards {
            // A pull shortly after a reported one is not reported again.
            pulls_before_ms =
                pulls_before_ms.saturating_sub(retention.pulled_ms.unwrap_or(0) / PULL_REPORTS_PER_WINDOW);
            untagged_cutoff =
                retention.untagged_ms.map_or(Ok(Revision(0)), |age_ms| state.revision_older_than(now_ms, age_ms))?;
        }
        Ok(RetentionEvaluator { retention, rules, tag_cutoff, untagged_cutoff, pulls_before_ms, marks_before_ms })
    }

    /// The counts and ages that apply, with the time since which pulls have been tracked.
    pub(crate) fn row(&self) -> &RetentionRow {
        &self.rules.retention
    }

    pub(crate) fn is_recent_push(&self, pushed: Revision) -> bool {
        pushed > self.tag_cutoff
    }

    /// True if a signature or attestation tag stays even without its image.
    pub(super) fn is_companion_pinned(
        &self,
        state: &impl ReadState,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<bool, Error> {
        Ok(self.rules.matching.selects(tag.as_str())
            || self.rules.immutable.selects_explicitly(tag.as_str())
            || !Deployments::of(state, repository)?.of_tag(tag)?.is_empty())
    }

    /// True if a signature or attestation tag should be deleted because its image was. A matching glob or a recent pull
    /// keeps the tag, but the immutability glob `*` does not.
    pub(crate) fn should_delete_orphan(
        &self,
        state: &impl ReadState,
        repository: &RepositoryName,
        tag: &Tag,
        row: &TagRow,
    ) -> Result<bool, Error> {
        let Some(image) = attached_image(state, repository, tag, &row.digest)? else { return Ok(false) };
        let renewal: Option<RenewalRow> = state.row(&space::tag_renewal(repository, tag))?;
        Ok(renewal.is_some_and(|renewal| renewal.is_orphaned && renewal.pushed <= self.untagged_cutoff)
            && state.manifest(repository, &image)?.is_none()
            && !self.is_companion_pinned(state, repository, tag)?
            && !self.is_in_use(state, repository, &row.digest)?)
    }

    /// True if a tag is kept regardless of how many newer tags exist.
    pub(crate) fn should_keep_tag(
        &self,
        state: &impl ReadState,
        repository: &RepositoryName,
        tag: &Tag,
        row: &TagRow,
    ) -> Result<bool, Error> {
        if !self.retention.can_expire_tags() || last_push(state, repository, tag, row)? > self.tag_cutoff {
            return Ok(true);
        }
        if self.rules.is_pinned(tag.as_str()) || !Deployments::of(state, repository)?.of_tag(tag)?.is_empty() {
            return Ok(true);
        }
        match attached_image(state, repository, tag, &row.digest)? {
            Some(image) if state.manifest(repository, &image)?.is_some() => Ok(true),
            _ => self.is_in_use(state, repository, &row.digest),
        }
    }

    /// True if the manifest was pulled within the policy's `pulled_ms`, is held after a restore, or is blocked.
    pub(crate) fn is_in_use(
        &self,
        state: &impl ReadState,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, Error> {
        if is_held(state, repository, digest)? || is_evidence(state, repository, digest)? {
            return Ok(true);
        }
        if self.retention.pulled_ms.is_none() {
            return Ok(false);
        }
        let pulled: Option<TimestampRow> = state.row(&space::pull(repository, digest))?;
        Ok(pulled.is_some_and(|TimestampRow(at_ms)| at_ms >= self.pulls_before_ms))
    }

    /// True if a manifest has been unreferenced for long enough and has no recent push or pull.
    pub(crate) fn should_delete_untagged(
        &self,
        state: &impl ReadState,
        repository: &RepositoryName,
        (digest, row): (&Digest, &Manifest),
        since_ms: Option<u64>,
    ) -> Result<bool, Error> {
        let renewal: Option<RenewalRow> = state.row(&space::manifest_renewal(repository, digest))?;
        Ok(since_ms.is_some_and(|since_ms| since_ms < self.marks_before_ms)
            && renewal.map_or(row.revision, |renewal| renewal.pushed) <= self.untagged_cutoff
            && !self.is_in_use(state, repository, digest)?
            && !self.is_used_while_untagged(state, repository, digest)?
            && Deployments::of(state, repository)?.of_manifest(digest)?.is_empty())
    }

    fn is_used_while_untagged(
        &self,
        state: &impl ReadState,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, Error> {
        // A use shortly after a recorded one is not recorded.
        let slack_ms = self.retention.untagged_ms.unwrap_or(0) / PULL_REPORTS_PER_WINDOW;
        let used: Option<TimestampRow> = state.row(&space::pull(repository, digest))?;
        Ok(used.is_some_and(|TimestampRow(at_ms)| at_ms + slack_ms >= self.marks_before_ms)
            && state.is_level_active(IN_USE_LEVEL)?)
    }
}

/// Returns the cluster time since which pulls have been tracked precisely enough for the policy `after`.
pub(super) fn pulls_tracked_since(before: &RetentionRow, after: &Retention, now_ms: u64) -> Option<u64> {
    let pulled_ms = after.pulled_ms?;
    // A shorter window needs more precise tracking, so earlier data is only usable if the window does not shrink.
    let is_tracked = before.retention.pulled_ms.is_some_and(|before_ms| before_ms <= pulled_ms);
    Some(before.pulls_tracked_since_ms.filter(|_| is_tracked).unwrap_or(now_ms))
}

/// The shortest period for which a rule keeps what is used. `None` if no rule needs the times of uses.
pub(crate) fn use_window_ms(state: &impl ReadState, repository: &RepositoryName) -> Result<Option<u64>, Error> {
    let DeletionRules { pull_window_ms, use_window_ms, .. } = state.deletion_rules(repository.as_str())?;
    let retention_ms = if state.is_level_active(IN_USE_LEVEL)? { use_window_ms } else { pull_window_ms };
    let mut periods = Vec::from_iter(retention_ms);
    if state.is_level_active(SAFE_DEFAULTS_LEVEL)? {
        // A rule that a longer prefix overrides applies again when that is removed, and then needs the earlier uses.
        periods.extend(use_windows(state, repository.as_str())?.iter().map(|window| window.age_ms));
        for prefix in Policy::prefixes(repository.as_str()) {
            let row: Option<RetentionRow> = state.row(&space::retention(prefix))?;
            periods.extend(row.and_then(|row| row.retention.pulled_ms));
        }
    }
    Ok(periods.into_iter().min())
}

/// True if the manifest has a tag, a parent index or an existing subject.
pub(crate) fn is_referenced(
    state: &impl ReadState,
    repository: &RepositoryName,
    digest: &Digest,
    row: &Manifest,
) -> Result<bool, Error> {
    if state.contains_prefix(&space::tagged_prefix(repository, digest))?
        || state.contains_prefix(&space::parents_prefix(repository, digest))?
    {
        return Ok(true);
    }
    row.subject.map_or(Ok(false), |subject| Ok(state.manifest(repository, &subject)?.is_some()))
}

impl ApplyContext<'_> {
    /// Refuses a policy that would delete everything, exceeds a limit or has invalid globs.
    pub(super) fn check_retention(&self, retention: &Retention) -> Result<(), ApplyError> {
        let Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes } = retention;
        check_limit(LimitKind::RetainedTags, last.map_or(0, |last| last as usize), self.rules.retained_tags_max)?;
        let limits = [pushed_ms, pulled_ms, untagged_ms, size_bytes];
        require(*last != Some(0) && !limits.contains(&&Some(0)), InvalidCommand::ZeroRetention)?;
        self.check_policy_globs(matching)
    }

    pub(super) fn set_retention(&mut self, prefix: &str, retention: &Retention) -> Result<(), Error> {
        let (_, before) = self.state.operator_retention(prefix)?;
        let pulls_tracked_since_ms = pulls_tracked_since(&before, retention, self.now_ms());
        let row = RetentionRow { retention: retention.clone(), pulls_tracked_since_ms };
        self.state.put(space::retention(prefix), &row)
    }

    /// Deletes the candidates that are still expired, and marks newly untagged manifests.
    pub(super) fn expire(&mut self, candidates: &ExpireRequest) -> ApplyResult {
        let ExpireRequest { repository, newest, tags, untagged } = candidates;
        check_limit(LimitKind::RetainedTags, newest.len(), self.rules.retained_tags_max)?;
        if self.has_image_job(repository)? {
            return Ok(Outcome::Done);
        }
        let changes_before = self.state.changes();
        let evaluator = RetentionEvaluator::new(self.state, repository)?;
        let mut newer = Vec::new();
        for tag in BTreeSet::from_iter(newest) {
            if let Some(row) = self.state.tag(repository, tag)?
                && attached_image(self.state, repository, tag, &row.digest)?.is_none()
            {
                newer.push(Rank::of(self.state, repository, tag, &row)?);
            }
        }
        let rows_max = self.rules.command_rows_max as u64;
        let deletion = self.deletion(repository)?;
        let mut removed = self.expire_by_pattern(candidates, &newer, changes_before + rows_max)?;
        for (tag, revision) in tags {
            if self.state.changes() - changes_before >= rows_max {
                break;
            }
            let is_same = |row: &TagRow| row.revision == *revision || is_active(Bug::TrustLook);
            let Some(row) = self.state.tag(repository, tag)?.filter(is_same) else { continue };
            let rank = Rank::of(self.state, repository, tag, &row)?;
            let is_among_last = evaluator.retention.last.is_some_and(|last| !rank.is_displaced_by(&newer, last));
            let is_kept = !is_active(Bug::TrustLook) && is_among_last
                || evaluator.should_keep_tag(self.state, repository, tag, &row)?;
            if is_kept && !evaluator.should_delete_orphan(self.state, repository, tag, &row)? {
                continue;
            }
            self.discard_tag(repository, tag, &row, &deletion)?;
            removed.push(RemovedItem::Tag(repository.clone(), tag.clone(), row.digest));
        }
        for digest in untagged.iter().filter(|_| evaluator.retention.untagged_ms.is_some()) {
            if self.state.changes() - changes_before >= rows_max {
                break;
            }
            let Some(row) = self.state.manifest(repository, digest)? else { continue };
            if is_referenced(self.state, repository, digest, &row)? {
                continue;
            }
            let mark: Option<TimestampRow> = self.state.row(&space::untagged(repository, digest))?;
            let since_ms = mark.map(|TimestampRow(since_ms)| since_ms);
            if since_ms.is_none() {
                self.state.put(space::untagged(repository, digest), &TimestampRow(self.now_ms()))?;
            } else if evaluator.should_delete_untagged(self.state, repository, (digest, &row), since_ms)? {
                let deletion = self.automatic_deletion(repository, digest)?;
                self.discard_manifest(repository, (digest, &row), since_ms, &deletion)?;
                removed.push(RemovedItem::Manifest(repository.clone(), *digest));
            }
        }
        self.record_removals(removed)?;
        Ok(Outcome::Done)
    }

    /// Records pull times in repositories whose retention or expiry rules use them.
    pub(super) fn record_pulls(&mut self, manifests: &[(RepositoryName, Digest)]) -> ApplyResult {
        check_limit(LimitKind::Replicas, manifests.len(), self.rules.report_replicas_max)?;
        for (repository, digest) in manifests {
            self.record_use(repository, digest)?;
            if use_window_ms(self.state, repository)?.is_some() && self.state.manifest(repository, digest)?.is_some() {
                self.state.put(space::pull(repository, digest), &TimestampRow(self.now_ms()))?;
            }
        }
        Ok(Outcome::Done)
    }

    /// Clears a manifest's untagged mark after it loses a reference. If the reference came from an expired manifest,
    /// the mark is set to that manifest's `since_ms` instead.
    pub(super) fn reset_untagged_mark(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        since_ms: Option<u64>,
    ) -> Result<(), Error> {
        if self.meta.format_level < QUOTA_LEVEL {
            return Ok(());
        }
        match since_ms {
            Some(since_ms) if self.state.manifest(repository, digest)?.is_some() => {
                self.state.put(space::untagged(repository, digest), &TimestampRow(since_ms))
            }
            _ => self.state.delete(space::untagged(repository, digest)),
        }
    }

    /// Deletes the retention rows of a deleted manifest, and updates its referrers and companion tags.
    pub(super) fn clear_retention_state(
        &mut self,
        repository: &RepositoryName,
        deleted: &Digest,
        since_ms: Option<u64>,
    ) -> Result<(), Error> {
        if self.meta.format_level < QUOTA_LEVEL {
            return Ok(());
        }
        self.state.delete(space::untagged(repository, deleted))?;
        self.state.delete(space::pull(repository, deleted))?;
        self.state.delete(restored_key(repository, deleted))?;
        self.forget_renewal(space::manifest_renewal(repository, deleted))?;
        self.orphan_companions(repository, deleted)?;
        let referrers = space::referrers_prefix(repository, deleted);
        // One page is enough: real images have far fewer referrers.
        for referrer in self.state.keys::<Digest>(&referrers, None, self.rules.command_rows_max)? {
            self.reset_untagged_mark(repository, &referrer, since_ms)?;
        }
        Ok(())
    }

    /// Records a push of a tag or a manifest that exists already, which restarts its retention.
    pub(super) fn renew(&mut self, key: Vec<u8>) -> Result<(), Error> {
        if self.meta.format_level < SAFEGUARDS_LEVEL {
            return Ok(());
        }
        self.state.put(key, &RenewalRow { pushed: self.index, is_orphaned: false })
    }

    pub(super) fn forget_renewal(&mut self, key: Vec<u8>) -> Result<(), Error> {
        if self.meta.format_level < SAFEGUARDS_LEVEL { Ok(()) } else { self.state.delete(key) }
    }

    /// Marks the signature and attestation tags of a deleted image. Unmarked ones may be for an image in another
    /// repository.
    fn orphan_companions(&mut self, repository: &RepositoryName, image: &Digest) -> Result<(), Error> {
        if self.meta.format_level < SAFEGUARDS_LEVEL {
            return Ok(());
        }
        let tags = space::KeyBuilder::new(Space::Tags).repository(repository).build();
        let prefix = [&tags, image.to_string().replace(':', "-").as_bytes()].concat();
        for (key, value) in self.state.entries_with_prefix(&prefix, None, COMPANIONS_MAX)? {
            let tag = parse_key(&key, tags.len())?;
            let pushed = last_push(self.state, repository, &tag, &decode(&key, &value)?)?;
            self.state.put(space::tag_renewal(repository, &tag), &RenewalRow { pushed, is_orphaned: true })?;
        }
        Ok(())
    }

    /// Appends to the removal log, and evicts the oldest row if the log is full.
    pub(super) fn record_removals(&mut self, removed: Vec<RemovedItem>) -> Result<(), Error> {
        if removed.is_empty() || self.meta.format_level < QUOTA_LEVEL {
            return Ok(());
        }
        let removals = space::root(Space::Removals);
        let newest: Option<RemovalRow> =
            self.last_with_prefix(&removals)?.map(|(key, value)| decode(&key, &value)).transpose()?;
        let number = newest.map_or(1, |newest| newest.number + 1);
        if let Some((key, value)) = self.state.entries_with_prefix(&removals, None, 1)?.pop()
            && number - decode::<RemovalRow>(&key, &value)?.number >= self.rules.removals_max
        {
            self.state.delete(key)?;
        }
        let is_eviction = self.meta.format_level >= SAFETY_LEVEL && matches!(self.proposal.command, Command::Remote(_));
        let row = RemovalRow { number, at_ms: self.proposal.wall_ms, removed, is_eviction };
        self.state.put(space::removal(self.index), &row)
    }

    /// Records the cluster time of this revision and thins out older samples.
    ///
    /// Sample `n` is deleted after `AGE_SAMPLES` × 2^k further samples, where 2^k is the largest power of two that
    /// divides `n`. Ages stay accurate to about 3%.
    pub(super) fn record_age_sample(&mut self) -> Result<(), Error> {
        let newest = self.last_with_prefix(&space::root(Space::Ages))?;
        let newest = newest.map(|(key, _)| parse_key::<u64>(&key, 1)).transpose()?;
        let number = newest.unwrap_or(0) + 1;
        let lifetime = AGE_SAMPLES.checked_shl(number.trailing_zeros()).unwrap_or(u64::MAX);
        if let Some(old) = number.checked_sub(lifetime).filter(|old| *old > 0) {
            self.state.delete(space::age(old))?;
        }
        self.state.put(space::age(number), &AgeRow { index: self.index, time_ms: self.now_ms() })
    }
}
