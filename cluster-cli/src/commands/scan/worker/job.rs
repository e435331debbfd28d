//! Runs one claimed job, extends its lease meanwhile, and submits the result.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use scans::protocol::{CatalogJob, CatalogResult, Database, Extension, Outcome, RescanJob, RescanResult, Submission};
use scans::{Analysis, Findings, PackageSet};
use serde_json::value::RawValue;
use tokio::sync::watch;

use super::database::{DatabaseFiles, Databases};
use super::error::{self, Error, blocking};
use super::image::{self, Download};
use super::inventory;
use super::registry::{Registry, document_path, parse_digest};
use super::scratch::Scratch;
use super::trivy::Trivy;

/// A fraction of a lease, so that a few extensions may fail.
const EXTEND_INTERVAL: Duration = Duration::from_secs(30);

/// Receives one line for each event.
pub(crate) type Log = Box<dyn Fn(&str) + Send + Sync>;

/// What all jobs of a worker share.
pub(super) struct Tools {
    pub(super) trivy: Trivy,
    pub(super) databases: Databases,
    pub(super) log: Log,
    pub(super) scratch: Scratch,
}

/// What a job needs to scan and to report its result.
pub(super) struct Context {
    pub(super) tools: Arc<Tools>,
    pub(super) registry: Arc<Registry>,
    pub(super) database: Database,
}

pub(super) struct Job {
    claim: Extension,
    is_rescan: bool,
}

impl From<CatalogJob> for Job {
    fn from(CatalogJob { repository, digest, lease, .. }: CatalogJob) -> Job {
        Job { claim: Extension { repository, digest, lease }, is_rescan: false }
    }
}

impl From<RescanJob> for Job {
    fn from(RescanJob { repository, package_set, lease }: RescanJob) -> Job {
        Job { claim: Extension { repository, digest: package_set, lease }, is_rescan: true }
    }
}

/// The result of either kind of job.
struct Scan {
    outcome: Outcome,
    reason: String,
    sbom: Option<Box<RawValue>>,
    analysis: String,
    findings: Option<Findings>,
    uncovered: String,
}

impl Scan {
    fn without_findings(outcome: Outcome, reason: &str) -> Scan {
        let reason = error::reason(reason);
        Scan { outcome, reason, sbom: None, analysis: String::new(), findings: None, uncovered: String::new() }
    }

    fn summary(&self) -> String {
        let count = |findings: &Findings| crate::output::units::count(findings.as_slice().len() as u64, "finding");
        let reason = Some(self.reason.clone()).filter(|reason| !reason.is_empty());
        self.findings.iter().map(count).chain(reason).collect::<Vec<_>>().join("; ")
    }
}

impl Job {
    pub(super) async fn run(self, context: Context, mut is_stopping: watch::Receiver<bool>) {
        let Extension { repository, digest, .. } = &self.claim;
        let verb = if self.is_rescan { "rescan" } else { "catalog" };
        let log = |text: &str| (context.tools.log)(&format!("{verb} {repository}@{digest}: {text}"));
        let stopped = async { is_stopping.wait_for(|is_stopping| *is_stopping).await.is_ok() };
        let result = tokio::select! {
            result = self.scan(&context) => result,
            error = self.extend_lease(&context.registry) => {
                log(&format!("cancelled: {error}"));
                return;
            }
            _ = stopped => Ok(Scan::without_findings(Outcome::Released, "the worker was stopped")),
        };
        let failed = |error: Error| Scan::without_findings(Outcome::Failed, &error.to_string());
        let scan = result.unwrap_or_else(failed);
        let mut summary = scan.summary();
        let mut submitted = self.submit(&context, scan).await;
        if let Err(Error::Invalid(reason)) = &submitted {
            summary = format!("the result cannot be stored: {reason}");
            submitted = self.submit(&context, failed(Error::Invalid(summary.clone()))).await;
        }
        match submitted {
            Ok(()) => log(&summary),
            Err(error) => log(&format!("the result was not accepted: {error}")),
        }
    }

    /// Returns once the job is no longer this worker's.
    async fn extend_lease(&self, registry: &Registry) -> Error {
        loop {
            tokio::time::sleep(EXTEND_INTERVAL).await;
            if let Err(error @ (Error::Gone(_) | Error::Denied(_))) = registry.extend(&self.claim).await {
                return error;
            }
        }
    }

    async fn scan(&self, context: &Context) -> Result<Scan, Error> {
        let Context { tools, registry, database } = context;
        let files = tools.databases.load(registry, database).await?;
        let directory = tools.scratch.job()?;
        files.link_into(directory.path())?;
        if self.is_rescan {
            self.rescan(context, directory.path(), &files).await
        } else {
            self.catalog(context, directory.path(), &files).await
        }
    }

    async fn catalog(&self, context: &Context, directory: &Path, files: &DatabaseFiles) -> Result<Scan, Error> {
        let Context { tools, registry, database } = context;
        let digest = parse_digest(&self.claim.digest)?;
        // This becomes the image's name in the SBOM, which other repositories may share.
        let layout = format!("{}-{}", digest.algorithm().name(), digest.hex());
        let disk_bytes = tools.trivy.sandbox.disk_bytes;
        let download =
            image::download(registry, &self.claim.repository, digest, &directory.join(&layout), disk_bytes).await?;
        let layers = match download {
            Download::Layers(layers) => layers,
            Download::Unscannable(outcome, reason) => return Ok(Scan::without_findings(outcome, &reason)),
        };
        let (sbom, report) = tools.trivy.catalog(directory, &layout, java_layer(database)).await?;
        let gaps = java_gap(&report.analysis).map(str::to_owned);
        if gaps.is_none() && PackageSet::from_sbom(sbom.get().as_bytes(), String::new())?.packages.is_empty() {
            return Ok(Scan::without_findings(Outcome::NoPackages, "the scanner found no packages"));
        }
        let unread = inventory::gap(layers, &report, tools.trivy.sandbox.timeout_ms).await?;
        let gaps = gaps.into_iter().chain(unread).reduce(|first, second| format!("{first}; {second}"));
        let analysis = report.analysis.encode();
        let (findings, uncovered) = files.assess(&tools.trivy, directory, report).await?;
        Ok(Scan {
            outcome: if gaps.is_some() { Outcome::Incomplete } else { Outcome::Scanned },
            reason: error::reason(&gaps.unwrap_or_default()),
            sbom: Some(sbom),
            analysis,
            findings: Some(findings),
            uncovered,
        })
    }

    async fn rescan(&self, context: &Context, directory: &Path, files: &DatabaseFiles) -> Result<Scan, Error> {
        let Context { tools, registry, database } = context;
        let Extension { repository, digest, .. } = &self.claim;
        let file = directory.join("package-set");
        let bytes_max = scans::document::COMPRESSED_BYTES_MAX as u64;
        registry.download(&document_path(repository, digest), parse_digest(digest)?, &file, bytes_max).await?;
        let packages = PackageSet::decode(&tokio::fs::read(&file).await?)?;
        let analysis = current_analysis(&packages, java_layer(database))?;
        let report = tools.trivy.match_analysis(directory, &analysis).await?;
        let (findings, uncovered) = files.assess(&tools.trivy, directory, report).await?;
        Ok(Scan { findings: Some(findings), uncovered, ..Scan::without_findings(Outcome::Scanned, "") })
    }

    async fn submit(&self, Context { tools, registry, database }: &Context, scan: Scan) -> Result<(), Error> {
        let Extension { repository, digest, lease } = self.claim.clone();
        let Scan { outcome, reason, sbom, analysis, findings, uncovered } = scan;
        let mut submission =
            Submission { scanner: tools.trivy.name.clone(), generation: database.generation, ..Submission::default() };
        if self.is_rescan {
            submission.rescans.push(RescanResult {
                repository,
                package_set: digest,
                lease,
                findings,
                reason,
                uncovered,
            });
        } else {
            let result =
                CatalogResult { repository, digest, lease, outcome, reason, sbom, analysis, findings, uncovered };
            submission.catalogs.push(result);
        }
        let body = blocking(move || Ok(submission.encode()?)).await?;
        registry.submit(body.into()).await
    }
}

/// Empty without a Java database.
fn java_layer(database: &Database) -> &str {
    database.java.as_ref().map_or("", |java| java.layer.as_str())
}

/// Fails if the layers must be read again. The registry catalogs the images of a set whose rescan keeps failing.
fn current_analysis(packages: &PackageSet, java_database: &str) -> Result<Analysis, Error> {
    let outdated = |cause: &str| Error::Failed(format!("{cause}, so the layers will be read again"));
    if packages.analysis.is_empty() {
        return Err(outdated("an earlier release stored these packages"));
    }
    let analysis = Analysis::decode(&packages.analysis)?;
    if analysis.java_database.as_deref().is_some_and(|used| used != java_database) {
        return Err(outdated("the Java database has changed"));
    }
    Ok(analysis)
}

fn java_gap(analysis: &Analysis) -> Option<&'static str> {
    if analysis.java_database.as_ref()?.is_empty() {
        return Some("Java archives were skipped; add --java to `cluster-cli scan database set`");
    }
    // As `no_packages`, the image would have no package set, and a new Java database would not reach it.
    (!analysis.has_packages()).then_some("the Java database identifies none of the image's Java archives")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rescan_needs_an_analysis_from_the_active_java_database() {
        assert!(current_analysis(&PackageSet::default(), "").is_err());
        for (used, is_current) in [(None, true), (Some("active"), true), (Some("earlier"), false), (Some(""), false)] {
            let analysis = Analysis { java_database: used.map(str::to_owned), ..Analysis::default() }.encode();
            let packages = PackageSet { analysis, ..PackageSet::default() };
            assert_eq!(current_analysis(&packages, "active").is_ok(), is_current, "{used:?}");
        }
    }
}
