//! Finds imported tags that the source no longer has, and deletes or reports them.

mod limits;
mod manifests;
mod referrers;
mod scope;

use std::collections::HashMap;

use domain::{Digest, Reference, RepositoryName, Tag};
use futures_util::{StreamExt as _, stream};
use registry::Condition;
use runtime::pipeline;
use state::view::tag_subject;
use state::{View, view};

use self::scope::{Manifests, Scope};
use super::listing::Repository;
use super::proxy_caches::project;
use super::{ListedRepository, Mode, Pass, Step};
use crate::failure::Failure;
use crate::prune_budget::Removal;
use crate::source::ENTRIES_MAX;
use crate::tally::ProblemKind;

const PAGE_ROWS: usize = 1000;
/// Further tags are left to the next pass.
const REMOVED_MAX: usize = 100_000;

struct RemovedTag {
    source: RepositoryName,
    target: RepositoryName,
    tag: Tag,
    digest: Digest,
}

#[derive(Default)]
struct Comparison {
    removal: Removal,
    tags: Vec<RemovedTag>,
    /// The names at the source and here.
    repositories: Vec<(RepositoryName, RepositoryName)>,
}

/// What the steps of one pass share.
#[derive(Default)]
pub(super) struct Pruning {
    /// The tags that a dry run would set or delete, with their new values.
    planned: HashMap<RepositoryName, HashMap<Tag, Option<Digest>>>,
    planned_count: usize,
}

pub(crate) fn count_tags(view: &View, repositories: &[RepositoryName]) -> Result<u64, view::Error> {
    repositories.iter().map(|name| Ok(view.repository(name)?.map_or(0, |row| row.tags))).sum()
}

impl Pass {
    pub(super) async fn handle_removed_tags(&self, listed: &[ListedRepository]) -> Result<(), Failure> {
        let options = &self.job.settings.options;
        if !(options.prune || options.restore || self.mode == Mode::Verify || self.is_additive()) {
            return Ok(());
        }
        let scope = self.prune_scope().await?;
        let comparison = self.compare_tags(&scope, listed).await?;

        self.handle_comparison(&scope, comparison).await
    }

    /// Prunes one repository. The limit is a share of all the job's tags.
    pub(super) async fn prune_repository(&self, Repository { source, target, .. }: &Repository) -> Result<(), Failure> {
        let scope = self.prune_scope().await?;
        if !scope.repositories.contains(target) {
            return Ok(());
        }
        let mut comparison = Comparison::default();
        // While a full pass is refused, its tags must not go one repository at a time.
        if self.job.progress.feed.pass_error.is_empty() {
            let names = self.list_tags(source).await;
            let Some(names) = self.park(target.as_str(), "", names)? else { return Ok(()) };
            self.compare_repository(&scope, source, target, &names, &mut comparison).await?;
        } else {
            comparison.repositories.push((source.clone(), target.clone()));
        }
        if comparison.removal.removed > 0 {
            let repositories = scope.repositories.clone();
            comparison.removal.imported = self.services.scan(move |view| count_tags(view, &repositories)).await?;
        }
        self.handle_comparison(&scope, comparison).await
    }

    /// Lets a dry run find the manifests that would lose their last tag.
    pub(super) fn plan_tag(&self, target: &RepositoryName, tag: &Tag, digest: Option<Digest>) {
        if self.mode != Mode::Plan || !self.job.settings.options.prune {
            return;
        }
        let mut pruning = self.pruning.lock();
        if pruning.planned_count < REMOVED_MAX {
            pruning.planned_count += 1;
            pruning.planned.entry(target.clone()).or_default().insert(tag.clone(), digest);
        }
    }

    async fn handle_comparison(&self, scope: &Scope, comparison: Comparison) -> Result<(), Failure> {
        if self.is_additive() {
            return Ok(());
        }
        let Comparison { removal, tags, repositories } = comparison;
        let mut reservation = self.reserve_deletions(removal).await?;
        let concurrency = self.job.settings.options.concurrency();
        let mut steps = stream::iter(tags).map(|tag| self.handle_tag(tag)).buffer_unordered(concurrency);
        while let Some(is_pruned) = steps.next().await.transpose()? {
            if is_pruned == Some(true)
                && let Some(reservation) = &mut reservation
            {
                reservation.spend_one();
            }
        }
        if scope.manifests != Manifests::Kept && self.mode != Mode::Verify && removal.removed <= REMOVED_MAX as u64 {
            let steps = stream::iter(repositories).map(|(source, target)| self.handle_manifests(scope, source, target));
            let mut steps = steps.buffer_unordered(self.concurrent_listings());
            while steps.next().await.transpose()?.is_some() {}
        }
        Ok(())
    }

    fn handle_manifests<'a>(
        &'a self,
        scope: &'a Scope,
        source: RepositoryName,
        target: RepositoryName,
    ) -> Step<'a, ()> {
        Box::pin(async move {
            let result = self.retry(&|| Box::pin(self.prune_manifests(scope, &source, &target))).await;
            self.park(target.as_str(), "", result).map(drop)
        })
    }

    async fn compare_tags(&self, scope: &Scope, listed: &[ListedRepository]) -> Result<Comparison, Failure> {
        let sources: HashMap<_, _> = listed.iter().map(|listed| (&listed.target, listed)).collect();
        let targets = Vec::from_iter(scope.repositories.iter().filter(|name| !self.is_overtaken(name)));
        let mut comparison = Comparison::default();
        // A group's listings end before their comparison, which would otherwise let their requests time out.
        for group in targets.chunks(self.concurrent_listings()) {
            let mut listings = Vec::new();
            for &target in group {
                listings.push(self.list_source_tags(target, sources.get(target).copied()));
            }
            let listings = pipeline::try_run_all(listings).await?;
            for (&target, listing) in group.iter().zip(listings) {
                if let Some((source, names)) = listing
                    && !self.has_successor(&source, target)
                {
                    self.compare_repository(scope, &source, target, &names, &mut comparison).await?;
                }
            }
        }
        Ok(comparison)
    }

    /// The name of a local repository at the source, and its tags there. `None` if it is not to be compared.
    fn list_source_tags<'a>(
        &'a self,
        target: &'a RepositoryName,
        listed: Option<&'a ListedRepository>,
    ) -> Step<'a, Option<(RepositoryName, Vec<String>)>> {
        Box::pin(async move {
            let has_catalog = self.job.settings.options.repositories.is_empty();
            let caches = self.tally.lock().proxy_caches.clone();
            Ok(match (listed, self.job.row.names.to_source(target)) {
                (Some(listed), _) if listed.has_failed => None,
                (Some(listed), _) => {
                    let names = self.list_tags(&listed.source).await.map_err(|failure| self.inconclusive(failure));
                    self.park(target.as_str(), "", names)?.map(|names| (listed.source.clone(), names))
                }
                (None, Some(source)) if caches.contains(project(source.as_str())) => None,
                (None, Some(source))
                    if has_catalog && (self.source.provenance().is_none() || self.is_in_scope(&source)) =>
                {
                    Some((source, Vec::new()))
                }
                // The job's filters no longer select it, or the export is of another prefix.
                (None, _) => None,
            })
        })
    }

    /// `names` are the source's tags, sorted.
    async fn compare_repository(
        &self,
        scope: &Scope,
        source: &RepositoryName,
        target: &RepositoryName,
        names: &[String],
        comparison: &mut Comparison,
    ) -> Result<(), Failure> {
        comparison.repositories.push((source.clone(), target.clone()));
        let mut removed = self.imported_tags(scope, target.clone()).await?;
        comparison.removal.imported += removed.len() as u64;
        removed.retain(|(tag, _)| names.binary_search_by(|name| name.as_str().cmp(tag.as_str())).is_err());
        if removed.is_empty() {
            return Ok(());
        }
        if let Some(reason) = Box::pin(self.find_reason_to_keep(source, target, names)).await? {
            removed.iter().for_each(|(tag, _)| self.withhold(target, tag.as_str(), &reason));
            return Ok(());
        }
        comparison.removal.removed += removed.len() as u64;
        comparison.removal.replaceable += if names.is_empty() { 0 } else { removed.len() as u64 };
        for (tag, digest) in removed.into_iter().take(REMOVED_MAX - comparison.tags.len()) {
            comparison.tags.push(RemovedTag { source: source.clone(), target: target.clone(), tag, digest });
        }
        Ok(())
    }

    /// The selected tags that this job may delete.
    async fn imported_tags(&self, scope: &Scope, name: RepositoryName) -> Result<Vec<(Tag, Digest)>, Failure> {
        let (mut imported, mut last) = (Vec::new(), None);
        loop {
            let (repository, after): (_, Option<String>) = (name.clone(), last);
            let page = self.services.scan(move |view| view.tags(&repository, after.as_deref(), PAGE_ROWS)).await?;
            last = page.get(PAGE_ROWS - 1).map(|(tag, _)| tag.to_string());
            for (tag, row) in page {
                let is_selected = self.job.settings.options.selects_tag(tag.as_str()) || tag_subject(&tag).is_some();
                if is_selected
                    && scope.owns_tag(&self.view()?, &name, &tag, &row)?
                    && !self.is_kept_by_block(&name, row.digest)?
                {
                    imported.push((tag, row.digest));
                }
            }
            if last.is_none() || imported.len() >= ENTRIES_MAX {
                return Ok(imported);
            }
        }
    }

    fn handle_tag(&self, removed: RemovedTag) -> Step<'_, Option<bool>> {
        Box::pin(async move {
            let result = self.retry(&|| Box::pin(self.prune(&removed))).await;
            self.park(removed.target.as_str(), removed.tag.as_str(), result)
        })
    }

    /// A restore replays deletions that the cluster had accepted, so immutability does not stop it.
    fn is_protected(&self, target: &RepositoryName, tag: &Tag) -> Result<bool, Failure> {
        Ok(!self.job.settings.options.restore && self.view()?.is_tag_protected(target, tag)?)
    }

    /// Returns true if the tag was deleted.
    async fn prune(&self, removed: &RemovedTag) -> Result<bool, Failure> {
        let RemovedTag { source, target, tag, digest } = removed;
        if !self.job.settings.options.prune && !self.job.settings.options.restore {
            let reason = "the source no longer lists this tag; it stays here because the import has no --prune";
            self.tally.lock().report(ProblemKind::Extra, target.as_str(), tag.as_str(), reason);
            return Ok(false);
        }
        // A listing can be stale or truncated, and a HEAD can be wrong, so a GET must confirm each removal.
        let reference = Reference::Tag(tag.clone());
        match self.request(&|| self.source.manifest(source, &reference)).await {
            Err(Failure::Missing(_)) => {}
            other => return other.map(|_| false).map_err(|failure| self.inconclusive(failure)),
        }
        if self.mode == Mode::Plan && self.is_protected(target, tag)? {
            return Err(Failure::Permanent("the source no longer has this tag, but it is immutable here".to_owned()));
        }
        if let Some(reporter) = self.view()?.reporters_of_tag(target, tag)?.into_keys().next() {
            return Err(Failure::Skipped(format!(
                "the source no longer has this tag, but it is deployed at {reporter}"
            )));
        }
        self.announce(format_args!("deletes {target}:{tag}"));
        self.plan_tag(target, tag, None);
        let is_pruned = match self.mode {
            Mode::Verify => return Err(Failure::Permanent("the source no longer has this tag".to_owned())),
            Mode::Plan => true,
            Mode::Copy => {
                let condition = Some(Condition::Matches(vec![*digest]));
                let deleted = self.services.ingester.delete(self.origin(None), target, &reference, condition).await;
                match deleted.map_err(Failure::from) {
                    // A client has pushed or deleted the tag meanwhile.
                    Err(Failure::Transient(_)) => false,
                    other => other?,
                }
            }
        };
        self.tally.lock().counts.pruned += u64::from(is_pruned);
        Ok(is_pruned)
    }
}
