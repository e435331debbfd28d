//! Predicts the effect of commands, and what retention and eviction would then delete.
//!
//! The real commands run on a private copy of the rows, so a preview has no rules of its own that could differ.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, MemberId, RepositoryName, RequestId, Revision, Tag};

use super::retention::{RetentionScan, scan_retention};
use super::{Error, View};
use crate::access::covers;
use crate::apply::apply;
use crate::apply::graph::Graph;
use crate::command::{Command, Eviction, EvictionRule, Proposal, ProposalSource, RemoteChange, TrashChange};
use crate::outcome::{Outcome, Refusal};
use crate::rows::{EvictionLimits, RemovedItem};
use crate::table::Batch;
use crate::table::read::{ReadState, parse_key};
use crate::table::retention::{AgeRow, RemovalRow};
use crate::table::space::{self, Space};
use crate::table::trash::{Item, job_key, repositories_with_image_job};

/// Longer than any useful retention period: 100 years.
const LONG_TIME_MS: u64 = 36_500 * 86_400_000;
/// Periods that can follow each other: a tag, its manifest, the signature's tag, and the signature.
const PERIODS_MAX: usize = 4;
/// Candidates that are read from one repository per scan.
const CANDIDATES_MAX: usize = 10_000;
/// Tags, and manifests, that a forecast with a deadline examines in one repository.
const ROWS_MAX: usize = 100_000;
/// Bounds the memory of the private copy.
const CHANGES_MAX: u64 = 500_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletionCause {
    /// No retention rule keeps the tag, or it has expired, which also deletes its image.
    Retention,
    /// Nothing references the manifest.
    Untagged,
    Size,
    /// The age limit of a cache.
    Unused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletionOutcome {
    Trash,
    Permanent,
    /// The next pull fetches it from the upstream again.
    Refetched,
}

/// A tag, or without `tag` a manifest, that a rule would delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForecastItem {
    pub repository: RepositoryName,
    pub tag: Option<Tag>,
    pub digest: Digest,
    pub cause: DeletionCause,
    pub outcome: DeletionOutcome,
    /// True if the next run deletes it. Otherwise it goes once its age is reached, unless it is pushed or pulled.
    pub is_due: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletionForecast {
    /// In order of deletion.
    pub items: Vec<ForecastItem>,
    /// False if the forecast stopped at a limit.
    pub is_complete: bool,
    /// True if it did not stop before it had found everything that the next run deletes.
    pub has_all_due: bool,
}

/// The state as it would be after some commands.
pub struct Trial {
    pub after: View,
    /// False if a job of the trash stopped at a limit.
    pub is_complete: bool,
}

impl View {
    /// Returns the state as it would be after the commands, or the first refusal. Changes nothing.
    pub fn after(&self, commands: &[Command]) -> Result<Result<View, Refusal>, Error> {
        self.after_at(0, commands)
    }

    /// Like [`View::after`], for commands that push images. Eviction orders those by the Unix time `wall_ms`.
    pub fn after_at(&self, wall_ms: u64, commands: &[Command]) -> Result<Result<View, Refusal>, Error> {
        Ok(self.try_commands(wall_ms, commands, &|| true)?.map(|trial| trial.after))
    }

    /// Like [`View::after_at`]. A job of the trash stops early when `should_continue` returns false.
    pub fn try_commands(
        &self,
        wall_ms: u64,
        commands: &[Command],
        should_continue: &dyn Fn() -> bool,
    ) -> Result<Result<Trial, Refusal>, Error> {
        let mut scratch = Scratch { wall_ms, ..Scratch::new(self)? };
        let mut is_complete = scratch.finish_image_jobs(should_continue)?;
        for command in commands {
            if let Outcome::Refused(refusal) = scratch.run(command.clone())? {
                return Ok(Err(refusal));
            }
            if let Command::Trash(TrashChange::Repository { repository, .. }) = command {
                is_complete &= scratch.finish_job(repository, should_continue)?;
            } else if let Command::Trash(TrashChange::Image { .. }) = command {
                is_complete &= scratch.finish_image_jobs(should_continue)?;
            }
        }
        Ok(Ok(Trial { after: scratch.into_view(self), is_complete }))
    }

    /// Lists up to `limit` tags and manifests that retention and eviction would delete under a prefix, and in other
    /// repositories that share a size limit with it. Reads all of that content, so use `spawn_blocking`.
    ///
    /// The forecast ends as incomplete when `should_continue` returns false, which it must then keep doing.
    pub fn forecast_deletions(
        &self,
        prefix: &str,
        limit: usize,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<DeletionForecast, Error> {
        // Rules wait for the job of an image.
        if !repositories_with_image_job(&self.rows)?.is_empty() {
            return match self.try_commands(0, &[], should_continue)? {
                Ok(Trial { after, is_complete: true }) => after.forecast_deletions(prefix, limit, should_continue),
                _ => Ok(DeletionForecast::default()),
            };
        }
        let rules = self.related_eviction_rules(prefix)?;
        let widest = rules.iter().map(|rule| rule.prefix.as_str()).chain([prefix]).min_by_key(|prefix| prefix.len());
        let names = self.repositories_at(widest.unwrap_or(prefix))?;
        if names.is_empty() {
            return Ok(DeletionForecast { items: Vec::new(), is_complete: true, has_all_due: true });
        }
        let repositories = expiring_repositories(self, prefix, names)?;
        let mut forecaster =
            Forecaster { rows_max: ROWS_MAX, should_continue, ..Forecaster::over(self, repositories, rules, limit) };
        forecaster.run_rules()?;
        let has_all_due = forecaster.is_complete();
        forecaster.is_due = false;
        for _ in 0..PERIODS_MAX {
            let changes_before = forecaster.changes;
            forecaster.pass_time()?;
            forecaster.run_rules()?;
            if forecaster.changes == changes_before {
                break;
            }
        }
        let is_complete = forecaster.is_complete();
        forecaster.items.truncate(limit);
        Ok(DeletionForecast { items: forecaster.items, is_complete, has_all_due })
    }

    /// The bytes that each item frees, as a quota counts them. A shared layer goes with the last of its manifests.
    pub fn freed_bytes(&self, items: &[ForecastItem]) -> Result<Vec<u64>, Error> {
        let mut removed_references = BTreeMap::<_, u64>::new();
        let mut sizes = vec![0; items.len()];
        for (item, size) in items.iter().zip(&mut sizes).filter(|(item, _)| item.tag.is_none()) {
            let repository = &item.repository;
            *size = self.manifest(repository, &item.digest)?.map_or(0, |row| row.size);
            for child in self.children(repository, &item.digest)?.into_iter().filter(|child| child.blob) {
                let removed = removed_references.entry((repository, child.digest)).or_default();
                *removed += 1;
                if self
                    .blob_entry(repository, &child.digest)?
                    .is_some_and(|entry| entry.present && entry.references == *removed)
                {
                    *size += self.blob(&child.digest)?.map_or(0, |blob| blob.size);
                }
            }
        }
        Ok(sizes)
    }
}

/// Forecasts the next run one repository at a time, for a listing of any length.
pub struct NextRun<'a> {
    view: &'a View,
    /// The deletions under eviction rules, which span repositories.
    shared: BTreeMap<RepositoryName, Vec<ForecastItem>>,
}

impl<'a> NextRun<'a> {
    pub fn new(view: &'a View, prefix: &str) -> Result<Self, Error> {
        let mut rules = view.related_eviction_rules(prefix)?;
        rules.retain(|rule| rule.limits != EvictionLimits::default());
        let mut names = BTreeSet::new();
        for rule in &rules {
            names.extend(view.repositories_at(&rule.prefix)?);
        }
        let mut forecaster = Forecaster::over(view, expiring_repositories(view, prefix, names)?, rules, usize::MAX);
        forecaster.run_rules()?;
        if forecaster.is_full() {
            forecaster.list_planned_evictions()?;
        }
        let mut shared = BTreeMap::<_, Vec<_>>::new();
        for item in forecaster.items {
            shared.entry(item.repository.clone()).or_default().push(item);
        }
        Ok(NextRun { view, shared })
    }

    /// Returns up to `limit` deletions, and the number of untagged manifests whose period has yet to start.
    pub fn of_repository(
        &mut self,
        repository: &RepositoryName,
        limit: usize,
    ) -> Result<(Vec<ForecastItem>, u64), Error> {
        let mut items = self.shared.remove(repository).unwrap_or_default();
        if items.is_empty() {
            let mut forecaster = Forecaster::over(self.view, vec![repository.clone()], Vec::new(), limit);
            forecaster.run_rules()?;
            items = forecaster.items;
        }
        items.truncate(limit);
        let deleted: BTreeSet<Digest> = items.iter().map(|item| item.digest).collect();
        let untagged = scan_retention(|| Ok(self.view.clone()), repository, limit)?.untagged;
        let unmarked = untagged.iter().filter(|manifest| !manifest.is_expired && !deleted.contains(&manifest.digest));
        Ok((items, unmarked.count() as u64))
    }
}

/// Applies commands to a batch that is never committed.
struct Scratch {
    batch: Batch,
    revision: Revision,
    wall_ms: u64,
}

impl Scratch {
    fn new(view: &View) -> Result<Self, Error> {
        Ok(Scratch { batch: Batch::dry_run(view.rows.clone())?, revision: view.revision, wall_ms: 0 })
    }

    fn run(&mut self, command: Command) -> Result<Outcome, Error> {
        let proposal = Proposal {
            request: RequestId((u128::MAX - u128::from(self.revision.0)).to_be_bytes()),
            as_of: self.revision,
            wall_ms: self.wall_ms,
            actor: "preview".to_owned(),
            member: MemberId(0),
            source: ProposalSource::default(),
            command,
        };
        self.revision = Revision(self.revision.0 + 1);
        Ok(apply(&mut self.batch, self.revision.0, &proposal)?.outcome)
    }

    /// Returns false if it stops before the job has ended.
    fn finish_job(&mut self, repository: &RepositoryName, should_continue: &dyn Fn() -> bool) -> Result<bool, Error> {
        while self.batch.contains_key(&job_key(repository))? {
            if self.batch.changes() >= CHANGES_MAX || !should_continue() {
                return Ok(false);
            }
            self.run(Command::Trash(TrashChange::Advance(repository.clone())))?;
        }
        Ok(true)
    }

    fn finish_image_jobs(&mut self, should_continue: &dyn Fn() -> bool) -> Result<bool, Error> {
        for repository in repositories_with_image_job(&self.batch)? {
            if !self.finish_job(&repository, should_continue)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn into_view(self, base: &View) -> View {
        View::new(self.batch.into_snapshot(), self.revision, base.freshness)
    }
}

/// Selects the repositories that have retention or expiry rules, and are under `prefix` or have a size limit.
fn expiring_repositories(
    view: &View,
    prefix: &str,
    names: impl IntoIterator<Item = RepositoryName>,
) -> Result<Vec<RepositoryName>, Error> {
    let mut repositories = Vec::new();
    for repository in names {
        let rules = view.deletion_rules(repository.as_str())?;
        let is_affected = covers(prefix, repository.as_str()) || !rules.size_limits.is_empty();
        if is_affected && rules.scan_prefix().is_some() {
            repositories.push(repository);
        }
    }
    Ok(repositories)
}

struct Forecaster<'a> {
    view: View,
    /// The repositories in which tags or manifests can expire.
    repositories: Vec<RepositoryName>,
    rules: Vec<EvictionRule>,
    items: Vec<ForecastItem>,
    limit: usize,
    changes: u64,
    is_due: bool,
    rows_max: usize,
    /// A repository had more than `rows_max` tags or manifests.
    is_partial: bool,
    should_continue: &'a dyn Fn() -> bool,
}

impl Forecaster<'_> {
    fn over(view: &View, repositories: Vec<RepositoryName>, rules: Vec<EvictionRule>, limit: usize) -> Self {
        Forecaster {
            view: view.clone(),
            repositories,
            rules,
            items: Vec::new(),
            limit,
            changes: 0,
            is_due: true,
            rows_max: usize::MAX,
            is_partial: false,
            should_continue: &|| true,
        }
    }

    fn is_full(&self) -> bool {
        self.items.len() > self.limit || self.changes > CHANGES_MAX || !(self.should_continue)()
    }

    fn is_complete(&self) -> bool {
        !self.is_full() && !self.is_partial
    }

    /// Runs retention and then eviction, as the leader does, until neither deletes anything.
    fn run_rules(&mut self) -> Result<(), Error> {
        let mut pending = self.repositories.clone();
        while !self.is_full() {
            let deleted = self.items.len();
            pending = self.expire(pending)?;
            if self.items.len() == deleted {
                self.evict()?;
                pending.clone_from(&self.repositories);
            }
            if self.items.len() == deleted {
                break;
            }
        }
        Ok(())
    }

    /// Returns the repositories that had candidates. Another scan would find nothing in the others.
    fn expire(&mut self, repositories: Vec<RepositoryName>) -> Result<Vec<RepositoryName>, Error> {
        let mut scratch = Scratch::new(&self.view)?;
        let mut changed = Vec::new();
        for repository in repositories {
            if self.is_full() {
                break;
            }
            let rows = self.view.repository(&repository)?.map_or(0, |row| row.tags.max(row.manifests));
            self.is_partial |= rows > self.rows_max as u64;
            let read = || Ok(self.view.clone());
            let mut scan = RetentionScan::start(read, &repository, self.rows_max)?;
            let requests = scan.advance(read, self.rows_max, CANDIDATES_MAX)?.requests(&repository);
            changed.extend((!requests.is_empty()).then_some(repository));
            for request in requests {
                let cause = if request.tags.is_empty() { DeletionCause::Untagged } else { DeletionCause::Retention };
                self.execute(&mut scratch, Command::Expire(request), cause)?;
            }
        }
        self.view = scratch.into_view(&self.view);
        Ok(changed)
    }

    fn evict(&mut self) -> Result<(), Error> {
        for rule in self.rules.clone() {
            let evictions = self.view.plan_for_size(&rule, rule.limits.size_bytes, self.should_continue)?;
            if evictions.is_empty() {
                continue;
            }
            let is_by_age = rule.limits.unused_ms.is_some()
                && self.view.cache_usage(&rule.prefix)?.bytes <= rule.limits.size_bytes.unwrap_or(u64::MAX);
            let cause = if is_by_age { DeletionCause::Unused } else { DeletionCause::Size };
            let mut scratch = Scratch::new(&self.view)?;
            for batch in evictions.iter().flat_map(Eviction::batches) {
                self.execute(&mut scratch, Command::Remote(RemoteChange::Evict(Box::new(batch))), cause)?;
            }
            self.view = scratch.into_view(&self.view);
        }
        Ok(())
    }

    /// Adds the evictions that no longer fit into the private copy, without running them.
    fn list_planned_evictions(&mut self) -> Result<(), Error> {
        for rule in &self.rules {
            for Eviction { repository, manifests, .. } in self.view.plan_eviction(rule)? {
                let has_trash = Graph { state: &self.view.rows, repository: &repository }.period_ms()? > 0
                    && !self.view.has_default_trash(repository.as_str())?;
                let outcome = outcome(&self.view.rows, &repository, has_trash)?;
                for digest in manifests {
                    for tag in self.view.rows.tags_of(&repository, &digest)?.into_iter().map(Some).chain([None]) {
                        let repository = repository.clone();
                        self.items.push(ForecastItem {
                            repository,
                            tag,
                            digest,
                            cause: DeletionCause::Size,
                            outcome,
                            is_due: true,
                        });
                    }
                }
            }
        }
        Ok(())
    }

    /// Runs a command, and reads what it deleted from the removal log.
    fn execute(&mut self, scratch: &mut Scratch, command: Command, cause: DeletionCause) -> Result<(), Error> {
        if self.is_full() {
            return Ok(());
        }
        let changes_before = scratch.batch.changes();
        scratch.run(command)?;
        self.changes += scratch.batch.changes() - changes_before;
        let row: Option<RemovalRow> = scratch.batch.row(&space::removal(scratch.revision))?;
        for removed in row.into_iter().flat_map(|row| row.removed) {
            let (repository, item) = match removed {
                RemovedItem::Tag(repository, tag, digest) => (repository, Item::tag(&digest, &tag)),
                RemovedItem::Manifest(repository, digest) => (repository, Item::manifest(&digest)),
                RemovedItem::BlobEntry(..) | RemovedItem::Blob(..) => continue,
            };
            let is_trashed = scratch.batch.contains_key(&item.key(&repository))?;
            let outcome = outcome(&scratch.batch, &repository, is_trashed)?;
            let Item { digest, tag } = item;
            self.items.push(ForecastItem { repository, tag, digest, cause, outcome, is_due: self.is_due });
        }
        Ok(())
    }

    /// Makes everything that exists older than every rule. Ticks could advance only two minutes each.
    fn pass_time(&mut self) -> Result<(), Error> {
        let Some(mut meta) = self.view.meta()? else { return Ok(()) };
        let mut scratch = Scratch::new(&self.view)?;
        let newest = scratch.batch.entries_descending(&space::root(Space::Ages), None, 1)?.pop();
        let number = newest.map(|(key, _)| parse_key::<u64>(&key, 1)).transpose()?.unwrap_or(0);
        let sample = AgeRow { index: scratch.revision, time_ms: meta.cluster_time_ms + LONG_TIME_MS };
        scratch.batch.put(space::age(number + 1), &sample)?;
        meta.cluster_time_ms = sample.time_ms + LONG_TIME_MS;
        scratch.batch.put(space::root(Space::Meta), &meta)?;
        // The sites will report meanwhile.
        scratch.batch.delete_prefix(&space::root(Space::SiteUseTimes), usize::MAX)?;
        self.view = scratch.into_view(&self.view);
        Ok(())
    }
}

fn outcome(state: &impl ReadState, repository: &RepositoryName, is_trashed: bool) -> Result<DeletionOutcome, Error> {
    Ok(if is_trashed {
        DeletionOutcome::Trash
    } else if state.active_cache_of(repository.as_str())?.is_some() {
        DeletionOutcome::Refetched
    } else {
        DeletionOutcome::Permanent
    })
}
