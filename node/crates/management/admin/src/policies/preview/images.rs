//! Compares two states: the images that would be deleted, and the tags that would stop being immutable.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use domain::{RepositoryName, Tag};
use health::units::count;
use itertools::Itertools as _;
use policy::RiskKind;
use proto::admin::PlannedDeletion;
use state::rows::{DeletionRules, TagRow};
use state::view::forecast::{DeletionCause, DeletionOutcome, ForecastItem};
use state::view::{Error, View};

use super::scan::{Findings, ITEMS_MAX, PAGE_SIZE};
use super::uses;

/// Higher than [`ITEMS_MAX`], because a forecast includes deletions that the change does not cause.
const FORECAST_ITEMS_MAX: usize = 20_000;

/// Adds the deletions that `before` would not have, or would have later. Where `has_new_rules`, adds all that
/// are due.
pub(super) fn add_deletions(
    findings: &mut Findings,
    before: &View,
    after: &View,
    prefix: &str,
    has_new_rules: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    findings.has_forecast = true;
    if !findings.may_continue(true) {
        return Ok(());
    }
    let forecast = after.forecast_deletions(prefix, FORECAST_ITEMS_MAX, &|| findings.has_time())?;
    if !forecast.is_complete {
        findings.mark_incomplete(forecast.has_all_due);
    }
    let mut deletions = Vec::new();
    let mut rules = HashMap::new();
    for (item, freed) in forecast.items.iter().zip(after.freed_bytes(&forecast.items)?) {
        let change = match rules.entry(&item.repository) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(slot) => slot.insert(RuleChange {
                old: Rules::read(before, &item.repository)?,
                new: Rules::read(after, &item.repository)?,
                is_new: has_new_rules(item.repository.as_str()),
            }),
        };
        let is_new = if item.is_due { change.is_new } else { change.is_sooner(after, item)? };
        deletions.push((is_new, describe(after, item)?, freed));
    }
    if !deletions.iter().all(|(is_new, ..)| *is_new) {
        let earlier = before.forecast_deletions(prefix, FORECAST_ITEMS_MAX, &|| findings.has_time())?.items.into_iter();
        if !findings.has_time() {
            findings.mark_incomplete(forecast.has_all_due);
        }
        let earlier: HashSet<_> = earlier.map(|item| describe(after, &item)).collect::<Result<_, _>>()?;
        deletions.retain(|(is_new, deletion, _)| *is_new || !earlier.contains(deletion));
    }
    uses::add_deployed(findings, after, prefix, has_new_rules)?;
    if deletions.is_empty() {
        return Ok(());
    }
    let manifests = deletions.iter().filter(|(_, deletion, _)| deletion.tag.is_empty());
    findings.freed.extend(manifests.map(|(_, deletion, freed)| (deletion.clone(), *freed)));
    let expired = deletions.iter().filter(|(_, deletion, _)| deletion.cause == "retention");
    for repository in expired.map(|(_, deletion, _)| &deletion.repository).unique() {
        let rules = after.deletion_rules(repository)?.retention.retention;
        if rules.can_expire_tags() && rules.untagged_ms.is_none() {
            findings.keeping_untagged.insert(repository.clone());
        }
    }
    let deletions = deletions.into_iter().map(|(_, deletion, _)| deletion);
    // Prefixes that share a size limit have overlapping forecasts.
    findings.deletions = findings.deletions.drain(..).chain(deletions).unique().collect();
    findings.deletions.sort_by_key(|deletion| (!deletion.due, deletion.tag.is_empty()));
    if let Some(is_due) = findings.deletions.get(ITEMS_MAX).map(|first_omitted| first_omitted.due) {
        findings.mark_incomplete(!is_due);
    }
    findings.deletions.truncate(ITEMS_MAX);
    uses::add_unseen(findings, after)
}

/// What decides when the images of one repository are deleted.
struct Rules {
    deletion: DeletionRules,
    unused_ms: Option<u64>,
}

impl Rules {
    fn read(view: &View, repository: &RepositoryName) -> Result<Rules, Error> {
        Ok(Rules { deletion: view.deletion_rules(repository.as_str())?, unused_ms: view.unused_limit_ms(repository)? })
    }

    fn periods(&self, item: &ForecastItem) -> [Option<u64>; 4] {
        let rules = &self.deletion.retention.retention;
        [rules.pushed_ms, rules.pulled_ms, rules.untagged_ms.filter(|_| item.tag.is_none()), self.unused_ms]
    }

    fn expiry_age_ms(&self, tag: &Tag) -> u64 {
        self.deletion.expiry_age_ms(tag.as_str()).unwrap_or(u64::MAX)
    }
}

struct RuleChange {
    old: Rules,
    new: Rules,
    /// Every deletion that is due counts as caused by the change.
    is_new: bool,
}

impl RuleChange {
    /// True if a period that could keep the item is shortened or removed. A forecast does not say when an item goes.
    fn is_sooner(&self, after: &View, item: &ForecastItem) -> Result<bool, Error> {
        let mut periods = self.new.periods(item).into_iter().zip(self.old.periods(item));
        Ok(periods.any(|(new, old)| new < old) || self.expires_sooner(after, item)?)
    }

    /// True if the tag, or a tag of the manifest, gets its first expiry age, or a shorter one.
    fn expires_sooner(&self, after: &View, item: &ForecastItem) -> Result<bool, Error> {
        if self.old.deletion.expiry == self.new.deletion.expiry {
            return Ok(false);
        }
        let tags = match &item.tag {
            Some(tag) => vec![tag.clone()],
            None => after.tags_of(&item.repository, &item.digest, PAGE_SIZE)?,
        };
        Ok(tags.iter().any(|tag| self.new.expiry_age_ms(tag) < self.old.expiry_age_ms(tag)))
    }
}

fn describe(view: &View, item: &ForecastItem) -> Result<PlannedDeletion, Error> {
    let row = item.tag.as_ref().map(|tag| view.tag(&item.repository, tag)).transpose()?.flatten();
    let cause = match item.cause {
        DeletionCause::Retention => "retention",
        DeletionCause::Untagged => "untagged",
        DeletionCause::Size => "size",
        DeletionCause::Unused => "unused",
    };
    let outcome = match item.outcome {
        DeletionOutcome::Trash => "trash",
        DeletionOutcome::Permanent => "permanent",
        DeletionOutcome::Refetched => "refetched",
    };
    Ok(PlannedDeletion {
        repository: item.repository.to_string(),
        tag: item.tag.as_ref().map(Tag::to_string).unwrap_or_default(),
        digest: item.digest.to_string(),
        pushed_at_ms: row.map_or(0, |row| row.at_ms),
        cause: cause.to_owned(),
        outcome: outcome.to_owned(),
        due: item.is_due,
        last_used_at_ms: view.image_pulls(&item.repository, &item.digest)?.total().last_used_ms(),
    })
}

pub(super) fn add_unprotected(findings: &mut Findings, before: &View, after: &View, prefix: &str) -> Result<(), Error> {
    let mut last = None;
    while let Some(repository) = findings.next_repository(before, prefix, last.as_ref())? {
        let old = before.deletion_rules(repository.as_str())?.immutable;
        let new = after.deletion_rules(repository.as_str())?.immutable;
        if !old.is_empty() && old != new {
            visit_tags(findings, before, &repository, |findings, tag, _| {
                if old.selects(tag.as_str())
                    && !new.selects(tag.as_str())
                    && findings.may_continue(findings.unprotected.len() < ITEMS_MAX)
                {
                    findings.unprotected.push(format!("{repository}:{tag}"));
                }
            })?;
        }
        last = Some(repository);
    }
    Ok(())
}

/// Adds the tags that the removal of a cache deletes, and counts its manifests. An image that was pulled by digest has
/// no tag.
pub(super) fn add_purged(findings: &mut Findings, view: &View, prefix: &str) -> Result<(), Error> {
    let mut last = None;
    let mut manifests = 0;
    while let Some(repository) = findings.next_repository(view, prefix, last.as_ref())? {
        manifests += view.repository(&repository)?.map_or(0, |row| row.manifests);
        visit_tags(findings, view, &repository, |findings, tag, row| {
            if findings.may_continue(findings.deletions.len() < ITEMS_MAX) {
                findings.deletions.push(PlannedDeletion {
                    repository: repository.to_string(),
                    tag: tag.to_string(),
                    digest: row.digest.to_string(),
                    pushed_at_ms: row.at_ms,
                    cause: "purge".to_owned(),
                    outcome: "permanent".to_owned(),
                    due: true,
                    last_used_at_ms: 0,
                });
            }
        })?;
        last = Some(repository);
    }
    if manifests > 0 {
        let text = format!("removing the cache would permanently delete {}", count(manifests, "manifest"));
        findings.add_risks(RiskKind::DeletesImages, [text]);
    }
    Ok(())
}

fn visit_tags(
    findings: &mut Findings,
    view: &View,
    repository: &RepositoryName,
    visit: impl Fn(&mut Findings, &Tag, &TagRow),
) -> Result<(), Error> {
    let mut page = view.tags(repository, None, PAGE_SIZE)?;
    while let Some((last, _)) = page.last().filter(|_| findings.may_continue(true)) {
        for (tag, row) in &page {
            visit(findings, tag, row);
        }
        page = view.tags(repository, Some(last.as_str()), PAGE_SIZE)?;
    }
    Ok(())
}
