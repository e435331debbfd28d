//! Deletes, restores and purges a large image in bounded steps, so that other writes do not wait for all of its parts
//! (format level 21 and later).
//!
//! The first command plans the change and makes every check that can refuse it. One command then decides what clients
//! see: the first deletes the image's own manifest and its tags, and the last restores them. The parts move in between,
//! and clients cannot read them meanwhile. Other changes of whole images in the repository are refused until the job
//! ends, and rules delete nothing there, because both could take a manifest that the plan relies on.

use std::collections::BTreeSet;

use domain::{Digest, RepositoryName};

use super::jobs::STEP_COST;
use super::removal::RemovalPlan;
use super::restore::{RestorePlan, TagAge};
use crate::apply::ApplyContext;
use crate::apply::graph::Graph;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::rows::{TrashAction, TrashReport};
use crate::table::Error;
use crate::table::read::ReadState;
use crate::table::trash::{ImageJob, TrashJob, image_job_key, job_key};

/// An image needs a job if it exceeds both limits. They are part of the format level.
const COMMAND_COST_MAX: usize = 1_000;
const COMMAND_MANIFESTS_MAX: u64 = 8;

/// Takes the parts of one step from the end of the list, and returns those that still need it, in the list's order.
fn take_step(graph: &Graph<'_, impl ReadState>, job: &mut ImageJob, action: TrashAction) -> Result<Vec<Digest>, Error> {
    let mut parts = Vec::new();
    let mut cost = 0;
    for digest in job.parts.iter().take(job.remaining as usize).rev() {
        if cost >= STEP_COST {
            break;
        }
        job.remaining -= 1;
        cost += match graph.node(digest)? {
            Some(node) => node.cost(),
            None => 1 + graph.deleted_manifest(digest)?.map_or(0, |row| row.blobs.len()),
        };
        let is_due = if action == TrashAction::Restore {
            graph.is_trashed(digest)?
        } else {
            !graph.is_pushed_since(digest, job.started)? && graph.state.tags_of(graph.repository, digest)?.is_empty()
        };
        parts.extend(is_due.then_some(*digest));
    }
    parts.reverse();
    Ok(parts)
}

impl ApplyContext<'_> {
    pub(in crate::apply) fn has_image_job(&self, repository: &RepositoryName) -> Result<bool, Error> {
        self.state.contains_key(&image_job_key(repository))
    }

    /// A repository has one job at a time, so a deletion beside the job of a whole repository takes one command.
    pub(super) fn needs_job(&self, repository: &RepositoryName, cost: usize, manifests: u64) -> Result<bool, Error> {
        Ok(cost > COMMAND_COST_MAX
            && manifests > COMMAND_MANIFESTS_MAX
            && self.meta.format_level >= SAFE_DEFAULTS_LEVEL
            && self.running_job(repository)?.is_none())
    }

    /// Does nothing unless there are parts. `report` has the totals of the whole change.
    pub(super) fn start_image_job(
        &mut self,
        action: TrashAction,
        repository: &RepositoryName,
        image: ImageJob,
        report: &mut TrashReport,
    ) -> Result<(), Error> {
        if image.parts.is_empty() {
            return Ok(());
        }
        report.job = Some(self.index);
        let job = TrashJob::new(action, repository, self.deletion(repository)?, report.clone());
        let image = ImageJob { started: self.index, remaining: image.parts.len() as u64, ..image };
        self.state.put(image_job_key(repository), &image)?;
        self.state.put(job_key(repository), &job)
    }

    /// Returns true if another step is needed.
    pub(super) fn advance_image_job(&mut self, job: &mut TrashJob, mut image: ImageJob) -> Result<bool, Error> {
        let repository = &job.repository.clone();
        let is_last_restore = job.action == TrashAction::Restore && image.remaining == 0;
        let parts = take_step(&self.graph(repository), &mut image, job.action)?;
        match job.action {
            TrashAction::Restore if is_last_restore => self.finish_restore(job, &image)?,
            TrashAction::Restore => {
                let mut plan = RestorePlan::default();
                plan.manifests = parts;
                let events_before = self.events.len();
                self.restore(repository, &plan, TagAge::Reset)?;
                // A consumer of an event must be able to pull the manifest, so the last step announces the parts.
                self.events.truncate(events_before);
                self.hold_all(repository, &plan.manifests, image.hold_ms)?;
            }
            TrashAction::Delete => {
                let plan = RemovalPlan::of_parts(&self.graph(repository), parts)?;
                self.discard(repository, &plan, &job.start)?;
            }
            TrashAction::Purge => {
                let plan = RemovalPlan::of_parts(&self.graph(repository), parts)?;
                self.purge(repository, &plan)?;
            }
        }
        let has_more = image.remaining > 0 || (job.action == TrashAction::Restore && !is_last_restore);
        self.state.set(image_job_key(repository), has_more.then_some(&image))?;
        Ok(has_more)
    }

    /// A tag's name may have been taken since the first command, and a gate may have been set.
    fn finish_restore(&mut self, job: &mut TrashJob, image: &ImageJob) -> Result<(), Error> {
        let repository = &job.repository;
        let graph = self.graph(repository);
        let mut plan = RestorePlan::new(self.rules, usize::MAX);
        // An import may have pruned a part again, because nothing referenced it yet.
        for digest in image.manifests.iter().chain(&image.parts) {
            plan.manifests.extend(graph.is_trashed(digest)?.then_some(*digest));
        }
        for (tag, digest) in &image.tags {
            plan.add_tag(&graph, tag.clone(), *digest)?;
        }
        plan.skip_gated_tags(&graph, &self.proposal.source.evidence, self.proposal.wall_ms)?;
        let tagged = BTreeSet::from_iter(plan.tags.values());
        for digest in image.parts.iter().rev() {
            if let Some(row) = self.state.manifest(repository, digest)? {
                self.announce_restored(repository, digest, row, tagged.contains(digest));
            }
        }
        self.restore(repository, &plan, TagAge::Reset)?;
        self.hold_all(repository, &plan.manifests, image.hold_ms)?;
        let mut last = TrashReport { skipped: job.report.skipped.clone(), ..TrashReport::default() };
        plan.add_to(&mut last);
        job.report.tags = last.tags;
        job.report.skipped = last.skipped;
        Ok(())
    }
}
