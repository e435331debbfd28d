//! Who may change signers, gates and overrides, and which values are refused.

use super::{finish_pass, gated, image, run_with, set_gate, set_override, set_signer, signed_by, verified};
use crate::apply::tests::access::{grant, is_denied, password_user, run_as};
use crate::apply::tests::fixture::{Fixture, digest, repo};
use crate::command::{AuthChange, Command, GateChange};
use crate::condition::Resource;
use crate::outcome::{GateError, InvalidCommand, Outcome, Refusal};
use crate::rows::{Gate, GateOverride};
use crate::scope::{ReadScope, WriteScope};

#[test]
fn invalid_gate_settings_are_refused() {
    let mut fixture = gated(signed_by(&["ci"]));
    let invalid = InvalidCommand::Gate;
    let lifetime = InvalidCommand::Lifetime { at_most_ms: GateOverride::TTL_MS_MAX };
    let blank = GateChange::SetOverride { repository: repo("r"), digest: digest(100), reason: " ".into(), ttl_ms: 1 };
    let remove_override = GateChange::RemoveOverride { repository: repo("r"), digest: digest(100) };
    for (command, expected) in [
        (set_signer("a b", Some("key")), InvalidCommand::OperatorName),
        (set_signer("x", None), invalid(GateError::UnknownSigner { name: "x".into() })),
        (set_gate("r/", signed_by(&["ci"])), InvalidCommand::Prefix),
        (set_gate("r", signed_by(&["x"])), invalid(GateError::MissingSigner { name: "x".into() })),
        (set_gate("r", signed_by(&[])), invalid(GateError::NoRequirement)),
        (set_gate("r", Gate { tags: Vec::new(), ..signed_by(&["ci"]) }), invalid(GateError::NoTarget)),
        (set_gate("r", Gate { tags: vec!["!a".into()], ..signed_by(&["ci"]) }), InvalidCommand::Glob { position: 1 }),
        (set_gate("r", Gate { fixable: true, ..signed_by(&["ci"]) }), invalid(GateError::NoSeverity)),
        (Command::Gate(GateChange::SetGate { prefix: "x".into(), gate: None }), invalid(GateError::UnknownGate)),
        (set_override(100, 0), lifetime.clone()),
        (set_override(100, u64::MAX), lifetime),
        (Command::Gate(blank), invalid(GateError::Reason)),
        (Command::Gate(remove_override), invalid(GateError::UnknownOverride)),
    ] {
        assert_eq!(fixture.run_refused(command), Refusal::Invalid(expected));
    }
}

#[test]
fn namespace_admin_cannot_change_gates() {
    let mut fixture = gated(signed_by(&["ci"]));
    fixture.run_ok(password_user("lead"));
    fixture.run_ok(grant("r", "lead", "admin", &[]));
    let evidence = verified(&fixture, 100, 150, "ci");
    let seen = fixture.view().revision();
    let facts = GateChange::RecordFacts { repository: repo("r"), evidence, checked: vec![], deferred: vec![], seen };
    let commands = [
        set_signer("ci", Some("mine")),
        set_gate("r", signed_by(&["other"])),
        set_override(100, 1),
        Command::Gate(facts),
    ];
    for is_login_required in [false, true] {
        fixture.run_ok(Command::Auth(AuthChange::RequireLogin(is_login_required)));
        for command in &commands {
            assert!(is_denied(&run_as(&mut fixture, "lead", command.clone())), "{command:?}");
            assert!(WriteScope::of(command).conflicts_with(&ReadScope::manifests(&repo("r"))), "{command:?}");
        }
    }
}

#[test]
fn gates_and_evidence_need_level_14() {
    let evidence = verified(&gated(signed_by(&["ci"])), 100, 150, "ci");
    let mut fixture = Fixture::three_regions_at(13);
    let refused = Outcome::Refused(Refusal::LevelNotActive { needed: 14, active: 13 });
    assert_eq!(fixture.run(set_signer("ci", Some("key"))), refused);
    assert_eq!(run_with(&mut fixture, Command::PutManifest(Box::new(image(100, &[]))), &evidence), refused);
}

#[test]
fn pass_is_due_until_one_has_seen_the_last_change() {
    let mut fixture = gated(signed_by(&["ci"]));
    let is_due = |fixture: &Fixture| fixture.view().due_gate_passes().unwrap() == ["r"];
    let version = |fixture: &Fixture| fixture.view().resource_version(&Resource::Gate("r".into())).unwrap();
    let first_version = version(&fixture);
    fixture.run_ok(set_signer("other", Some("new key")));
    assert!(!is_due(&fixture));
    let seen = fixture.view().revision();
    fixture.run_ok(set_signer("ci", Some("new key")));
    fixture.run_ok(Command::Gate(GateChange::FinishPass { prefix: "r".into(), seen, is_settled: false }));
    assert!(is_due(&fixture));
    finish_pass(&mut fixture);
    assert!(!is_due(&fixture));
    assert_eq!(version(&fixture), first_version);
}
