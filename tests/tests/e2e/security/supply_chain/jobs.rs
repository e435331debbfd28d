//! The node's side of scanning. These tests send a worker's requests themselves, so that they can send wrong ones.

use std::time::UNIX_EPOCH;

use http::Method;
use serde_json::{Value, json};
use tests::api::{Api, json_of, request};
use tests::client::{HttpRequest, HttpResponse, Payload};
use tests::cluster::WAIT_TIMEOUT;
use tests::content::sha256;
use tests::image::Image;
use tests::metrics::metric;
use tests::registry::Registry;
use tests::source_registry::SourceRegistry;
use tests::wait;

use crate::access::access_control::basic;
use crate::management::management_api::fixture::Fixture;

const DAY_MS: u64 = 86_400_000;

fn days_ago(days: u64) -> u64 {
    UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_secs() * 1_000 - days * DAY_MS
}

async fn push(fixture: &Fixture, repository: &str, tag: &str, seed: u64) -> Image {
    let image = Image::new(seed, &[100]);
    fixture.operator.0.push_image_with_retries(repository, tag, &image, WAIT_TIMEOUT).await.expect("a push");
    image
}

/// Turns scanning on for `team`, and returns a worker with `scan` there for each region.
async fn add_workers(fixture: &Fixture) -> Vec<Worker> {
    let created = fixture.operator.create("/robots/scanner", json!({})).await;
    let login = basic("scanner", created["result"]["secret"].as_str().expect("a secret"));
    fixture.cli.run("grant scanner scan team").await;
    fixture.cli.run("policy set team --scan on").await;
    let registries = fixture.cluster.regions.iter().map(|region| Registry::at(region.http.to_string()));
    registries.map(|registry| Worker(Api(registry.with_authorization(login.clone())))).collect()
}

struct Worker(Api);

impl Worker {
    /// `database` is the digest that the worker has ready, or null.
    async fn claim(&self, database: &Value) -> Value {
        let body =
            json!({ "worker": "w", "scanner": "fake 1.0", "isolation": "none", "database": database, "limit": 9 });
        self.0.expect(200, request("POST /scan/jobs/claim", &body).header("longshore-consistency", "strict")).await
    }

    /// Waits until the list `kind` of a claim has a job, which must be the only one.
    async fn next_job(&self, database: &Value, kind: &str) -> Value {
        wait::until(kind, WAIT_TIMEOUT, || async {
            let claim = self.claim(&database["digest"]).await;
            assert!(claim[kind][1].is_null(), "{claim}");
            claim[kind].get(0).cloned().ok_or_else(|| claim.to_string())
        })
        .await
    }

    /// Waits for a candidate, reports it as checked, and returns the database that is active then.
    async fn check(&self, built_ms: u64, problem: Option<&str>) -> Value {
        let candidate = wait::until("a candidate", WAIT_TIMEOUT, || async {
            let claim = self.claim(&Value::Null).await;
            if claim["candidate"].is_null() { Err(claim.to_string()) } else { Ok(claim["candidate"].clone()) }
        })
        .await;
        let report = json!({ "digest": candidate["digest"], "built_ms": built_ms, "problem": problem });
        self.0.call(200, "POST /scan/database/check", report).await;
        self.claim(&Value::Null).await["database"].clone()
    }

    async fn download(&self, repository: &str, digest: &str) -> HttpResponse {
        self.0
            .send(request(&format!("GET /scan/documents?repository={repository}&digest={digest}"), &Value::Null))
            .await
    }
}

fn upload(body: Vec<u8>) -> HttpRequest {
    HttpRequest::new(Method::POST, "/api/v1/scan/jobs/results").payload(Payload::Literal(body.into()))
}

/// The request that ends a job with these fields.
fn submission(database: &Value, job: &Value, fields: &Value) -> HttpRequest {
    let mut result = job.clone();
    for (name, value) in fields.as_object().expect("an object") {
        result[name] = value.clone();
    }
    let kind = if job["package_set"].is_null() { "catalogs" } else { "rescans" };
    let body = json!({ "scanner": "fake 1.0", "generation": database["generation"], kind: [result] });
    upload(scans::compress(body.to_string().as_bytes()))
}

fn findings(advisories: &[&str]) -> Value {
    let finding = |id: &&str| json!({ "advisory": id, "package": "demo", "version": "1", "severity": "critical" });
    advisories.iter().map(finding).collect()
}

/// A result with one finding. `hashes` pads its SBOM with text that hardly compresses.
fn scanned(hashes: u32) -> Value {
    let padding: String = (0..hashes).map(|number| sha256(&number.to_be_bytes())).collect();
    let package = json!({ "type": "library", "name": "demo", "version": "1", "purl": "pkg:npm/demo@1" });
    let sbom = json!({ "bomFormat": "CycloneDX", "serialNumber": padding, "components": [package] });
    json!({ "outcome": "scanned", "sbom": sbom, "findings": findings(&["CVE-2099-0001"]) })
}

async fn scan_of(api: &Api, repository: &str) -> Value {
    api.get(&format!("/repositories/{repository}/images/v1/scan")).await
}

async fn await_reason(fixture: &Fixture, repository: &str, code: &str) {
    wait::until(code, WAIT_TIMEOUT, || async {
        let status = fixture.cli.json("scan status").await?.remove(0);
        let is_match = |wait: &Value| wait["repository"] == repository && wait["code"] == code;
        let is_listed = status["waits"].as_array().is_some_and(|waits| waits.iter().any(is_match));
        if is_listed { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

async fn assert_bad_results_are_refused(fixture: &Fixture, worker: &Worker, database: &Value, job: &Value) {
    for (status, name, value) in [
        (403, "repository", json!("other/app")),
        (409, "lease", json!(1)),
        (400, "sbom", json!({ "bomFormat": "SPDX" })),
        (400, "findings", Value::Null),
    ] {
        let mut fields = scanned(0);
        fields[name] = value;
        worker.0.expect(status, submission(database, job, &fields)).await;
    }
    worker.0.expect(409, submission(&json!({ "generation": 0 }), job, &scanned(0))).await;
    let outdated = "trivy 0.70.0";
    let claim = json!({ "worker": "w", "scanner": outdated, "isolation": "none", "limit": 9 });
    let results = json!({ "scanner": outdated, "generation": database["generation"] });
    for request in [request("POST /scan/jobs/claim", &claim), upload(scans::compress(results.to_string().as_bytes()))] {
        let refusal = worker.0.expect(409, request).await;
        assert!(refusal.to_string().contains("upgrade"), "{refusal}");
    }
    worker.0.expect(400, upload(b"not gzip".to_vec())).await;
    worker.0.expect(413, upload(scans::compress(&vec![b' '; (64 << 20) + 1]))).await;
    fixture.operator.expect(403, submission(database, job, &scanned(0))).await;
    assert_eq!(scan_of(&fixture.operator, "team/api").await["status"], "pending");
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn node_stores_only_valid_results_within_the_grant() {
    let fixture = Fixture::start(1).await;
    let image = push(&fixture, "team/api", "v1", 1).await;
    let worker = add_workers(&fixture).await.remove(0);
    fixture.cli.run("policy set other --scan on").await;
    push(&fixture, "team/web", "v1", 1).await;
    push(&fixture, "other/app", "v1", 2).await;
    await_reason(&fixture, "team/api", "no_database").await;
    push(&fixture, "tools/db", "2", 90).await;
    let (code, warnings) = fixture.cli.exit_code_and_errors("scan database set tools/db:2").await;
    assert!(code == Some(0) && warnings.contains("tests on all repositories"), "{warnings}");
    let database = worker.check(days_ago(0), None).await;
    await_reason(&fixture, "other/app", "no_grant").await;

    let job = worker.next_job(&database, "catalogs").await;
    await_reason(&fixture, "team/api", "running").await;
    let extension = json!({ "repository": job["repository"], "digest": job["digest"], "lease": job["lease"] });
    worker.0.call(200, "POST /scan/jobs/extend", extension).await;
    assert_bad_results_are_refused(&fixture, &worker, &database, &job).await;
    // This is above the limit of other requests.
    worker.0.expect(200, submission(&database, &job, &scanned(12_000))).await;
    assert_eq!(worker.claim(&database["digest"]).await["catalogs"], json!([]));
    fixture.cli.run("wait --for scanned=team/web:v1").await;
    assert_eq!(scan_of(&fixture.operator, "team/api").await["counts"]["critical"], 1);
    let layer = image.blobs[1].digest();
    assert_eq!(worker.download("team/api", &layer).await.status, 404);
    assert_eq!(worker.download("other/app", &layer).await.status, 403);

    push(&fixture, "team/gone", "v1", 3).await;
    let job = worker.next_job(&database, "catalogs").await;
    fixture.operator.call(200, "DELETE /repositories/team%2Fgone/images/v1", Value::Null).await;
    worker.0.expect(404, submission(&database, &job, &scanned(0))).await;

    let mut revisions = Vec::new();
    for _ in 0..40 {
        revisions.extend(worker.claim(&database["digest"]).await["as_of"]["revision"].as_u64());
    }
    assert!(revisions[39] - revisions[0] < 20, "an idle worker causes writes: {revisions:?}");

    push(&fixture, "team/bomb", "v1", 4).await;
    for outcome in ["failed", "failed", "released", "failed"] {
        let job = worker.next_job(&database, "catalogs").await;
        worker.0.expect(200, submission(&database, &job, &json!({ "outcome": outcome, "reason": "crashed" }))).await;
    }
    assert!(fixture.cli.refusal("wait --for scanned=team/bomb:v1").await.contains("crashed"));
    assert_eq!(fixture.cli.json("scan retry team").await.unwrap()[0]["queued"], 1);
    assert_eq!(worker.next_job(&database, "catalogs").await["repository"], "team/bomb");
    fixture.cluster.finish().await;
}

#[tokio::test]
async fn only_a_good_newer_database_replaces_the_active_one() {
    let fixture = Fixture::start(1).await;
    let gauge = async |name: &str| metric(&fixture.cluster.regions[0], &format!("longshore_scan_{name}")).await;
    assert_eq!(gauge("database_stale").await, Ok(0));
    let worker = add_workers(&fixture).await.remove(0);
    let source = SourceRegistry::in_memory().await;
    let cached = Image::new(90, &[100]);
    source.push_image("db", "2", &cached).await;
    let remote = format!("--url {} --allow-http --allow-network 127.0.0.1", source.url());
    fixture.cli.run(&format!("upstream create hub --prefix cache {remote}")).await;
    let (code, errors) = fixture.cli.exit_code_and_errors("gate set cache --deny high --dry-run").await;
    assert!(code != Some(0) && errors.contains("follow the upstream `hub`"), "{errors}");
    fixture.cli.run("scan database set cache/db:2").await;
    let old = worker.check(days_ago(9), None).await;
    let layer = cached.blobs[1].digest();
    assert_eq!(old["layer"], layer);
    assert_eq!(sha256(&worker.download("cache/db", &layer).await.body), layer);
    assert_eq!(gauge("database_stale").await, Ok(1));
    push(&fixture, "team/api", "v1", 1).await;
    let job = worker.next_job(&old, "catalogs").await;
    worker.0.expect(200, submission(&old, &job, &scanned(0))).await;

    let settings = json!({ "artifact": "tools/db:2" });
    fixture.operator.call(409, "PUT /scan/database", json!({ "artifact": "tools/db" })).await;
    assert_eq!(fixture.operator.call(200, "PUT /scan/database", settings.clone()).await["changed"], true);
    assert_eq!(fixture.operator.call(200, "PUT /scan/database", settings).await["changed"], false);
    for (seed, days, problem, reason) in [(91, 0, Some("it is empty"), "empty"), (92, 10, None, "built before")] {
        push(&fixture, "tools/db", "2", seed).await;
        assert_eq!(worker.check(days_ago(days), problem).await, old);
        assert!(fixture.cli.run("scan database show").await.contains(reason));
        assert_eq!(gauge("database_rejected").await, Ok(1));
    }
    let status = fixture.cli.run("status --json").await;
    assert!(status.contains("scan_database_rejected") && status.contains("scan_database_stale"), "{status}");

    let rejected = json!({ "digest": fixture.operator.get("/scan/database").await["rejected_digest"] });
    fixture.operator.call(200, "POST /scan/database/accept", rejected.clone()).await;
    assert_eq!(worker.claim(&Value::Null).await["losses_accepted"], true);
    assert_eq!(worker.check(days_ago(10), None).await, old, "the other checks still apply");

    push(&fixture, "tools/db", "2", 93).await;
    assert_eq!(worker.claim(&Value::Null).await["losses_accepted"], false);
    fixture.operator.call(409, "POST /scan/database/accept", rejected).await;
    let new = worker.check(days_ago(0), None).await;
    assert_eq!([gauge("database_stale").await, gauge("database_rejected").await], [Ok(0), Ok(0)]);
    let job = worker.next_job(&new, "rescans").await;
    let packages = worker.download("team/api", job["package_set"].as_str().unwrap()).await.body;
    assert_eq!(scans::PackageSet::decode(&packages).unwrap().packages[0].name, "demo");
    let result = json!({ "findings": findings(&["CVE-2099-0001", "CVE-2099-0002"]), "uncovered": "debian 99" });
    worker.0.expect(409, submission(&old, &job, &result)).await;
    worker.0.expect(200, submission(&new, &job, &result)).await;
    assert_eq!(scan_of(&fixture.operator, "team/api").await["counts"]["critical"], 2);
    assert_eq!(scan_of(&fixture.operator, "team/api").await["status"], "incomplete");
    fixture.cli.run("scan database remove --yes").await;
    fixture.operator.call(404, "GET /scan/database", Value::Null).await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn job_stays_inside_its_placement_and_outlives_the_leader() {
    let mut fixture = Fixture::start(3).await;
    let workers = add_workers(&fixture).await;
    let [virginia, tokyo] = [&workers[1], &workers[2]];
    fixture.cli.run("policy set team --placement paris,virginia --durability local --residency strict --yes").await;
    push(&fixture, "tools/db", "2", 90).await;
    fixture.cli.run("scan database set tools/db:2").await;
    let database = tokyo.check(days_ago(0), None).await;
    push(&fixture, "team/api", "v1", 1).await;
    assert_eq!(tokyo.claim(&database["digest"]).await["catalogs"], json!([]));
    await_reason(&fixture, "team/api", "placement").await;

    let job = virginia.next_job(&database, "catalogs").await;
    let result = submission(&database, &job, &scanned(0));
    let refusal = tokyo.0.expect(409, result.clone()).await;
    assert!(refusal.to_string().contains("strict residency"), "{refusal}");
    fixture.cluster.make_leader(0).await;
    fixture.cluster.kill(0);
    let in_virginia = Api(fixture.cluster.at(1));
    wait::until("the result to be accepted", WAIT_TIMEOUT, || async {
        // The outcome of a submission can be unknown during the election.
        let response = virginia.0.send(result.clone()).await;
        let scan = in_virginia.send(request("GET /repositories/team%2Fapi/images/v1/scan", &Value::Null)).await;
        if json_of(&scan)["counts"]["critical"] == 1 { Ok(()) } else { Err(response.text()) }
    })
    .await;
    let sbom = sha256(&scans::compress(scanned(0)["sbom"].to_string().as_bytes()));
    let is_stored = |index: usize| !fixture.cluster.regions[index].files(&sbom["sha256:".len()..]).is_empty();
    assert_eq!([is_stored(1), is_stored(2)], [true, false]);
    assert_eq!(tokyo.download("team/api", &sbom).await.status, 409);
}
