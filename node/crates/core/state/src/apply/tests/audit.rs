//! Tests the audit log.

use domain::audit::{ChainHash, INITIAL_HASH, Record};
use domain::{KeyId, Revision, Role};

use super::fixture::{Fixture, child, digest, put, repo, tag};
use crate::command::{
    AuthChange, Command, LoginFailures, ManifestChild, Proposal, ProposalSource, SetPolicy, SetPrincipal,
};
use crate::outcome::Refusal;
use crate::rows::{Actions, AuditEntry, AuditRetention, Grant};

const DAY_MS: u64 = 86_400_000;

/// Verifies the hash chain and returns all records.
fn verified_records(fixture: &Fixture) -> Vec<Record> {
    let view = fixture.view();
    let chain = view.audit_chain().unwrap();
    let all = view.audit_entries_after(Revision(0), usize::MAX).unwrap();
    assert_eq!(all.len() as u64, chain.records);
    let mut before: ChainHash = chain.before;
    for AuditEntry { record, hash } in &all {
        before = record.chain_hash(&before);
        assert_eq!(before, *hash, "{record:?}");
    }
    assert_eq!(before, chain.newest);
    all.into_iter().map(|entry| entry.record).collect()
}

fn format_record(record: &Record) -> String {
    let details: Vec<String> = record.details.iter().map(|(name, value)| format!("{name}={value}")).collect();
    format!("{} {} {} {}", record.actor, record.action, record.target, details.join(",")).trim_end().to_owned()
}

#[test]
fn successful_commands_are_audited_with_actor() {
    let mut fixture = Fixture::one_region();
    fixture.record("team/api", 1, 1);
    let before = verified_records(&fixture).len();
    let run_as = |fixture: &mut Fixture, actor: &str, command| {
        let proposal = fixture.proposal(command);
        let source =
            ProposalSource { address: "192.0.2.1".to_owned(), request: "r-1".to_owned(), ..ProposalSource::default() };
        fixture.propose(&Proposal { actor: actor.to_owned(), source, ..proposal })
    };
    let push = put("team/api", 100, &[1], &["v1", "latest"]);
    run_as(&mut fixture, "user:ada", Command::PutManifest(Box::new(push)));
    let delete = || Command::DeleteTag { repository: repo("team/api"), tag: tag("v1"), precondition: None };
    run_as(&mut fixture, "user:ada", delete());
    // A refused command is not audited.
    run_as(&mut fixture, "user:ada", delete());
    let secret =
        SetPrincipal { name: "ci".to_owned(), credential: Some("sha256:5ec3e7".to_owned()), ..SetPrincipal::default() };
    run_as(&mut fixture, "grace", Command::Auth(AuthChange::SetPrincipal(secret)));
    let actions = Actions { pull: true, ..Actions::PUSH };
    let grant = Some(Grant { actions, tags: vec!["v*".to_owned()] });
    let grant = AuthChange::Grant { prefix: "team".to_owned(), grantee: "ci".to_owned(), grant };
    run_as(&mut fixture, "grace", Command::Auth(grant));
    let policy = SetPolicy { sparse: Some(true), ..SetPolicy::default() };
    run_as(&mut fixture, "grace", Command::SetPolicy(policy));
    let failed = LoginFailures { name: String::new(), address: "192.0.2.9".to_owned(), count: 11 };
    run_as(&mut fixture, "system", Command::Auth(AuthChange::FailedLogins(vec![failed])));
    let note = AuthChange::AuditOnly { action: "metadata.backup".to_owned(), target: "é".repeat(600) };
    run_as(&mut fixture, "grace", Command::Auth(note));
    let records = verified_records(&fixture).split_off(before);
    let all: Vec<String> = records.iter().map(format_record).collect();
    let manifest = digest(100);
    assert_eq!(
        all,
        [
            format!("user:ada manifest.push team/api@{manifest} tags=v1 latest"),
            "user:ada tag.delete team/api:v1".to_owned(),
            "grace user.set ci secret=changed".to_owned(),
            "grace grant.set team to=ci,rights=pull push,tags=v*".to_owned(),
            "grace policy.set * sparse=true".to_owned(),
            "system login.failed 11 from=?@192.0.2.9*11".to_owned(),
            format!("grace metadata.backup {}", "é".repeat(512)),
        ]
    );
    assert!(records.iter().all(|record| record.address == "192.0.2.1" && record.request == "r-1"));
    assert!(records.iter().all(|record| record.region == "a" && record.at_ms > 0));
    assert!(!format!("{records:?}").contains("5ec3e7"), "a secret hash leaked into the audit log");
    let newest = fixture.view().audit_entries_before(None, 2).unwrap();
    assert_eq!(
        newest.iter().map(|one| one.record.revision.0).collect::<Vec<_>>(),
        [records[6].revision.0, records[5].revision.0]
    );
    let earlier = fixture.view().audit_entries_before(Some(records[1].revision), 1).unwrap();
    assert_eq!(earlier[0].record, records[0]);
}

#[test]
fn hash_chain_detects_removed_or_altered_record() {
    let mut fixture = Fixture::one_region();
    for key in 1..4 {
        let name = format!("ada-{key}");
        fixture.run_ok(Command::Auth(AuthChange::AddOperator { key: KeyId([key; 32]), name, role: Role::View }));
    }
    let records = verified_records(&fixture);
    let hash = |records: &[Record]| records.iter().fold(INITIAL_HASH, |before, record| record.chain_hash(&before));
    let newest = fixture.view().audit_chain().unwrap().newest;
    assert_eq!(hash(&records), newest);
    for at in 0..records.len() {
        let mut fewer = records.clone();
        fewer.remove(at);
        assert_ne!(hash(&fewer), newest);
        let mut changed = records.clone();
        changed[at].actor.push('x');
        assert_ne!(hash(&changed), newest);
    }
}

#[test]
fn records_expire_only_after_minimum_retention() {
    let mut fixture = Fixture::one_region();
    let before = verified_records(&fixture).len();
    let step = |fixture: &mut Fixture, sparse| {
        fixture.run_ok(Command::SetPolicy(SetPolicy { sparse: Some(sparse), ..SetPolicy::default() }));
    };
    step(&mut fixture, true);
    // An attacker tries to erase the log by setting its retention to zero.
    fixture.run_ok(Command::Auth(AuthChange::SetAuditRetention(AuditRetention { records: 0, age_ms: 0 })));
    assert_eq!(fixture.view().audit_chain().unwrap().retention, AuditRetention { records: 10_000, age_ms: 7 * DAY_MS });
    fixture.advance_time(DAY_MS);
    assert_eq!(verified_records(&fixture).len(), before + 2);
    fixture.advance_time(5 * DAY_MS);
    step(&mut fixture, false);
    fixture.advance_time(3 * DAY_MS);
    let remaining = verified_records(&fixture);
    assert_eq!(remaining.len(), 1, "{remaining:?}");
    assert_ne!(fixture.view().audit_chain().unwrap().before, INITIAL_HASH);
}

#[test]
fn child_of_immutable_tag_cannot_be_deleted() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    let platform = fixture.put_ok(put("r", 100, &[1], &[]));
    assert!(platform.0 > 0);
    let mut index = put("r", 101, &[], &["v1"]);
    index.children.push(ManifestChild { may_be_manifest: true, ..child(100) });
    fixture.put_ok(index);
    let delete = || Command::DeleteManifest { repository: repo("r"), digest: digest(100) };
    fixture
        .run_ok(Command::SetPolicy(SetPolicy { immutable_tags: Some(vec!["v*".to_owned()]), ..SetPolicy::default() }));
    assert!(matches!(fixture.run_refused(delete()), Refusal::Immutable { tag, .. } if tag == "v1"));
    fixture.run_ok(Command::SetPolicy(SetPolicy { immutable_tags: Some(Vec::new()), ..SetPolicy::default() }));
    fixture.run_ok(delete());
}
