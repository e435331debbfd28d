//! Gates that deny by severity. Blob 20 lists the packages of image 100, and so on. Blobs from 40 are findings.

mod notices;

use bytes::Bytes;
use domain::{Reference, Revision, Severity};
use kv::database::CommitMode;
use serde_json::json;

use super::{PASSES, causes, cosign_manifest, gated, image, index, promote, pull, push, record_facts, set_gate};
use crate::apply::tests::fixture::{Fixture, digest, put, repo, tag};
use crate::command::{Command, DatabaseCheck, Evidence, JobOutcome, JobResult, NewException, PutManifest, ScanChange};
use crate::rows::{
    Assessment, DatabaseReference, DatabaseSource, ExceptionKey, FindingCounts, Gate, Meta, OpenFindings,
    ScanDocuments, ScanFindings, ScanJobId, ScanJobKind, ScanStatus,
};
use crate::table::Batch;
use crate::table::space::{self, Space};
use crate::view::GateExemption;

const BUILT_MS: u64 = 1_700_000_000_000;
const MAX_AGE_MS: u64 = 86_400_000;
const ADVISORY: &str = "CVE-2099-0001";
/// Findings documents. The second has one critical finding without a fix.
const CLEAN: u8 = 40;
const CRITICAL: u8 = 41;

fn denying() -> Gate {
    Gate { tags: vec!["prod*".to_owned()], deny: Some(Severity::High), pulls: true, ..Gate::default() }
}

fn with_database(gate: Gate) -> Fixture {
    let mut fixture = gated(gate);
    for blob in [9, 20, 21, CLEAN, CRITICAL] {
        fixture.record("db", blob, 1);
    }
    let advisories = DatabaseReference { repository: repo("db"), reference: Reference::Tag(tag("v")) };
    let source = DatabaseSource { advisories, java: None, max_age_ms: MAX_AGE_MS, accepted: None };
    fixture.run_ok(Command::Scan(ScanChange::SetDatabase(Some(Box::new(source)))));
    activate(&mut fixture, 190);
    fixture
}

fn activate(fixture: &mut Fixture, manifest: u8) {
    fixture.put_ok(put("db", manifest, &[9], &["v"]));
    let candidate = Box::new(fixture.view().scan_database_candidate().unwrap().unwrap());
    let check = DatabaseCheck::Passed { built_ms: BUILT_MS, layer: digest(9), java_layer: None };
    fixture.run_ok(Command::Scan(ScanChange::CheckDatabase { prefix: String::new(), candidate, check }));
}

fn findings(document: u8) -> ScanFindings {
    let counts = FindingCounts { all: [0, 0, 0, 0, u32::from(document == CRITICAL)], fixable: [0; 5] };
    ScanFindings { document: digest(document), counts, previous: None, gained: Vec::new(), uncovered: String::new() }
}

fn run_job(fixture: &mut Fixture, kind: ScanJobKind, number: u8, outcome: JobOutcome) {
    let job = ScanJobId { kind, digest: digest(number), repository: repo("r") };
    fixture.run_ok(Command::Scan(ScanChange::Claim { jobs: vec![job.clone()], lease_ms: 600_000 }));
    let results = vec![JobResult { job, fence: Revision(fixture.index), outcome }];
    let generation = fixture.view().scan_database().unwrap().generation;
    fixture.run_ok(Command::Scan(ScanChange::Submit { scanner: "trivy".to_owned(), generation, results }));
}

fn scan(fixture: &mut Fixture, image: u8, status: ScanStatus, document: u8) {
    let documents = ScanDocuments { sbom: digest(9), packages: digest(image - 80) };
    let content = Some(Box::new((documents, findings(document))));
    run_job(fixture, ScanJobKind::Catalog, image, JobOutcome::Catalogued { status, reason: String::new(), content });
}

/// Assesses an image as a node would.
fn assess(fixture: &Fixture, image: u8) -> Evidence {
    let view = fixture.view();
    let set = view.image_findings(&repo("r"), &digest(image)).unwrap().unwrap().1.unwrap();
    let expires_ms = view.image_exceptions(&repo("r"), &digest(image)).unwrap().first().map(|row| row.until_ms);
    let is_open = set.findings.document == digest(CRITICAL) && expires_ms.is_none();
    let assessment = Assessment {
        findings: set.findings.document,
        exceptions: view.exceptions_revision(&repo("r")).unwrap(),
        expires_ms,
        open: OpenFindings::group(is_open.then_some((Severity::Critical, false, ADVISORY))),
    };
    Evidence { signatures: Vec::new(), assessments: vec![(digest(image), assessment)] }
}

fn record_assessment(fixture: &mut Fixture, image: u8) {
    let evidence = assess(fixture, image);
    record_facts(fixture, evidence, &[]);
}

fn exception_key() -> ExceptionKey {
    ExceptionKey { prefix: "r".to_owned(), advisory: ADVISORY.to_owned(), ..ExceptionKey::default() }
}

fn except(fixture: &mut Fixture) {
    let set = vec![NewException { key: exception_key(), reason: "unused".to_owned(), ttl_ms: 1_000, expires_at_ms: 0 }];
    fixture.run_ok(Command::Scan(ScanChange::SetExceptions { set, remove: Vec::new() }));
}

/// Much faster than the ticks of a week.
fn skip_time(fixture: &Fixture, elapsed_ms: u64) {
    change_meta(fixture, |meta| meta.cluster_time_ms += elapsed_ms);
}

fn change_meta(fixture: &Fixture, change: impl FnOnce(&mut Meta)) {
    let mut meta = fixture.view().meta().unwrap().unwrap();
    change(&mut meta);
    let mut batch = Batch::begin(&fixture.database).unwrap();
    batch.put(space::root(Space::Meta), &meta).unwrap();
    batch.commit(CommitMode::Visible).unwrap();
}

#[test]
fn promotion_needs_a_finished_scan_without_denied_findings() {
    assert_eq!(promote(&mut gated(denying()), 100, "prod"), ["scanning_off"]);
    let mut fixture = with_database(denying());
    assert_eq!(promote(&mut fixture, 100, "prod"), ["scan_pending"]);
    scan(&mut fixture, 100, ScanStatus::Scanned, CLEAN);
    scan(&mut fixture, 101, ScanStatus::Scanned, CRITICAL);
    assert_eq!(promote(&mut fixture, 100, "prod"), PASSES);
    assert_eq!(promote(&mut fixture, 101, "prod"), ["unassessed"]);
    let evidence = assess(&fixture, 101);
    assert_eq!(push(&mut fixture, image(101, &["prod"]), &evidence), ["vulnerable"]);
    fixture.run_ok(set_gate("r", Gate { fixable: true, ..denying() }));
    assert_eq!(promote(&mut fixture, 101, "prod"), PASSES);
}

#[test]
fn partial_scan_passes_only_if_the_gate_allows_it() {
    let mut fixture = with_database(denying());
    scan(&mut fixture, 100, ScanStatus::NoPackages, CLEAN);
    scan(&mut fixture, 101, ScanStatus::Incomplete, CRITICAL);
    record_assessment(&mut fixture, 100);
    record_assessment(&mut fixture, 101);
    assert_eq!(promote(&mut fixture, 100, "prod"), ["not_scanned"]);
    assert!(!pull(&fixture, 100).is_allowed());
    fixture.run_ok(set_gate("r", Gate { allow_unscanned: true, ..denying() }));
    assert_eq!(promote(&mut fixture, 100, "prod"), PASSES);
    assert_eq!(promote(&mut fixture, 101, "prod"), ["vulnerable"]);
}

#[test]
fn allowing_artifacts_admits_no_partial_scan_and_no_disguised_image() {
    let chart = |number: u8, layer: &str| {
        let config = json!({ "mediaType": "application/vnd.cncf.helm.config.v1+json" });
        let body = json!({ "schemaVersion": 2, "config": config, "layers": [{ "mediaType": layer }] }).to_string();
        PutManifest { body: Bytes::from(body), ..put("r", number, &[], &["prod"]) }
    };
    let evidence = Evidence::default();
    let mut fixture = with_database(denying());
    let real = chart(110, "application/vnd.cncf.helm.chart.content.v1.tar+gzip");
    assert_ne!(push(&mut fixture, real.clone(), &evidence), PASSES);
    fixture.run_ok(set_gate("r", Gate { allow_artifacts: true, ..denying() }));
    assert_eq!(push(&mut fixture, real, &evidence), PASSES);
    assert!(pull(&fixture, 110).is_allowed());
    assert_ne!(push(&mut fixture, chart(111, "application/vnd.oci.image.layer.v1.tar"), &evidence), PASSES);

    scan(&mut fixture, 100, ScanStatus::Incomplete, CLEAN);
    scan(&mut fixture, 101, ScanStatus::Unsupported, CLEAN);
    let mixed = index(&fixture, 120, &[110, 100, 101], &["prod"]);
    assert_eq!(push(&mut fixture, mixed, &evidence), ["not_scanned", "not_scanned"]);
}

#[test]
fn outdated_scan_stops_promotions_but_not_pulls() {
    let mut fixture = with_database(denying());
    scan(&mut fixture, 100, ScanStatus::Scanned, CLEAN);
    let mut late = fixture.proposal(Command::PutManifest(Box::new(image(100, &["prod"]))));
    late.wall_ms = BUILT_MS + MAX_AGE_MS + 1;
    assert_eq!(causes(fixture.propose(&late).outcome), ["database_stale"]);
    activate(&mut fixture, 191);
    assert_eq!(promote(&mut fixture, 100, "prod"), ["scan_pending"]);
    assert!(pull(&fixture, 100).is_allowed());
}

#[test]
fn assessment_ends_with_its_exception() {
    let removal = Command::Scan(ScanChange::SetExceptions { set: Vec::new(), remove: vec![exception_key()] });
    let expiry = Command::Tick { elapsed_ms: 1_000, hash_index: Revision(0), hash: [0; 32] };
    for ending in [removal, expiry] {
        let mut fixture = with_database(denying());
        scan(&mut fixture, 100, ScanStatus::Scanned, CRITICAL);
        except(&mut fixture);
        let evidence = assess(&fixture, 100);
        assert_eq!(push(&mut fixture, image(100, &["prod"]), &evidence), PASSES);
        super::finish_pass(&mut fixture);
        fixture.run_ok(ending);
        assert_eq!(push(&mut fixture, image(100, &["prod-2"]), &evidence), ["unassessed"]);
        assert!(pull(&fixture, 100).is_allowed(), "the last assessment stands");
        assert_eq!(fixture.view().due_gate_passes().unwrap(), ["r"]);
        record_assessment(&mut fixture, 100);
        assert_eq!(promote(&mut fixture, 100, "prod-2"), ["vulnerable"]);
        assert!(pull(&fixture, 100).gates[0].grace_ends_ms.is_some());
    }
}

#[test]
fn finding_from_a_rescan_stops_pulls_after_the_grace_period() {
    let mut fixture = with_database(denying());
    scan(&mut fixture, 100, ScanStatus::Scanned, CLEAN);
    scan(&mut fixture, 101, ScanStatus::Scanned, CRITICAL);
    record_assessment(&mut fixture, 100);
    record_assessment(&mut fixture, 101);
    assert!(!pull(&fixture, 101).is_allowed(), "a first finding has no grace period");
    activate(&mut fixture, 191);
    run_job(&mut fixture, ScanJobKind::Match, 20, JobOutcome::Matched(Box::new(findings(CRITICAL))));
    assert!(pull(&fixture, 100).is_allowed());
    record_assessment(&mut fixture, 100);
    assert_eq!(promote(&mut fixture, 100, "prod"), ["vulnerable"]);
    skip_time(&fixture, Gate::GRACE_MS - 1);
    record_assessment(&mut fixture, 100);
    assert_eq!(pull(&fixture, 100).gates[0].grace_ends_ms, Some(Gate::GRACE_MS));
    skip_time(&fixture, 1);
    assert!(!pull(&fixture, 100).is_allowed());
}

#[test]
fn index_needs_a_scan_of_every_child_that_can_run() {
    let mut fixture = with_database(denying());
    scan(&mut fixture, 100, ScanStatus::Scanned, CLEAN);
    fixture.put_ok(cosign_manifest(150, &["a"], &[]));
    fixture.put_ok(index(&fixture, 110, &[101], &[]));
    let listing = |number, os: &str| {
        let entry = json!({ "digest": digest(150).to_string(), "platform": { "os": os, "architecture": "unknown" } });
        let body = Bytes::from(json!({ "manifests": [entry] }).to_string());
        PutManifest { body, ..index(&fixture, number, &[100, 150], &["prod"]) }
    };
    let mut sparse = index(&fixture, 114, &[100, 102], &["prod"]);
    sparse.children[1].exempt = true;
    for (promotion, expected) in [
        (index(&fixture, 111, &[100, 110], &["prod"]), vec!["scan_pending"]),
        (listing(112, "linux"), vec!["not_scanned"]),
        (listing(113, "unknown"), vec![]),
        (sparse, vec!["missing_image"]),
    ] {
        assert_eq!(push(&mut fixture, promotion, Evidence::NONE), expected);
    }
}

#[test]
fn index_does_not_hide_an_unscanned_child_from_the_pull_gate() {
    let mut fixture = with_database(denying());
    fixture.put_ok(cosign_manifest(150, &["a"], &[]));
    let platform = json!({ "os": "unknown", "architecture": "unknown" });
    let body = json!({ "manifests": [{ "digest": digest(150).to_string(), "platform": platform }] });
    fixture.put_ok(PutManifest { body: Bytes::from(body.to_string()), ..index(&fixture, 110, &[150], &[]) });
    assert!(pull(&fixture, 110).gates[0].causes.is_empty());
    assert_eq!(pull(&fixture, 150).exemption, Some(GateExemption::Attachment { unverified_layers: vec![digest(1)] }));
}

#[test]
fn deleting_a_refused_image_does_not_let_a_concurrent_pull_pass() {
    let mut fixture = with_database(denying());
    super::delete(&mut fixture, 100);
    assert!(!pull(&fixture, 100).is_allowed());
}
