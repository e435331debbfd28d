//! Records the reports of scan workers, and catalogs images again after a scanner upgrade.

use super::{check_prefix, check_size};
use crate::apply::{ApplyContext, ApplyError};
use crate::command::ScanChange;
use crate::level::VERDICTS_LEVEL;
use crate::rows::{ScanWorker, ScanWorkerReport};
use crate::table::Error;
use crate::table::read::ReadState;
use crate::table::scan::{self, Outdated, ReadScans as _};
use crate::table::space::{self, Space};

/// A further worker replaces the one with the oldest report. Part of format level 14.
const WORKERS_MAX: usize = 1_000;

/// The first three numbers in a text such as `trivy 0.70.0`. Empty for a build without a version.
fn version(scanner: &str) -> Vec<u64> {
    scanner.split(|char: char| !char.is_ascii_digit()).filter_map(|part| part.parse().ok()).take(3).collect()
}

/// True for a name such as `trivy 0.70.0 (analysis 2)`, which changes with each build of the scanner. Its worker
/// submits the scanner's own analysis. Part of format level 15.
fn has_analysis(scanner: &str) -> bool {
    scanner.contains("(analysis ")
}

impl ApplyContext<'_> {
    /// Call this when level 15 is activated. Nodes have stored no analysis before, even from an upgraded worker.
    pub(in crate::apply) fn outdate_scans_without_analysis(&mut self) -> Result<(), Error> {
        let workers: Vec<ScanWorker> = self.state.rows_under(&space::root(Space::ScanWorkers))?;
        if workers.iter().any(|worker| has_analysis(&worker.report.scanner)) {
            self.restart_scan_backfill("", Outdated { all: self.index, ..Outdated::default() })?;
        }
        Ok(())
    }

    pub(super) fn record_scan_worker(
        &mut self,
        report: &ScanWorkerReport,
        prefixes: &[String],
    ) -> Result<(), ApplyError> {
        let ScanWorkerReport { name, scanner, isolation } = report;
        check_size(name.len().max(scanner.len()).max(isolation.len()), ScanChange::LABEL_BYTES_MAX)?;
        check_size(prefixes.len(), ScanChange::ITEMS_MAX)?;
        prefixes.iter().try_for_each(|prefix| check_prefix(prefix))?;
        let account = self.scan_account();
        let workers: Vec<ScanWorker> = self.state.rows_under(&space::root(Space::ScanWorkers))?;
        let own = workers.iter().filter(|worker| worker.account == account);
        let known: Vec<&str> = own.map(|worker| worker.report.scanner.as_str()).collect();
        let is_upgrade = if self.meta.format_level >= VERDICTS_LEVEL && has_analysis(scanner) {
            !known.is_empty() && !known.contains(&scanner.as_str())
        } else {
            let newest = known.into_iter().map(version).filter(|numbers| !numbers.is_empty()).max();
            newest.is_some_and(|newest| newest < version(scanner))
        };
        if is_upgrade {
            for prefix in prefixes {
                self.restart_scan_backfill(prefix, Outdated { all: self.index, ..Outdated::default() })?;
            }
        }
        let key = scan::worker_key(account.as_deref(), name);
        if workers.len() >= WORKERS_MAX
            && !self.state.contains_key(&key)?
            && let Some(oldest) = workers.iter().min_by_key(|worker| worker.seen_ms)
        {
            self.state.delete(scan::worker_key(oldest.account.as_deref(), &oldest.report.name))?;
        }
        let region = self.state.region_of(self.proposal.member)?;
        let row = ScanWorker { report: report.clone(), account, region, seen_ms: self.now_ms() };
        Ok(self.state.put(key, &row)?)
    }
}
