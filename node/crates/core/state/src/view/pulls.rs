//! Reads pull statistics.

use std::collections::BTreeSet;

use domain::{Digest, MemberId, RegionId, RepositoryName};

use super::{Error, View};
use crate::rows::{RegionPulls, RepositoryPulls};
use crate::table::pulls::{ReporterRow, image_key, repository_key};
use crate::table::read::ReadState;
use crate::table::retention::TimestampRow;
use crate::table::space::{self, KeyBuilder, Space};

impl View {
    pub fn image_pulls(&self, repository: &RepositoryName, digest: &Digest) -> Result<RegionPulls, Error> {
        self.follow_merges(self.rows.row(&image_key(repository, digest))?.unwrap_or_default())
    }

    /// The manifests that were pulled or checked since a Unix time, in one region or in any. This is a scan.
    pub fn images_used_since(
        &self,
        repository: &RepositoryName,
        since_ms: u64,
        only: Option<RegionId>,
    ) -> Result<BTreeSet<Digest>, Error> {
        let mut used = BTreeSet::new();
        let prefix = KeyBuilder::new(Space::ImagePulls).repository(repository).build();
        self.visit_rows(&prefix, |digest: Digest, row: RegionPulls| {
            for (region, _) in row.0.into_iter().filter(|(_, pulls)| pulls.last_used_ms() >= since_ms) {
                if only.is_none() || only == Some(self.successor_of(region)?) {
                    used.insert(digest);
                }
            }
            Ok(())
        })?;
        Ok(used)
    }

    pub fn repository_pulls(&self, repository: &RepositoryName) -> Result<RepositoryPulls, Error> {
        let row: RepositoryPulls = self.rows.row(&repository_key(repository))?.unwrap_or_default();
        Ok(RepositoryPulls { regions: self.follow_merges(row.regions)?, days: row.days })
    }

    /// Adds the pulls of a merged region to those of its successor.
    fn follow_merges(&self, stored: RegionPulls) -> Result<RegionPulls, Error> {
        let mut current = RegionPulls::default();
        for (region, pulls) in stored.0 {
            current.record(self.successor_of(region)?, pulls);
        }
        Ok(current)
    }

    /// The Unix time in milliseconds before which pulls may be missing. `None` if the format level has no statistics.
    pub fn pulls_counted_since(&self) -> Result<Option<u64>, Error> {
        Ok(self.rows.row(&space::root(Space::PullsCountedSince))?.map(|TimestampRow(at_ms)| at_ms))
    }

    /// The current members that are configured not to count pulls.
    pub fn members_not_counting_pulls(&self) -> Result<Vec<MemberId>, Error> {
        let nodes = self.rows.nodes()?;
        let has_node = |member| nodes.iter().any(|(_, node)| node.member == member && !node.removed);
        let reporters = self.rows.all::<MemberId, ReporterRow>(Space::PullReporters)?.into_iter();
        Ok(reporters.filter(|(member, row)| row.is_off && has_node(*member)).map(|(member, _)| member).collect())
    }
}
