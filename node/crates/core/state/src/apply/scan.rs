//! Authorizes and dispatches the commands of vulnerability scanning (format level 14 and later).
//!
//! ```text
//! database, exceptions, workers    the settings, and the reports of workers
//! backfill                         passes over existing images
//! images                           follows an image from its push to its purge
//! results                          claims and results
//! reuse                            finishes jobs with the results of other repositories
//! stored_reason                    marks the images whose release the database lacks
//! events                           announces new findings
//! records                          writes rows together with their indexes, counters and blob references
//! ```

mod backfill;
mod database;
mod events;
mod exceptions;
pub(crate) mod images;
mod records;
mod results;
mod reuse;
mod stored_reason;
mod workers;

use super::{ApplyContext, ApplyError, ApplyResult, check_prefix, require};
use crate::command::ScanChange;
use crate::outcome::{Outcome, Refusal, ScanRefusal};
use crate::rows::Actions;
use crate::table::Error;
use crate::table::scan::Outdated;

fn check_size(given: usize, allowed: usize) -> Result<(), ApplyError> {
    require(given <= allowed, ScanRefusal::TooLarge)
}

impl ApplyContext<'_> {
    pub(super) fn change_scan(&mut self, change: &ScanChange) -> ApplyResult {
        match change {
            ScanChange::SetDatabase(source) => self.set_scan_database(source.as_deref())?,
            ScanChange::CheckDatabase { candidate, check, .. } => self.check_scan_database(candidate, check)?,
            ScanChange::SetExceptions { set, remove } => self.set_exceptions(set, remove)?,
            ScanChange::ReportWorker { report, prefixes } => self.record_scan_worker(report, prefixes)?,
            ScanChange::Claim { jobs, lease_ms } => self.claim_scan_jobs(jobs, *lease_ms)?,
            ScanChange::Extend { job, fence, lease_ms } => self.extend_scan_lease(job, *fence, *lease_ms)?,
            ScanChange::Submit { scanner, generation, results } => self.submit_scans(scanner, *generation, results)?,
            ScanChange::Prioritize { repository, digest } => {
                self.request_scan(repository, digest, Outdated::default())?;
            }
            ScanChange::RescanImage { repository, digest } => {
                self.request_scan(repository, digest, Outdated { all: self.index, ..Outdated::default() })?;
            }
            ScanChange::RescanPrefix { prefix, only_failed } => self.rescan_prefix(prefix, *only_failed)?,
            ScanChange::AdvanceBackfill => self.advance_scan_backfill()?,
        }
        Ok(Outcome::Done)
    }

    /// Authorizes a client that has only its grants. They count even if logins are not required.
    pub(super) fn authorize_scan(&self, client: &str, change: &ScanChange) -> Result<(), ApplyError> {
        let mut other = None;
        let names: Vec<&str> = match change {
            // Security control: scan-settings-need-operator
            ScanChange::SetDatabase(_) | ScanChange::SetExceptions { .. } => return Err(Refusal::Denied.into()),
            ScanChange::CheckDatabase { prefix, .. } => vec![prefix.as_str()],
            ScanChange::ReportWorker { prefixes, .. } if prefixes.is_empty() => return Err(Refusal::Denied.into()),
            ScanChange::ReportWorker { prefixes, .. } => prefixes.iter().map(String::as_str).collect(),
            ScanChange::Claim { jobs, .. } => jobs.iter().map(|job| job.repository.as_str()).collect(),
            ScanChange::Extend { job, .. } => vec![job.repository.as_str()],
            ScanChange::Submit { results, .. } => results.iter().map(|result| result.job.repository.as_str()).collect(),
            ScanChange::Prioritize { repository, .. } | ScanChange::RescanImage { repository, .. } => {
                other = Some(Actions::PUSH);
                vec![repository.as_str()]
            }
            ScanChange::RescanPrefix { prefix, .. } => {
                other = Some(Actions::ALL);
                vec![prefix.as_str()]
            }
            ScanChange::AdvanceBackfill => Vec::new(),
        };
        check_size(names.len(), ScanChange::ITEMS_MAX)?;
        for name in names {
            let actions = self.permissions_under(client, name)?.actions;
            // Security control: scan-permission
            if !(actions.scan || other.is_some_and(|other| actions.includes(other))) {
                return Err(Refusal::Denied.into());
            }
        }
        Ok(())
    }

    /// The account that limits the worker of this command. `None` for an operator.
    fn scan_account(&self) -> Option<String> {
        self.client().map(str::to_owned)
    }

    /// The work that a tick does for scanning.
    pub(super) fn tick_scans(&mut self) -> Result<(), Error> {
        self.expire_exceptions()?;
        self.advance_scan_backfill()
    }
}
