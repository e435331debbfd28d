//! Tests the advisory database, exceptions, and who may change them.

use super::{DATABASE_LAYERS, FINDINGS, PACKAGES, Scans, WORKER, findings, match_job, refused};
use crate::apply::tests::access::{grant, is_denied, run_as};
use crate::apply::tests::fixture::{Fixture, child, digest, is_refused, policy, put, repo};
use crate::apply::tests::gates::set_gate;
use crate::command::{
    AuthChange, Command, DatabaseCheck, JobOutcome, ManifestChild, NewException, PutManifest, ScanChange, SetPolicy,
};
use crate::level::{GATES_LEVEL, REMOTE_LEVEL, VERDICTS_LEVEL};
use crate::outcome::{Outcome, Refusal, ScanRefusal};
use crate::rows::{Actions, DatabaseSource, ExceptionKey, Gate, scan_samples};

const TTL_MS: u64 = 1_000;

fn key(prefix: &str, advisory: &str) -> ExceptionKey {
    ExceptionKey { prefix: prefix.to_owned(), advisory: advisory.to_owned(), ..ExceptionKey::default() }
}

fn except(key: ExceptionKey) -> ScanChange {
    let exception = NewException { key, reason: "unused code".to_owned(), ttl_ms: TTL_MS, expires_at_ms: 0 };
    ScanChange::SetExceptions { set: vec![exception], remove: Vec::new() }
}

#[test]
fn older_future_or_failed_database_never_replaces_the_active_one() {
    let mut scans = Scans::new();
    for (number, built_ms) in [(2, 0), (3, u64::MAX)] {
        assert_eq!(scans.offer_database(number, built_ms), Outcome::Done);
        assert!(scans.0.view().scan_database().unwrap().rejected.is_some());
        assert_eq!(scans.0.view().scan_database_candidate().unwrap(), None);
    }
    scans.0.put_ok(put("db", 104 + DATABASE_LAYERS, &[], &["2"]));
    let passed = DatabaseCheck::Passed { built_ms: 9, layer: digest(DATABASE_LAYERS + 2), java_layer: None };
    assert_eq!(scans.check_database(2, passed.clone()), refused(ScanRefusal::NotCandidate));
    assert_eq!(scans.check_database(4, passed), refused(ScanRefusal::Mismatch));
    assert_eq!(scans.check_database(4, DatabaseCheck::Failed { reason: "it is empty".into() }), Outcome::Done);
    let database = scans.0.view().scan_database().unwrap();
    assert_eq!((database.generation, database.rejected.unwrap().reason.as_str()), (1, "it is empty"));
}

#[test]
fn active_database_outlasts_its_manifest() {
    let mut scans = Scans::new();
    scans.0.turn_trash_off();
    let layer = DATABASE_LAYERS + 1;
    scans.run(Command::DeleteManifest { repository: repo("db"), digest: digest(100 + layer) });
    assert_eq!(scans.collect([layer]), [true]);
    scans.activate(2);
    assert_eq!(scans.collect([layer]), [false]);
}

#[test]
fn exception_covers_its_scope_until_it_expires() {
    let mut scans = Scans::new();
    scans.push("team/a", 101);
    scans.push("team/a", 102);
    let children = vec![ManifestChild { may_be_manifest: true, ..child(101) }];
    scans.0.put_ok(PutManifest { children, ..put("team/a", 110, &[], &[]) });
    let of_index = ExceptionKey { digest: Some(digest(110)), ..key("team/a", "CVE-2") };
    for key in [key("team", "CVE-1"), key("team", "cve-1"), of_index, key("team/ab", "CVE-3")] {
        scans.run(Command::Scan(except(key)));
    }
    let count = |scans: &Scans, image| scans.0.view().image_exceptions(&repo("team/a"), &digest(image)).unwrap().len();
    assert_eq!([101, 102].map(|image| count(&scans, image)), [2, 1]);
    assert_eq!(scans.0.view().exceptions_revision(&repo("team/a")).unwrap().0, scans.0.index - 1);
    scans.0.advance_time(TTL_MS);
    assert_eq!(count(&scans, 101), 0);
    assert_eq!(scans.0.view().scan_exceptions("team").unwrap().len(), 3);

    let remove = Command::Scan(ScanChange::SetExceptions { set: Vec::new(), remove: vec![key("team", "CVE-1")] });
    scans.run(remove.clone());
    assert_eq!(scans.0.run(remove), refused(ScanRefusal::UnknownException));
    for invalid in [key("team", ""), key("team", "CVE 1"), ExceptionKey { digest: Some(digest(1)), ..key("", "C") }] {
        assert_eq!(scans.0.run(Command::Scan(except(invalid))), refused(ScanRefusal::Exception));
    }
}

#[test]
fn accepted_advisory_causes_no_event() {
    let mut scans = Scans::new();
    for name in ["team/a", "team/b"] {
        scans.push(name, 101);
        scans.pull(name, 101);
    }
    scans.catalog(WORKER, "team/a", 101);
    scans.run(Command::Scan(except(key("team/a", "CVE-71"))));
    scans.activate(2);
    scans.store_documents("team/a", &[FINDINGS + 1]);
    let outcome = JobOutcome::Matched(Box::new(findings(FINDINGS + 1, Some(FINDINGS))));
    scans.finish(WORKER, &match_job("team/a", PACKAGES), outcome);
    assert_eq!(scans.announced(), ["team/b CVE-71"]);
}

#[test]
fn only_operators_control_scanning_and_its_permissions() {
    let mut scans = Scans::new();
    scans.0.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    scans.add_account("admin", "team", "admin");
    scans.add_account("deploy", "team", "bypass");
    let actions = |scans: &Scans, name| scans.0.view().access().unwrap().permissions(Some(name), &repo("team")).actions;
    assert_eq!(actions(&scans, "admin"), Actions::ALL);
    assert_eq!(actions(&scans, "deploy"), Actions::BYPASS.union(Actions::PULL));
    for (grantee, actions) in [("admin", "admin,scan"), ("admin+ci", "bypass"), ("deploy", "pull"), ("deploy", "")] {
        assert!(is_denied(&run_as(&mut scans.0, "admin", grant("team", grantee, actions, &[]))), "{grantee} {actions}");
    }
    assert!(!is_refused(&run_as(&mut scans.0, "admin", grant("team", "deploy", "push,bypass", &[]))));
    for account in ["admin", WORKER] {
        assert!(is_denied(&scans.change(account, except(key("team", "CVE-1")))));
        assert!(is_denied(&scans.change(account, ScanChange::SetDatabase(None))));
    }
    let rescan = |prefix: &str| ScanChange::RescanPrefix { prefix: prefix.to_owned(), only_failed: false };
    assert!(is_denied(&scans.change("admin", rescan(""))));
    assert_eq!(scans.change("admin", rescan("team")), Outcome::Done);
    let record = scans.0.view().audit_entries_before(None, 1).unwrap().remove(0).record;
    assert_eq!((record.action.as_str(), record.target.as_str()), ("scan.rescan", "team"));
}

#[test]
fn scanning_needs_its_format_level() {
    let mut fixture = Fixture::initialized_at(REMOTE_LEVEL);
    let setting = Command::SetPolicy(SetPolicy { scan: Some(true), ..policy("team") });
    for command in [setting, grant("", "a", "scan", &[]), grant("", "a", "admin,bypass", &[])] {
        assert_eq!(fixture.run_refused(command), Refusal::LevelNotActive { needed: GATES_LEVEL, active: REMOTE_LEVEL });
    }
}

#[test]
fn allowed_artifacts_and_accepted_databases_need_their_format_level() {
    let mut fixture = Fixture::initialized_at(GATES_LEVEL);
    let gate = set_gate("team", Gate { allow_artifacts: true, ..Gate::default() });
    let source = DatabaseSource { accepted: Some(scan_samples::CANDIDATE), ..scan_samples::source() };
    for command in [gate, Command::Scan(ScanChange::SetDatabase(Some(Box::new(source))))] {
        let refusal = Refusal::LevelNotActive { needed: VERDICTS_LEVEL, active: GATES_LEVEL };
        assert_eq!(fixture.run_refused(command), refusal);
    }
}
