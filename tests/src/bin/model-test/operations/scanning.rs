//! A scan worker that invents its results. Any image with one layer serves as the advisory database.

use std::time::UNIX_EPOCH;

use bytes::Bytes;
use domain::Severity;
use http::{Method, StatusCode};
use scans::Findings;
use scans::protocol::{CatalogJob, CatalogResult, Claim, ClaimRequest, Outcome, RescanJob, RescanResult, Submission};
use serde_json::json;
use tests::client::{HttpRequest, HttpResponse, Payload, basic};
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Blob;
use tests::scanning::finding;

use crate::world::{Rule, Step, Stop, World, poll};

const SCANNER: &str = "model";
const ROUNDS_MAX: usize = 5;

/// Activates a database, and runs the jobs that each running member hands out.
pub(super) async fn work(world: &mut World) -> Step {
    let tags = world
        .model
        .metadata
        .tags
        .iter()
        .filter(|(_, tagged)| tagged.artifact.subject.is_none() && tagged.artifact.blobs().count() == 2);
    let database = world.pick(Vec::from_iter(tags.map(|(name, _)| name.clone())))?;
    let login = prepare(world, &format!("scan database set {database}")).await?;
    let Claim { candidate, .. } = claim(world, world.entry(), &login, None).await?;
    if let Some(candidate) = candidate {
        let built_ms = UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_millis() as u64;
        let check = json!({ "digest": candidate.digest, "built_ms": built_ms }).to_string();
        post(world, world.entry(), &login, "database/check", check.into()).await?;
    }
    for member in world.running() {
        let Some(active) = claim(world, member, &login, None).await?.database else { continue };
        for _ in 0..ROUNDS_MAX {
            let Claim { catalogs, rescans, .. } = claim(world, member, &login, Some(active.digest.clone())).await?;
            if catalogs.is_empty() && rescans.is_empty() {
                break;
            }
            submit(world, member, &login, active.generation, catalogs, rescans).await?;
        }
    }
    Ok(())
}

/// Returns the login of a new worker. A restore may have undone an earlier preparation.
async fn prepare(world: &mut World, set_database: &str) -> Step<String> {
    let name = format!("scanner-{}", world.random.next());
    let secret = world.command(&format!("robot create {name}")).await?.stdout;
    for command in [format!("grant {name} scan ''"), "policy set '' --scan on".to_owned(), set_database.to_owned()] {
        let output = world.command(&command).await?;
        if !output.is_ok() {
            return Err(Stop::Inconclusive(format!("scanning cannot start: {}", output.text)));
        }
    }
    Ok(format!("{name}:{}", secret.trim()))
}

/// Without a `database`, the claim only says which one is active.
async fn claim(world: &World, member: usize, login: &str, database: Option<String>) -> Step<Claim> {
    let request = ClaimRequest {
        worker: SCANNER.to_owned(),
        scanner: SCANNER.to_owned(),
        isolation: "none".to_owned(),
        database,
        limit: 100,
    };
    let response = post(world, member, login, "jobs/claim", json!(request).to_string().into()).await?;
    serde_json::from_slice(&response.body).map_err(|_| Stop::Inconclusive(format!("no claim: {}", response.text())))
}

/// Every database finds another advisory, so each rescan replaces a document.
async fn submit(
    world: &mut World,
    member: usize,
    login: &str,
    generation: u64,
    catalogs: Vec<CatalogJob>,
    rescans: Vec<RescanJob>,
) -> Step {
    let findings = || Findings::new(vec![finding(&format!("CVE-2099-{generation}"), "demo", Severity::High)]).ok();
    let mut submission = Submission { scanner: SCANNER.to_owned(), generation, ..Submission::default() };
    let mut sboms = Vec::new();
    for CatalogJob { repository, digest, lease, .. } in catalogs {
        let package = json!({ "type": "library", "name": "demo", "version": "1.0.0", "purl": "pkg:npm/demo@1.0.0" });
        let metadata = json!({ "component": { "type": "container", "name": digest } });
        let sbom =
            json!({ "bomFormat": "CycloneDX", "specVersion": "1.6", "metadata": metadata, "components": [package] });
        let sbom = serde_json::value::to_raw_value(&sbom).expect("a value is JSON");
        let blob = Blob::Literal(scans::compress(sbom.get().as_bytes()).into());
        sboms.push(((repository.clone(), digest.clone()), blob.digest()));
        submission.catalogs.push(CatalogResult {
            repository,
            digest,
            lease,
            outcome: Outcome::Scanned,
            reason: String::new(),
            sbom: Some(sbom),
            analysis: String::new(),
            findings: findings(),
            uncovered: String::new(),
        });
    }
    for RescanJob { repository, package_set, lease } in rescans {
        let result = RescanResult {
            repository,
            package_set,
            lease,
            findings: findings(),
            reason: String::new(),
            uncovered: String::new(),
        };
        submission.rescans.push(result);
    }
    let response =
        post(world, member, login, "jobs/results", submission.encode().expect("a small result").into()).await?;
    world.testbed.note(format!("# {} images scanned in {}: {}", sboms.len(), world.name(member), response.status));
    if response.status.is_success() {
        world.model.metadata.sboms.extend(sboms);
    } else if ![StatusCode::NOT_FOUND, StatusCode::CONFLICT].contains(&response.status) {
        world.violate(Rule::NoSurprise, "a scan result is accepted unless its job has ended", response.text());
    }
    Ok(())
}

/// Retries while the member is unavailable, or does not know the worker yet.
async fn post(world: &World, member: usize, login: &str, route: &str, body: Bytes) -> Step<HttpResponse> {
    let content_type = if route == "jobs/results" { "application/octet-stream" } else { "application/json" };
    let request = HttpRequest::new(Method::POST, format!("/api/v1/scan/{route}"))
        .header("authorization", basic(login))
        .header("content-type", content_type)
        .payload(Payload::Literal(body));
    let registry = world.testbed.cluster.at(member);
    let temporary =
        [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];
    let attempt = async || match registry.send(request.clone()).await {
        Ok(response) if !temporary.contains(&response.status) => Ok(response),
        other => Err(format!("POST {route}: {other:?}")),
    };
    poll(WAIT_TIMEOUT, attempt).await.map_err(Stop::Inconclusive)
}
