//! Stores results, and finishes jobs with the results that other repositories have for the same digest.

use domain::{Digest, RepositoryName, Revision};

use super::records::job_id;
use crate::apply::{ApplyContext, ApplyError};
use crate::level::VERDICTS_LEVEL;
use crate::rows::{
    ImageScan, PackageSet, Placement, ScanFindings, ScanJob, ScanJobId, ScanJobKind, ScanOrigin, ScanPriority,
    ScanStatus,
};
use crate::table::Error;
use crate::table::read::ReadState;
use crate::table::scan::{self, Index, ReadScans as _};
use crate::table::zones::resident_placement;

/// These limits are part of format level 14. This one is for the repositories that are searched for a result.
const SOURCES_MAX: usize = 64;
/// The jobs that a new result is offered to. The others get it when one of them is claimed.
const SIBLINGS_MAX: usize = 500;
/// The images that are queued each time their package set cannot be matched. Part of format level 15.
pub(super) const RECATALOGS_MAX: usize = 500;

impl ApplyContext<'_> {
    /// Ends a `Catalog` job with the image's new row.
    pub(super) fn finish_catalog(&mut self, job: &ScanJobId, row: ImageScan) -> Result<(), Error> {
        let row = self.with_coverage(&job.repository, row)?;
        let priority = self.state.scan_job(job)?.map_or(ScanPriority::Background, |queued| queued.priority);
        self.remove_scan_job(job)?;
        let former = self.state.image_findings(&job.repository, &job.digest)?;
        self.write_image_scan(&job.repository, &job.digest, Some(&row))?;
        // The further images of a large set need another `Match` job. Only a result queues it, so failures cannot loop.
        if let Some((ImageScan { documents: Some(documents), .. }, Some(set))) = former
            && self.meta.format_level >= VERDICTS_LEVEL
            && set.images > RECATALOGS_MAX as u64
        {
            self.refresh_package_set(&job.repository, &documents.packages, priority)?;
        }
        let Some(documents) = row.documents else { return Ok(()) };
        self.refresh_package_set(&job.repository, &documents.packages, priority)
    }

    /// Creates or updates a package set. Unchanged findings only advance its generation.
    pub(super) fn store_findings(
        &mut self,
        repository: &RepositoryName,
        packages: &Digest,
        findings: &ScanFindings,
        generation: u64,
        origin: ScanOrigin,
    ) -> Result<(), Error> {
        let before = self.state.package_set(repository, packages)?;
        let changes_coverage = before.as_ref().is_some_and(|set| set.findings.uncovered != findings.uncovered);
        let set = match before {
            Some(set) if set.findings.document == findings.document => {
                let findings = ScanFindings { uncovered: findings.uncovered.clone(), ..set.findings };
                PackageSet { findings, generation, origin, images: set.images, is_announced: set.is_announced }
            }
            before => {
                let replaced = before.as_ref().map(|set| set.findings.document);
                let has_news = replaced.is_some() && replaced == findings.previous && !findings.gained.is_empty();
                let images = before.map_or(0, |set| set.images);
                PackageSet { findings: findings.clone(), generation, origin, images, is_announced: !has_news }
            }
        };
        self.write_package_set(repository, packages, Some(&set))?;
        if changes_coverage { self.update_coverage(repository, packages) } else { Ok(()) }
    }

    /// Queues a `Match` job if the package set is outdated, and announces its new findings otherwise.
    pub(super) fn refresh_package_set(
        &mut self,
        repository: &RepositoryName,
        packages: &Digest,
        priority: ScanPriority,
    ) -> Result<(), Error> {
        let job = job_id(ScanJobKind::Match, repository, packages);
        let Some(set) = self.state.package_set(repository, packages)? else { return Ok(()) };
        let is_current = set.generation >= self.state.scan_database()?.generation;
        if is_current && set.is_announced {
            return self.remove_scan_job(&job);
        }
        if self.queue_scan_job(&job, priority, Revision(0))? || is_current {
            self.try_reuse(&job, None)?;
        }
        Ok(())
    }

    /// Offers the result of a job to the jobs for the same digest in other repositories.
    pub(super) fn share_result(&mut self, job: &ScanJobId, changes_max: u64) -> Result<(), Error> {
        for repository in self.state.keys::<RepositoryName>(&scan::siblings_prefix(job), None, SIBLINGS_MAX)? {
            if self.state.changes() >= changes_max {
                break;
            }
            self.try_reuse(&job_id(job.kind, &repository, &job.digest), Some(&job.repository))?;
        }
        Ok(())
    }

    /// Ends a job if it needs no worker. With `source`, only that repository's result is considered.
    pub(super) fn try_reuse(&mut self, job: &ScanJobId, source: Option<&RepositoryName>) -> Result<(), Error> {
        let Some(queued) = self.state.scan_job(job)? else { return Ok(()) };
        let index = if job.kind == ScanJobKind::Catalog { Index::ImageRepositories } else { Index::SetRepositories };
        let mut sources = match source {
            Some(source) => vec![source.clone()],
            None => self.state.keys(&index.key().digest(&job.digest).build(), None, SOURCES_MAX)?,
        };
        sources.retain(|source| *source != job.repository);
        match job.kind {
            ScanJobKind::Catalog => self.reuse_catalog(job, &queued, &sources),
            ScanJobKind::Match => self.reuse_match(job, &sources),
        }
    }

    /// The job exists, so its repository holds all layers.
    fn reuse_catalog(&mut self, job: &ScanJobId, queued: &ScanJob, sources: &[RepositoryName]) -> Result<(), Error> {
        let ScanJobId { repository, digest, .. } = job;
        for source in sources {
            let Some((row, set)) = self.state.image_findings(source, digest)? else { continue };
            let is_final = !matches!(row.status, ScanStatus::Pending | ScanStatus::Failed);
            let Some(origin) = row.origin.as_ref().filter(|origin| is_final && origin.revision >= queued.not_before)
            else {
                continue;
            };
            let findings_origin = set.as_ref().map_or(origin, |set| &set.origin);
            if !self.may_reuse(source, repository, origin)? || !self.may_reuse(source, repository, findings_origin)? {
                continue;
            }
            if let Some(set) = &set
                && !self.announce_recatalog(job, &set.findings)?
            {
                return Ok(());
            }
            if let Some((documents, set)) = row.documents.zip(set)
                && self.state.package_set(repository, &documents.packages)?.is_none()
            {
                self.store_findings(repository, &documents.packages, &set.findings, set.generation, set.origin)?;
            }
            return self.finish_catalog(job, ImageScan { is_trashed: false, ..row });
        }
        Ok(())
    }

    fn reuse_match(&mut self, job: &ScanJobId, sources: &[RepositoryName]) -> Result<(), Error> {
        let ScanJobId { repository, digest: packages, .. } = job;
        let generation = self.state.scan_database()?.generation;
        let Some(own) = self.state.package_set(repository, packages)? else { return Ok(()) };
        let mut is_current = own.generation >= generation;
        for source in sources {
            if is_current {
                break;
            }
            let Some(set) = self.state.package_set(source, packages)? else { continue };
            // After any other findings, the new advisories would be unknown.
            let is_successor =
                [Some(set.findings.document), set.findings.previous].contains(&Some(own.findings.document));
            if set.generation >= generation && is_successor && self.may_reuse(source, repository, &set.origin)? {
                self.store_findings(repository, packages, &set.findings, set.generation, set.origin)?;
                is_current = true;
            }
        }
        if is_current && self.announce_findings(repository, packages)? {
            self.remove_scan_job(job)?;
        }
        Ok(())
    }

    /// True if the result's worker could have produced it in `to`, and its documents may go where `to` is stored.
    fn may_reuse(&self, from: &RepositoryName, to: &RepositoryName, origin: &ScanOrigin) -> Result<bool, Error> {
        let resident = |repository: &RepositoryName| resident_placement(self.state, repository.as_str());
        let stays_inside = match (resident(from)?, resident(to)?) {
            (Placement::Everywhere, _) => true,
            (Placement::Regions(_), Placement::Everywhere) => false,
            (Placement::Regions(allowed), Placement::Regions(regions)) => regions.is_subset(&allowed),
        };
        let is_granted = match origin.account.as_ref().map(|account| self.permissions(account, to)) {
            None => true,
            Some(Ok(permissions)) => permissions.actions.scan,
            Some(Err(ApplyError::Refused(_))) => false,
            Some(Err(ApplyError::Storage(error))) => return Err(error),
        };
        // Security control: scan-reuse
        Ok(stays_inside && is_granted)
    }
}
