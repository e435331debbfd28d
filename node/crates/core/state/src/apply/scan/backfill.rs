//! Passes over the existing images under a prefix in bounded steps, after a change that affects all of them.

use domain::{Digest, Revision};

use super::check_prefix;
use crate::apply::{ApplyContext, ApplyError};
use crate::rows::ScanPriority;
use crate::table::Error;
use crate::table::identity::named;
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::remote::FlagRow;
use crate::table::scan::{self, BackfillRow, Outdated, ReadScans as _};
use crate::table::space::{self, Space};

/// The manifests and repositories that one step visits. Part of format level 14.
const STEP_ITEMS: usize = 250;

impl ApplyContext<'_> {
    /// Turns scanning on or off for a prefix. With `None`, it follows its parent.
    pub(in crate::apply) fn set_scanning(&mut self, prefix: &str, is_on: Option<bool>) -> Result<(), Error> {
        let was_on = self.state.scan_setting(prefix)?.1;
        self.state.set(scan::setting_key(prefix), is_on.map(FlagRow).as_ref())?;
        if self.state.scan_setting(prefix)?.1 == was_on { Ok(()) } else { self.start_scan_backfill(prefix) }
    }

    /// Call this when scanning may have been turned on or off under the prefix.
    pub(in crate::apply) fn start_scan_backfill(&mut self, prefix: &str) -> Result<(), Error> {
        let row = self.restart_scan_backfill(prefix, Outdated::default())?;
        self.step_backfill(prefix, row)
    }

    pub(super) fn rescan_prefix(&mut self, prefix: &str, only_failed: bool) -> Result<(), ApplyError> {
        check_prefix(prefix)?;
        let outdated = Outdated { all: if only_failed { Revision(0) } else { self.index }, failed: self.index };
        let row = self.restart_scan_backfill(prefix, outdated)?;
        Ok(self.step_backfill(prefix, row)?)
    }

    /// Starts a pass at the first image. It also does the work of the pass that it replaces.
    pub(super) fn restart_scan_backfill(&mut self, prefix: &str, outdated: Outdated) -> Result<BackfillRow, Error> {
        let key = named(Space::ScanBackfills, prefix);
        let running = self.state.row::<BackfillRow>(&key)?.unwrap_or_default().outdated;
        let outdated = Outdated { all: running.all.max(outdated.all), failed: running.failed.max(outdated.failed) };
        let row = BackfillRow { cursor: None, outdated };
        self.state.put(key, &row)?;
        Ok(row)
    }

    /// The pass over all repositories comes last, so that it cannot delay a smaller one.
    pub(super) fn advance_scan_backfill(&mut self) -> Result<(), Error> {
        let Some((key, value)) = self.last_with_prefix(&space::root(Space::ScanBackfills))? else { return Ok(()) };
        self.step_backfill(&parse_key::<String>(&key, 1)?, decode(&key, &value)?)
    }

    fn step_backfill(&mut self, prefix: &str, row: BackfillRow) -> Result<(), Error> {
        let BackfillRow { mut cursor, outdated } = row;
        let key = named(Space::ScanBackfills, prefix);
        let mut budget = STEP_ITEMS;
        while budget > 0 {
            let (repository, last) = match cursor {
                Some((repository, Some(last))) => (repository, Some(last)),
                finished => {
                    let last = finished.as_ref().map(|(repository, _)| repository.as_str());
                    let Some(next) = self.state.next_repository_under(prefix, last)? else {
                        return self.state.delete(key);
                    };
                    (next, None)
                }
            };
            let has_work = self.state.is_scanning(repository.as_str())?
                || self.state.contains_key(&scan::repository_key(Space::ScanCounts, &repository))?;
            let manifests = scan::repository_key(Space::Manifests, &repository);
            let after = last.map(|last| space::manifest(&repository, &last));
            let page: Vec<Digest> = if has_work { self.state.keys(&manifests, after, budget)? } else { Vec::new() };
            for digest in &page {
                let is_used = self.recent_use(&repository, digest)?.is_some();
                let priority = if is_used { ScanPriority::Used } else { ScanPriority::Background };
                self.update_image_scan(&repository, digest, priority, outdated)?;
            }
            cursor = Some((repository, page.get(budget - 1).copied()));
            budget = budget.saturating_sub(page.len() + 1);
        }
        self.state.put(key, &BackfillRow { cursor, outdated })
    }
}
