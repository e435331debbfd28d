//! Soft delete: under a trash period, deleted tags and manifests move to trash rows, which no pull can read.
//!
//! Invariants:
//! - A manifest, or a tag with a given target, is never both live and trashed.
//! - The blobs of a trashed manifest have a *trash blob entry*. It counts like an entry for garbage collection,
//!   placement and decommissioning, but not for pulls or mounts. For quotas, see [`super::team_trash`].

mod entries;
mod image_jobs;
pub(crate) mod jobs;
pub(crate) mod permanent;
mod removal;
pub(crate) mod restore;
pub(crate) mod selection;
mod undo;

use std::collections::BTreeMap;

use domain::{Digest, Reference, RepositoryName, Revision, Tag};

use self::jobs::{IMAGE_COST_MAX, STEP_COST};
use self::removal::RemovalPlan;
use self::restore::{RestorePlan, TagAge};
use self::selection::Selection;
use super::deployments::Deployments;
use super::graph::RELATED_MAX;
use super::immutability::Immutability;
use super::{ApplyContext, ApplyError, ApplyResult, check_limit, require};
use crate::command::TrashChange;
use crate::level::{IN_USE_LEVEL, SAFE_DEFAULTS_LEVEL};
use crate::outcome::{InvalidCommand, LimitKind, Outcome, Refusal};
use crate::rows::{Actions, TagFilter, TrashAction, TrashReport};
use crate::table::Error;
use crate::table::blocks::is_evidence;
use crate::table::read::ReadState;
use crate::table::space::{self, Space};
use crate::table::trash::{ImageJob, Index, Item, job_key};

/// The longest trash period: 365 days.
const PERIOD_MS_MAX: u64 = 365 * 86_400_000;
/// Tags in one `DeleteTags`.
const TAGS_MAX: usize = 100;

type ReportResult = Result<TrashReport, ApplyError>;

/// Why an image does not expire in the trash (format level 21 and later).
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum KeepReason {
    Blocked,
    Deployed,
}

pub(crate) fn keep_reason(
    state: &impl ReadState,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<KeepReason>, Error> {
    if is_evidence(state, repository, digest)? {
        return Ok(Some(KeepReason::Blocked));
    }
    let is_deployed = !Deployments::of(state, repository)?.of_manifest(digest)?.is_empty();
    Ok(is_deployed.then_some(KeepReason::Deployed))
}

/// The oldest expired items with this period. Ends at a repository with a job, which may be restoring them.
pub(crate) fn expired_items(
    state: &impl ReadState,
    period_ms: u64,
    limit: usize,
) -> Result<Vec<(RepositoryName, Item)>, Error> {
    let now_ms = state.meta()?.map_or(0, |meta| meta.cluster_time_ms);
    let (cutoff, mut items) = (state.revision_older_than(now_ms, period_ms)?, Vec::new());
    let prefix = Index::Expiry.key().u64(period_ms).build();
    for (deleted, repository, item) in state.keys::<(Revision, RepositoryName, Item)>(&prefix, None, limit)? {
        if deleted > cutoff || state.contains_key(&job_key(&repository))? {
            break;
        }
        items.push((repository, item));
    }
    Ok(items)
}

pub(super) fn check_trash_period(period_ms: u64) -> Result<(), ApplyError> {
    require(period_ms <= PERIOD_MS_MAX, InvalidCommand::Lifetime { at_most_ms: PERIOD_MS_MAX })
}

impl ApplyContext<'_> {
    pub(super) fn change_trash(&mut self, change: &TrashChange) -> ApplyResult {
        let report = match change {
            TrashChange::DeleteTags { repository, tags } => self.delete_tags(repository, tags)?,
            TrashChange::Image { action, repository, reference, since } => match action {
                TrashAction::Delete if !self.has_image_job(repository)? => self.delete_image(repository, reference)?,
                TrashAction::Delete => return Err(InvalidCommand::RepositoryBusy.into()),
                _ if self.running_job(repository)?.is_some() => return Err(InvalidCommand::RepositoryBusy.into()),
                TrashAction::Restore => self.restore_image(repository, reference, since.unwrap_or_default())?,
                TrashAction::Purge => self.purge_image(repository, reference, since.unwrap_or_default())?,
            },
            TrashChange::Repository { action, repository, since } => self.start_job(*action, repository, *since)?,
            TrashChange::Advance(repository) => return Ok(self.advance_job(repository).map(|()| Outcome::Done)?),
            TrashChange::Clear(repository) => return self.clear_repository(repository),
            TrashChange::Expire { period_ms } => return self.expire_trash(*period_ms),
        };
        Ok(Outcome::Trash(Box::new(report)))
    }

    /// Checks a client's permission on the repository. The tags of an image are checked once they are known.
    pub(super) fn authorize_trash(&self, client: &str, change: &TrashChange) -> Result<(), ApplyError> {
        let (action, repository, needs_all_tags) = match change {
            TrashChange::DeleteTags { repository, tags } => {
                return self.check_permission(client, repository, Actions::DELETE, tags);
            }
            TrashChange::Image { action, repository, .. } => (action, repository, false),
            TrashChange::Repository { action, repository, .. } => (action, repository, true),
            TrashChange::Advance(_) | TrashChange::Clear(_) | TrashChange::Expire { .. } => {
                return Err(Refusal::Denied.into());
            }
        };
        let permissions = self.permissions(client, repository)?;
        let covers = |filter: &TagFilter| !needs_all_tags || *filter == TagFilter::default();
        let is_allowed = match action {
            TrashAction::Delete => permissions.actions.delete && covers(&permissions.delete_tags),
            TrashAction::Restore => permissions.actions.push && covers(&permissions.push_tags),
            // The trash would not protect against a leaked credential that could also empty it.
            TrashAction::Purge => permissions.actions.admin,
        };
        if is_allowed { Ok(()) } else { Err(Refusal::Denied.into()) }
    }

    /// The client whose grants limit this command, if there is one.
    fn restricted_client(&self) -> Result<Option<&str>, Error> {
        let is_login_required = self.state.contains_key(&space::root(Space::LoginRequired))?;
        Ok(self.client().filter(|_| is_login_required))
    }

    fn authorize_tags<'a>(
        &self,
        repository: &RepositoryName,
        needed: Actions,
        tags: impl Iterator<Item = &'a Tag>,
    ) -> Result<(), ApplyError> {
        let Some(client) = self.restricted_client()? else { return Ok(()) };
        self.check_permission(client, repository, needed, &tags.cloned().collect::<Vec<_>>())
    }

    fn delete_tags(&mut self, repository: &RepositoryName, tags: &[Tag]) -> ReportResult {
        check_limit(LimitKind::Tags, tags.len(), TAGS_MAX)?;
        self.state.repository(repository)?.ok_or(Refusal::UnknownRepository)?;
        let immutability = Immutability::of(self.state, repository)?;
        let mut rows = BTreeMap::new();
        for tag in tags {
            rows.insert(tag, self.state.tag(repository, tag)?.ok_or(Refusal::UnknownManifest)?);
            immutability.check_tag_deletion(tag)?;
        }
        self.deployments(repository)?.check_all(tags, [])?;
        let deletion = self.deletion(repository)?;
        rows.iter().try_for_each(|(tag, row)| self.discard_tag(repository, tag, row, &deletion))?;
        let mut report = TrashReport { period_ms: deletion.period_ms, ..TrashReport::default() };
        report.tags.add(rows.into_keys());
        Ok(report)
    }

    fn live_target(&self, repository: &RepositoryName, reference: &Reference) -> Result<Digest, ApplyError> {
        match reference {
            Reference::Tag(tag) => Ok(self.state.tag(repository, tag)?.ok_or(Refusal::UnknownManifest)?.digest),
            Reference::Digest(digest) => Ok(*digest),
        }
    }

    fn delete_image(&mut self, repository: &RepositoryName, reference: &Reference) -> ReportResult {
        self.state.repository(repository)?.ok_or(Refusal::UnknownRepository)?;
        let (digest, graph) = (self.live_target(repository, reference)?, self.graph(repository));
        let row = self.state.manifest(repository, &digest)?.ok_or(Refusal::UnknownManifest)?;
        for parent in graph.live_parents(&digest, RELATED_MAX)? {
            if self.meta.format_level < IN_USE_LEVEL || !graph.is_referrers_list(&parent)? {
                return Err(Refusal::Referenced.into());
            }
        }
        // A client that is restricted to certain tags must not remove the signatures of other images.
        if let Some(client) = self.restricted_client()?
            && row.subject.is_some()
            && self.permissions(client, repository)?.delete_tags != TagFilter::default()
        {
            return Err(Refusal::Denied.into());
        }
        let mut plan = RemovalPlan::for_deletion(&graph, IMAGE_COST_MAX)?;
        plan.add_image(&graph, digest, self.index)?;
        check_limit(LimitKind::Children, plan.cost, IMAGE_COST_MAX)?;
        self.authorize_tags(repository, Actions::DELETE, plan.live_tags.keys())?;
        let immutability = Immutability::of(self.state, repository)?;
        plan.live_tags.keys().try_for_each(|tag| immutability.check_tag_deletion(tag))?;
        immutability.check_signature(&row)?;
        self.deployments(repository)?.check_all(plan.live_tags.keys(), &plan.manifests)?;
        let deletion = self.deletion(repository)?;
        let mut report = TrashReport { digest: Some(digest), period_ms: deletion.period_ms, ..TrashReport::default() };
        plan.add_to(&mut report);
        let manifests = plan.manifests.clone();
        let needs_job = self.needs_job(repository, plan.cost, report.manifests)?;
        let parts = if needs_job { plan.take_parts(&digest) } else { Vec::new() };
        self.discard(repository, &plan, &deletion)?;
        self.record_deleted_parts(repository, &digest, &manifests)?;
        self.start_image_job(TrashAction::Delete, repository, ImageJob { parts, ..ImageJob::default() }, &mut report)?;
        Ok(report)
    }

    /// The manifest and the trashed tags that a reference selects. A trashed tag takes precedence over a live one.
    fn trashed_target(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        since: Revision,
    ) -> Result<(Digest, Vec<Tag>), ApplyError> {
        let graph = self.graph(repository);
        Ok(match reference {
            Reference::Digest(digest) if graph.is_deleted_before(&Item::manifest(digest), since)? => {
                return Err(Refusal::UnknownManifest.into());
            }
            Reference::Digest(digest) => {
                let mut tags = Vec::new();
                for tag in graph.trashed_tags(digest)? {
                    if !graph.is_deleted_before(&Item::tag(digest, &tag), since)? {
                        tags.push(tag);
                    }
                }
                (*digest, tags)
            }
            Reference::Tag(tag) => match graph.trashed_target(tag)? {
                Some(digest) if !graph.is_deleted_before(&Item::tag(&digest, tag), since)? => {
                    (digest, vec![tag.clone()])
                }
                _ => (self.live_target(repository, reference)?, Vec::new()),
            },
        })
    }

    fn restore_image(&mut self, repository: &RepositoryName, reference: &Reference, since: Revision) -> ReportResult {
        let ((digest, tags), graph) = (self.trashed_target(repository, reference, since)?, self.graph(repository));
        let mut plan = RestorePlan::new(self.rules, IMAGE_COST_MAX);
        let named = match reference {
            Reference::Tag(tag) => Item::tag(&digest, tag),
            Reference::Digest(_) => Item::manifest(&digest),
        };
        plan.selection = Selection::new(&graph, &named, since)?;
        let mut hold_ms = None;
        for item in tags.iter().map(|tag| Item::tag(&digest, tag)).chain([Item::manifest(&digest)]) {
            if !plan.selection.includes_tag(&graph, &item)? {
                continue;
            }
            if graph.undo(&item)?.is_some_and(|undo| undo.is_automatic) {
                hold_ms = hold_ms.max(graph.entry(&item)?.map(|entry| entry.deletion.period_ms));
            }
            item.tag.map_or(Ok(()), |tag| plan.add_tag(&graph, tag, digest))?;
        }
        plan.add_image(&graph, digest)?;
        // Security control: gate-image-restore
        let denial = plan.skip_gated_tags(&graph, &self.proposal.source.evidence, self.proposal.wall_ms)?;
        if let Some(denial) = denial.filter(|_| plan.is_empty()) {
            return Err(Refusal::from(denial).into());
        }
        let mut report = image_report(digest, plan.cost, |report| plan.add_to(report))?;
        self.authorize_tags(repository, Actions::PUSH, plan.tags.keys())?;
        plan.check_quotas(&graph)?;
        let needs_job = self.needs_job(repository, plan.cost, report.manifests)?;
        let parts = if needs_job { plan.take_parts(&digest) } else { Vec::new() };
        if parts.is_empty() {
            self.restore(repository, &plan, TagAge::Reset)?;
        }
        self.hold_all(repository, plan.covered(), hold_ms)?;
        let tags = Vec::from_iter(plan.tags);
        let job = ImageJob { parts, manifests: plan.manifests, tags, hold_ms, ..ImageJob::default() };
        self.start_image_job(TrashAction::Restore, repository, job, &mut report)?;
        Ok(report)
    }

    fn purge_image(&mut self, repository: &RepositoryName, reference: &Reference, since: Revision) -> ReportResult {
        let graph = self.graph(repository);
        let deleted = match reference {
            Reference::Tag(tag) => graph.deleted_target(tag, since)?,
            Reference::Digest(_) => None,
        };
        let (digest, tags) = match deleted {
            Some(digest) => (digest, Vec::new()),
            None => self.trashed_target(repository, reference, since)?,
        };
        let mut plan = RemovalPlan::for_purge(&graph, since, IMAGE_COST_MAX)?;
        plan.add_item(&graph, Item::manifest(&digest))?;
        tags.iter().try_for_each(|tag| plan.add_item(&graph, Item::tag(&digest, tag)))?;
        let mut report = image_report(digest, plan.cost, |report| plan.add_to(report))?;
        let deployments = self.deployments(repository)?;
        deployments.check_all(plan.live_tags.keys(), &plan.manifests)?;
        tags.into_iter().try_for_each(|tag| deployments.check_trashed(&Reference::Tag(tag)))?;
        let needs_job = self.needs_job(repository, plan.cost, report.manifests)?;
        let parts = if needs_job { plan.take_parts(&digest) } else { Vec::new() };
        self.purge(repository, &plan)?;
        self.start_image_job(TrashAction::Purge, repository, ImageJob { parts, ..ImageJob::default() }, &mut report)?;
        Ok(report)
    }

    /// Garbage collection deletes the blobs of expired manifests after its usual grace period.
    fn expire_trash(&mut self, period_ms: u64) -> ApplyResult {
        let changes_before = self.state.changes();
        for (repository, item) in expired_items(self.state, period_ms, STEP_COST)? {
            if self.state.changes() - changes_before >= self.rules.command_rows_max as u64 {
                break;
            }
            if self.meta.format_level >= SAFE_DEFAULTS_LEVEL
                && keep_reason(&*self.state, &repository, &item.digest)?.is_some()
            {
                self.postpone_expiry(&repository, &item)?;
                continue;
            }
            match item.tag {
                Some(_) => self.remove_entry(&repository, &item)?,
                None => self.forget_manifest(&repository, &item.digest)?,
            };
        }
        Ok(Outcome::Done)
    }
}

/// Refuses a plan that is too large or found nothing in the trash.
fn image_report(digest: Digest, cost: usize, fill: impl FnOnce(&mut TrashReport)) -> ReportResult {
    check_limit(LimitKind::Children, cost, IMAGE_COST_MAX)?;
    let mut report = TrashReport::default();
    fill(&mut report);
    require(report != TrashReport::default(), Refusal::UnknownManifest)?;
    Ok(TrashReport { digest: Some(digest), ..report })
}
