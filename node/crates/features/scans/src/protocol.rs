//! The bodies of a scan worker's requests under `/api/v1/scan`, and of the responses.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::document::{self, Error, printable};
use crate::findings::Findings;

/// The longest reason for an outcome or for rejecting a database.
pub const REASON_BYTES_MAX: usize = 500;

/// The longest name of a worker, a scanner or a release.
pub const NAME_BYTES_MAX: usize = 64;

/// The most results in one submission.
pub const RESULTS_MAX: usize = 2000;

/// A worker's request for jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClaimRequest {
    /// The worker's name, for the status.
    pub worker: String,
    /// The scanner and its version, such as `trivy 0.70.0 (analysis 2)`.
    pub scanner: String,
    /// `namespaces` if the scanner can see neither the network nor the worker's secret, or else `none`.
    pub isolation: String,
    /// The digest of the database that the worker has ready. It gets jobs only if that is the active one.
    #[serde(default)]
    pub database: Option<String>,
    /// The most jobs to hand out.
    pub limit: u32,
}

/// The databases that a worker needs, and the jobs that it has claimed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Claim {
    /// The active database.
    pub database: Option<Database>,
    /// A database that becomes active once a worker has checked it.
    pub candidate: Option<Database>,
    /// An operator lets the candidate lack advisories of the active database.
    #[serde(default)]
    pub losses_accepted: bool,
    pub catalogs: Vec<CatalogJob>,
    pub rescans: Vec<RescanJob>,
}

/// An advisory database in the registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Database {
    pub repository: String,
    /// The digest of its manifest.
    pub digest: String,
    /// The digest of its archive, which the documents route serves.
    pub layer: String,
    /// Increases with each activation.
    pub generation: u64,
    /// The index of Java archives.
    pub java: Option<Artifact>,
}

/// A Java database in the registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Artifact {
    pub repository: String,
    /// The digest of its manifest.
    pub digest: String,
    /// The digest of its archive, which the documents route serves.
    pub layer: String,
}

/// A job to list and match the packages of one platform's image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CatalogJob {
    pub repository: String,
    pub digest: String,
    /// Identifies this claim.
    pub lease: u64,
    /// How long the claim lasts unless it is extended.
    pub lease_ms: u64,
}

/// A job to match a package set against the active database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RescanJob {
    pub repository: String,
    /// The digest of the package set's document.
    pub package_set: String,
    /// Identifies this claim.
    #[serde(default)]
    pub lease: u64,
}

/// A request to extend the claim of a running job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Extension {
    pub repository: String,
    /// The image, or the package set of a rescan.
    pub digest: String,
    pub lease: u64,
}

/// A worker's verdict on a candidate database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseCheck {
    pub digest: String,
    /// The digest of the Java database that was checked with it.
    #[serde(default)]
    pub java: Option<String>,
    /// When the database was built.
    #[serde(default)]
    pub built_ms: Option<u64>,
    /// Why the database is unusable. Without a problem, it is activated.
    #[serde(default)]
    pub problem: Option<String>,
}

/// How a catalog job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// All packages were matched. The result has an SBOM and findings.
    Scanned,
    /// The scanner recognized no package.
    NoPackages,
    /// The manifest is not a container image.
    Unsupported,
    /// Part of the image could not be read or matched. The result may have an SBOM and findings for the rest.
    Incomplete,
    /// This attempt failed.
    Failed,
    /// The worker is stopping. This does not count as an attempt.
    Released,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CatalogResult {
    pub repository: String,
    pub digest: String,
    pub lease: u64,
    pub outcome: Outcome,
    /// Empty for `scanned`.
    #[serde(default)]
    pub reason: String,
    /// CycloneDX. A result has both an SBOM and findings, or neither.
    pub sbom: Option<Box<RawValue>>,
    /// An encoded [`crate::Analysis`], which the node stores in the package set. Empty without an SBOM.
    #[serde(default)]
    pub analysis: String,
    pub findings: Option<Findings>,
    /// What the database does not cover, such as `debian 13, npm packages`.
    #[serde(default)]
    pub uncovered: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RescanResult {
    pub repository: String,
    pub package_set: String,
    #[serde(default)]
    pub lease: u64,
    /// `None` if this attempt failed.
    pub findings: Option<Findings>,
    #[serde(default)]
    pub reason: String,
    /// As in [`CatalogResult`].
    #[serde(default)]
    pub uncovered: String,
}

/// The results of jobs. It is sent as JSON, compressed with gzip.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Submission {
    pub scanner: String,
    /// The generation of the database that the findings come from.
    pub generation: u64,
    #[serde(default)]
    pub catalogs: Vec<CatalogResult>,
    #[serde(default)]
    pub rescans: Vec<RescanResult>,
}

impl Submission {
    /// Fails if a node would refuse the submission for its size.
    pub fn encode(&self) -> Result<Vec<u8>, Error> {
        let json = document::to_json(self);
        document::check_size(&json, document::BYTES_MAX)?;
        let body = document::compress(&json);
        if body.len() > document::COMPRESSED_BYTES_MAX { Err(Error::TooLarge) } else { Ok(body) }
    }

    /// Checks a request body, and makes its reasons and the scanner's name printable. The caller parses names, digests
    /// and SBOMs.
    pub fn decode(body: &[u8]) -> Result<Submission, Error> {
        let invalid = |reason: &str| Error::invalid("scan result", reason);
        let mut submission: Submission = document::parse("scan result", &document::decompress(body)?)?;
        if submission.catalogs.len() + submission.rescans.len() > RESULTS_MAX {
            return Err(invalid(&format!("it has more than {RESULTS_MAX} results")));
        }
        submission.scanner = printable(&submission.scanner, NAME_BYTES_MAX);
        for result in &mut submission.catalogs {
            let is_consistent = match result.outcome {
                Outcome::Scanned => result.sbom.is_some() && result.findings.is_some(),
                Outcome::Incomplete => result.sbom.is_some() == result.findings.is_some(),
                Outcome::NoPackages | Outcome::Unsupported | Outcome::Failed | Outcome::Released => {
                    result.sbom.is_none() && result.findings.is_none()
                }
            };
            if !is_consistent {
                return Err(invalid("`scanned` needs an SBOM and findings, and only `incomplete` may also have them"));
            }
            result.reason = printable(&result.reason, REASON_BYTES_MAX);
            result.uncovered = printable(&result.uncovered, NAME_BYTES_MAX);
        }
        for result in &mut submission.rescans {
            result.reason = printable(&result.reason, REASON_BYTES_MAX);
            result.uncovered = printable(&result.uncovered, NAME_BYTES_MAX);
        }
        Ok(submission)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn decode(outcome: &str, sbom: Value, findings: Value) -> Result<Submission, Error> {
        let result = json!({
            "repository": "team/api", "digest": "", "lease": 1, "outcome": outcome, "reason": "a\nb",
            "sbom": sbom, "findings": findings,
        });
        let submission = json!({"scanner": "trivy", "generation": 1, "catalogs": [result]});
        Submission::decode(&document::compress(&document::to_json(&submission)))
    }

    #[test]
    fn image_is_scanned_only_with_an_sbom_and_findings() {
        let submission = decode("scanned", json!({}), json!([])).unwrap();
        assert_eq!(Submission::decode(&submission.encode().unwrap()).unwrap().catalogs[0].reason, r"a\nb");
        assert!(decode("failed", Value::Null, Value::Null).is_ok());
        assert!(decode("scanned", json!({}), Value::Null).is_err());
        assert!(decode("scanned", Value::Null, json!([])).is_err());
        assert!(decode("no_packages", json!({}), json!([])).is_err());
    }
}
