//! The scan of one image: its status, its findings with their exceptions, and its SBOM.
//!
//! ```text
//! findings   merges the findings of an index's platforms
//! status     the runnable manifests of an image, and their combined status
//! ```

mod findings;
mod status;

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use domain::{Digest, RepositoryName, Severity};
use futures_util::{StreamExt as _, stream};
use itertools::Itertools as _;
use runtime::clock;
use state::View;
use state::rows::ScanDatabase;

use self::status::{Combined, Platform, Status};
use crate::error::{Remedy, TAGS_HINT};
use crate::paging::{page_limit, unknown_cursor};
use crate::parse::{parse_reference, parse_repository, require_image};
use crate::types::{
    ReadScanSbomRequest, ReadScanSbomResponse, ScanDatabaseAge, SeverityCounts, ShowScanRequest, ShowScanResponse,
};
use crate::{Context, Error, Services};

/// How long a client without live updates waits for a document.
pub const REQUEST_WAIT: Duration = Duration::from_secs(10);
const CONCURRENT_READS: usize = 8;
/// For all platforms together.
const FINDINGS_MAX: usize = 400_000;
const SBOM_PART_BYTES: usize = 2 << 20;

/// What the state alone says about an image. It does not consider exceptions.
pub struct Overview {
    pub status: String,
    pub summary: String,
    pub is_clean: bool,
    pub worst: Option<Severity>,
    /// The signers whose signature a node has verified.
    pub signers: Vec<String>,
}

pub fn overview(view: &View, repository: &RepositoryName, digest: Digest) -> Result<Overview, Error> {
    let combined = Combined::of(&status::platforms(view, repository, digest)?, &view.scan_database()?);
    Ok(Overview {
        status: combined.status.to_string(),
        summary: combined.summary(combined.counts, 0),
        is_clean: combined.is_clean(),
        worst: Severity::ALL.into_iter().rfind(|severity| combined.counts[*severity as usize] > 0),
        signers: view.verified_signers(repository, &digest)?.into_iter().map(|(name, _)| name).collect(),
    })
}

pub(super) fn database_age(database: &ScanDatabase) -> Option<ScanDatabaseAge> {
    let now_ms = clock::wall_ms();
    let built_at_ms = database.active.as_ref()?.built_ms;
    Some(ScanDatabaseAge { built_at_ms, age_ms: now_ms.saturating_sub(built_at_ms), stale: database.is_stale(now_ms) })
}

/// The digest of an image, and its runnable manifests.
async fn resolve(context: &Context, name: &RepositoryName, reference: &str) -> Result<(Digest, Vec<Platform>), Error> {
    let digest = require_image(context.view(), name, &parse_reference(reference)?, TAGS_HINT)?;
    let name = name.clone();
    context.blocking(move |context| Ok((digest, status::platforms(context.view(), &name, digest)?))).await
}

/// Waits up to `wait` for the findings. If they are not read by then, a warning says so.
#[boxed]
pub async fn show(context: &Context, request: ShowScanRequest, wait: Duration) -> Result<ShowScanResponse, Error> {
    // Security control: scan-report-visibility
    context.visible_repository(&request.repository)?;
    let repository = parse_repository(&request.repository)?;
    let limit = page_limit(request.limit)?;
    let start: usize =
        if request.after.is_empty() { 0 } else { request.after.parse().map_err(|_| unknown_cursor())? };
    let (digest, platforms) = resolve(context, &repository, &request.reference).await?;
    let (documents, problem) = read_findings(context.services(), &repository, &platforms, wait).await;
    let describe = move |context: &Context| {
        let view = context.view();
        let database = view.scan_database()?;
        let combined = Combined::of(&platforms, &database);
        let merged = findings::merge(view, context.visibility(), &repository, digest, &platforms, &documents)?;
        // Without all documents, the rows have the better counts.
        let (counts, excepted) = if problem.is_some() { (combined.counts, 0) } else { findings::count(&merged) };
        let [unknown, low, medium, high, critical] = counts;
        let items = findings::page(&merged, start, limit);
        let end = start.saturating_add(items.len());
        Ok(ShowScanResponse {
            revision: view.revision().0,
            repository: repository.to_string(),
            digest: digest.to_string(),
            status: combined.status.to_string(),
            clean: combined.is_clean(),
            partial: problem.is_some() || combined.status != status::Status::Scanned,
            summary: combined.summary(counts, excepted),
            warnings: problem.into_iter().chain(combined.warnings()).collect(),
            reason: combined.reason,
            database: database_age(&database),
            platforms: platforms.iter().map(|platform| platform.describe(database.generation)).collect(),
            counts: Some(SeverityCounts { critical, high, medium, low, unknown }),
            excepted,
            items,
            total: merged.len() as u64,
            next: (end < merged.len()).then(|| end.to_string()),
        })
    };
    context.blocking(describe).await
}

/// The documents that list findings, and why some are missing.
async fn read_findings(
    services: &Services,
    repository: &RepositoryName,
    platforms: &[Platform],
    wait: Duration,
) -> (findings::Documents, Option<String>) {
    let wanted: BTreeSet<Digest> = platforms.iter().filter_map(Platform::findings).collect();
    let deadline = clock::now() + wait;
    let read = move |document: Digest| async move {
        let left = deadline.saturating_duration_since(clock::now());
        (document, services.gates.scan_documents().findings(repository, document, left).await)
    };
    let mut reads = stream::iter(wanted).map(read).buffered(CONCURRENT_READS);
    let mut documents = HashMap::new();
    let mut problem = None;
    let mut total = 0;
    while let Some((document, result)) = reads.next().await {
        match result {
            Ok(findings) => {
                total += findings.as_slice().len();
                documents.insert(document, findings);
            }
            Err(error) => {
                services.findings.prefetch(services.gates.scan_documents().clone(), repository.clone(), document);
                problem = Some(format!("some findings are not listed, because {error}"));
            }
        }
        if total > FINDINGS_MAX {
            return (documents, Some("the index has too many findings to list; name one platform's digest".to_owned()));
        }
    }
    (documents, problem)
}

/// The image's only runnable manifest, and the digest and stored bytes of its SBOM.
async fn read_sbom(
    context: &Context,
    name: &RepositoryName,
    reference: &str,
) -> Result<(Digest, Digest, Bytes), Error> {
    let (_, platforms) = resolve(context, name, reference).await?;
    if platforms.len() > 1 {
        let choices = platforms.iter().take(8).map(|child| format!("{} {}", child.name, child.digest)).join(", ");
        let message = format!("the image is an index of {} platforms, and each has its own SBOM", platforms.len());
        return Err(Error::precondition(message, format!("name one of them by digest: {choices}")));
    }
    let platform = platforms.first();
    let Some((image, sbom)) = platform.and_then(|platform| Some((platform.digest, platform.sbom?))) else {
        let status = platform.map_or(Status::Unsupported, |platform| platform.status);
        let message = format!("the scanner has generated no SBOM for this image, whose scan status is {status}");
        return Err(Error::not_found(message, "see the image's scan for the reason"));
    };
    Ok((image, sbom, context.services().gates.scan_documents().bytes(name, sbom, REQUEST_WAIT).await?))
}

/// An image's runnable manifest, and its SBOM as JSON. The caller must have checked the permission to pull.
#[boxed]
pub async fn sbom(context: &Context, repository: &RepositoryName, reference: &str) -> Result<(Digest, Vec<u8>), Error> {
    let (image, _, stored) = read_sbom(context, repository, reference).await?;
    let json = runtime::spawn_blocking(move || scans::decompress(&stored)).await?;
    let hint = Remedy::command("scan the image again with `cluster-cli scan retry`");
    Ok((image, json.map_err(|error| Error::precondition(format!("the stored SBOM is unreadable: {error}"), hint))?))
}

/// One part of a compressed SBOM. The caller must have checked the permission to pull.
#[boxed]
pub async fn sbom_part(context: &Context, request: ReadScanSbomRequest) -> Result<ReadScanSbomResponse, Error> {
    let repository = parse_repository(&request.repository)?;
    let (_, document, stored) = read_sbom(context, &repository, &request.reference).await?;
    let start = usize::try_from(request.offset).unwrap_or(usize::MAX).min(stored.len());
    let data = stored.slice(start..stored.len().min(start + SBOM_PART_BYTES));
    Ok(ReadScanSbomResponse { document: document.to_string(), size: stored.len() as u64, data })
}
