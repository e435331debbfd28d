//! Tests the queue, leases, the reuse of results, and rescans.

use domain::Revision;

use super::{
    FINDINGS, LEASE_MS, PACKAGES, SBOM, Scans, WORKER, catalog_job, failure, findings, image, match_job, refused,
    scanned,
};
use crate::apply::tests::access::is_denied;
use crate::apply::tests::backfill::numbered_digest;
use crate::apply::tests::fixture::{digest, policy, put, repo};
use crate::apply::tests::placement::regions;
use crate::command::{Command, DeploymentReport, JobOutcome, JobResult, PutManifest, ScanChange, SetPolicy};
use crate::outcome::{Outcome, Refusal, ScanRefusal};
use crate::rows::{ScanFindings, ScanJobId, ScanStatus, ScanWorkerReport};

#[test]
fn queue_has_promotions_then_pushes_then_used_images_then_the_rest() {
    let mut scans = Scans::new();
    [101, 102, 103].into_iter().for_each(|number| scans.push("old", number));
    scans.pull("old", 102);
    assert_eq!(scans.status("old", 101), None);
    scans.set(SetPolicy { scan: Some(true), ..policy("old") });
    scans.push("old", 104);
    scans.run(Command::Scan(ScanChange::Prioritize { repository: repo("old"), digest: digest(103) }));
    assert_eq!(scans.queue(), [103, 104, 102, 101].map(|number| catalog_job("old", number)));
    assert_eq!(scans.0.view().scan_queue().unwrap().catalogs, 4);
}

#[test]
fn backfill_continues_in_steps_and_removes_results_when_scanning_ends() {
    let mut scans = Scans::new();
    for number in 0..300 {
        scans.0.put_ok(PutManifest { digest: numbered_digest(number), tags: Vec::new(), ..image("old", 101, &[]) });
    }
    for (is_on, images) in [(true, 300), (false, 0)] {
        scans.set(SetPolicy { scan: Some(is_on), ..policy("old") });
        assert!(scans.0.view().is_scan_backfill_running().unwrap());
        scans.0.tick(1);
        scans.check();
        assert!(!scans.0.view().is_scan_backfill_running().unwrap());
        assert_eq!(scans.0.view().scan_counts().unwrap().statuses[ScanStatus::Pending as usize], images);
    }
}

#[test]
fn digest_is_catalogued_once_for_all_repositories() {
    let mut scans = Scans::new();
    scans.push("team/a", 101);
    scans.push("team/b", 101);
    assert_eq!(scans.claimable(1), [catalog_job("team/a", 101)]);
    let fence = scans.claim(WORKER, &catalog_job("team/a", 101)).unwrap();
    assert_eq!(scans.claim(WORKER, &catalog_job("team/b", 101)), None);
    scans.store_documents("team/a", &[SBOM, PACKAGES, FINDINGS]);
    scans.submit(WORKER, &catalog_job("team/a", 101), fence, scanned(PACKAGES, findings(FINDINGS, None)));
    scans.push("team/c", 101);
    assert_eq!(["team/a", "team/b", "team/c"].map(|name| scans.status(name, 101)), [Some(ScanStatus::Scanned); 3]);
    assert!(scans.queue().is_empty());
    assert_eq!(scans.0.view().repository_scan_counts("team/c").unwrap()[0].1.worst, [0, 0, 0, 0, 1]);
}

#[test]
fn result_is_reused_only_with_all_layers_the_grant_and_residency() {
    let mut scans = Scans::new();
    scans.add_account("narrow", "team/a", "scan");
    scans.push("team/a", 101);
    scans.catalog("narrow", "team/a", 101);
    scans.push("team/b", 101);
    assert_eq!(scans.status("team/b", 101), Some(ScanStatus::Pending), "outside the grant");

    scans.set(SetPolicy { sparse: Some(true), ..policy("team") });
    scans.0.put_ok(image("team/a/sparse", 101, &[1]));
    assert_eq!(scans.status("team/a/sparse", 101), Some(ScanStatus::Incomplete));
    scans.0.record("team/a/sparse", 1, 1);
    assert_eq!(scans.status("team/a/sparse", 101), Some(ScanStatus::Scanned), "the layer has arrived");

    scans.set(SetPolicy { placement: Some(regions(&[1])), strict_residency: Some(true), ..policy("team/eu") });
    scans.push("team/eu", 102);
    assert!(!scans.claimable(2).contains(&catalog_job("team/eu", 102)));
    scans.catalog(WORKER, "team/eu", 102);
    scans.push("team/eu/copy", 102);
    scans.push("team/b", 102);
    assert_eq!(scans.status("team/eu/copy", 102), Some(ScanStatus::Scanned));
    assert_eq!(scans.status("team/b", 102), Some(ScanStatus::Pending), "outside the residency");
}

#[test]
fn only_container_images_get_jobs() {
    let mut scans = Scans::new();
    scans.0.put_ok(put("team/a", 101, &[], &[]));
    scans.0.put_ok(PutManifest { media_type: domain::media_type::OCI_INDEX.into(), ..put("team/a", 102, &[], &[]) });
    let body = r#"{"artifactType":"sig","config":{"mediaType":"application/vnd.oci.image.config.v1+json"}}"#.into();
    scans.0.put_ok(PutManifest { body, artifact_type: Some("sig".into()), ..put("team/a", 103, &[], &[]) });
    let expected = [Some(ScanStatus::Unsupported), None, Some(ScanStatus::Pending)];
    assert_eq!([101, 102, 103].map(|number| scans.status("team/a", number)), expected);
    assert_eq!(scans.queue(), [catalog_job("team/a", 103)]);
}

#[test]
fn expired_lease_passes_to_another_claim_and_fences_the_first() {
    let mut scans = Scans::new();
    scans.push("team/a", 101);
    let job = catalog_job("team/a", 101);
    let first = scans.claim(WORKER, &job).unwrap();
    scans.0.advance_time(LEASE_MS - 1);
    let extension = ScanChange::Extend { job: job.clone(), fence: first, lease_ms: LEASE_MS };
    assert_eq!(scans.change(WORKER, extension.clone()), Outcome::Done);
    scans.0.advance_time(LEASE_MS - 1);
    assert_eq!(scans.claim(WORKER, &job), None);
    scans.0.advance_time(1);
    let second = scans.claim(WORKER, &job).unwrap();
    assert_eq!(scans.change(WORKER, extension), refused(ScanRefusal::LeaseLost));
    assert_eq!(scans.submit(WORKER, &job, first, failure()), refused(ScanRefusal::LeaseLost));
    assert_eq!(scans.submit(WORKER, &job, second, failure()), Outcome::Done);
}

#[test]
fn image_fails_after_three_attempts_until_it_is_retried() {
    let mut scans = Scans::new();
    scans.push("team/a", 101);
    scans.push("team/a", 102);
    let job = catalog_job("team/a", 101);
    for outcome in [failure(), JobOutcome::Released, failure()] {
        scans.finish(WORKER, &job, outcome);
        assert_eq!(scans.queue(), [catalog_job("team/a", 102), job.clone()]);
    }
    scans.finish(WORKER, &job, failure());
    let row = scans.0.view().image_scan(&job.repository, &job.digest).unwrap().unwrap();
    assert_eq!((row.status, row.reason.as_str()), (ScanStatus::Failed, "out of memory"));

    scans.run(Command::Scan(ScanChange::RescanPrefix { prefix: "team".into(), only_failed: true }));
    assert_eq!(scans.status("team/a", 101), Some(ScanStatus::Pending));
    for _ in 0..3 {
        assert!(scans.claim(WORKER, &job).is_some());
        scans.0.advance_time(LEASE_MS);
    }
    assert_eq!(scans.claim(WORKER, &job), None);
    assert_eq!(scans.status("team/a", 101), Some(ScanStatus::Failed), "the worker died three times");
}

#[test]
fn result_needs_the_grant_the_image_and_the_active_database() {
    let mut scans = Scans::new();
    scans.0.turn_trash_off();
    scans.add_account("admin", "team", "admin");
    scans.push("team/a", 101);
    let job = catalog_job("team/a", 101);
    let outcome = || scanned(PACKAGES, findings(FINDINGS, None));
    assert!(is_denied(&scans.change("admin", ScanChange::Claim { jobs: vec![job.clone()], lease_ms: 1 })));
    let fence = scans.claim(WORKER, &job).unwrap();
    assert!(is_denied(&scans.submit("admin", &job, fence, outcome())));
    assert!(matches!(scans.submit(WORKER, &job, fence, outcome()), Outcome::Refused(Refusal::UnknownDigests { .. })));
    let empty = JobOutcome::Catalogued { status: ScanStatus::Scanned, reason: String::new(), content: None };
    assert_eq!(scans.submit(WORKER, &job, fence, empty), refused(ScanRefusal::Mismatch));

    scans.store_documents("team/a", &[SBOM, PACKAGES, FINDINGS]);
    scans.activate(2);
    let results = vec![JobResult { job: job.clone(), fence, outcome: outcome() }];
    let late = ScanChange::Submit { scanner: String::new(), generation: 1, results };
    assert_eq!(scans.change(WORKER, late), refused(ScanRefusal::Generation));
    let fence = scans.claim(WORKER, &job).expect("a new database ends the lease");
    scans.run(Command::DeleteManifest { repository: repo("team/a"), digest: digest(101) });
    assert_eq!(scans.submit(WORKER, &job, fence, outcome()), Outcome::Refused(Refusal::UnknownManifest));
    assert_eq!(scans.status("team/a", 101), None);
}

#[test]
fn new_database_matches_a_package_set_once_and_announces_once_per_repository() {
    let mut scans = Scans::new();
    for name in ["team/a", "team/b", "team/idle"] {
        scans.push(name, 101);
    }
    scans.catalog(WORKER, "team/a", 101);
    scans.push("team/a", 102);
    scans.store_documents("team/a", &[PACKAGES + 1, FINDINGS + 1]);
    scans.finish(WORKER, &catalog_job("team/a", 102), scanned(PACKAGES + 1, findings(FINDINGS, None)));
    for (name, number) in [("team/a", 101), ("team/a", 102), ("team/b", 101)] {
        scans.pull(name, number);
    }
    scans.activate(2);
    assert_eq!(scans.claimable(1), [match_job("team/a", PACKAGES), match_job("team/a", PACKAGES + 1)]);
    for job in scans.claimable(1) {
        scans.finish(WORKER, &job, JobOutcome::Matched(Box::new(findings(FINDINGS + 1, Some(FINDINGS)))));
    }
    assert!(scans.queue().is_empty());
    assert_eq!(scans.announced(), ["team/a CVE-71", "team/b CVE-71"]);
    assert_eq!(scans.collect([FINDINGS, FINDINGS + 1, SBOM]), [false, true, true]);

    let changed = scans.0.view().scan_counts().unwrap().changed;
    scans.activate(3);
    for job in scans.claimable(1) {
        scans.finish(WORKER, &job, JobOutcome::Matched(Box::new(findings(FINDINGS + 1, None))));
    }
    let view = scans.0.view();
    assert_eq!(view.package_set(&repo("team/idle"), &digest(PACKAGES)).unwrap().unwrap().generation, 3);
    assert_eq!(view.scan_counts().unwrap().changed, changed, "unchanged findings give an index no work");
    assert_eq!(scans.announced().len(), 2);
}

#[test]
fn deployed_image_is_announced_without_a_pull() {
    let mut scans = Scans::new();
    for name in ["team/a", "team/idle"] {
        scans.push(name, 101);
    }
    scans.catalog(WORKER, "team/a", 101);
    let added = vec![(repo("team/a"), domain::Reference::Digest(digest(101)))];
    let report = DeploymentReport { reporter: "prod".to_owned(), added, ..Default::default() };
    scans.run(Command::ReportDeployments(Box::new(report)));
    scans.activate(2);
    scans.store_documents("team/a", &[FINDINGS + 1]);
    for job in scans.claimable(1) {
        scans.finish(WORKER, &job, JobOutcome::Matched(Box::new(findings(FINDINGS + 1, Some(FINDINGS)))));
    }
    assert_eq!(scans.announced(), ["team/a CVE-71"]);
}

#[test]
fn package_set_that_cannot_be_matched_is_catalogued_again() {
    let mut scans = Scans::new();
    scans.push("team/a", 101);
    scans.catalog(WORKER, "team/a", 101);
    scans.activate(2);
    (0..3).for_each(|_| scans.finish(WORKER, &match_job("team/a", PACKAGES), failure()));
    assert_eq!(scans.queue(), [catalog_job("team/a", 101)]);
    scans.catalog(WORKER, "team/a", 101);
    assert_eq!(scans.0.view().package_set(&repo("team/a"), &digest(PACKAGES)).unwrap().unwrap().generation, 2);
}

#[test]
fn all_images_of_an_outdated_set_are_catalogued_and_their_new_findings_announced() {
    let mut scans = Scans::new();
    for image in [101, 102] {
        scans.push("team/a", image);
        scans.catalog(WORKER, "team/a", image);
    }
    scans.pull("team/a", 102);
    scans.activate(2);
    (0..3).for_each(|_| scans.finish(WORKER, &match_job("team/a", PACKAGES), failure()));
    scans.store_documents("team/a", &[PACKAGES + 1, FINDINGS + 1]);
    for image in [101, 102] {
        let outcome = scanned(PACKAGES + 1, findings(FINDINGS + 1, Some(FINDINGS)));
        scans.finish(WORKER, &catalog_job("team/a", image), outcome);
    }
    assert!(scans.queue().is_empty());
    assert_eq!(scans.announced(), ["team/a CVE-71"]);
}

#[test]
#[ignore = "runs by area"]
fn large_outdated_set_is_matched_again_only_after_progress() {
    let mut scans = Scans::new();
    scans.push("team/a", 101);
    scans.catalog(WORKER, "team/a", 101);
    // The helpers would check the invariants after each command.
    for digest in (1_000..1_500).map(numbered_digest) {
        scans.0.put_ok(PutManifest { digest, tags: Vec::new(), ..image("team/a", 102, &[1]) });
        let job = ScanJobId { digest, ..catalog_job("team/a", 102) };
        scans.0.run_ok(Command::Scan(ScanChange::Claim { jobs: vec![job.clone()], lease_ms: LEASE_MS }));
        let outcome = scanned(PACKAGES, findings(FINDINGS, None));
        let results = vec![JobResult { job, fence: Revision(scans.0.index), outcome }];
        scans.0.run_ok(Command::Scan(ScanChange::Submit { scanner: "trivy".to_owned(), generation: 1, results }));
    }
    scans.activate(2);
    (0..3).for_each(|_| scans.run(Command::Scan(ScanChange::AdvanceBackfill)));
    let rescan = match_job("team/a", PACKAGES);
    (0..3).for_each(|_| scans.finish(WORKER, &rescan, failure()));
    scans.run(Command::Scan(ScanChange::AdvanceBackfill));
    let queue = scans.queue();
    assert!(queue.len() == 500 && !queue.contains(&rescan));
    scans.store_documents("team/a", &[PACKAGES + 1]);
    scans.finish(WORKER, &queue[0], scanned(PACKAGES + 1, findings(FINDINGS, None)));
    assert_eq!(scans.queue().last(), Some(&rescan));
}

#[test]
fn unseen_build_catalogs_images_again() {
    let mut scans = Scans::new();
    scans.push("team/a", 101);
    scans.catalog(WORKER, "team/a", 101);
    let first = "trivy dev-9 (analysis 2)";
    for (scanner, is_new) in [("trivy dev", false), (first, true), (first, false), ("trivy dev-1 (analysis 2)", true)] {
        let report = ScanWorkerReport { scanner: scanner.into(), ..ScanWorkerReport::default() };
        scans.change(WORKER, ScanChange::ReportWorker { report, prefixes: vec!["team".into()] });
        scans.change(WORKER, ScanChange::AdvanceBackfill);
        assert_eq!(scans.queue().len(), usize::from(is_new), "{scanner}");
        if is_new {
            scans.catalog(WORKER, "team/a", 101);
        }
    }
}

#[test]
fn newer_scanner_catalogs_images_again() {
    let mut scans = Scans::new();
    scans.push("team/a", 101);
    scans.push("team/b", 101);
    scans.catalog(WORKER, "team/a", 101);
    for (scanner, jobs) in [("trivy dev", 0), ("trivy 0.9.0", 0), ("trivy 0.8.1", 0), ("trivy 0.10.0", 2)] {
        let report = ScanWorkerReport { name: scanner.into(), scanner: scanner.into(), ..ScanWorkerReport::default() };
        scans.change(WORKER, ScanChange::ReportWorker { report, prefixes: vec!["team".into()] });
        scans.change(WORKER, ScanChange::AdvanceBackfill);
        assert_eq!(scans.queue().len(), jobs, "{scanner}");
    }
    assert_eq!(scans.status("team/b", 101), Some(ScanStatus::Scanned), "the result stands meanwhile");
    scans.catalog(WORKER, "team/a", 101);
    let origin = scans.0.view().image_scan(&repo("team/b"), &digest(101)).unwrap().unwrap().origin.unwrap();
    assert_eq!(origin.revision, Revision(scans.0.index));
}

#[test]
fn image_is_incomplete_while_the_database_lacks_its_release() {
    let mut scans = Scans::new();
    let result = |release: &str| ScanFindings { uncovered: release.to_owned(), ..findings(FINDINGS, None) };
    let statuses = |scans: &Scans| ["team/a", "team/b"].map(|name| scans.status(name, 101));
    scans.push("team/a", 101);
    scans.store_documents("team/a", &[SBOM, PACKAGES, FINDINGS]);
    scans.finish(WORKER, &catalog_job("team/a", 101), scanned(PACKAGES, result("debian 99")));
    scans.push("team/b", 101);
    assert_eq!(statuses(&scans), [Some(ScanStatus::Incomplete); 2]);
    let row = scans.0.view().image_scan(&repo("team/b"), &digest(101)).unwrap().unwrap();
    assert!(row.reason.ends_with("debian 99"), "{row:?}");
    for (database, release, status) in [(2, "", ScanStatus::Scanned), (3, "debian 99", ScanStatus::Incomplete)] {
        scans.activate(database);
        scans.finish(WORKER, &match_job("team/a", PACKAGES), JobOutcome::Matched(Box::new(result(release))));
        assert_eq!(statuses(&scans), [Some(status); 2]);
        assert!(scans.queue().is_empty(), "no image is catalogued again");
    }
}

#[test]
#[ignore = "runs by area"]
fn claim_passes_a_result_on_to_the_repositories_that_it_has_not_reached() {
    let mut scans = Scans::new();
    for number in 0..503 {
        let name = format!("team/{number}");
        scans.0.record(&name, 1, 1);
        scans.0.put_ok(image(&name, 101, &[1]));
    }
    scans.catalog(WORKER, "team/0", 101);
    let waiting = scans.queue();
    assert_eq!(scans.claim(WORKER, &waiting[0]), None);
    assert!(scans.queue().len() + 1 < waiting.len());
}
