//! Writes scan rows, package sets and jobs, together with their indexes, counters and blob references.

use domain::{Digest, RepositoryName, Revision};

use crate::apply::ApplyContext;
use crate::rows::{ImageScan, PackageSet, ScanCounts, ScanJob, ScanJobId, ScanJobKind, ScanPriority};
use crate::table::Error;
use crate::table::cluster::Marker;
use crate::table::read::ReadState;
use crate::table::remote::FlagRow;
use crate::table::scan::{self, Index, ReadScans as _};
use crate::table::space::{self, Space};

pub(super) fn job_id(kind: ScanJobKind, repository: &RepositoryName, digest: &Digest) -> ScanJobId {
    ScanJobId { kind, digest: *digest, repository: repository.clone() }
}

fn adjust(count: &mut u64, by: u64, is_added: bool) {
    *count = if is_added { *count + by } else { count.saturating_sub(by) };
}

/// Yields the new value with `true`, and then the old one with `false`. Adding first keeps what both have in common
/// from ever being unreferenced.
pub(super) fn added_then_removed<T>(before: Option<T>, after: Option<T>) -> impl Iterator<Item = (T, bool)> {
    after.map(|row| (row, true)).into_iter().chain(before.map(|row| (row, false)))
}

impl ApplyContext<'_> {
    /// Replaces or deletes an image's row. A package set that the row names must exist.
    pub(super) fn write_image_scan(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        after: Option<&ImageScan>,
    ) -> Result<(), Error> {
        let stored = self.state.image_scan(repository, digest)?;
        let before = stored.as_ref();
        if before == after {
            return self.review_notice(repository, digest);
        }
        self.with_notice(repository, &[*digest], |state| state.set(scan::image_key(repository, digest), after))?;
        let index_key = Index::ImageRepositories.key().digest(digest).repository(repository).build();
        self.state.set(index_key, after.map(|_| &Marker))?;
        let packages = |row: Option<&ImageScan>| Some(row?.documents?.packages);
        let member_key = |packages: Digest| scan::set_images_prefix(repository, &packages).digest(digest).build();
        if let Some(packages) = packages(before) {
            self.state.delete(member_key(packages))?;
        }
        if let Some((packages, row)) = packages(after).zip(after) {
            self.state.put(member_key(packages), &FlagRow(row.is_trashed))?;
        }
        for (row, is_added) in added_then_removed(before, after) {
            self.count_image_scan(repository, row, is_added)?;
        }
        if after.and_then(|row| row.origin.as_ref()) != before.and_then(|row| row.origin.as_ref()) {
            self.queue_gate_check(repository, digest)?;
        }
        Ok(())
    }

    fn count_image_scan(&mut self, repository: &RepositoryName, row: &ImageScan, is_added: bool) -> Result<(), Error> {
        let live = u64::from(!row.is_trashed);
        self.change_scan_counts(repository, |counts| {
            adjust(&mut counts.statuses[row.status as usize], live, is_added)
        })?;
        let Some(documents) = row.documents else { return Ok(()) };
        self.count_scan_entry(repository, &documents.sbom, is_added)?;
        self.count_scan_entry(repository, &documents.packages, is_added)?;
        let Some(mut set) = self.state.package_set(repository, &documents.packages)? else { return Ok(()) };
        adjust(&mut set.images, live, is_added);
        let members = scan::set_images_prefix(repository, &documents.packages).build();
        let has_members = self.state.contains_prefix(&members)?;
        if set.images == 0 {
            self.remove_scan_job(&job_id(ScanJobKind::Match, repository, &documents.packages))?;
        }
        self.write_package_set(repository, &documents.packages, has_members.then_some(&set))
    }

    pub(super) fn write_package_set(
        &mut self,
        repository: &RepositoryName,
        packages: &Digest,
        after: Option<&PackageSet>,
    ) -> Result<(), Error> {
        let stored = self.state.package_set(repository, packages)?;
        let before = stored.as_ref();
        let replaced = before.zip(after).filter(|(before, after)| before.findings.document != after.findings.document);
        let affected = match replaced {
            Some((before, _)) => self.unassessed_images(repository, packages, before.findings.document)?,
            None => Vec::new(),
        };
        self.with_notice(repository, &affected, |state| state.set(scan::set_key(repository, packages), after))?;
        let counted =
            |set: Option<&PackageSet>| set.map(|set| (set.findings.document, set.findings.counts, set.images));
        if counted(before) == counted(after) {
            return Ok(());
        }
        let index_key = Index::SetRepositories.key().digest(packages).repository(repository).build();
        self.state.set(index_key, after.map(|_| &Marker))?;
        for (set, is_added) in added_then_removed(before, after) {
            self.count_scan_entry(repository, &set.findings.document, is_added)?;
            self.change_scan_counts(repository, |counts| {
                if let Some(worst) = set.findings.counts.worst() {
                    adjust(&mut counts.worst[worst as usize], set.images, is_added);
                }
            })?;
        }
        if replaced.is_some() {
            self.request_gate_passes(repository.as_str())?;
        }
        Ok(())
    }

    /// Changes the counters of a repository and of the cluster. A repository has them only while it has live rows.
    fn change_scan_counts(
        &mut self,
        repository: &RepositoryName,
        change: impl Fn(&mut ScanCounts),
    ) -> Result<(), Error> {
        let total_key = space::root(Space::ScanCounts);
        let key = scan::repository_key(Space::ScanCounts, repository);
        let mut total: ScanCounts = self.state.row(&total_key)?.unwrap_or_default();
        let mut own: ScanCounts = self.state.row(&key)?.unwrap_or_default();
        for counts in [&mut total, &mut own] {
            change(counts);
            counts.changed = self.index;
        }
        self.state.put(total_key, &total)?;
        if own.statuses.iter().chain(&own.worst).any(|count| *count > 0) {
            return self.state.put(key, &own);
        }
        self.state.delete(scan::repository_key(Space::AnnouncedAdvisories, repository))?;
        self.state.delete(key)
    }

    /// Adds or removes a reference to a document or a database. Like a trash blob entry, it keeps the blob in the
    /// repository's placement, but clients cannot see it and no quota counts it.
    pub(super) fn count_scan_entry(
        &mut self,
        repository: &RepositoryName,
        blob: &Digest,
        is_added: bool,
    ) -> Result<(), Error> {
        let count = self.change_count(scan::entry_key(repository, blob), 1, is_added)?;
        if count == u64::from(is_added) {
            self.count_blob_entry(repository, blob, is_added)?;
        }
        Ok(())
    }

    /// Creates a job, or makes it at least as urgent and as demanding. Returns true if it is new.
    pub(super) fn queue_scan_job(
        &mut self,
        job: &ScanJobId,
        priority: ScanPriority,
        not_before: Revision,
    ) -> Result<bool, Error> {
        let before = self.state.scan_job(job)?;
        let is_new = before.is_none();
        let mut row = before.unwrap_or_else(|| ScanJob {
            priority,
            position: self.index,
            queued_ms: self.now_ms(),
            attempts: 0,
            generation: 0,
            problem: String::new(),
            not_before,
        });
        row.priority = row.priority.min(priority);
        row.not_before = row.not_before.max(not_before);
        self.write_scan_job(job, Some(&row))?;
        Ok(is_new)
    }

    /// Deletes a job and its lease, if they exist.
    pub(super) fn remove_scan_job(&mut self, job: &ScanJobId) -> Result<(), Error> {
        if self.state.scan_lease(job)?.is_some_and(|lease| lease.repository == job.repository) {
            self.state.delete(scan::lease_key(job))?;
        }
        self.write_scan_job(job, None)
    }

    pub(super) fn write_scan_job(&mut self, job: &ScanJobId, after: Option<&ScanJob>) -> Result<(), Error> {
        let before = self.state.scan_job(job)?;
        if before.as_ref() == after {
            return Ok(());
        }
        if let Some(row) = &before {
            self.state.delete(scan::queue_key(job, row))?;
        }
        if let Some(row) = after {
            self.state.put(scan::queue_key(job, row), &Marker)?;
        }
        if before.is_some() != after.is_some() {
            let mut totals = self.state.scan_totals()?;
            adjust(&mut totals.jobs[job.kind as usize], 1, after.is_some());
            self.state.put(space::root(Space::ScanTotals), &totals)?;
        }
        self.state.set(scan::job_key(job), after)
    }
}
