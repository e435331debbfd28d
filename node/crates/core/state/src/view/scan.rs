//! Reads scan results, the job queue, the advisory database and exceptions.

use std::collections::BTreeSet;

use domain::media_type::is_schema1;
use domain::{Digest, RegionId, RepositoryName, Revision};

use super::{Error, View};
use crate::access::covers;
use crate::apply::scan::images::{NOT_AN_IMAGE, initial_scan};
use crate::rows::{
    DatabaseCandidate, ImageScan, PackageSet, ScanCounts, ScanDatabase, ScanException, ScanJob, ScanJobId, ScanJobKind,
    ScanLease, ScanPriority, ScanWorker,
};
use crate::table::TABLE;
use crate::table::identity::named;
use crate::table::read::{ReadState, decode_entries, parse_key};
use crate::table::scan::{self, QUEUE_KEY_PREFIX_BYTES, ReadScans as _};
use crate::table::space::{self, Space};

/// The size of the job queue, including the jobs that are running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanQueue {
    pub catalogs: u64,
    pub matches: u64,
    pub running: u64,
    /// Cluster time at which the oldest of the next jobs of each priority was created.
    pub oldest_ms: Option<u64>,
}

impl View {
    /// Returns the prefix that turns scanning on or off for `name`, and its setting. A gate can override `false`.
    pub fn scan_setting(&self, name: &str) -> Result<(String, bool), Error> {
        Ok(self.rows.scan_setting(name)?)
    }

    /// True if the setting, or a gate that denies by severity, turns scanning on for a repository or prefix.
    pub fn is_scanning(&self, name: &str) -> Result<bool, Error> {
        Ok(self.rows.is_scanning(name)?)
    }

    /// `None` if scanning is off, for an index or an attachment, and until a backfill has reached the image.
    pub fn image_scan(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<ImageScan>, Error> {
        Ok(self.rows.image_scan(repository, digest)?)
    }

    /// True for a live manifest that gets a scan row while scanning is on. Parses its body.
    pub fn is_scan_subject(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        Ok(initial_scan(&self.rows, repository, digest)?.is_some())
    }

    /// True for a live manifest that is a container image, and not a chart or another artifact. Parses its body.
    pub fn is_container_image(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        let Some(scan) = initial_scan(&self.rows, repository, digest)? else { return Ok(false) };
        Ok(scan.reason != NOT_AN_IMAGE
            || self.manifest(repository, digest)?.is_some_and(|row| is_schema1(&row.media_type)))
    }

    pub fn package_set(&self, repository: &RepositoryName, packages: &Digest) -> Result<Option<PackageSet>, Error> {
        Ok(self.rows.package_set(repository, packages)?)
    }

    /// The repositories that have a scan of this image, or this package set.
    pub fn scan_repositories(&self, digest: &Digest) -> Result<Vec<RepositoryName>, Error> {
        let mut names = Vec::new();
        for index in [scan::Index::ImageRepositories, scan::Index::SetRepositories] {
            names.extend(self.rows.keys::<RepositoryName>(&index.key().digest(digest).build(), None, usize::MAX)?);
        }
        Ok(names)
    }

    /// [`View::image_scan`] with the image's package set.
    pub fn image_findings(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<(ImageScan, Option<PackageSet>)>, Error> {
        Ok(self.rows.image_findings(repository, digest)?)
    }

    /// Lists up to `limit` images of a package set, without trashed ones.
    pub fn package_set_images(
        &self,
        repository: &RepositoryName,
        packages: &Digest,
        limit: usize,
    ) -> Result<Vec<Digest>, Error> {
        Ok(self.rows.set_images(repository, packages, limit)?)
    }

    /// True if a scan result in the repository names the blob, or if it is an active database from there.
    pub fn is_scan_document(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        Ok(self.rows.contains_key(&scan::entry_key(repository, digest))?)
    }

    /// Visits the package sets of a repository, including those that only trashed images have.
    pub fn visit_package_sets(
        &self,
        repository: &RepositoryName,
        mut visit: impl FnMut(Digest, PackageSet),
    ) -> Result<(), Error> {
        self.visit_rows(&scan::repository_key(Space::PackageSets, repository), |packages, row| {
            visit(packages, row);
            Ok(())
        })
    }

    /// The counters of the whole cluster.
    pub fn scan_counts(&self) -> Result<ScanCounts, Error> {
        Ok(self.rows.row(&space::root(Space::ScanCounts))?.unwrap_or_default())
    }

    /// The counters of the repositories under a prefix that have scan rows, sorted. An index can follow the results by
    /// reading those repositories again whose `changed` differs.
    pub fn repository_scan_counts(&self, prefix: &str) -> Result<Vec<(RepositoryName, ScanCounts)>, Error> {
        // No repository's key equals this one. For the empty prefix, it is the key of the cluster's counters.
        let start = named(Space::ScanCounts, prefix);
        let entries = self.rows.entries_with_prefix(&start, Some(&start), usize::MAX)?;
        let mut counts: Vec<(RepositoryName, ScanCounts)> = decode_entries(&entries, 1)?;
        counts.retain(|(repository, _)| covers(prefix, repository.as_str()));
        Ok(counts)
    }

    pub fn scan_queue(&self) -> Result<ScanQueue, Error> {
        let jobs = self.rows.scan_totals()?.jobs;
        let now_ms = self.cluster_time_ms()?;
        let generation = self.rows.scan_database()?.generation;
        let leases: Vec<ScanLease> = self.rows.rows_under(&space::root(Space::ScanLeases))?;
        let mut queued_ms = Vec::new();
        for priority in ScanPriority::ALL {
            let next = self.rows.keys::<(Revision, ScanJobId)>(&scan::queue_prefix(priority).build(), None, 1)?;
            for (_, job) in next {
                queued_ms.extend(self.rows.scan_job(&job)?.map(|row| row.queued_ms));
            }
        }
        Ok(ScanQueue {
            catalogs: jobs[ScanJobKind::Catalog as usize],
            matches: jobs[ScanJobKind::Match as usize],
            running: leases.iter().filter(|lease| lease.is_live(now_ms, generation)).count() as u64,
            oldest_ms: queued_ms.into_iter().min(),
        })
    }

    pub fn scan_job(&self, job: &ScanJobId) -> Result<Option<ScanJob>, Error> {
        Ok(self.rows.scan_job(job)?)
    }

    /// The last claim on the job's digest. It may have expired, or be for another repository.
    pub fn scan_lease(&self, job: &ScanJobId) -> Result<Option<ScanLease>, Error> {
        Ok(self.rows.scan_lease(job)?)
    }

    /// Lists up to `limit` of the selected jobs in queue order. This can read the whole queue.
    pub fn scan_jobs(
        &self,
        mut is_selected: impl FnMut(&ScanJobId) -> bool,
        limit: usize,
    ) -> Result<Vec<(ScanJobId, ScanJob)>, Error> {
        let mut jobs = Vec::new();
        for job in self.select_scan_jobs(|job| Ok(is_selected(job)), limit)? {
            jobs.extend(self.rows.scan_job(&job)?.map(|row| (job, row)));
        }
        Ok(jobs)
    }

    /// Like [`View::scan_jobs`], for the jobs that a `Claim` through `region` can get, with one job per digest.
    pub fn claimable_scan_jobs(
        &self,
        region: RegionId,
        mut is_selected: impl FnMut(&ScanJobId) -> bool,
        limit: usize,
    ) -> Result<Vec<ScanJobId>, Error> {
        let ScanDatabase { active: Some(_), generation, .. } = self.rows.scan_database()? else {
            return Ok(Vec::new());
        };
        let now_ms = self.cluster_time_ms()?;
        let zones = self.zones()?;
        let mut digests = BTreeSet::new();
        let is_claimable = |job: &ScanJobId| -> Result<bool, Error> {
            Ok(zones.of(job.repository.as_str()).placement.includes(region)
                && is_selected(job)
                && self.rows.scan_lease(job)?.is_none_or(|lease| !lease.is_live(now_ms, generation))
                && digests.insert((job.kind, job.digest)))
        };
        self.select_scan_jobs(is_claimable, limit)
    }

    fn select_scan_jobs(
        &self,
        mut is_selected: impl FnMut(&ScanJobId) -> Result<bool, Error>,
        limit: usize,
    ) -> Result<Vec<ScanJobId>, Error> {
        let mut jobs = Vec::new();
        let queue = space::root(Space::ScanQueue);
        for entry in self.rows.scan_prefix(TABLE, &queue)? {
            if jobs.len() >= limit {
                break;
            }
            let job = parse_key(&entry?.0, QUEUE_KEY_PREFIX_BYTES)?;
            if is_selected(&job)? {
                jobs.push(job);
            }
        }
        Ok(jobs)
    }

    /// True while existing images may lack a row or a job. See [`crate::command::ScanChange::AdvanceBackfill`].
    pub fn is_scan_backfill_running(&self) -> Result<bool, Error> {
        Ok(self.rows.has_rows(Space::ScanBackfills)?)
    }

    /// The last report of each worker, however old, sorted by account and name.
    pub fn scan_workers(&self) -> Result<Vec<ScanWorker>, Error> {
        Ok(self.rows.rows_under(&space::root(Space::ScanWorkers))?)
    }

    pub fn scan_database(&self) -> Result<ScanDatabase, Error> {
        Ok(self.rows.scan_database()?)
    }

    /// What the database's source refers to, unless that is active or was rejected.
    pub fn scan_database_candidate(&self) -> Result<Option<DatabaseCandidate>, Error> {
        Ok(self.rows.database_candidate()?)
    }

    /// The exceptions that are set at or under a prefix, including expired ones, sorted by key.
    pub fn scan_exceptions(&self, prefix: &str) -> Result<Vec<ScanException>, Error> {
        let mut exceptions: Vec<ScanException> = self.rows.rows_under(&named(Space::ScanExceptions, prefix))?;
        exceptions.retain(|exception| covers(prefix, &exception.key.prefix));
        exceptions.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(exceptions)
    }

    /// The exceptions that are set on `name` or on a shorter prefix, including expired ones.
    pub fn inherited_scan_exceptions(&self, name: &str) -> Result<Vec<ScanException>, Error> {
        Ok(self.rows.inherited_exceptions(name)?)
    }

    /// The unexpired exceptions that cover an image, directly or through an index that lists it.
    pub fn image_exceptions(&self, repository: &RepositoryName, digest: &Digest) -> Result<Vec<ScanException>, Error> {
        Ok(self.rows.image_exceptions(repository, digest, self.cluster_time_ms()?)?)
    }

    /// The last revision that set or removed an exception for the repository.
    pub fn exceptions_revision(&self, repository: &RepositoryName) -> Result<Revision, Error> {
        Ok(self.rows.exceptions_revision(repository)?)
    }
}
