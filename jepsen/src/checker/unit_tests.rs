//! Tests of how recorded runs become verdicts.

use tests::history::{Event, Outcome, Read, ReadConsistency, ReadTarget, RecordedResponse, Request, ResponseDetail};

use super::{VerdictStatus, check_all};
use crate::invariant::Invariant;
use crate::journal::{Fault, FaultKind, Finding, Injection, Journal, Recovery, RecoveryKind, Span};
use crate::observations::{
    Attempt, Completion, FinalRead, GRACE, InvalidResponseKind, Observations, Push, Round, StateSample, TagValue,
    UnreferencedBlob,
};

fn span(name: &str, end: u64) -> Span {
    Span { name: name.to_owned(), begin: 0, end }
}

fn status_of(journal: &Journal, observations: &Observations, invariant: Invariant) -> VerdictStatus {
    let verdicts = check_all(journal, observations);
    verdicts.into_iter().find(|verdict| verdict.invariant == invariant).expect("every invariant has a verdict").status
}

/// Fifty pairs of matching state hashes from two nodes.
fn matching_samples() -> Vec<StateSample> {
    let sample = |number: u64| StateSample {
        at: number,
        member_index: 0,
        node: number % 2 + 1,
        term: 1,
        is_leader: false,
        applied: number,
        hash: (number / 2 + 1, "aa".to_owned()),
    };
    (0..100).map(sample).collect()
}

fn partition_journal(outcome: Injection) -> Journal {
    let fault = Fault { span: span("cut off", 9), kind: FaultKind::Other, members: Vec::new(), outcome };
    Journal { faults: vec![fault], ..Journal::default() }
}

#[test]
fn run_without_faults_or_requests_is_inconclusive() {
    for verdict in check_all(&Journal::default(), &Observations::default()) {
        assert!(matches!(verdict.status, VerdictStatus::Unknown(_)), "{verdict:?}");
    }
    let observations = Observations { state_samples: matching_samples(), ..Observations::default() };
    assert_eq!(
        status_of(&partition_journal(Injection::Done), &observations, Invariant::StateAgreement),
        VerdictStatus::Holds
    );
    let skipped = partition_journal(Injection::Skipped("no such link".to_owned()));
    assert_eq!(
        status_of(&skipped, &observations, Invariant::StateAgreement),
        VerdictStatus::Unknown("no fault was injected".to_owned())
    );
}

#[test]
fn one_counterexample_breaks_invariant_in_short_run() {
    let mut samples = matching_samples();
    samples[7].hash.1 = "bb".to_owned();
    let observations = Observations { state_samples: samples, ..Observations::default() };
    assert!(matches!(
        status_of(&Journal::default(), &observations, Invariant::StateAgreement),
        VerdictStatus::Broken(_)
    ));
}

#[test]
fn slow_recovery_or_crash_breaks_liveness() {
    let observations = Observations { requests: 5_000, ..Observations::default() };
    let second = 1_000_000_000;
    let healed = |end, succeeded| {
        let recovery = Recovery {
            span: span("first write in paris after all was healed", end),
            kind: RecoveryKind::WriteAfterHeal,
            succeeded,
        };
        Journal { recoveries: vec![recovery], ..partition_journal(Injection::Done) }
    };
    assert_eq!(status_of(&healed(2 * second, true), &observations, Invariant::Liveness), VerdictStatus::Holds);
    assert!(matches!(
        status_of(&healed(12 * second, true), &observations, Invariant::Liveness),
        VerdictStatus::Broken(_)
    ));
    assert!(matches!(
        status_of(&healed(2 * second, false), &observations, Invariant::Liveness),
        VerdictStatus::Broken(_)
    ));
    let finding = Finding::new(5, Invariant::Liveness, "paris", "the node exited unexpectedly".to_owned());
    let panicked = Journal { findings: vec![finding], ..healed(second, true) };
    assert!(matches!(status_of(&panicked, &observations, Invariant::Liveness), VerdictStatus::Broken(_)));
}

#[test]
fn undocumented_response_breaks_invariant() {
    let mut observations = Observations { requests: 5_000, ..Observations::default() };
    observations.add_invalid_responses(vec!["GET /v2/: 500".to_owned()]);
    assert_eq!(
        status_of(&partition_journal(Injection::Done), &observations, Invariant::DocumentedResponses),
        VerdictStatus::Broken("GET /v2/: 500".to_owned())
    );
}

#[test]
fn gc_must_respect_grace_period() {
    let second = 1_000_000_000;
    let push = |number: u64| Push {
        client: 1,
        repository: "pushes/0".into(),
        tag: format!("c1-{number}").into(),
        digest: "sha256:aa".into(),
        blobs: Vec::new(),
        begin: second,
        put: Attempt { begin: 2 * second, end: 3 * second, member_index: 0, completion: Completion::Failed },
        revision: None,
        forgotten: Vec::new(),
        deletion: None,
    };
    let observations = |gone: Option<u64>| {
        let unreferenced = vec![UnreferencedBlob {
            digest: "sha256:bb".into(),
            at: second,
            gone: gone.map(|after| second + after * second),
        }];
        Observations { pushes: (0..50).map(push).collect(), unreferenced, ..Observations::default() }
    };
    let grace = GRACE.as_secs();
    assert_eq!(
        status_of(&partition_journal(Injection::Done), &observations(Some(grace + 1)), Invariant::GarbageCollection),
        VerdictStatus::Holds
    );
    assert!(matches!(
        status_of(&partition_journal(Injection::Done), &observations(None), Invariant::GarbageCollection),
        VerdictStatus::Unknown(_)
    ));
    assert!(matches!(
        status_of(&partition_journal(Injection::Done), &observations(Some(grace - 1)), Invariant::GarbageCollection),
        VerdictStatus::Broken(_)
    ));
    let mut with_lost_blob = observations(Some(grace + 1));
    with_lost_blob.pushes[7].forgotten = vec!["sha256:cc".into()];
    assert!(matches!(
        status_of(&partition_journal(Injection::Done), &with_lost_blob, Invariant::GarbageCollection),
        VerdictStatus::Broken(_)
    ));
    // A region loss during the push accounts for the missing blob. A later one does not.
    let lost = |begin: u64| {
        let loss = Span { name: "paris".to_owned(), begin, end: begin + second / 2 };
        Journal { losses: vec![loss], ..partition_journal(Injection::Done) }
    };
    assert_eq!(status_of(&lost(2 * second), &with_lost_blob, Invariant::GarbageCollection), VerdictStatus::Holds);
    assert!(matches!(
        status_of(&lost(4 * second), &with_lost_blob, Invariant::GarbageCollection),
        VerdictStatus::Broken(_)
    ));
    assert_eq!(
        status_of(&lost(2 * second), &observations(Some(grace - 1)), Invariant::GarbageCollection),
        VerdictStatus::Holds
    );
    assert!(matches!(
        status_of(&lost(second * grace), &observations(Some(grace - 2)), Invariant::GarbageCollection),
        VerdictStatus::Broken(_)
    ));
    // A push that takes most of the grace period has no guarantee.
    with_lost_blob.pushes[7].put.end = second * grace;
    assert_eq!(
        status_of(&partition_journal(Injection::Done), &with_lost_blob, Invariant::GarbageCollection),
        VerdictStatus::Holds
    );
}

#[test]
fn every_invariant_gets_exactly_one_verdict() {
    let verdicts = check_all(&Journal::default(), &Observations::default());
    assert_eq!(verdicts.iter().map(|verdict| verdict.invariant).collect::<Vec<_>>(), Invariant::ALL);
}

/// A history of one successful read in a registry that is empty.
fn impossible_read(target: ReadTarget, detail: ResponseDetail) -> Observations {
    let read =
        Read { repository: "r0-0/crowd/app".into(), target, consistency: ReadConsistency::Usual, min_revision: None };
    let outcome = Outcome::Answered(RecordedResponse { status: 200, revision: Some(1), is_stale: false, detail });
    let event = Event { client: 0, region_index: 0, start: 1, end: 2, node: 1, request: Request::Read(read), outcome };
    Observations {
        rounds: vec![Round { prefix: "r0-0/".to_owned(), seed: 0, events: vec![event] }],
        ..Observations::default()
    }
}

fn broken_invariants(journal: &Journal, observations: &Observations) -> Vec<Invariant> {
    let broken = check_all(journal, observations)
        .into_iter()
        .filter(|verdict| matches!(verdict.status, VerdictStatus::Broken(_)));
    broken.map(|verdict| verdict.invariant).collect()
}

#[test]
fn contradiction_is_attributed_by_the_type_of_request() {
    let page = ResponseDetail::Tags { tags: vec!["latest".into()], more: false };
    let page = impossible_read(ReadTarget::Tags { walk: 0, last: None, rows: None }, page);
    assert_eq!(broken_invariants(&Journal::default(), &page), [Invariant::ListPages]);
    let blob = impossible_read(ReadTarget::HeadBlob("sha256:aa".into()), ResponseDetail::Nothing);
    assert_eq!(broken_invariants(&Journal::default(), &blob), [Invariant::WriteOrder]);
}

/// A run with these faults and problems, in which every name and description is `text`.
fn run_with_text(text: &str, faults: &[FaultKind], is_broken: bool) -> (Journal, Observations) {
    let fault =
        |kind: &FaultKind| Fault { span: span(text, 9), kind: *kind, members: Vec::new(), outcome: Injection::Done };
    let recovery = |kind, succeeded| Recovery { span: span(text, 9), kind, succeeded };
    let finding =
        Finding { number: text.to_owned(), ..Finding::new(1, Invariant::Authorization, text, text.to_owned()) };
    let journal = Journal {
        scenario: text.to_owned(),
        faults: faults.iter().map(fault).collect(),
        recoveries: vec![
            recovery(RecoveryKind::WriteAfterHeal, !is_broken),
            recovery(RecoveryKind::LeaderFailover, false),
            recovery(RecoveryKind::DnsFailover, true),
        ],
        findings: is_broken.then_some(finding).into_iter().collect(),
        ..Journal::default()
    };
    let (invalid_responses, invalid_response_kinds) =
        is_broken.then(|| (text.to_owned(), InvalidResponseKind::CorruptContent)).into_iter().unzip();
    (journal, Observations { requests: 5_000, invalid_responses, invalid_response_kinds, ..Observations::default() })
}

#[test]
fn rewording_all_texts_does_not_change_verdicts() {
    use Invariant::{Authorization, ClockIndependence, ContentIntegrity, DnsFailover, Liveness, MembershipChanges};
    let misleading = "region replaced, destroyed, leaves; wrong clock; all was healed; the manifest body differs";
    for text in ["", "reworded", "12", "clients are sent elsewhere", misleading] {
        let held = |faults: &[FaultKind]| {
            let (journal, observations) = run_with_text(text, faults, false);
            assert_eq!(journal.has_left(0, 9), faults.contains(&FaultKind::MemberLeave), "{text:?}");
            assert_eq!(broken_invariants(&journal, &observations), [], "{text:?}");
            let held =
                check_all(&journal, &observations).into_iter().filter(|verdict| verdict.status == VerdictStatus::Holds);
            held.map(|verdict| verdict.invariant).collect::<Vec<_>>()
        };
        assert_eq!(held(&[FaultKind::Other]), [Liveness, DnsFailover], "{text:?}");
        assert_eq!(held(&[FaultKind::ClockSkew]), [Liveness, ClockIndependence, DnsFailover], "{text:?}");
        assert_eq!(held(&[FaultKind::MemberLeave]), [MembershipChanges, Liveness, DnsFailover], "{text:?}");
        assert_eq!(held(&[FaultKind::RegionLoss]), [MembershipChanges, Liveness, DnsFailover], "{text:?}");
        let (journal, observations) = run_with_text(text, &[FaultKind::Other], true);
        assert_eq!(broken_invariants(&journal, &observations), [ContentIntegrity, Liveness, Authorization], "{text:?}");
    }
}

#[test]
fn lease_faults_without_leased_reads_are_inconclusive() {
    let (journal, observations) = run_with_text("", &[FaultKind::HolderPartition], false);
    assert_eq!(
        status_of(&journal, &observations, Invariant::ReadLeases),
        VerdictStatus::Unknown("only 0 reads under follower leases, need 300".to_owned())
    );
}

/// Fifty acknowledged images, each with a final read. The first `lost` of them are gone.
fn acknowledged_images(lost: usize) -> Observations {
    let push = |number: usize| Push {
        client: 1,
        repository: "pushes/0".into(),
        tag: format!("c1-{number}").into(),
        digest: "sha256:aa".into(),
        blobs: Vec::new(),
        begin: 1,
        put: Attempt { begin: 2, end: 3, member_index: 0, completion: Completion::Done },
        revision: None,
        forgotten: Vec::new(),
        deletion: None,
    };
    let read = |push: usize| {
        let tag = if push < lost { TagValue::Nothing } else { TagValue::Digest("sha256:aa".into()) };
        FinalRead { push, member_index: 0, tag, failures: Vec::new() }
    };
    let pushes = (0..50).map(push).collect();
    Observations { pushes, final_reads: (0..50).map(read).collect(), ..Observations::default() }
}

/// A journal with one fault, during which a write succeeded.
fn journal_with(kind: FaultKind, outcome: Injection) -> Journal {
    let fault = Fault { span: span("fault", 9), kind, members: Vec::new(), outcome };
    let write = Recovery { span: span("write", 5), kind: RecoveryKind::ZoneFailover, succeeded: true };
    Journal { faults: vec![fault], recoveries: vec![write], ..Journal::default() }
}

#[test]
fn zone_loss_holds_only_if_disks_were_lost_and_a_write_succeeded_meanwhile() {
    let observations = acknowledged_images(0);
    let holds = |journal: Journal| status_of(&journal, &observations, Invariant::ZoneLoss) == VerdictStatus::Holds;
    assert!(holds(journal_with(FaultKind::ZoneLoss, Injection::Done)));
    assert!(!holds(journal_with(FaultKind::ZoneCrash, Injection::Done)));
    assert!(!holds(journal_with(FaultKind::ZoneLoss, Injection::Unknown("still reachable".to_owned()))));
    assert!(!holds(Journal { recoveries: Vec::new(), ..journal_with(FaultKind::ZoneLoss, Injection::Done) }));
}

#[test]
fn image_that_is_lost_with_a_zone_breaks_the_invariant() {
    let broken = |kind| broken_invariants(&journal_with(kind, Injection::Done), &acknowledged_images(1));
    assert!(broken(FaultKind::ZoneLoss).contains(&Invariant::ZoneLoss));
    assert!(!broken(FaultKind::Other).contains(&Invariant::ZoneLoss));
}

#[test]
fn loss_of_a_sibling_does_not_test_the_loss_of_a_region() {
    let status = |kind| status_of(&journal_with(kind, Injection::Done), &acknowledged_images(0), Invariant::RegionLoss);
    assert!(matches!(status(FaultKind::ZoneLoss), VerdictStatus::Unknown(_)));
    assert_eq!(status(FaultKind::RegionLoss), VerdictStatus::Holds);
}

#[test]
fn siblings_count_once_only_if_a_region_was_cut_off_without_a_finding() {
    let status = |journal: Journal| status_of(&journal, &Observations::default(), Invariant::SiblingsCountOnce);
    let cut_off = journal_with(FaultKind::RegionPartition, Injection::Done);
    let findings = vec![Finding::new(5, Invariant::SiblingsCountOnce, "paris-1", String::new())];
    assert!(matches!(status(journal_with(FaultKind::ZonePartition, Injection::Done)), VerdictStatus::Unknown(_)));
    assert!(matches!(status(Journal { findings, ..cut_off.clone() }), VerdictStatus::Broken(_)));
    assert_eq!(status(cut_off), VerdictStatus::Holds);
}
