//! Tests join and enrollment tokens, CA rotation, operators and OIDC sessions.

use domain::{InvitationId, KeyId, MemberId, NodeId, RegionName, Revision, Role};

use super::fixture::{Fixture, admit, new_node};
use crate::command::{AuthChange, Command, NewNode};
use crate::outcome::{InvalidCommand, Outcome, Refusal};
use crate::rows::TokenPurpose;

const HOUR_MS: u64 = 3_600_000;

pub(super) fn token_id(number: u8) -> InvitationId {
    InvitationId([number; 32])
}

fn key(number: u8) -> KeyId {
    KeyId([number; 32])
}

fn ada() -> TokenPurpose {
    TokenPurpose::Enroll { name: "ada".to_owned(), role: Role::Operate }
}

/// Creates a single-node cluster with a CA.
pub(super) fn with_ca() -> Fixture {
    let mut fixture = Fixture::one_region();
    let (certificate, sealed_key) = (vec![1].into(), vec![2].into());
    fixture.run_ok(Command::Auth(AuthChange::SetCa { certificate, sealed_key, node: NodeId(1), key: key(1) }));
    assert_eq!(fixture.view().node(NodeId(1)).unwrap().unwrap().certificate, key(1).as_bytes());
    assert_eq!(fixture.view().ca().unwrap().unwrap().sealed_key, [2]);
    fixture
}

pub(super) fn create_token(number: u8, purpose: TokenPurpose) -> Command {
    Command::Auth(AuthChange::CreateToken { token: token_id(number), purpose, ttl_ms: HOUR_MS })
}

fn join(region: &str, join_attempt: u8, join_token: Option<InvitationId>, key_id: KeyId) -> Command {
    let Command::AdmitNode { replace, format_level_max, join_attempt, witness, .. } = admit(region, None, join_attempt)
    else {
        panic!("expected AdmitNode")
    };
    let node = NewNode { certificate: key_id.as_bytes().to_vec(), ..new_node(region) };
    Command::AdmitNode { node, replace, format_level_max, join_attempt, witness, token: join_token }
}

#[test]
fn join_requires_single_use_token() {
    let mut fixture = with_ca();
    let unknown_token = Refusal::from(InvalidCommand::UnknownToken);
    assert_eq!(fixture.run_refused(join("b", 50, None, key(2))), unknown_token);
    assert_eq!(fixture.run_refused(join("b", 50, Some(token_id(1)), key(2))), unknown_token);
    fixture.run_ok(create_token(1, TokenPurpose::Join(None)));
    let admitted = |node, member| Outcome::NodeAdmitted { node: NodeId(node), member: MemberId(member) };
    assert_eq!(fixture.run(join("b", 50, Some(token_id(1)), key(2))), admitted(2, 2));
    assert!(fixture.view().tokens().unwrap().is_empty(), "the token is consumed");
    assert_eq!(fixture.run_refused(join("c", 51, Some(token_id(1)), key(3))), unknown_token);
    // An interrupted join can be retried, but only with the same key.
    assert_eq!(fixture.run(join("b", 50, Some(token_id(1)), key(2))), admitted(2, 2));
    let other = Refusal::from(InvalidCommand::KeyMismatch { node: NodeId(2) });
    assert_eq!(fixture.run_refused(join("b", 50, Some(token_id(1)), key(9))), other);
    assert_eq!(fixture.view().node(NodeId(2)).unwrap().unwrap().certificate, key(2).as_bytes());
}

#[test]
fn replacing_node_requires_token_for_its_region() {
    let mut fixture = with_ca();
    fixture.run_ok(create_token(1, TokenPurpose::Join(None)));
    assert_eq!(
        fixture.run(join("b", 50, Some(token_id(1)), key(2))),
        Outcome::NodeAdmitted { node: NodeId(2), member: MemberId(2) }
    );
    let replace = |join_token| match join("b", 51, Some(token_id(join_token)), key(3)) {
        Command::AdmitNode { node, format_level_max, join_attempt, witness, token, .. } => {
            Command::AdmitNode { node, replace: Some(NodeId(2)), format_level_max, join_attempt, witness, token }
        }
        other => other,
    };
    fixture.run_ok(create_token(2, TokenPurpose::Join(None)));
    assert_eq!(
        fixture.run_refused(replace(2)),
        InvalidCommand::TokenScopeMismatch.into(),
        "a token without a region cannot replace a node"
    );
    fixture.run_ok(create_token(3, TokenPurpose::Join(Some(RegionName::parse("b").unwrap()))));
    assert_eq!(fixture.run(replace(3)), Outcome::NodeAdmitted { node: NodeId(3), member: MemberId(2) });
}

#[test]
fn node_removal_requires_ca_rotation() {
    let mut fixture = with_ca();
    fixture.run_ok(create_token(1, TokenPurpose::Join(None)));
    let joined = join("b", 50, Some(token_id(1)), key(2));
    assert_eq!(fixture.run(joined), Outcome::NodeAdmitted { node: NodeId(2), member: MemberId(2) });
    let exposed_since = |fixture: &Fixture| fixture.view().secrets_exposed_since().unwrap();
    let is_exposed = |fixture: &Fixture| exposed_since(fixture).is_some();
    assert!(!is_exposed(&fixture));
    fixture.run_ok(Command::RemoveMember { member: MemberId(2), force: true });
    assert!(is_exposed(&fixture), "the removed node knows the CA key");
    fixture.run_ok(create_token(2, TokenPurpose::Join(None)));
    let replace = |known_since| {
        let (certificate, sealed_key) = (vec![3].into(), vec![4].into());
        Command::Auth(AuthChange::RotateCa { certificate, sealed_key, exposed_since: known_since })
    };
    let before = exposed_since(&fixture).unwrap();
    fixture.run_ok(Command::Auth(AuthChange::RotateSecrets));
    fixture.run_ok(replace(before));
    assert!(is_exposed(&fixture), "a later exposure needs another rotation");
    let now = exposed_since(&fixture).unwrap();
    fixture.run_ok(replace(now));
    let view = fixture.view();
    assert_eq!((view.ca().unwrap().unwrap().certificate, is_exposed(&fixture)), (vec![3], false));
    assert!(view.tokens().unwrap().is_empty(), "tokens that pin the old CA are revoked");
    assert_eq!(view.node(NodeId(1)).unwrap().unwrap().certificate, key(1).as_bytes(), "nodes keep their keys");
}

#[test]
fn token_scope_and_expiry_are_enforced() {
    let mut fixture = with_ca();
    let scope_mismatch = Refusal::from(InvalidCommand::TokenScopeMismatch);
    fixture.run_ok(create_token(1, TokenPurpose::Join(Some(RegionName::parse("b").unwrap()))));
    assert_eq!(fixture.run_refused(join("c", 50, Some(token_id(1)), key(2))), scope_mismatch);
    let enroll = |number, key_id| Command::Auth(AuthChange::Enroll { token: token_id(number), key: key(key_id) });
    assert_eq!(fixture.run_refused(enroll(1, 7)), scope_mismatch);
    fixture.run_ok(create_token(2, ada()));
    assert_eq!(fixture.run_refused(join("c", 50, Some(token_id(2)), key(2))), scope_mismatch);
    assert_eq!(fixture.view().tokens().unwrap().len(), 2, "a refusal consumes no token");
    fixture.advance_time(HOUR_MS);
    let expired = Refusal::from(InvalidCommand::TokenExpired);
    assert_eq!(fixture.run_refused(join("b", 50, Some(token_id(1)), key(2))), expired);
    assert_eq!(fixture.run_refused(enroll(2, 7)), expired);
    fixture.run_ok(create_token(3, ada()));
    assert_eq!(fixture.view().tokens().unwrap().len(), 1, "creating a token prunes expired ones");
    fixture.run_ok(Command::Auth(AuthChange::RevokeToken { token: token_id(3) }));
    assert_eq!(fixture.run_refused(enroll(3, 7)), InvalidCommand::UnknownToken.into());
    let lifetime = Refusal::from(InvalidCommand::Lifetime { at_most_ms: 30 * 24 * HOUR_MS });
    assert!(lifetime.to_string().contains("between 1ms and 30d"), "{lifetime}");
    let long = InvalidCommand::Lifetime { at_most_ms: 90 * 24 * HOUR_MS };
    assert!(long.to_string().ends_with("between 1ms and 90d"), "{long}");
    for ttl_ms in [0, 30 * 24 * HOUR_MS + 1, u64::MAX] {
        let forever = AuthChange::CreateToken { token: token_id(4), purpose: TokenPurpose::Join(None), ttl_ms };
        assert_eq!(fixture.run_refused(Command::Auth(forever)), lifetime);
    }
}

#[test]
fn operator_enrolls_by_token_and_removal_revokes_all_keys() {
    let mut fixture = with_ca();
    fixture.run_ok(create_token(1, ada()));
    let enroll = Command::Auth(AuthChange::Enroll { token: token_id(1), key: key(7) });
    fixture.run_ok(enroll.clone());
    assert_eq!(fixture.run_refused(enroll), InvalidCommand::UnknownToken.into());
    let operator_row = fixture.view().operator(key(7)).unwrap().unwrap();
    assert_eq!((operator_row.name.as_str(), operator_row.role), ("ada", Role::Operate));
    let add =
        |key_id, name: &str| AuthChange::AddOperator { key: key(key_id), name: name.to_owned(), role: Role::View };
    fixture.run_ok(Command::Auth(add(8, "ada")));
    fixture.run_ok(Command::Auth(add(9, "grace")));
    assert_eq!(fixture.run_refused(Command::Auth(add(10, "no name"))), InvalidCommand::OperatorName.into());
    let remove = Command::Auth(AuthChange::RemoveOperator { name: "ada".to_owned() });
    fixture.run_ok(remove.clone());
    assert_eq!(fixture.run_refused(remove), InvalidCommand::UnknownOperator.into());
    let remaining: Vec<_> = fixture.view().operators().unwrap().into_iter().map(|operator| operator.name).collect();
    assert_eq!(remaining, ["grace"]);
}

#[test]
fn oidc_sessions_expire_and_end_with_binding() {
    let mut fixture = with_ca();
    let bind = |role| {
        Command::Auth(AuthChange::BindOidc {
            name: "ada".to_owned(),
            role,
            oidc_config: "oidc:{}".to_owned(),
            secret_hash: token_id(1),
        })
    };
    let log_in = |fixture: &Fixture, key_id| {
        let binding_revision = fixture.view().oidc_binding("ada").unwrap().map_or(Revision(1), |row| row.since);
        Command::Auth(AuthChange::LogIn { name: "ada".to_owned(), binding_revision, key: key(key_id), ttl_ms: HOUR_MS })
    };
    let unknown = Refusal::from(InvalidCommand::UnknownOperator);
    let early = log_in(&fixture, 7);
    assert_eq!(fixture.run_refused(early), unknown);
    fixture.run_ok(bind(Role::View));
    let before = log_in(&fixture, 7);
    fixture.run_ok(before.clone());
    let operator_row = |fixture: &Fixture| fixture.view().operator(key(7)).unwrap();
    let row = operator_row(&fixture).unwrap();
    assert_eq!(
        (row.role, row.until_ms),
        (Role::View, Some(fixture.view().meta().unwrap().unwrap().cluster_time_ms + HOUR_MS))
    );
    // Changing the binding ends existing sessions.
    fixture.run_ok(bind(Role::Operate));
    assert!(operator_row(&fixture).is_none());
    assert_eq!(fixture.run_refused(before), unknown, "the login was verified against the old binding");
    for key_id in 7..20 {
        let next = log_in(&fixture, key_id);
        fixture.run_ok(next);
        fixture.advance_time(1);
    }
    assert_eq!(fixture.view().operators().unwrap().len(), 10, "the oldest sessions are evicted");
    assert!(operator_row(&fixture).is_none());
    fixture.advance_time(HOUR_MS);
    let next = log_in(&fixture, 7);
    fixture.run_ok(next);
    assert_eq!(fixture.view().operators().unwrap().len(), 1, "expired sessions are pruned");
    let forever =
        AuthChange::LogIn { name: "ada".to_owned(), binding_revision: Revision(1), key: key(7), ttl_ms: u64::MAX };
    assert_eq!(fixture.run_refused(Command::Auth(forever)), unknown);
    fixture.run_ok(Command::Auth(AuthChange::RemoveOperator { name: "ada".to_owned() }));
    assert!(operator_row(&fixture).is_none() && fixture.view().oidc_bindings().unwrap().is_empty());
    let late = log_in(&fixture, 7);
    assert_eq!(fixture.run_refused(late), unknown);
}

#[test]
fn stale_order_does_not_replace_newer_certificate() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::SetCertificate(Box::default()));
    let read = Box::new(fixture.view().certificate().unwrap().unwrap());
    fixture.run_ok(Command::SetCertificate(read.clone()));
    assert_eq!(fixture.run_refused(Command::SetCertificate(read)), InvalidCommand::CertificateConflict.into());
}
