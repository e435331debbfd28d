//! Validates the results that a worker submits, stores their documents, and ends their jobs.
//!
//! The node derives package sets, digests and counts itself, so that they always agree with the documents.

use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use domain::{Digest, Revision};
use futures_util::future::try_join_all;
use runtime::clock::{self, Instant};
use scans::protocol::{CatalogResult, Outcome, RescanResult, Submission};
use scans::{Findings, PackageSet};
use state::command::{JobOutcome, JobResult, ScanChange};
use state::outcome::ScanRefusal;
use state::rows::{FindingCounts, NewAdvisory, ScanDocuments, ScanFindings, ScanJobId, ScanJobKind, ScanStatus};

use super::documents::{Document, check_residency};
use super::jobs::obstacle;
use super::worker::{Worker, check_scanner, parse_digest, refused};
use crate::{Error, ErrorKind, Services};

/// The results in one log entry. Each can name 200 advisories.
const BATCH_SIZE: usize = 32;
/// A result waits at least this long for the findings that it replaces, which is enough for a local read.
const PREVIOUS_WAIT_MIN: Duration = Duration::from_millis(500);

struct EncodedFindings {
    document: Document,
    counts: FindingCounts,
    uncovered: String,
}

struct Content {
    sbom: Document,
    packages: Document,
    findings: EncodedFindings,
}

/// A [`JobOutcome`] whose documents are not stored yet.
enum Payload {
    Catalogued { status: ScanStatus, reason: String, content: Option<Box<Content>> },
    Matched(EncodedFindings),
    Failed { reason: String },
    Released,
}

struct Validated {
    job: ScanJobId,
    fence: Revision,
    payload: Payload,
}

struct Batch {
    scanner: String,
    generation: u64,
    results: Vec<Validated>,
}

fn invalid(error: scans::Error) -> Error {
    let kind = if error == scans::Error::TooLarge { ErrorKind::OutOfRange } else { ErrorKind::InvalidArgument };
    Error::new(kind, format!("the result was refused: {error}"), "report the job as failed")
}

fn count(findings: &Findings) -> FindingCounts {
    let mut counts = FindingCounts { all: findings.counts(), ..FindingCounts::default() };
    for finding in findings.iter().filter(|finding| finding.is_fixable()) {
        counts.fixable[finding.severity as usize] += 1;
    }
    counts
}

fn encode_findings(findings: &Findings, uncovered: String) -> Result<EncodedFindings, scans::Error> {
    Ok(EncodedFindings { document: Document::new(findings.encode())?, counts: count(findings), uncovered })
}

fn catalog_payload(result: CatalogResult) -> Result<Payload, scans::Error> {
    let CatalogResult { outcome, reason, sbom, analysis, findings, uncovered, .. } = result;
    let status = match outcome {
        Outcome::Scanned => ScanStatus::Scanned,
        Outcome::NoPackages => ScanStatus::NoPackages,
        Outcome::Unsupported => ScanStatus::Unsupported,
        Outcome::Incomplete => ScanStatus::Incomplete,
        Outcome::Failed => return Ok(Payload::Failed { reason }),
        Outcome::Released => return Ok(Payload::Released),
    };
    let Some((sbom, findings)) = sbom.zip(findings) else {
        return Ok(Payload::Catalogued { status, reason, content: None });
    };
    let packages = PackageSet::from_sbom(sbom.get().as_bytes(), analysis)?;
    if status == ScanStatus::Scanned && packages.packages.is_empty() {
        let reason = "the scanner recognized no package".to_owned();
        return Ok(Payload::Catalogued { status: ScanStatus::NoPackages, reason, content: None });
    }
    let content = Content {
        sbom: Document::new(scans::compress(sbom.get().as_bytes()))?,
        packages: Document::new(packages.encode())?,
        findings: encode_findings(&findings, uncovered)?,
    };
    Ok(Payload::Catalogued { status, reason, content: Some(Box::new(content)) })
}

/// Refuses the whole submission if one result is malformed, or outside the worker's grants.
fn validate(worker: &Worker, body: &[u8]) -> Result<Batch, Error> {
    let Submission { scanner, generation, catalogs, rescans } = Submission::decode(body).map_err(invalid)?;
    check_scanner(&scanner)?;
    let job = |kind, repository: &str, digest: &str| -> Result<ScanJobId, Error> {
        Ok(ScanJobId { kind, repository: worker.authorize(repository)?, digest: parse_digest(digest)? })
    };
    let mut results = Vec::new();
    for result in catalogs {
        let job = job(ScanJobKind::Catalog, &result.repository, &result.digest)?;
        let fence = Revision(result.lease);
        results.push(Validated { job, fence, payload: catalog_payload(result).map_err(invalid)? });
    }
    for RescanResult { repository, package_set, lease, findings, reason, uncovered } in rescans {
        let job = job(ScanJobKind::Match, &repository, &package_set)?;
        let payload = match findings {
            Some(findings) => Payload::Matched(encode_findings(&findings, uncovered).map_err(invalid)?),
            None => Payload::Failed { reason },
        };
        results.push(Validated { job, fence: Revision(lease), payload });
    }
    Ok(Batch { scanner, generation, results })
}

/// Leaves out the results whose jobs have ended, and fails if no other is left.
fn keep_running(services: &Services, generation: u64, results: Vec<Validated>) -> Result<Vec<Validated>, Error> {
    let view = services.metadata.local_view()?;
    let mut error = Error::invalid("the submission has no results", "send at least one");
    let mut running = Vec::new();
    for result in results {
        check_residency(services, &result.job.repository)?;
        match obstacle(&view, &result.job, result.fence)? {
            Some(obstacle) => error = obstacle,
            None => running.push(result),
        }
    }
    if running.is_empty() {
        return Err(error);
    }
    if view.scan_database()?.generation != generation {
        return Err(refused(ScanRefusal::Generation));
    }
    Ok(running)
}

/// `body` is a compressed [`Submission`]. The local state must include the worker's claims.
#[boxed]
pub async fn submit(services: &Services, worker: &Worker, body: Bytes) -> Result<(), Error> {
    let Batch { scanner, generation, results } = {
        let _permit = services.scan_activity.decodes.acquire().await;
        let worker = worker.clone();
        runtime::spawn_blocking(move || validate(&worker, &body)).await??
    };
    let running = keep_running(services, generation, results)?;
    if worker.origin.is_dry_run {
        return Ok(());
    }
    // All waits for other regions end together, so that the response is in time while a region is down.
    let deadline = clock::now() + services.registry.response_max() / 4;
    for batch in running.chunks(BATCH_SIZE) {
        let stores: Vec<_> = batch.iter().map(|result| store(services, result, deadline)).collect();
        let results = try_join_all(stores).await?;
        worker.propose(services, ScanChange::Submit { scanner: scanner.clone(), generation, results }).await?;
    }
    Ok(())
}

async fn store(services: &Services, result: &Validated, deadline: Instant) -> Result<JobResult, Error> {
    let Validated { job, fence, payload } = result;
    let repository = &job.repository;
    let outcome = match payload {
        Payload::Failed { reason } => JobOutcome::Failed { reason: reason.clone() },
        Payload::Released => JobOutcome::Released,
        Payload::Matched(findings) => {
            JobOutcome::Matched(Box::new(store_findings(services, job, job.digest, findings, deadline).await?))
        }
        Payload::Catalogued { status, reason, content: None } => {
            JobOutcome::Catalogued { status: *status, reason: reason.clone(), content: None }
        }
        Payload::Catalogued { status, reason, content: Some(content) } => {
            let Content { sbom, packages, findings } = &**content;
            let ((), (), findings) = tokio::try_join!(
                sbom.store(services, repository, deadline),
                packages.store(services, repository, deadline),
                store_findings(services, job, packages.digest, findings, deadline),
            )?;
            let documents = ScanDocuments { sbom: sbom.digest, packages: packages.digest };
            let content = Some(Box::new((documents, findings)));
            JobOutcome::Catalogued { status: *status, reason: reason.clone(), content }
        }
    };
    Ok(JobResult { job: job.clone(), fence: *fence, outcome })
}

/// Stores the findings of a package set, and compares them with those that they replace.
async fn store_findings(
    services: &Services,
    job: &ScanJobId,
    packages: Digest,
    findings: &EncodedFindings,
    deadline: Instant,
) -> Result<ScanFindings, Error> {
    let EncodedFindings { document, counts, uncovered } = findings;
    let repository = &job.repository;
    document.store(services, repository, deadline).await?;
    let previous = {
        let view = services.metadata.local_view()?;
        // An image that is catalogued again can come from another set.
        let former = view.image_findings(repository, &job.digest)?.and_then(|(_, set)| set);
        let sets = view.package_set(repository, &packages)?.into_iter().chain(former);
        sets.map(|set| set.findings.document).find(|previous| *previous != document.digest)
    };
    let mut advisories = Vec::new();
    if let Some(previous) = previous {
        // If the earlier findings are out of reach, a repeated event is better than a missing one.
        let wait = deadline.saturating_duration_since(clock::now()).max(PREVIOUS_WAIT_MIN);
        let earlier = services.gates.scan_documents().findings(repository, previous, wait).await;
        let earlier = earlier.unwrap_or_default();
        let bytes = document.bytes.clone();
        let _permit = services.scan_activity.decodes.acquire().await;
        let compare = move || Findings::decode(&bytes).map(|new| gained(&new, &earlier));
        advisories = runtime::spawn_blocking(compare).await?.map_err(invalid)?;
    }
    let uncovered = uncovered.clone();
    Ok(ScanFindings { document: document.digest, counts: *counts, previous, gained: advisories, uncovered })
}

/// The most severe advisories that `earlier` does not have.
fn gained(new: &Findings, earlier: &Findings) -> Vec<NewAdvisory> {
    let added = new.added_since(earlier).into_iter().take(ScanFindings::GAINED_MAX);
    added.map(|finding| NewAdvisory { id: finding.advisory.clone(), severity: finding.severity }).collect()
}

#[cfg(test)]
mod tests {
    use domain::Severity;
    use serde_json::{Value, json};

    use super::*;

    fn finding(advisory: &str, package: &str, severity: &str, fixed_version: &str) -> Value {
        json!({
            "advisory": advisory, "package": package, "version": "1", "severity": severity,
            "fixed_version": fixed_version,
        })
    }

    fn findings(list: Vec<Value>) -> Findings {
        serde_json::from_value(Value::Array(list)).expect("valid findings")
    }

    #[test]
    fn counts_tell_fixable_findings_apart() {
        let list = vec![finding("A", "a", "high", "2"), finding("B", "a", "high", ""), finding("C", "a", "low", "")];
        assert_eq!(count(&findings(list)), FindingCounts { all: [0, 1, 0, 2, 0], fixable: [0, 0, 0, 1, 0] });
    }

    #[test]
    fn gained_advisories_are_bounded_and_start_with_the_worst() {
        let earlier = findings(vec![finding("KNOWN", "a", "critical", "")]);
        let mut list = Vec::from_iter((0..300).map(|number| finding(&format!("LOW-{number}"), "a", "low", "")));
        list.extend([finding("KNOWN", "b", "critical", ""), finding("NEW", "a", "high", "")]);
        let advisories = gained(&findings(list), &earlier);
        assert_eq!(advisories.len(), ScanFindings::GAINED_MAX);
        assert_eq!(advisories[0], NewAdvisory { id: "NEW".to_owned(), severity: Severity::High });
    }

    #[test]
    fn sbom_without_packages_is_never_scanned() {
        let result = json!({
            "repository": "app", "digest": "", "lease": 1, "outcome": "scanned",
            "sbom": { "bomFormat": "CycloneDX", "components": [] }, "findings": [],
        });
        let payload = catalog_payload(serde_json::from_str(&result.to_string()).unwrap());
        assert!(matches!(payload, Ok(Payload::Catalogued { status: ScanStatus::NoPackages, content: None, .. })));
    }
}
