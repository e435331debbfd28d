//! Keeps a job inside the placement of the repositories that it writes.
//!
//! Only the source's listing tells which those are. A worker that finds itself outside stores their zones in the job's
//! progress, and leaves the job to another region before it copies anything.

use std::collections::BTreeSet;

use domain::{NodeId, RegionId, RepositoryName};
use registry::remote::OperationError;
use state::view::{Error, Zone, Zones};

use super::Services;
use crate::job::Job;
use crate::settings::Check;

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
    /// The `--via` region, or the one that opened the directory or bucket.
    pub(crate) fn chosen_region(&self, job: &Job) -> Result<Option<RegionId>, Error> {
        let view = self.reads.local_view()?;
        let via = view.regions()?.into_iter().rfind(|region| region.name.as_str() == job.settings.options.via);
        let home = job.settings.home_node.map(|node| view.node(NodeId(node))).transpose()?.flatten();
        Ok(via.map(|region| region.id).or(home.map(|node| node.region)))
    }

    /// The regions that may run the job, best first.
    pub(crate) fn job_regions(&self, job: &Job, samples: &[String]) -> Result<Vec<RegionId>, Error> {
        let zones = self.reads.zones()?;
        let regions = self.residency.job_regions(&zones_of(&zones, job, samples), self.chosen_region(job)?)?;
        // A forced finish must not wait for a placement that is down.
        let is_forced = regions.is_empty() && job.open_check() == Some(Check::ForceFinish);
        Ok(if is_forced { vec![self.reads.identity().region] } else { regions })
    }

    /// Returns the warnings for a new job. Refuses files that only a region outside a strict zone is known to have.
    pub(crate) fn check_location(&self, job: &Job, samples: &[String]) -> Result<Vec<String>, OperationError> {
        let zones = self.reads.zones()?;
        let zones = zones_of(&zones, job, samples);
        let own = self.reads.identity().region;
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
