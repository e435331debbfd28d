//! Keeps an image `incomplete` while the database has no advisories for its distribution's release. A rescan can change
//! that in both directions. A row records this only in the text of its reason, which no other module parses.

use domain::{Digest, RepositoryName};

use crate::apply::ApplyContext;
use crate::rows::{ImageScan, ScanStatus};
use crate::table::Error;
use crate::table::scan::{Outdated, ReadScans as _};

/// Rows store this start of a reason, so it must not change.
const UNCOVERED: &str = "the advisory database does not cover ";
/// A backfill updates the further images of a package set. Part of format level 14.
const IMAGES_MAX: usize = 100;

impl ApplyContext<'_> {
    /// Returns the row with the status that its package set implies.
    pub(super) fn with_coverage(&self, repository: &RepositoryName, row: ImageScan) -> Result<ImageScan, Error> {
        let is_uncovered = row.status == ScanStatus::Incomplete && row.reason.starts_with(UNCOVERED);
        let Some(documents) = row.documents.filter(|_| is_uncovered || row.status == ScanStatus::Scanned) else {
            return Ok(row);
        };
        let Some(set) = self.state.package_set(repository, &documents.packages)? else { return Ok(row) };
        Ok(match set.findings.uncovered.as_str() {
            "" => ImageScan { status: ScanStatus::Scanned, reason: String::new(), ..row },
            release => ImageScan { status: ScanStatus::Incomplete, reason: format!("{UNCOVERED}{release}"), ..row },
        })
    }

    /// Call this when the database has gained or lost the release of a package set.
    pub(super) fn update_coverage(&mut self, repository: &RepositoryName, packages: &Digest) -> Result<(), Error> {
        let images = self.state.set_images(repository, packages, IMAGES_MAX)?;
        for image in &images {
            let Some(row) = self.state.image_scan(repository, image)? else { continue };
            let row = self.with_coverage(repository, row)?;
            self.write_image_scan(repository, image, Some(&row))?;
        }
        if images.len() == IMAGES_MAX {
            self.restart_scan_backfill(repository.as_str(), Outdated::default())?;
        }
        Ok(())
    }
}
