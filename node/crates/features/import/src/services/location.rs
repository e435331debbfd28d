//! Keeps a job inside the placement of the repositories that it writes.
//!
//! Only the source's listing tells which those are. A worker that finds itself outside stores their zones in the job's
//! progress, and leaves the job to another region before it copies anything.

use std::collections::BTreeSet;

use domain::{MemberId, NodeId, RegionId, RepositoryName};
use remotes::OperationError;
use state::view::{Error, Zone, Zones};

use super::Services;
use crate::failure::Failure;
use crate::job::Job;
use crate::settings::{Check, ExportId};
use crate::source::Source;

/// Bounds the size of a progress report.
const ZONES_MAX: usize = 32;

/// One repository for each combination of placement and residency.
pub(crate) fn samples<'a>(zones: &Zones, repositories: impl Iterator<Item = &'a RepositoryName>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let is_new = |name: &&RepositoryName| {
        let zone = zones.of(name.as_str());
        seen.insert((&zone.placement, zone.is_strict))
    };
    repositories.filter(is_new).take(ZONES_MAX).map(ToString::to_string).collect()
}

/// Without samples, a prefix with nested zones says nothing yet.
fn zones_of<'a>(zones: &'a Zones, job: &Job, samples: &[String]) -> Vec<&'a Zone> {
    match zones.under(&job.row.names.prefix) {
        only if only.len() == 1 => only,
        _ => samples.iter().map(|name| zones.of(name)).collect(),
    }
}

impl Services {
    /// The member that opened the directory or bucket. It keeps its files when its node is replaced.
    pub(crate) fn home_member(&self, job: &Job) -> Result<Option<MemberId>, Error> {
        let Some(node) = job.settings.home_node else { return Ok(None) };
        Ok(self.reads.local_view()?.node(NodeId(node))?.map(|node| node.member))
    }

    /// Refuses files on a sibling that are not those which the job was started with. Siblings usually have the same
    /// configuration, so the same path can hold other files, and importing those could move or delete tags.
    pub(crate) fn check_files(&self, job: &Job, source: &dyn Source) -> Result<(), Failure> {
        let own = self.reads.own_member();
        let is_elsewhere = self.home_member(job)?.is_some_and(|home| home != self.reads.identity().member);
        if own.is_plain || !is_elsewhere || job.settings.accepts_export(ExportId::of(source).as_ref()) {
            return Ok(());
        }
        Err(Failure::Outage(format!(
            "{} on {own} is not the export that the import was started with; copy that export there, or wait for the \
             member that has it",
            job.row.remote.url
        )))
    }

    /// The `--via` region, or the one that opened the directory or bucket.
    pub(crate) fn chosen_region(&self, job: &Job) -> Result<Option<RegionId>, Error> {
        let view = self.reads.local_view()?;
        let via = view.regions()?.into_iter().rfind(|region| region.name.as_str() == job.settings.options.via);
        let home = self.home_member(job)?.map(|member| view.region_of(member)).transpose()?;
        Ok(via.map(|region| region.id).or(home))
    }

    /// The regions that may run the job, best first.
    pub(crate) fn job_regions(&self, job: &Job, samples: &[String]) -> Result<Vec<RegionId>, Error> {
        let zones = self.reads.zones()?;
        let regions = self.residency.job_regions(&zones_of(&zones, job, samples), self.chosen_region(job)?)?;
        // A forced finish must not wait for a placement that is down.
        let is_forced = regions.is_empty() && job.open_check() == Some(Check::ForceFinish);
        Ok(if is_forced { vec![self.reads.region()] } else { regions })
    }

    /// Returns the warnings for a new job. Refuses files that only a region outside a strict zone is known to have.
    pub(crate) fn check_location(&self, job: &Job, samples: &[String]) -> Result<Vec<String>, OperationError> {
        let zones = self.reads.zones()?;
        let zones = zones_of(&zones, job, samples);
        let own = self.reads.region();
        if job.settings.home_node.is_some()
            && job.settings.options.via.is_empty()
            && self.job_regions(job, samples)?.first() != Some(&own)
            && let Some(zone) = zones.iter().find(|zone| !zone.permits(own))
            && let Some(outside) = self.residency.outside(&zone.prefix)?
        {
            let hint = "put the files on a node of such a region, and pass that node with --endpoint";
            return Err(OperationError::invalid(outside.reason, hint));
        }
        Ok(self.residency.job_warnings(&zones, self.chosen_region(job)?)?)
    }
}
