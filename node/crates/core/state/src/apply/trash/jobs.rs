//! Deletes, restores and purges whole repositories in bounded steps.
//!
//! The cursor is part of the state, so any leader can continue a job. Pushes are accepted throughout: a deletion
//! removes only what was pushed before its first step, and a restore never overwrites a tag.

use domain::{Digest, RepositoryName, Revision, Tag};

use super::removal::RemovalPlan;
use super::restore::{RestorePlan, TagAge};
use crate::apply::graph::Graph;
use crate::apply::immutability::Immutability;
use crate::apply::tag_rank::last_push;
use crate::apply::{ApplyContext, ApplyError, into_refusal};
use crate::command::{Evidence, PutManifest};
use crate::level::{OWNERSHIP_LEVEL, Rules};
use crate::outcome::{InvalidCommand, Refusal};
use crate::rows::{BlobEntry, Manifest, TagRow, TrashAction, TrashReport};
use crate::table::Error;
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::space::{self, KeyBuilder, Space};
use crate::table::trash::{self, Index, Item, TrashJob};

/// The work after which a step ends, in tags, manifests and descriptors. Each changes about ten rows.
pub(super) const STEP_COST: usize = 400;
/// The most work for one image, which one command plans.
pub(super) const IMAGE_COST_MAX: usize = 16_384;
/// Finished jobs whose results are kept.
const FINISHED_JOBS_MAX: usize = 100;
/// The order in which a deletion empties a repository. Tags go first, so that none points to an incomplete image.
const DELETION_ORDER: [Space; 3] = [Space::Tags, Space::Manifests, Space::BlobEntries];

/// Computes the result of a whole job from one snapshot. Unlike a step, this reads the entire repository.
pub(crate) fn preview(
    graph: &Graph<'_, impl ReadState>,
    rules: &Rules,
    action: TrashAction,
    since: Option<Revision>,
    wall_ms: u64,
) -> Result<Result<TrashReport, Refusal>, Error> {
    let mut report = TrashReport::default();
    let since = oldest_deletion(graph, action, since)?;
    let checked = match action {
        TrashAction::Delete => {
            let Some(row) = graph.state.repository(graph.repository)? else {
                return Ok(Err(Refusal::UnknownRepository));
            };
            report.tags.add(&first_tags(graph, STEP_COST)?);
            (report.manifests, report.tags.count, report.period_ms) = (row.manifests, row.tags, graph.period_ms()?);
            check_tags_mutable(graph, usize::MAX)
        }
        TrashAction::Restore => {
            let mut plan = RestorePlan::new(rules, usize::MAX);
            scan(graph, since, &mut None, |item| plan.add_item(graph, item).map(|()| 0))?;
            plan.skip_gated_tags(graph, Evidence::NONE, wall_ms)?;
            plan.add_to(&mut report);
            plan.check_quotas(graph)
        }
        TrashAction::Purge => {
            let mut plan = RemovalPlan::for_purge(graph, since, usize::MAX)?;
            scan_for_purge(graph, since, &mut None, |item| plan.add_item(graph, item).map(|()| 0))?;
            plan.add_to(&mut report);
            Ok(())
        }
    };
    Ok(into_refusal(checked)?.map_or(Ok(report), Err))
}

pub(crate) fn oldest_deletion(
    graph: &Graph<'_, impl ReadState>,
    action: TrashAction,
    requested: Option<Revision>,
) -> Result<Revision, Error> {
    let since = match action {
        TrashAction::Restore => requested.or(graph.usage()?.repository_deleted),
        TrashAction::Purge if graph.state.is_level_active(OWNERSHIP_LEVEL)? => requested,
        _ => None,
    };
    Ok(since.unwrap_or_default())
}

fn first_tags(graph: &Graph<'_, impl ReadState>, limit: usize) -> Result<Vec<Tag>, Error> {
    graph.state.keys(&KeyBuilder::new(Space::Tags).repository(graph.repository).build(), None, limit)
}

fn check_tags_mutable(graph: &Graph<'_, impl ReadState>, limit: usize) -> Result<(), ApplyError> {
    let immutability = Immutability::of(graph.state, graph.repository)?;
    if immutability.is_off() {
        return Ok(());
    }
    first_tags(graph, limit)?.iter().try_for_each(|tag| immutability.check_tag_deletion(tag))
}

/// Passes trashed items to `add` until it returns the cost of a full step. Returns true if items may remain.
fn scan(
    graph: &Graph<'_, impl ReadState>,
    since: Revision,
    cursor: &mut Option<Vec<u8>>,
    mut add: impl FnMut(Item) -> Result<usize, Error>,
) -> Result<bool, Error> {
    loop {
        let page = graph.timeline(since, cursor.clone(), STEP_COST)?;
        if page.is_empty() {
            return Ok(false);
        }
        for (deleted, item) in page {
            *cursor = Some(item.timeline_key(graph.repository, deleted));
            if add(item)? >= STEP_COST {
                return Ok(true);
            }
        }
    }
}

/// Like [`scan`], and then passes the manifests that were deleted permanently.
fn scan_for_purge(
    graph: &Graph<'_, impl ReadState>,
    since: Revision,
    cursor: &mut Option<Vec<u8>>,
    mut add: impl FnMut(Item) -> Result<usize, Error>,
) -> Result<bool, Error> {
    let prefix = trash::deleted_prefix(graph.repository);
    let mut last = cursor.clone().filter(|key| key.starts_with(&prefix));
    if last.is_none() && scan(graph, since, cursor, &mut add)? {
        return Ok(true);
    }
    while let Some(digest) = graph.state.keys::<Digest>(&prefix, last, 1)?.pop() {
        last = Some(trash::deleted_key(graph.repository, &digest));
        if add(Item::manifest(&digest))? >= STEP_COST {
            *cursor = last;
            return Ok(true);
        }
    }
    Ok(false)
}

impl ApplyContext<'_> {
    pub(super) fn running_job(&self, repository: &RepositoryName) -> Result<Option<TrashJob>, Error> {
        self.state.row(&trash::job_key(repository))
    }

    /// Performs the first step, and stores a job if more are needed. Repeating a request joins its running job.
    pub(super) fn start_job(
        &mut self,
        action: TrashAction,
        repository: &RepositoryName,
        since: Option<Revision>,
    ) -> Result<TrashReport, ApplyError> {
        let graph = self.graph(repository);
        let since = oldest_deletion(&graph, action, since)?;
        if let Some(job) = self.running_job(repository)? {
            // A running restore or purge does not reach what was deleted after its start.
            let is_outdated = action != TrashAction::Delete && !graph.timeline(job.start.revision, None, 1)?.is_empty();
            let is_same = (job.action, job.since) == (action, since) && !is_outdated && !job.is_for_image();
            return if is_same { Ok(job.report) } else { Err(InvalidCommand::RepositoryBusy.into()) };
        }
        let (start, mut report) = (self.deletion(repository)?, TrashReport::default());
        if action == TrashAction::Delete {
            self.state.repository(repository)?.ok_or(Refusal::UnknownRepository)?;
            check_tags_mutable(&graph, STEP_COST)?;
            // The removal of a namespace has checked this before it began.
            if self.state.namespace_removal(repository.as_str())?.is_none() {
                self.deployments(repository)?.check_repository()?;
            }
            report.period_ms = start.period_ms;
        } else if graph.timeline(since, None, 1)?.is_empty()
            && !(action == TrashAction::Purge && graph.has_deleted_manifests(since)?)
        {
            return Err(Refusal::UnknownManifest.into());
        }
        let mut job = TrashJob { since, ..TrashJob::new(action, repository, start, report) };
        if self.step(&mut job)? {
            job.report.job = Some(self.index);
            self.state.put(trash::job_key(repository), &job)?;
        }
        Ok(job.report)
    }

    pub(super) fn advance_job(&mut self, repository: &RepositoryName) -> Result<(), Error> {
        let Some(mut job) = self.running_job(repository)? else { return Ok(()) };
        match self.step(&mut job) {
            Ok(true) => return self.state.put(trash::job_key(repository), &job),
            Ok(false) => {}
            Err(ApplyError::Refused(refusal)) => job.failure = Some(refusal),
            Err(ApplyError::Storage(error)) => return Err(error),
        }
        let mut finished =
            self.state.entries_descending(&Index::FinishedJobs.key().build(), None, FINISHED_JOBS_MAX)?;
        if finished.len() == FINISHED_JOBS_MAX {
            finished.pop().map_or(Ok(()), |(oldest, _)| self.state.delete(oldest))?;
        }
        self.state.delete(trash::job_key(repository))?;
        self.state.put(Index::FinishedJobs.key().u64(self.index.0).build(), &TrashJob { is_running: false, ..job })
    }

    /// Returns true if another step is needed.
    fn step(&mut self, job: &mut TrashJob) -> Result<bool, ApplyError> {
        let repository = &job.repository.clone();
        if let Some(image) = self.state.row(&trash::image_job_key(repository))? {
            return Ok(self.advance_image_job(job, image)?);
        }
        let graph = &self.graph(repository);
        match job.action {
            TrashAction::Delete => {
                let has_more = self.delete_page(job)?;
                // A repeated deletion that finds nothing must not hide the first one from a restore.
                let is_empty = job.report.manifests + job.report.tags.count == 0;
                self.change_trash_usage(repository, |usage| {
                    usage.repository_deleted =
                        usage.repository_deleted.filter(|_| is_empty).or(Some(job.start.revision));
                })?;
                Ok(has_more)
            }
            TrashAction::Restore => {
                let mut plan = RestorePlan::new(self.rules, IMAGE_COST_MAX);
                let add = |item| plan.add_item(graph, item).map(|()| plan.cost);
                let has_more = scan(graph, job.since, &mut job.cursor, add)?;
                plan.skip_superseded_tags(graph)?;
                plan.add_signatures(graph, job.since)?;
                // Security control: gate-repository-restore
                plan.skip_gated_tags(graph, &self.proposal.source.evidence, self.proposal.wall_ms)?;
                plan.check_quotas(graph)?;
                self.restore(repository, &plan, TagAge::Keep)?;
                plan.add_to(&mut job.report);
                Ok(has_more)
            }
            TrashAction::Purge => {
                let mut plan = RemovalPlan::for_purge(graph, job.since, IMAGE_COST_MAX)?;
                let add = |item| plan.add_item(graph, item).map(|()| plan.cost);
                let has_more = scan_for_purge(graph, job.since, &mut job.cursor, add)?;
                // Only the first step knows whether the purge is forced.
                if self.index == job.start.revision && self.state.namespace_removal(repository.as_str())?.is_none() {
                    let deployments = self.deployments(repository)?;
                    deployments.check_all(plan.live_tags.keys(), &plan.manifests)?;
                    deployments.check_trash()?;
                }
                self.purge(repository, &plan)?;
                plan.add_to(&mut job.report);
                Ok(has_more)
            }
        }
    }

    fn delete_page(&mut self, job: &mut TrashJob) -> Result<bool, ApplyError> {
        let current = job.cursor.as_ref().and_then(|cursor| cursor.first().copied()).unwrap_or(Space::Tags as u8);
        let mut cost = 0;
        for space in DELETION_ORDER.into_iter().skip_while(|space| *space as u8 != current) {
            if space == Space::BlobEntries && job.has_uploads {
                // Any unreferenced entry may belong to the push. Garbage collection deletes the others.
                break;
            }
            let prefix = KeyBuilder::new(space).repository(&job.repository).build();
            let last = job.cursor.take().filter(|cursor| cursor.starts_with(&prefix));
            for (key, value) in self.state.entries_with_prefix(&prefix, last.as_deref(), STEP_COST)? {
                cost += match space {
                    Space::Tags => self.delete_old_tag(job, &parse_key(&key, prefix.len())?, &decode(&key, &value)?)?,
                    Space::Manifests => {
                        self.delete_old_manifest(job, &parse_key(&key, prefix.len())?, &decode(&key, &value)?)?
                    }
                    _ => self.delete_idle_entry(job, &parse_key(&key, prefix.len())?, &decode(&key, &value)?)?,
                };
                if cost >= STEP_COST {
                    job.cursor = Some(key);
                    return Ok(true);
                }
            }
        }
        self.remove_repository_if_empty(&job.repository)?;
        Ok(false)
    }

    /// Like the next two functions, returns its cost, which is at least 1.
    fn delete_old_tag(&mut self, job: &mut TrashJob, tag: &Tag, row: &TagRow) -> Result<usize, ApplyError> {
        if last_push(self.state, &job.repository, tag, row)? < job.start.revision {
            Immutability::of(self.state, &job.repository)?.check_tag_deletion(tag)?;
            self.discard_tag(&job.repository, tag, row, &job.start)?;
            job.report.tags.add([tag]);
        }
        Ok(1)
    }

    fn delete_old_manifest(&mut self, job: &mut TrashJob, digest: &Digest, row: &Manifest) -> Result<usize, Error> {
        let graph = self.graph(&job.repository);
        // Every remaining tag was pushed during the job, and that push renewed its manifest.
        if graph.last_push(digest, row)? > job.start.revision {
            return Ok(1);
        }
        let cost = graph.node(digest)?.map_or(1, |node| node.cost());
        self.discard_manifest(&job.repository, (digest, row), None, &job.start)?;
        job.report.manifests += 1;
        Ok(cost)
    }

    fn delete_idle_entry(&mut self, job: &TrashJob, digest: &Digest, entry: &BlobEntry) -> Result<usize, Error> {
        if entry.references == 0 {
            self.write_blob_entry(&job.repository, digest, Some(entry), None)?;
        }
        Ok(1)
    }

    /// Keeps a running deletion from removing a new entry before its manifest arrives.
    pub(in crate::apply) fn protect_upload(&mut self, repository: &RepositoryName) -> Result<(), Error> {
        let running = self.running_job(repository)?;
        let Some(job) = running.filter(|job| job.action == TrashAction::Delete) else { return Ok(()) };
        self.state.put(trash::job_key(repository), &TrashJob { has_uploads: true, ..job })
    }

    /// Keeps a running job from removing or hiding the older children of a pushed index.
    pub(in crate::apply) fn protect_children(&mut self, put: &PutManifest) -> Result<(), Error> {
        let repository = &put.repository;
        let takes_children = |job: &TrashJob| job.action == TrashAction::Delete || job.is_for_image();
        let Some(job) = self.running_job(repository)?.filter(takes_children) else { return Ok(()) };
        let children = put.children.iter().filter(|child| child.may_be_manifest);
        let mut pending: std::collections::VecDeque<Digest> = children.map(|child| child.digest).collect();
        let mut cost = 0;
        while let Some(digest) = pending.pop_front() {
            let graph = self.graph(repository);
            let Some(row) = self.state.manifest(repository, &digest)? else { continue };
            if graph.last_push(&digest, &row)? > job.start.revision {
                continue;
            }
            if cost < IMAGE_COST_MAX
                && let Some(node) = graph.node(&digest)?
            {
                cost += node.cost();
                pending.extend(node.body.manifests());
            }
            self.renew(space::manifest_renewal(repository, &digest))?;
        }
        Ok(())
    }
}
