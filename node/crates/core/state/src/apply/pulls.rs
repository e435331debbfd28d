//! Adds each pull report to the statistics exactly once.

use domain::{Digest, RepositoryName};

use super::{ApplyContext, ApplyResult, check_limit};
use crate::command::PullReport;
use crate::level::MANAGEMENT_LEVEL;
use crate::outcome::{LimitKind, Outcome};
use crate::rows::{Pulls, RegionPulls, RepositoryPulls};
use crate::table::pulls::{ReporterRow, image_key, reporter_key, repository_key};
use crate::table::read::ReadState;
use crate::table::retention::TimestampRow;
use crate::table::space::{self, Space};
use crate::table::{Batch, Error};

/// Sessions remembered per member. A delayed report can reach the log after its node has restarted.
const SESSIONS_MAX: usize = 4;

/// Records when the cluster first reached a format level with pull statistics.
pub(super) fn start_counting(state: &mut Batch, format_level: u32, wall_ms: u64) -> Result<(), Error> {
    let key = space::root(Space::PullsCountedSince);
    if format_level >= MANAGEMENT_LEVEL && !state.contains_key(&key)? {
        state.put(key, &TimestampRow(wall_ms))?;
    }
    Ok(())
}

impl ApplyContext<'_> {
    pub(super) fn count_pulls(&mut self, report: &PullReport) -> ApplyResult {
        check_limit(LimitKind::Replicas, report.images.len(), PullReport::IMAGES_MAX)?;
        let key = reporter_key(self.proposal.member);
        let ReporterRow { is_off, mut sessions } = self.state.row(&key)?.unwrap_or_default();
        match sessions.iter_mut().find(|(session, _)| *session == report.session) {
            Some((_, last)) if *last >= report.sequence => return Ok(Outcome::Done),
            Some((_, last)) => *last = report.sequence,
            None => sessions.push((report.session, report.sequence)),
        }
        if sessions.len() > SESSIONS_MAX {
            sessions.remove(0);
        }
        self.state.put(key, &ReporterRow { is_off: !report.is_counting, sessions })?;
        if is_off && report.is_counting {
            // Any image may have been pulled while the member was not counting.
            self.state.put(space::root(Space::PullsCountedSince), &TimestampRow(self.proposal.wall_ms))?;
        }
        for (repository, digest, pulls) in &report.images {
            self.add_pulls(repository, digest, *pulls)?;
        }
        Ok(Outcome::Done)
    }

    /// Creates no row for anything that was deleted after the pull, because nothing would remove that row.
    fn add_pulls(&mut self, repository: &RepositoryName, digest: &Digest, pulls: Pulls) -> Result<(), Error> {
        let region = self.state.region_of(self.proposal.member)?;
        let has_image =
            self.state.contains_key(&space::manifest(repository, digest))? || self.is_in_trash(repository, digest)?;
        if has_image {
            self.state.update(image_key(repository, digest), |row: &mut RegionPulls| row.record(region, pulls))?;
        }
        if has_image || self.state.repository(repository)?.is_some() {
            self.state.update(repository_key(repository), |row: &mut RepositoryPulls| row.record(region, pulls))?;
        }
        Ok(())
    }
}
