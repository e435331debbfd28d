//! Verifies an image's signatures, and compares its findings with the exceptions.

use std::collections::HashMap;
use std::sync::Arc;

use domain::{ByteRange, Digest, Revision};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use itertools::Itertools as _;
use registry::ReadFault;
use registry::read::blocking;
use replication::handle::FetchError;
use runtime::clock::{self, Instant};
use scans::Findings;
use signatures::{Refusal, SignerError};
use state::command::{Evidence, VerifiedSignature};
use state::rows::{self, Assessment, OpenFindings, ScanException, SignatureFact, SignerTrust};
use state::view::{self, MissingFacts};

use crate::Gates;
use crate::image::Image;
use crate::layers::{self, Layer, Page, Position};

/// Layers that are read ahead of their verification.
const READS_MAX: usize = 8;
const UNREADABLE: &str = "some signatures could not be read and verified in time";

/// The result for one signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignatureCheck {
    pub manifest: Digest,
    /// Those for whom it is valid.
    pub signers: Vec<String>,
    /// Why it counts for no signer. Empty if it is valid.
    pub reason: String,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Gathered {
    pub(crate) evidence: Evidence,
    pub(crate) checks: Vec<SignatureCheck>,
    /// Where the signatures start that remain to be verified.
    pub(crate) next: Option<Position>,
    /// What could not be read now. A later attempt may succeed.
    pub(crate) problems: Vec<String>,
}

impl Gathered {
    pub(crate) fn is_complete(&self) -> bool {
        self.next.is_none() && self.problems.is_empty()
    }

    /// Keeps the first fact for each signer.
    fn add_signature(&mut self, image: Digest, manifest: Digest, signer: &Verifier) {
        if !self.has_signature(&signer.name) {
            let fact = SignatureFact { signer_revision: signer.revision, manifest };
            self.evidence.signatures.push(VerifiedSignature { image, signer: signer.name.clone(), fact });
        }
    }

    fn has_signature(&self, signer: &str) -> bool {
        self.evidence.signatures.iter().any(|signature| signature.signer == signer)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Stops once every signer has a valid signature.
    Sufficient,
    WholePage,
}

struct Verifier {
    name: String,
    revision: Revision,
    signer: signatures::Signer,
}

/// Leaves out the signers that were removed, and any that this release cannot parse.
fn load_verifiers(image: &Image, names: &[String]) -> Result<Vec<Verifier>, view::Error> {
    let mut verifiers = Vec::new();
    for name in names {
        let Some(row) = image.view.signer(name)? else { continue };
        if let Ok(signer) = parse_signer(&row.trust) {
            verifiers.push(Verifier { name: row.name, revision: row.changed.revision, signer });
        }
    }
    Ok(verifiers)
}

fn parse_signer(trust: &SignerTrust) -> Result<signatures::Signer, SignerError> {
    match trust {
        SignerTrust::Key(pem) => signatures::Signer::key(pem),
        SignerTrust::Keyless { issuer, identity, trusted_root } => {
            signatures::Signer::keyless(issuer, identity, trusted_root.as_deref())
        }
    }
}

/// `results` has one entry for each of `verifiers`.
fn summarize(manifest: Digest, verifiers: &[Verifier], results: &[Result<(), Refusal>]) -> SignatureCheck {
    let by_signer = || verifiers.iter().zip(results);
    let signers = Vec::from_iter(by_signer().filter(|(_, result)| result.is_ok()).map(|(by, _)| by.name.clone()));
    let reason = match results.first() {
        _ if !signers.is_empty() => String::new(),
        Some(Err(refusal)) if results.iter().all_equal() => refusal.to_string(),
        _ => {
            let refusals = by_signer().filter_map(|(by, result)| Some((&by.name, result.as_ref().err()?)));
            refusals.map(|(name, refusal)| format!("for `{name}`, {refusal}")).join("; ")
        }
    };
    SignatureCheck { manifest, signers, reason: domain::text::shorten(&reason) }
}

/// The findings that no exception covers, and the cluster time at which the first covered one becomes open.
fn open_findings(findings: &Findings, exceptions: &[ScanException]) -> (Vec<OpenFindings>, Option<u64>) {
    let by_advisory: HashMap<String, Vec<&ScanException>> =
        exceptions.iter().into_group_map_by(|exception| exception.key.advisory.to_ascii_lowercase());
    let mut open = Vec::new();
    let mut expiries_ms = Vec::new();
    for finding in findings.iter() {
        let named = by_advisory.get(&finding.advisory.to_ascii_lowercase()).into_iter().flatten();
        let covering = named.filter(|row| finding.is_covered_by(&row.key.advisory, row.key.package.as_deref()));
        match covering.map(|row| row.until_ms).max() {
            Some(until_ms) => expiries_ms.push(until_ms),
            None => open.push((finding.severity, finding.is_fixable(), finding.advisory.as_str())),
        }
    }
    (OpenFindings::group(open), expiries_ms.into_iter().min())
}

impl Gates {
    /// Looks for the missing signatures in the page at `start`, and makes the missing assessments.
    pub(crate) async fn gather(
        &self,
        image: &Image,
        missing: MissingFacts,
        start: Position,
        deadline: Instant,
    ) -> Result<Gathered, ReadFault> {
        let mut gathered = Gathered::default();
        if !missing.signers.is_empty() {
            let page = image.read(move |image| layers::page(image, start)).await?;
            gathered = self.verify(image, page, missing.signers, Extent::Sufficient, deadline).await?;
        }
        self.assess(image, missing.assessments, deadline, &mut gathered).await?;
        Ok(gathered)
    }

    pub(crate) async fn verify(
        &self,
        image: &Image,
        page: Page,
        signers: Vec<String>,
        extent: Extent,
        deadline: Instant,
    ) -> Result<Gathered, ReadFault> {
        let mut gathered = Gathered { next: page.next, ..Gathered::default() };
        if page.layers.is_empty() {
            return Ok(gathered);
        }
        let verifiers = Arc::new(image.read(move |image| load_verifiers(image, &signers)).await?);
        if verifiers.is_empty() {
            return Ok(Gathered::default());
        }
        if let Some(outside) = self.metadata.residency.outside(image.repository.as_str())? {
            gathered.problems.push(format!("the signatures cannot be verified here: {outside}"));
            return Ok(gathered);
        }
        let mut layers = stream::iter(page.layers).map(|layer| self.read_layer(layer, deadline)).buffered(READS_MAX);
        while let Some((Layer { manifest, candidate, blob }, body)) = layers.next().await {
            if let Err(reason) = blob {
                gathered.checks.push(SignatureCheck { manifest, signers: Vec::new(), reason });
                continue;
            }
            let Some(body) = body.filter(|_| clock::now() < deadline) else {
                gathered.problems = vec![UNREADABLE.to_owned()];
                continue;
            };
            let shared = verifiers.clone();
            let digest = image.digest;
            let check = move || Vec::from_iter(shared.iter().map(|by| by.signer.verify(&digest, &candidate, &body)));
            let results = blocking(check).await?;
            for (verifier, _) in verifiers.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
                gathered.add_signature(digest, manifest, verifier);
            }
            gathered.checks.push(summarize(manifest, &verifiers, &results));
            if extent == Extent::Sufficient && gathered.evidence.signatures.len() == verifiers.len() {
                return Ok(Gathered { next: None, problems: Vec::new(), ..gathered });
            }
        }
        Ok(gathered)
    }

    async fn read_layer(&self, mut layer: Layer, deadline: Instant) -> (Layer, Option<Vec<u8>>) {
        // During a restore, a layer without a replica may still be in the backup.
        let source = tokio::time::timeout_at(deadline, self.replication.find_source(layer.candidate.blob));
        if layer.blob.is_ok() && matches!(source.await, Ok(Err(FetchError::NoHolder { .. }))) {
            layer.blob = Err(layers::ABSENT.to_owned());
        }
        let body = match layer.blob.clone() {
            Ok(blob) => self.read_start(layer.candidate.blob, blob, u64::MAX, deadline).await,
            Err(_) => None,
        };
        (layer, body)
    }

    /// Reads up to `length` bytes of a blob, from another region if necessary.
    pub(crate) async fn read_start(
        &self,
        digest: Digest,
        blob: rows::Blob,
        length: u64,
        deadline: Instant,
    ) -> Option<Vec<u8>> {
        let range = ByteRange { start: 0, end: blob.size.min(length) };
        let read = async {
            let mut chunks = Box::pin(self.replication.read_for_job(digest, blob, range)).await.ok()?;
            let mut body = Vec::new();
            while let Some(chunk) = chunks.try_next().await.ok()? {
                body.extend_from_slice(&chunk);
            }
            Some(body)
        };
        tokio::time::timeout_at(deadline, read).await.ok().flatten()
    }

    /// `platforms` holds manifests of the image, each with its findings document.
    pub(crate) async fn assess(
        &self,
        image: &Image,
        platforms: Vec<(Digest, Digest)>,
        deadline: Instant,
        gathered: &mut Gathered,
    ) -> Result<(), ReadFault> {
        for (platform, document) in platforms {
            let wait = deadline.saturating_duration_since(clock::now());
            let findings = match self.documents.findings(&image.repository, document, wait).await {
                Ok(findings) => findings,
                Err(error) => {
                    gathered.problems.push(format!("the findings of {platform} were not assessed: {error}"));
                    break;
                }
            };
            let assessment = image.read(move |Image { view, repository, .. }| {
                let (open, expires_ms) = open_findings(&findings, &view.image_exceptions(repository, &platform)?);
                Ok(Assessment {
                    findings: document,
                    exceptions: view.exceptions_revision(repository)?,
                    expires_ms,
                    open,
                })
            });
            gathered.evidence.assessments.push((platform, assessment.await?));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use domain::Severity;
    use scans::Finding;
    use state::rows::ExceptionKey;

    use super::*;

    fn finding(advisory: &str, package: &str) -> Finding {
        let fields =
            serde_json::json!({ "advisory": advisory, "package": package, "version": "1", "severity": "high" });
        serde_json::from_value(fields).expect("a finding")
    }

    fn exception(advisory: &str, package: Option<&str>, until_ms: u64) -> ScanException {
        let package = package.map(str::to_owned);
        let key = ExceptionKey { advisory: advisory.to_owned(), package, ..ExceptionKey::default() };
        ScanException {
            key,
            reason: String::new(),
            author: String::new(),
            created_at_ms: 0,
            expires_at_ms: 0,
            until_ms,
        }
    }

    #[test]
    fn assessment_lasts_until_a_covered_finding_loses_its_last_exception() {
        let findings =
            Findings::new(vec![finding("CVE-1", "a"), finding("CVE-2", "a"), finding("CVE-2", "b")]).unwrap();
        let exceptions = [
            exception("cve-1", None, 10),
            exception("CVE-1", Some("a"), 30),
            exception("CVE-2", Some("a"), 40),
            exception("CVE-3", None, 5),
        ];
        let open = OpenFindings::group([(Severity::High, false, "CVE-2")]);
        assert_eq!(open_findings(&findings, &exceptions), (open, Some(30)));
        assert_eq!(open_findings(&findings, &[]).1, None);
    }
}
