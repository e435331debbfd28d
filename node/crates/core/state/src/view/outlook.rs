//! Tells for a page of tags whether each is immutable, and when retention or expiry will delete it.

use domain::{Digest, RepositoryName, Revision, Tag};

use super::retention::RetentionScan;
use super::{Error, View};
use crate::apply::attached_tags::attached_image;
use crate::apply::deployments::Deployments;
use crate::apply::expiry::{ExpiryEvaluator, last_renewal};
use crate::apply::immutability::Immutability;
use crate::apply::retention::RetentionEvaluator;
use crate::apply::tag_rank::{Age, Rank, last_push};
use crate::level::PULL_REPORTS_PER_WINDOW;
use crate::rows::{DeletionRules, RetentionRow, TagRow};
use crate::table::blocks::is_evidence;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::remote::ReadRemotes as _;
use crate::table::retention::AgeRow;
use crate::table::space::Space;
use crate::table::undo::{is_held, last_restore};

/// The tags that are read to find the newest ones.
const RANKED_TAGS_MAX: usize = 4_000;

/// When retention or expiry deletes a tag, if the rules stay and nothing is pushed or pulled. Sooner is less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TagExpiry {
    NextRun,
    After {
        remaining_ms: u64,
    },
    /// The tag is among the newest, and stays until enough others are pushed.
    WhenDisplaced,
    /// Only eviction can delete it, an import suspends retention, or the repository has too many tags to rank.
    Unknown,
    Never,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TagOutlook {
    /// See [`View::is_tag_protected`].
    pub is_immutable: bool,
    pub expiry: TagExpiry,
}

impl View {
    /// Returns one outlook for each tag, in the same order. Reads a bounded number of other tags.
    pub fn tag_outlooks(&self, repository: &RepositoryName, tags: &[(Tag, TagRow)]) -> Result<Vec<TagOutlook>, Error> {
        let immutability = Immutability::of(&self.rows, repository)?;
        let predictor = Predictor::new(self, repository)?;
        let outlook = |(tag, row): &(Tag, TagRow)| {
            Ok(TagOutlook { is_immutable: immutability.is_protected(tag)?, expiry: predictor.expiry(tag, row)? })
        };
        tags.iter().map(outlook).collect()
    }
}

struct Predictor<'a> {
    view: &'a View,
    repository: &'a RepositoryName,
    rules: DeletionRules,
    evaluator: RetentionEvaluator,
    patterns: ExpiryEvaluator,
    ranking: RetentionScan,
    is_ranking_complete: bool,
    can_evict: bool,
    /// Oldest first.
    ages: Vec<(u64, AgeRow)>,
}

impl<'a> Predictor<'a> {
    fn new(view: &'a View, repository: &'a RepositoryName) -> Result<Self, Error> {
        let rules = view.rows.deletion_rules(repository.as_str())?;
        let can_expire = rules.retention.retention.can_expire_tags() || !rules.expiry.is_empty();
        Ok(Predictor {
            view,
            repository,
            rules,
            evaluator: RetentionEvaluator::new(&view.rows, repository)?,
            patterns: ExpiryEvaluator::new(&view.rows, repository)?,
            ranking: RetentionScan::start(|| Ok(view.clone()), repository, RANKED_TAGS_MAX)?,
            is_ranking_complete: view.repository(repository)?.is_none_or(|row| row.tags <= RANKED_TAGS_MAX as u64),
            can_evict: !view.rows.eviction_rules_of(repository)?.is_empty(),
            ages: if can_expire { view.rows.all(Space::Ages)? } else { Vec::new() },
        })
    }

    fn expiry(&self, tag: &Tag, row: &TagRow) -> Result<TagExpiry, Error> {
        let Predictor { view, repository, evaluator, .. } = self;
        if evaluator.should_delete_orphan(&view.rows, repository, tag, row)? {
            return Ok(TagExpiry::NextRun);
        }
        let image = attached_image(&view.rows, repository, tag, &row.digest)?;
        let image = image.map(|image| view.manifest(repository, &image)).transpose()?.flatten();
        let is_deployed = !Deployments::of(&view.rows, repository)?.of_tag(tag)?.is_empty();
        let is_blocked = is_evidence(&view.rows, repository, &row.digest)?;
        if image.is_some() || is_deployed || is_blocked || self.rules.is_pinned(tag.as_str()) {
            return Ok(TagExpiry::Never);
        }
        let both = [self.by_retention(tag, row)?, self.by_patterns(tag, row)?];
        Ok(both.into_iter().min().unwrap_or(TagExpiry::Never))
    }

    fn by_patterns(&self, tag: &Tag, row: &TagRow) -> Result<TagExpiry, Error> {
        let Predictor { view, repository, patterns, .. } = self;
        let rules = patterns.rules_of(&view.rows, repository, (tag, row))?;
        if rules.is_empty() || !Deployments::of(&view.rows, repository)?.of_manifest(&row.digest)?.is_empty() {
            return Ok(TagExpiry::Never);
        }
        if view.rows.retention_suspended_by(repository)?.is_some() {
            return Ok(TagExpiry::Unknown);
        }
        let rank = Rank::of(&view.rows, repository, tag, row)?;
        if !rules.iter().all(|rule| self.ranking.is_displaced(rule.retention.last, &rank)) {
            return Ok(if rank.age == Age::Unknown { TagExpiry::Never } else { self.when_displaced() });
        }
        if patterns.is_expired(&view.rows, repository, (tag, row), |_| true)? {
            return Ok(TagExpiry::NextRun);
        }
        let renewed = last_renewal(&view.rows, repository, tag, row)?;
        let mut remaining_ms = 0;
        for rule in rules {
            remaining_ms = remaining_ms.max(self.remaining_ms(rule.row(), renewed, &row.digest)?);
        }
        Ok(TagExpiry::After { remaining_ms })
    }

    fn when_displaced(&self) -> TagExpiry {
        if self.is_ranking_complete { TagExpiry::WhenDisplaced } else { TagExpiry::Unknown }
    }

    fn by_retention(&self, tag: &Tag, row: &TagRow) -> Result<TagExpiry, Error> {
        let Predictor { view, repository, evaluator, .. } = self;
        if !evaluator.retention.can_expire_tags() {
            let is_suspended = self.rules.retention.retention.can_expire_tags();
            return Ok(if self.can_evict || is_suspended { TagExpiry::Unknown } else { TagExpiry::Never });
        }
        let pushed = last_push(&view.rows, repository, tag, row)?;
        let rank = Rank::of(&view.rows, repository, tag, row)?;
        if rank.age == Age::Unknown && evaluator.retention.last.is_some() {
            return Ok(if self.can_evict { TagExpiry::Unknown } else { TagExpiry::Never });
        }
        if !self.ranking.is_displaced(evaluator.retention.last, &rank) {
            return Ok(self.when_displaced());
        }
        if !evaluator.should_keep_tag(&view.rows, repository, tag, row)? {
            return Ok(TagExpiry::NextRun);
        }
        Ok(TagExpiry::After { remaining_ms: self.remaining_ms(evaluator.row(), pushed, &row.digest)? })
    }

    /// The time until the last period that keeps a tag has ended.
    fn remaining_ms(&self, rules: &RetentionRow, pushed: Revision, digest: &Digest) -> Result<u64, Error> {
        let Predictor { view, repository, .. } = self;
        let now_ms = view.cluster_time_ms()?;
        let RetentionRow { retention, pulls_tracked_since_ms } = rules;
        let sample = self.ages.get(self.ages.partition_point(|(_, sample)| sample.index < pushed));
        let pushed_at_ms = sample.map_or(now_ms, |(_, sample)| sample.time_ms);
        let mut end_ms = pushed_at_ms.saturating_add(retention.pushed_ms.max(retention.pulled_ms).unwrap_or(0));
        if let Some(window_ms) = retention.pulled_ms {
            // A pull shortly after a recorded one is not recorded.
            let slack_ms = window_ms / PULL_REPORTS_PER_WINDOW;
            let pulled_at_ms = view.pulled_at(repository, digest)?.map(|at_ms| at_ms.saturating_add(slack_ms));
            end_ms = end_ms.max(pulled_at_ms.max(*pulls_tracked_since_ms).unwrap_or(now_ms).saturating_add(window_ms));
        }
        if is_held(&view.rows, repository, digest)? {
            end_ms = end_ms.max(last_restore(&view.rows, repository, digest)?.hold.map_or(0, |hold| hold.until_ms));
        }
        Ok(end_ms.saturating_sub(now_ms))
    }
}
