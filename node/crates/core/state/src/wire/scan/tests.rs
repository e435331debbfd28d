//! Golden bytes for the commands and refusals of scanning.

use domain::Revision;
use domain::digest::encode_hex;
use prost::Message as _;
use proto::log;

use crate::command::{DatabaseCheck, JobOutcome, JobResult, NewException, ScanChange};
use crate::outcome::ScanRefusal;
use crate::rows::scan_samples::{CANDIDATE, DOCUMENTS, digest, exception_key, findings, report, repository, source};
use crate::rows::{ScanJobId, ScanJobKind, ScanStatus};

fn changes() -> [(&'static str, ScanChange); 13] {
    let job = || ScanJobId { kind: ScanJobKind::Catalog, digest: digest(1), repository: repository() };
    let check = |check| ScanChange::CheckDatabase { prefix: "a".into(), candidate: Box::new(CANDIDATE), check };
    let exception = NewException { key: exception_key(), reason: "r".into(), ttl_ms: 1, expires_at_ms: 2 };
    let content = Some(Box::new((DOCUMENTS, findings())));
    let outcomes = [
        JobOutcome::Catalogued { status: ScanStatus::Incomplete, reason: "r".into(), content },
        JobOutcome::Catalogued { status: ScanStatus::NoPackages, reason: String::new(), content: None },
        JobOutcome::Matched(Box::new(findings())),
        JobOutcome::Failed { reason: "r".into() },
        JobOutcome::Released,
    ];
    let results = outcomes.map(|outcome| JobResult { job: job(), fence: Revision(7), outcome }).into();
    [
        ("set-database", ScanChange::SetDatabase(Some(Box::new(source())))),
        ("remove-database", ScanChange::SetDatabase(None)),
        ("pass-database", check(DatabaseCheck::Passed { built_ms: 5, layer: digest(3), java_layer: Some(digest(4)) })),
        ("fail-database", check(DatabaseCheck::Failed { reason: "r".into() })),
        ("set-exceptions", ScanChange::SetExceptions { set: vec![exception], remove: vec![exception_key()] }),
        ("report-worker", ScanChange::ReportWorker { report: report(), prefixes: vec!["a".into()] }),
        ("claim", ScanChange::Claim { jobs: vec![job()], lease_ms: 9 }),
        ("extend", ScanChange::Extend { job: job(), fence: Revision(7), lease_ms: 9 }),
        ("submit", ScanChange::Submit { scanner: "t".into(), generation: 2, results }),
        ("prioritize", ScanChange::Prioritize { repository: repository(), digest: digest(1) }),
        ("rescan-image", ScanChange::RescanImage { repository: repository(), digest: digest(1) }),
        ("rescan-prefix", ScanChange::RescanPrefix { prefix: "a".into(), only_failed: true }),
        ("advance-backfill", ScanChange::AdvanceBackfill),
    ]
}

/// Lines may be added to `golden.txt`, but never changed.
#[test]
fn scan_commands_match_golden_bytes() {
    let lines = changes().map(|(name, change)| {
        let bytes = super::change(&change).encode_to_vec();
        assert_eq!(super::read_change(log::ScanChange::decode(&bytes[..]).unwrap()), Ok(change));
        format!("{name} {}\n", encode_hex(&bytes))
    });
    let lines = lines.concat();
    assert_eq!(lines, include_str!("golden.txt"), "\n{lines}");
}

#[test]
fn scan_refusals_keep_their_ordinals() {
    for (ordinal, refusal) in (1..).zip(ScanRefusal::ALL) {
        assert_eq!(super::read_refusal(ordinal), Ok(refusal));
    }
    assert!(super::read_refusal(0).is_err());
}
