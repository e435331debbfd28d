//! Hands out scan jobs and extends their leases. A lease that has expired can be claimed again.

use boxed::boxed;
use domain::{Digest, RepositoryName, Revision};
use scans::document::printable;
use scans::protocol::{CatalogJob, Claim, ClaimRequest, Extension, NAME_BYTES_MAX, RescanJob};
use state::View;
use state::command::ScanChange;
use state::outcome::ScanRefusal;
use state::rows::{ScanJobId, ScanJobKind, ScanWorkerReport};

use super::database;
use super::worker::{Worker, check_scanner, deleted_image, parse_digest, refused};
use crate::types::ScanWorker;
use crate::{Error, Services};

/// In an idle cluster, cluster time advances a minute at once. Workers extend a lease every 30 s.
const LEASE_MS: u64 = 120_000;
const JOBS_MAX: usize = 100;
/// A claim wins nothing if other workers were faster, or if it finished its jobs by reusing results.
const ROUNDS_MAX: usize = 4;

/// Proposes nothing while the worker is known and there is no work for it.
#[boxed]
pub async fn claim(services: &Services, worker: &Worker, request: ClaimRequest) -> Result<Claim, Error> {
    check_scanner(&request.scanner)?;
    let is_dry_run = worker.origin.is_dry_run;
    if !is_dry_run {
        register(services, worker, &request).await?;
    }
    let limit = JOBS_MAX.min(request.limit as usize);
    let mut claim = database::offer(&services.metadata.local_view()?)?;
    let is_ready = claim.database.as_ref().is_some_and(|active| request.database.as_ref() == Some(&active.digest));
    if is_dry_run || !is_ready || limit == 0 {
        return Ok(claim);
    }
    for _ in 0..ROUNDS_MAX {
        if services.metadata.local_view()?.is_scan_backfill_running()? {
            worker.propose(services, ScanChange::AdvanceBackfill).await?;
        }
        let jobs = claimable(services, worker, limit).await?;
        if jobs.is_empty() {
            break;
        }
        let fence = worker.propose(services, ScanChange::Claim { jobs: jobs.clone(), lease_ms: LEASE_MS }).await?;
        let view = services.metadata.local_view()?;
        // The leases are for the database that is active now.
        claim = database::offer(&view)?;
        for job in jobs {
            if holds_lease(&view, &job, fence)? {
                add_job(&mut claim, &job, fence);
            }
        }
        if !claim.catalogs.is_empty() || !claim.rescans.is_empty() {
            break;
        }
    }
    Ok(claim)
}

/// Notes that the worker is alive. Only a new worker, or one with another scanner or isolation, is replicated.
async fn register(services: &Services, worker: &Worker, request: &ClaimRequest) -> Result<(), Error> {
    let label = |text: &str| printable(text, NAME_BYTES_MAX);
    let report = ScanWorkerReport {
        name: label(&request.worker),
        scanner: label(&request.scanner),
        isolation: label(&request.isolation),
    };
    let seen = ScanWorker {
        account: worker.account.clone(),
        name: report.name.clone(),
        scanner: report.scanner.clone(),
        isolation: report.isolation.clone(),
        region: services.metadata.region_name().to_string(),
        seen_ago_ms: 0,
    };
    if !services.scan_activity.is_known(&seen) {
        let rows = services.metadata.local_view()?.scan_workers()?;
        if !rows.iter().any(|row| row.report == report && row.account.as_ref() == Some(&worker.account)) {
            let prefixes = worker.prefixes.iter().take(ScanChange::ITEMS_MAX).cloned().collect();
            worker.propose(services, ScanChange::ReportWorker { report, prefixes }).await?;
        }
    }
    services.scan_activity.record(seen);
    Ok(())
}

async fn claimable(services: &Services, worker: &Worker, limit: usize) -> Result<Vec<ScanJobId>, Error> {
    let view = services.metadata.local_view()?;
    let region = services.metadata.region();
    let worker = worker.clone();
    let find = move || view.claimable_scan_jobs(region, |job| worker.covers(&job.repository), limit);
    Ok(runtime::spawn_blocking(find).await??)
}

fn add_job(claim: &mut Claim, job: &ScanJobId, Revision(lease): Revision) {
    let repository = job.repository.to_string();
    let digest = job.digest.to_string();
    match job.kind {
        ScanJobKind::Catalog => claim.catalogs.push(CatalogJob { repository, digest, lease, lease_ms: LEASE_MS }),
        ScanJobKind::Match => claim.rescans.push(RescanJob { repository, package_set: digest, lease }),
    }
}

fn holds_lease(view: &View, job: &ScanJobId, fence: Revision) -> Result<bool, Error> {
    Ok(view.scan_lease(job)?.is_some_and(|lease| lease.fence == fence && lease.repository == job.repository))
}

/// Why a worker must drop its job, if it must. `apply` checks this again.
pub(super) fn obstacle(view: &View, job: &ScanJobId, fence: Revision) -> Result<Option<Error>, Error> {
    if job.kind == ScanJobKind::Catalog && view.manifest(&job.repository, &job.digest)?.is_none() {
        return Ok(Some(deleted_image()));
    }
    let is_running = view.scan_job(job)?.is_some() && holds_lease(view, job, fence)?;
    Ok((!is_running).then(|| refused(ScanRefusal::LeaseLost)))
}

/// A request names a digest, which is a package set only if such a job exists.
fn find_job(view: &View, repository: RepositoryName, digest: Digest) -> Result<ScanJobId, Error> {
    let job = ScanJobId { kind: ScanJobKind::Match, digest, repository };
    Ok(if view.scan_job(&job)?.is_some() { job } else { ScanJobId { kind: ScanJobKind::Catalog, ..job } })
}

#[boxed]
pub async fn extend(services: &Services, worker: &Worker, extension: Extension) -> Result<(), Error> {
    let repository = worker.authorize(&extension.repository)?;
    let fence = Revision(extension.lease);
    let job = {
        let view = services.metadata.local_view()?;
        let job = find_job(&view, repository, parse_digest(&extension.digest)?)?;
        obstacle(&view, &job, fence)?.map_or(Ok(job), Err)?
    };
    worker.propose(services, ScanChange::Extend { job, fence, lease_ms: LEASE_MS }).await?;
    Ok(())
}
