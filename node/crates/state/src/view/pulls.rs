//! Reads pull statistics.

use domain::{Digest, RegionId, RepositoryName};

use super::{Error, View};
use crate::rows::{RegionPulls, RepositoryPulls};
use crate::table::pulls::{ReporterRow, image_key, repository_key};
use crate::table::read::ReadState;
use crate::table::retention::TimestampRow;
use crate::table::space::{self, Space};

impl View {
    pub fn image_pulls(&self, repository: &RepositoryName, digest: &Digest) -> Result<RegionPulls, Error> {
        Ok(self.rows.row(&image_key(repository, digest))?.unwrap_or_default())
    }

    pub fn repository_pulls(&self, repository: &RepositoryName) -> Result<RepositoryPulls, Error> {
        Ok(self.rows.row(&repository_key(repository))?.unwrap_or_default())
    }

    /// The Unix time in milliseconds before which pulls may be missing. `None` if the format level has no statistics.
    pub fn pulls_counted_since(&self) -> Result<Option<u64>, Error> {
        Ok(self.rows.row(&space::root(Space::PullsCountedSince))?.map(|TimestampRow(at_ms)| at_ms))
    }

    /// The current regions that are configured not to count pulls.
    pub fn regions_not_counting_pulls(&self) -> Result<Vec<RegionId>, Error> {
        let nodes = self.rows.nodes()?;
        let is_member = |region| nodes.iter().any(|(_, node)| node.region == region && !node.removed);
        let reporters = self.rows.all::<RegionId, ReporterRow>(Space::PullReporters)?.into_iter();
        Ok(reporters.filter(|(region, row)| row.is_off && is_member(*region)).map(|(region, _)| region).collect())
    }
}
