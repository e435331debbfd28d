//! Leases jobs to workers, and applies their results.

use domain::{Digest, Revision};

use super::check_size;
use super::records::job_id;
use super::reuse::RECATALOGS_MAX;
use crate::apply::{ApplyContext, ApplyError, into_refusal, require};
use crate::command::{JobOutcome, JobResult, ScanChange};
use crate::level::VERDICTS_LEVEL;
use crate::outcome::{Refusal, ScanRefusal};
use crate::rows::{
    ImageScan, NewAdvisory, ScanFindings, ScanJob, ScanJobId, ScanJobKind, ScanLease, ScanOrigin, ScanStatus,
};
use crate::table::Error;
use crate::table::read::ReadState;
use crate::table::scan::{self, ReadScans as _};

/// Rows store this reason, so it must not change.
const WORKER_STOPPED: &str = "the worker stopped or hung while it scanned the image";
/// After this many row changes, a command offers its results to no more repositories. Part of format level 14.
const SHARING_CHANGES_MAX: u64 = 10_000;

/// Checks that a result fits its job and its limits. Returns the documents that it names.
fn check_result(JobResult { job, outcome, .. }: &JobResult) -> Result<Vec<Digest>, ApplyError> {
    let check_findings = |findings: &ScanFindings| -> Result<Digest, ApplyError> {
        check_size(findings.gained.len(), ScanFindings::GAINED_MAX)?;
        findings.gained.iter().try_for_each(|advisory| check_size(advisory.id.len(), NewAdvisory::ID_BYTES_MAX))?;
        check_size(findings.uncovered.len(), ScanChange::LABEL_BYTES_MAX)?;
        Ok(findings.document)
    };
    match outcome {
        JobOutcome::Catalogued { status, reason, content } => {
            let is_valid = match status {
                ScanStatus::Pending | ScanStatus::Failed => false,
                ScanStatus::Scanned => content.is_some(),
                ScanStatus::NoPackages | ScanStatus::Unsupported | ScanStatus::Incomplete => true,
            };
            require(is_valid && job.kind == ScanJobKind::Catalog, ScanRefusal::Mismatch)?;
            check_size(reason.len(), ScanChange::REASON_BYTES_MAX)?;
            let Some((documents, findings)) = content.as_deref() else { return Ok(Vec::new()) };
            Ok(vec![documents.sbom, documents.packages, check_findings(findings)?])
        }
        JobOutcome::Matched(findings) => {
            require(job.kind == ScanJobKind::Match, ScanRefusal::Mismatch)?;
            Ok(vec![check_findings(findings)?])
        }
        JobOutcome::Failed { reason } => check_size(reason.len(), ScanChange::REASON_BYTES_MAX).map(|()| Vec::new()),
        JobOutcome::Released => Ok(Vec::new()),
    }
}

impl ApplyContext<'_> {
    fn active_generation(&self) -> Result<u64, ApplyError> {
        let database = self.state.scan_database()?;
        require(database.active.is_some(), ScanRefusal::NoDatabase)?;
        Ok(database.generation)
    }

    fn scan_origin(&self, scanner: &str) -> ScanOrigin {
        let (revision, at_ms) = (self.index, self.proposal.wall_ms);
        ScanOrigin { scanner: scanner.to_owned(), account: self.scan_account(), revision, at_ms }
    }

    pub(super) fn claim_scan_jobs(&mut self, jobs: &[ScanJobId], lease_ms: u64) -> Result<(), ApplyError> {
        check_size(jobs.len(), ScanChange::ITEMS_MAX)?;
        let generation = self.active_generation()?;
        let region = self.state.region_of(self.proposal.member)?;
        let now_ms = self.now_ms();
        let changes_max = self.state.changes() + SHARING_CHANGES_MAX;
        for job in jobs {
            let is_taken = self.state.scan_lease(job)?.is_some_and(|lease| lease.is_live(now_ms, generation));
            if is_taken || !self.state.effective_placement(job.repository.as_str())?.1.includes(region) {
                continue;
            }
            self.try_reuse(job, None)?;
            let Some(row) = self.state.scan_job(job)? else {
                // A claim names one job per digest, and thousands of repositories can wait for the same result.
                self.share_result(job, changes_max)?;
                continue;
            };
            let attempts = if row.generation == generation { row.attempts } else { 0 };
            if attempts >= ScanJob::ATTEMPTS_MAX {
                self.give_up_scan(job, &row, WORKER_STOPPED, self.scan_origin(""))?;
                continue;
            }
            self.write_scan_job(job, Some(&ScanJob { attempts: attempts + 1, generation, ..row }))?;
            let lease = ScanLease {
                repository: job.repository.clone(),
                fence: self.index,
                account: self.scan_account(),
                generation,
                since_ms: now_ms,
                until_ms: now_ms + lease_ms.min(ScanChange::LEASE_MS_MAX),
            };
            self.state.put(scan::lease_key(job), &lease)?;
        }
        Ok(())
    }

    /// Returns the lease, if this command's worker is the last one to have claimed the job.
    fn held_lease(&self, job: &ScanJobId, fence: Revision) -> Result<ScanLease, ApplyError> {
        if job.kind == ScanJobKind::Catalog && self.state.manifest(&job.repository, &job.digest)?.is_none() {
            return Err(Refusal::UnknownManifest.into());
        }
        let lease = self.state.scan_lease(job)?.filter(|lease| lease.repository == job.repository);
        // Security control: scan-lease-fence
        let lease = lease.filter(|lease| lease.fence == fence && lease.account.as_deref() == self.client());
        Ok(lease.ok_or(ScanRefusal::LeaseLost)?)
    }

    pub(super) fn extend_scan_lease(
        &mut self,
        job: &ScanJobId,
        fence: Revision,
        lease_ms: u64,
    ) -> Result<(), ApplyError> {
        let lease = self.held_lease(job, fence)?;
        require(lease.generation == self.active_generation()?, ScanRefusal::Generation)?;
        let until_ms = self.now_ms().saturating_add(lease_ms).min(lease.since_ms + ScanChange::LEASE_MS_MAX);
        Ok(self.state.put(scan::lease_key(job), &ScanLease { until_ms, ..lease })?)
    }

    pub(super) fn submit_scans(
        &mut self,
        scanner: &str,
        generation: u64,
        results: &[JobResult],
    ) -> Result<(), ApplyError> {
        check_size(results.len(), ScanChange::ITEMS_MAX)?;
        check_size(scanner.len(), ScanChange::LABEL_BYTES_MAX)?;
        // Security control: scan-generation
        require(generation == self.active_generation()?, ScanRefusal::Generation)?;
        let mut refusals = Vec::new();
        for result in results {
            let documents = check_result(result)?;
            match into_refusal(self.held_lease(&result.job, result.fence))? {
                Some(refusal) => refusals.push(refusal),
                None => self.check_documents(documents)?,
            }
        }
        if refusals.len() == results.len() {
            return refusals.pop().map_or(Ok(()), |refusal| Err(refusal.into()));
        }
        let changes_max = self.state.changes() + SHARING_CHANGES_MAX;
        for result in results {
            // An earlier result may have ended this job.
            if into_refusal(self.held_lease(&result.job, result.fence))?.is_none() {
                self.apply_result(result, generation, self.scan_origin(scanner))?;
                self.share_result(&result.job, changes_max)?;
            }
        }
        Ok(())
    }

    fn check_documents(&self, documents: Vec<Digest>) -> Result<(), ApplyError> {
        for digest in documents {
            require(self.state.blob(&digest)?.is_some(), Refusal::UnknownDigests { digests: vec![digest] })?;
        }
        Ok(())
    }

    fn apply_result(&mut self, result: &JobResult, generation: u64, origin: ScanOrigin) -> Result<(), Error> {
        let JobResult { job, outcome, .. } = result;
        let Some(queued) = self.state.scan_job(job)? else { return Ok(()) };
        self.state.delete(scan::lease_key(job))?;
        match outcome {
            JobOutcome::Catalogued { status, reason, content } => {
                if let Some((documents, findings)) = content.as_deref() {
                    self.announce_recatalog(job, findings)?;
                    self.store_findings(&job.repository, &documents.packages, findings, generation, origin.clone())?;
                }
                let row = ImageScan {
                    status: *status,
                    reason: reason.clone(),
                    documents: content.as_deref().map(|(documents, _)| *documents),
                    origin: Some(origin),
                    is_trashed: false,
                };
                self.finish_catalog(job, row)
            }
            JobOutcome::Matched(findings) => {
                self.store_findings(&job.repository, &job.digest, findings, generation, origin)?;
                self.refresh_package_set(&job.repository, &job.digest, queued.priority)
            }
            JobOutcome::Failed { reason } if queued.attempts >= ScanJob::ATTEMPTS_MAX => {
                self.give_up_scan(job, &queued, reason, origin)
            }
            JobOutcome::Failed { reason } => {
                self.write_scan_job(job, Some(&ScanJob { position: self.index, problem: reason.clone(), ..queued }))
            }
            JobOutcome::Released => {
                let attempts = queued.attempts.saturating_sub(1);
                self.write_scan_job(job, Some(&ScanJob { position: self.index, attempts, ..queued }))
            }
        }
    }

    /// Ends a job after its last attempt.
    fn give_up_scan(
        &mut self,
        job: &ScanJobId,
        queued: &ScanJob,
        reason: &str,
        origin: ScanOrigin,
    ) -> Result<(), Error> {
        let ScanJobId { kind, digest, repository } = job;
        self.remove_scan_job(job)?;
        if *kind == ScanJobKind::Match {
            // The package set may be lost or outdated. Cataloguing stores a current one, which can differ by image.
            let limit = if self.meta.format_level >= VERDICTS_LEVEL { RECATALOGS_MAX } else { 1 };
            for image in &self.state.set_images(repository, digest, limit)? {
                self.queue_scan_job(&job_id(ScanJobKind::Catalog, repository, image), queued.priority, self.index)?;
            }
            return Ok(());
        }
        let before = self.state.image_scan(repository, digest)?.unwrap_or_default();
        let row = ImageScan { status: ScanStatus::Failed, reason: reason.to_owned(), origin: Some(origin), ..before };
        self.write_image_scan(repository, digest, Some(&row))
    }
}
