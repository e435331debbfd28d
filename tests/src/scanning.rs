//! A scan worker without Trivy. It speaks the worker's API, and reports the findings that a test chooses.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use domain::Severity;
use http::{Method, StatusCode};
use scans::protocol::{CatalogJob, CatalogResult, Claim, ClaimRequest, Outcome, RescanJob, RescanResult, Submission};
use scans::{Finding, Findings, PackageSet};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::client::{HttpRequest, HttpResponse, Payload, basic};
use crate::cluster::{Cluster, WAIT_TIMEOUT};
use crate::image::{Blob, Image, MANIFEST, Manifest};
use crate::operator::Operator;
use crate::registry::Registry;
use crate::wait;

pub const ROBOT: &str = "scanner";
/// Holds the invented database under the tag `2`.
pub const DATABASE_REPOSITORY: &str = "tools/trivy-db";
const SCANNER: &str = "trivy test (analysis 2)";
/// Every image has this package, with its digest as the version, so no two images share a package set.
const MARKER_PACKAGE: &str = "image";

/// A finding in version 1.0.0 of `package`, which 2.0.0 fixes.
pub fn finding(advisory: &str, package: &str, severity: Severity) -> Finding {
    Finding {
        advisory: advisory.to_owned(),
        package: package.to_owned(),
        version: "1.0.0".to_owned(),
        severity,
        fixed_version: "2.0.0".to_owned(),
        title: format!("An invented flaw in {package}"),
        url: String::new(),
        aliases: Vec::new(),
        purl: format!("pkg:npm/{package}@1.0.0"),
    }
}

/// A worker in the first region, with the `scan` permission on all repositories.
pub struct Scanner {
    /// `name:secret` of its robot.
    pub login: String,
    pub generation: u64,
    api: Registry,
    pusher: Registry,
    database: Option<String>,
    /// Jobs that were claimed while looking for another one.
    catalogs: Vec<CatalogJob>,
    rescans: Vec<RescanJob>,
    /// The last findings of each image.
    findings: BTreeMap<String, Vec<Finding>>,
}

impl Scanner {
    /// Creates the robot and activates a database. The test turns scanning on, with a policy or a gate.
    pub async fn start(cluster: &Cluster) -> Scanner {
        let operator = Operator(cluster.regions[0].endpoint());
        let login = format!("{ROBOT}:{}", operator.run(&format!("robot create {ROBOT}")).await.trim());
        // The last argument is the empty prefix.
        operator.run(&format!("grant {ROBOT} scan ")).await;
        let mut scanner = Scanner {
            api: Registry::at(cluster.regions[0].http.to_string()).with_authorization(basic(&login)),
            login,
            generation: 0,
            pusher: cluster.at(0),
            database: None,
            catalogs: Vec::new(),
            rescans: Vec::new(),
            findings: BTreeMap::new(),
        };
        let digest = scanner.push_database().await;
        operator.run(&format!("scan database set {DATABASE_REPOSITORY}:2")).await;
        scanner.activate(digest).await;
        scanner
    }

    /// Waits for the job of a platform's image, and reports it as scanned. Other repositories with the same image get
    /// the result too, so call this once for each digest.
    pub async fn report(&mut self, digest: &str, findings: &[Finding]) {
        let job = self.claim_image(digest).await;
        self.findings.insert(digest.to_owned(), findings.to_vec());
        let submission = self.submission(&job, findings);
        expect_success(self.submit(&submission).await);
    }

    /// Ends one attempt without findings. An image is `failed` after three attempts.
    pub async fn report_problem(&mut self, digest: &str, outcome: Outcome, reason: &str) {
        let job = self.claim_image(digest).await;
        let mut submission = self.submission(&job, &[]);
        for result in &mut submission.catalogs {
            result.outcome = outcome;
            result.reason = reason.to_owned();
            result.sbom = None;
            result.findings = None;
        }
        expect_success(self.submit(&submission).await);
    }

    /// Activates a new database and runs its rescans. Each of `changes` replaces the findings of a reported image.
    pub async fn rescan(&mut self, changes: &[(&str, &[Finding])]) {
        self.findings.extend(changes.iter().map(|(digest, findings)| ((*digest).to_owned(), findings.to_vec())));
        let digest = self.push_database().await;
        self.activate(digest).await;
        let mut waiting: Vec<&str> = changes.iter().map(|(digest, _)| *digest).collect();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            self.claim().await;
            if self.rescans.is_empty() && waiting.is_empty() {
                return;
            }
            assert!(Instant::now() < deadline, "no rescan was offered for {waiting:?}");
            for job in std::mem::take(&mut self.rescans) {
                let digest = self.run_rescan(job).await;
                waiting.retain(|other| *other != digest);
            }
            wait::retry_pause().await;
        }
    }

    /// Waits for the job of an image, and claims it.
    pub async fn claim_image(&mut self, digest: &str) -> CatalogJob {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            self.claim().await;
            if let Some(index) = self.catalogs.iter().rposition(|job| job.digest == digest) {
                return self.catalogs.remove(index);
            }
            assert!(Instant::now() < deadline, "no job was offered for {digest}; is scanning on?");
            wait::retry_pause().await;
        }
    }

    /// A valid result, whose SBOM lists the packages of the findings.
    pub fn submission(&self, job: &CatalogJob, findings: &[Finding]) -> Submission {
        let packages = findings.iter().map(|finding| (finding.package.as_str(), finding.version.as_str()));
        let components: Vec<Value> = packages
            .chain([(MARKER_PACKAGE, job.digest.as_str())])
            .map(|(name, version)| {
                let purl = format!("pkg:npm/{name}@{version}");
                json!({"type": "library", "name": name, "version": version, "purl": purl})
            })
            .collect();
        let sbom = json!({"bomFormat": "CycloneDX", "specVersion": "1.6", "components": components});
        let result = CatalogResult {
            repository: job.repository.clone(),
            digest: job.digest.clone(),
            lease: job.lease,
            outcome: Outcome::Scanned,
            reason: String::new(),
            sbom: Some(serde_json::value::to_raw_value(&sbom).expect("a value is JSON")),
            analysis: String::new(),
            findings: Some(Findings::new(findings.to_vec()).expect("valid findings")),
            uncovered: String::new(),
        };
        Submission { catalogs: vec![result], ..self.empty_submission() }
    }

    /// Sends a submission without checking the response.
    pub async fn submit(&self, submission: &Submission) -> HttpResponse {
        self.post("jobs/results", "application/octet-stream", submission.encode().expect("a small result")).await
    }

    /// Posts to a route under `/api/v1/scan/`. Retries while the node is unavailable.
    pub async fn post(&self, route: &str, content_type: &str, body: impl Into<Bytes>) -> HttpResponse {
        let request = HttpRequest::new(Method::POST, format!("/api/v1/scan/{route}"));
        self.send(request.header("content-type", content_type).payload(Payload::Literal(body.into()))).await
    }

    async fn send(&self, request: HttpRequest) -> HttpResponse {
        wait::until(&request.path, WAIT_TIMEOUT, || async {
            let response = self.api.send(request.clone()).await.map_err(|error| format!("{error:?}"))?;
            if response.status == StatusCode::SERVICE_UNAVAILABLE { Err(response.text()) } else { Ok(response) }
        })
        .await
    }

    fn empty_submission(&self) -> Submission {
        Submission { scanner: SCANNER.to_owned(), generation: self.generation, ..Submission::default() }
    }

    /// Keeps the jobs, and returns the rest of the response.
    async fn claim(&mut self) -> Claim {
        let request = ClaimRequest {
            worker: "test".to_owned(),
            scanner: SCANNER.to_owned(),
            isolation: "none".to_owned(),
            database: self.database.clone(),
            limit: 100,
        };
        let response = expect_success(self.post("jobs/claim", "application/json", json!(request).to_string()).await);
        let mut claim: Claim = serde_json::from_slice(&response.body).expect("a claim");
        self.catalogs.append(&mut claim.catalogs);
        self.rescans.append(&mut claim.rescans);
        claim
    }

    /// Returns the digest of the image that the package set belongs to.
    async fn run_rescan(&self, RescanJob { repository, package_set, lease }: RescanJob) -> String {
        let path = format!("/api/v1/scan/documents?repository={repository}&digest={package_set}");
        let document = expect_success(self.send(HttpRequest::new(Method::GET, path)).await);
        let packages = PackageSet::decode(&document.body).expect("a package set").packages;
        let digest = packages.into_iter().find(|package| package.name == MARKER_PACKAGE).expect("a marker").version;
        let findings = Findings::new(self.findings.get(&digest).cloned().unwrap_or_default()).expect("valid findings");
        let result = RescanResult {
            repository,
            package_set,
            lease,
            findings: Some(findings),
            reason: String::new(),
            uncovered: String::new(),
        };
        expect_success(self.submit(&Submission { rescans: vec![result], ..self.empty_submission() }).await);
        digest
    }

    /// Returns the digest of its manifest.
    async fn push_database(&self) -> String {
        let config = Blob::Literal(Bytes::from_static(b"{}"));
        let layer = Blob::Literal(format!("invented database {}", self.generation + 1).into());
        let descriptor = |kind: &str, blob: &Blob| {
            let media_type = format!("application/vnd.aquasec.trivy.{kind}");
            json!({"mediaType": media_type, "digest": blob.digest(), "size": blob.len()})
        };
        let manifest = json!({
            "schemaVersion": 2, "mediaType": MANIFEST,
            "config": descriptor("config.v1+json", &config),
            "layers": [descriptor("db.layer.v1.tar+gzip", &layer)],
        });
        let image =
            Image { blobs: vec![config, layer], manifest: Manifest::new(MANIFEST, manifest.to_string().into()) };
        let pushed = self.pusher.push_image_with_retries(DATABASE_REPOSITORY, "2", &image, WAIT_TIMEOUT).await;
        pushed.expect("the database is pushed");
        image.manifest.digest
    }

    async fn activate(&mut self, digest: String) {
        // A new database ends all leases, and a worker without it gets no jobs.
        self.database = None;
        self.catalogs.clear();
        self.rescans.clear();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let claim = self.claim().await;
            if let Some(active) = claim.database.filter(|active| active.digest == digest) {
                self.generation = active.generation;
                self.database = Some(digest);
                return;
            }
            if claim.candidate.is_some_and(|candidate| candidate.digest == digest) {
                let built_ms = UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_millis() as u64;
                let check = json!({"digest": digest, "built_ms": built_ms}).to_string();
                expect_success(self.post("database/check", "application/json", check).await);
            }
            assert!(Instant::now() < deadline, "the database {digest} was not activated");
            wait::retry_pause().await;
        }
    }
}

#[track_caller]
fn expect_success(response: HttpResponse) -> HttpResponse {
    assert!(response.status.is_success(), "{}: {}", response.status, response.text());
    response
}
