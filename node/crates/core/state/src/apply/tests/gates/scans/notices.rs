//! A pull gate refuses an image that it has served only a grace period after an event.

use domain::event::{Kind, Position};

use super::{
    CLEAN, CRITICAL, activate, change_meta, denying, except, findings, record_assessment, run_job, scan, skip_time,
    with_database,
};
use crate::apply::tests::fixture::{Fixture, digest, repo};
use crate::apply::tests::gates::{delete, index, promote, pull, set_gate, sign};
use crate::command::{Command, JobOutcome, ScanChange};
use crate::level::{GATES_LEVEL, VERDICTS_LEVEL};
use crate::rows::{Gate, ScanFindings, ScanJob, ScanJobId, ScanJobKind, ScanStatus, ScanWorkerReport};
use crate::view::invariants;

const VULNERABLE: &str = "CVE-2099-0001 (critical)";
const FAILED: &str = "not fully scanned (failed)";

/// The reasons in the image's events.
fn announced(fixture: &Fixture, image: u8) -> Vec<String> {
    let events = fixture.view().events(Position::default(), 9_999).unwrap().into_iter().map(|event| event.data);
    let own = events.filter(|event| event.kind == Kind::PullRefusalScheduled && event.digest == Some(digest(image)));
    own.map(|event| event.name).collect()
}

fn remaining_ms(fixture: &Fixture) -> Vec<u64> {
    fixture.view().scheduled_refusals(9).unwrap().iter().map(|refusal| refusal.remaining_ms).collect()
}

fn retry(fixture: &mut Fixture, image: u8) {
    fixture.run_ok(Command::Scan(ScanChange::RescanImage { repository: repo("r"), digest: digest(image) }));
}

fn fail(fixture: &mut Fixture, image: u8) {
    retry(fixture, image);
    for _ in 0..ScanJob::ATTEMPTS_MAX {
        run_job(fixture, ScanJobKind::Catalog, image, JobOutcome::Failed { reason: "crashed".to_owned() });
    }
}

/// Gives the image's package set these findings from a new database.
fn rematch(fixture: &mut Fixture, image: u8, findings: ScanFindings) {
    let generation = fixture.view().scan_database().unwrap().generation;
    activate(fixture, 190 + u8::from(generation % 2 == 1));
    run_job(fixture, ScanJobKind::Match, image - 80, JobOutcome::Matched(Box::new(findings)));
}

/// Image 100 was clean, and has just turned vulnerable.
fn with_new_finding(mut fixture: Fixture) -> Fixture {
    scan(&mut fixture, 100, ScanStatus::Scanned, CLEAN);
    record_assessment(&mut fixture, 100);
    rematch(&mut fixture, 100, findings(CRITICAL));
    record_assessment(&mut fixture, 100);
    fixture
}

#[track_caller]
fn assert_grace_period(fixture: &Fixture, reason: &str) {
    invariants::check(fixture.database.read().unwrap(), false);
    assert_eq!(announced(fixture, 100), [reason]);
    skip_time(fixture, Gate::GRACE_MS - 1);
    assert!(pull(fixture, 100).is_allowed());
    assert_eq!(remaining_ms(fixture).first(), Some(&1));
    skip_time(fixture, 1);
    assert!(!pull(fixture, 100).is_allowed());
    assert!(remaining_ms(fixture).is_empty());
}

#[test]
fn lost_coverage_stops_promotions_immediately_and_pulls_later() {
    let mut fixture = with_database(denying());
    scan(&mut fixture, 100, ScanStatus::Scanned, CLEAN);
    rematch(&mut fixture, 100, ScanFindings { uncovered: "debian 9".to_owned(), ..findings(CLEAN) });
    assert_eq!(promote(&mut fixture, 100, "prod"), ["not_scanned"]);
    assert_grace_period(&fixture, "not fully scanned (incomplete)");
}

#[test]
fn image_that_was_served_unscanned_stays_served_until_its_result() {
    let mut fixture = with_database(Gate { allow_unscanned: true, ..denying() });
    fail(&mut fixture, 100);
    retry(&mut fixture, 100);
    skip_time(&fixture, Gate::GRACE_MS);
    assert!(pull(&fixture, 100).is_allowed());
    scan(&mut fixture, 100, ScanStatus::Scanned, CRITICAL);
    assert!(pull(&fixture, 100).is_allowed());
    record_assessment(&mut fixture, 100);
    assert_grace_period(&fixture, VULNERABLE);
}

#[test]
fn retries_do_not_extend_the_grace_period() {
    let mut fixture = with_new_finding(with_database(denying()));
    skip_time(&fixture, Gate::GRACE_MS - 1);
    fail(&mut fixture, 100);
    retry(&mut fixture, 100);
    assert_eq!(remaining_ms(&fixture), [1]);
    skip_time(&fixture, 1);
    fail(&mut fixture, 100);
    assert!(!pull(&fixture, 100).is_allowed());
    assert_eq!(announced(&fixture, 100), [VULNERABLE]);
}

#[test]
fn refused_image_earns_no_grace_period_from_a_rescan() {
    let mut fixture = with_database(denying());
    scan(&mut fixture, 100, ScanStatus::Incomplete, CLEAN);
    record_assessment(&mut fixture, 100);
    retry(&mut fixture, 100);
    scan(&mut fixture, 100, ScanStatus::Scanned, CRITICAL);
    assert!(!pull(&fixture, 100).is_allowed());
    record_assessment(&mut fixture, 100);
    assert!(!pull(&fixture, 100).is_allowed());
}

#[test]
fn platform_gets_notice_only_if_its_index_is_signed() {
    for is_signed in [false, true] {
        let mut fixture = with_database(Gate { signed_by: vec!["ci".to_owned()], ..denying() });
        fixture.put_ok(index(&fixture, 110, &[100], &[]));
        if is_signed {
            sign(&mut fixture, 110);
        }
        let fixture = with_new_finding(fixture);
        assert_eq!(announced(&fixture, 100).len(), usize::from(is_signed));
        assert_eq!([100, 110].map(|image| pull(&fixture, image).is_allowed()), [is_signed; 2]);
    }
}

#[test]
fn deletion_or_a_weaker_gate_ends_the_countdown() {
    let mut fixture = with_new_finding(with_database(denying()));
    delete(&mut fixture, 100);
    assert!(remaining_ms(&fixture).is_empty());
    for gate in [Gate { fixable: true, ..denying() }, Gate { observe: true, ..denying() }] {
        let mut fixture = with_new_finding(with_database(denying()));
        fixture.run_ok(set_gate("r", gate));
        assert!(remaining_ms(&fixture).is_empty());
    }
}

#[test]
fn upgrade_announces_what_the_previous_level_tolerated() {
    let fixture = with_database(denying());
    change_meta(&fixture, |meta| meta.format_level = GATES_LEVEL);
    let mut fixture = with_new_finding(fixture);
    scan(&mut fixture, 101, ScanStatus::Scanned, CLEAN);
    record_assessment(&mut fixture, 101);
    fail(&mut fixture, 101);
    skip_time(&fixture, Gate::GRACE_MS - 1);
    assert!(announced(&fixture, 100).is_empty());
    fixture.run_ok(Command::RaiseFormat { level: VERDICTS_LEVEL });
    assert_eq!(announced(&fixture, 101), [FAILED]);
    assert_grace_period(&fixture, VULNERABLE);
}

#[test]
fn upgrade_rescans_old_results_with_notice_in_either_order() {
    let worker = |scanner: &str| {
        let report = ScanWorkerReport { scanner: scanner.to_owned(), ..ScanWorkerReport::default() };
        Command::Scan(ScanChange::ReportWorker { report, prefixes: vec![String::new()] })
    };
    let upgrade = || worker("trivy 0.70.0 (analysis 2)");
    let raise = || Command::RaiseFormat { level: VERDICTS_LEVEL };
    for steps in [[upgrade(), raise()], [raise(), upgrade()]] {
        let mut fixture = with_database(denying());
        change_meta(&fixture, |meta| meta.format_level = GATES_LEVEL);
        fixture.run_ok(worker("trivy 0.70.0"));
        for image in [100, 101] {
            scan(&mut fixture, image, ScanStatus::Scanned, CLEAN);
            record_assessment(&mut fixture, image);
        }
        for (command, jobs) in steps.into_iter().zip([0, 2]) {
            fixture.run_ok(command);
            fixture.run_ok(Command::Scan(ScanChange::AdvanceBackfill));
            assert_eq!(fixture.view().scan_queue().unwrap().catalogs, jobs);
        }
        scan(&mut fixture, 100, ScanStatus::Scanned, CRITICAL);
        scan(&mut fixture, 101, ScanStatus::Incomplete, CLEAN);
        assert!(pull(&fixture, 100).is_allowed() && pull(&fixture, 101).is_allowed());
        record_assessment(&mut fixture, 100);
        assert_eq!(promote(&mut fixture, 100, "prod"), ["vulnerable"]);
        assert_eq!(announced(&fixture, 101), ["not fully scanned (incomplete)"]);
        assert_grace_period(&fixture, VULNERABLE);
    }
}

fn step(fixture: &mut Fixture, [action, image, document, dice, ..]: [u8; 32]) {
    let image = 100 + image % 2;
    let document = CLEAN + document % 2;
    let job = ScanJobId { kind: ScanJobKind::Catalog, digest: digest(image), repository: repo("r") };
    let has_job = fixture.view().scan_job(&job).unwrap().is_some();
    let has_findings = fixture.view().image_scan(&job.repository, &job.digest).unwrap().unwrap().documents.is_some();
    match action % 16 {
        0..=3 if has_job => {
            scan(fixture, image, if dice < 50 { ScanStatus::Incomplete } else { ScanStatus::Scanned }, document);
        }
        4..=6 if has_findings => {
            let uncovered = if dice < 50 { "debian 9" } else { "" }.to_owned();
            rematch(fixture, image, ScanFindings { uncovered, ..findings(document) });
        }
        7..=10 if has_findings => record_assessment(fixture, image),
        11 => fail(fixture, image),
        12 => except(fixture),
        13 | 14 => skip_time(fixture, Gate::GRACE_MS * 2 / 3),
        _ => retry(fixture, image),
    }
}

#[test]
#[ignore = "runs by area"]
fn random_changes_refuse_a_served_image_only_a_grace_period_after_its_event() {
    let mut refusals = 0;
    for allow_unscanned in [false, true] {
        let mut fixture = with_database(Gate { allow_unscanned, ..denying() });
        let observe = |fixture: &Fixture| {
            [100, 101].map(|image| (pull(fixture, image).is_allowed(), announced(fixture, image).len()))
        };
        let mut deadlines = [None; 2];
        for number in 0..=u8::MAX {
            let before = observe(&fixture);
            step(&mut fixture, blake3::hash(&[number, u8::from(allow_unscanned)]).into());
            let now_ms = fixture.view().cluster_time_ms().unwrap();
            for (at, (is_served, events)) in observe(&fixture).into_iter().enumerate() {
                let (was_served, earlier_events) = before[at];
                if events > earlier_events {
                    deadlines[at] = Some(now_ms + Gate::GRACE_MS);
                }
                let has_ended = deadlines[at].take_if(|ends_ms| *ends_ms <= now_ms).is_some();
                if was_served && !is_served {
                    assert!(has_ended, "step {number} has refused image {at} without notice");
                    refusals += 1;
                }
            }
        }
    }
    assert!(refusals > 0, "no grace period has ended");
}
