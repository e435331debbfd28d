//! Tests team robots and the approval of their issuers.

use domain::rate_limit::RateLimit;
use domain::{Revision, Role};

use super::{access, approve, as_lead, at_limit, ci_identity, group, last_audit, may_push, remove, setup};
use crate::access::Inactivity;
use crate::apply::tests::access::{grant, is_denied, password_user, robot, run_as};
use crate::apply::tests::fixture::Fixture;
use crate::command::{AuthChange, Command, IdentityChange, SetPrincipal, TeamChange};
use crate::outcome::{InvalidCommand, LimitKind, Outcome, TeamRefusal};

fn identity(change: IdentityChange) -> Command {
    Command::Auth(AuthChange::Identity(change))
}

#[test]
fn team_robot_outlives_its_creator() {
    let mut fixture = setup();
    as_lead(&mut fixture, robot("pay/ci"));
    assert_eq!(last_audit(&fixture), "robot.set pay/ci");
    as_lead(&mut fixture, grant("pay/app", "pay/ci", "pull,push", &[]));
    fixture.run_ok(remove("lead"));
    assert!(may_push(&mut fixture, "pay/ci", "pay/app"));
    assert!(!may_push(&mut fixture, "pay/ci", "pay/other"));
    fixture.run_ok(remove("pay/ci"));
    assert_eq!(last_audit(&fixture), "robot.remove pay/ci");
}

#[test]
fn grant_outside_the_namespace_is_refused_below_level_16() {
    let mut fixture = Fixture::three_regions_at(15);
    fixture.run_ok(robot("pay/eu/ci"));
    let outside = TeamRefusal::OutsideNamespace { namespace: "pay/eu".to_owned() };
    for prefix in ["", "pay", "pay/europe", "shop"] {
        for grantee in ["pay/eu/ci", "pay/eu/unknown", "@pay/eu/devs"] {
            assert_eq!(fixture.run_refused(grant(prefix, grantee, "pull", &[])), outside.clone().into());
        }
    }
}

#[test]
fn group_of_a_parent_does_not_widen_a_team_robot() {
    let mut fixture = setup();
    as_lead(&mut fixture, robot("pay/eu/ci"));
    as_lead(&mut fixture, group("pay/all", &["pay/eu/ci"]));
    as_lead(&mut fixture, grant("pay", "@pay/all", "pull,push", &[]));
    fixture.run_ok(grant("public", "*", "pull", &[]));
    assert!(may_push(&mut fixture, "pay/eu/ci", "pay/eu/app"));
    assert!(!may_push(&mut fixture, "pay/eu/ci", "pay/app"));
    let readable = access(&fixture).readable_prefixes(Some("pay/eu/ci"));
    assert_eq!(readable, ["pay/eu", "public"].map(str::to_owned).into());
}

#[test]
fn team_robot_gets_no_role_or_operator_group_and_administers_nothing() {
    let mut fixture = setup();
    as_lead(&mut fixture, robot("pay/ci"));
    as_lead(&mut fixture, grant("pay", "pay/ci", "admin", &[]));
    assert!(is_denied(&run_as(&mut fixture, "pay/ci", robot("pay/other"))));
    assert!(access(&fixture).administered_prefixes("pay/ci").is_empty());
    for grantee in ["pay/ci", "@pay/devs"] {
        let role = IdentityChange::SetRole { grantee: grantee.to_owned(), role: Some(Role::View) };
        assert_eq!(fixture.run_refused(identity(role)), InvalidCommand::OperatorName.into());
    }
    let add = ["pay/ci".to_owned()].into();
    let join = IdentityChange::SetGroup { group: "ops".to_owned(), replace: false, add, remove: [].into() };
    assert_eq!(fixture.run_refused(identity(join)), TeamRefusal::OperatorGroup.into());
    let groups = Some(["ops".to_owned()].into());
    let set = AuthChange::SetPrincipal(SetPrincipal { name: "pay/ci".to_owned(), groups, ..SetPrincipal::default() });
    assert_eq!(run_as(&mut fixture, "lead", Command::Auth(set)), Outcome::Refused(TeamRefusal::OperatorGroup.into()));
}

#[test]
fn team_robots_and_imported_users_never_turn_into_each_other() {
    let mut fixture = setup();
    let conflict = Outcome::Refused(InvalidCommand::AccountConflict.into());
    assert_eq!(run_as(&mut fixture, "lead", password_user("pay/new")), conflict);
    as_lead(&mut fixture, robot("pay/ci"));
    assert_eq!(fixture.run(password_user("pay/ci")), conflict);
    fixture.run_ok(password_user("pay/imported"));
    assert_eq!(fixture.run(robot("pay/imported")), conflict);
    for takeover in [robot("pay/imported"), password_user("pay/imported"), remove("pay/imported")] {
        assert!(is_denied(&run_as(&mut fixture, "lead", takeover)));
    }
    fixture.run_ok(grant("shop", "pay/imported", "pull,push", &[]));
    assert!(may_push(&mut fixture, "pay/imported", "shop/app"));
    fixture.run_ok(remove("pay/imported"));
    assert_eq!(last_audit(&fixture), "user.remove pay/imported");
}

#[test]
fn recreated_team_robot_keeps_the_operators_rate_limit() {
    let mut fixture = setup();
    as_lead(&mut fixture, robot("pay/ci"));
    let limit = RateLimit { bandwidth: Some(1), ..RateLimit::default() };
    fixture.run_ok(identity(IdentityChange::SetRateLimit { subject: "pay/ci".to_owned(), limit: Some(limit) }));
    as_lead(&mut fixture, remove("pay/ci"));
    as_lead(&mut fixture, robot("pay/ci"));
    assert_eq!(access(&fixture).rate_limit(Some("pay/ci")), Some(("pay/ci", limit)));
}

#[test]
fn ci_identity_needs_an_issuer_that_is_approved_for_its_namespace() {
    let mut fixture = setup();
    fixture.run_ok(approve("pay/eu", true));
    for name in ["pay/ci", "pay/europe/ci"] {
        let outcome = run_as(&mut fixture, "lead", ci_identity(name));
        assert_eq!(outcome, Outcome::Refused(TeamRefusal::IssuerNotApproved.into()));
    }
    as_lead(&mut fixture, ci_identity("pay/eu/ci"));
    fixture.run_ok(approve("", true));
    as_lead(&mut fixture, ci_identity("pay/ci"));
}

#[test]
fn withdrawing_an_issuer_ends_its_logins() {
    let mut fixture = setup();
    fixture.run_ok(approve("pay", true));
    as_lead(&mut fixture, ci_identity("pay/ci"));
    as_lead(&mut fixture, grant("pay", "pay/ci", "pull,push", &[]));
    let generation = access(&fixture).principal("pay/ci").unwrap().generation;
    fixture.run_ok(approve("pay", false));
    assert!(fixture.last_changes.cluster);
    assert_eq!(access(&fixture).inactivity("pay/ci"), Some(Inactivity::IssuerNotApproved));
    assert!(!may_push(&mut fixture, "pay/ci", "pay/app"));
    fixture.run_ok(approve("pay", true));
    assert!(may_push(&mut fixture, "pay/ci", "pay/app"));
    assert!(!access(&fixture).is_current("pay/ci", generation));
}

#[test]
fn issuer_must_be_a_plain_https_url() {
    let mut fixture = setup();
    let too_long = format!("https://{}", "a".repeat(512));
    for url in ["", "http://a.example", "https://", "https://u@a.example", "https://a.example/\0", &too_long] {
        let change = TeamChange::ApproveIssuer { url: url.to_owned(), prefix: String::new(), is_approved: true };
        assert_eq!(fixture.run_refused(Command::Team(change)), TeamRefusal::IssuerUrl.into(), "{url}");
    }
}

#[test]
fn nested_namespaces_share_a_limit_unless_an_operator_created_them() {
    let mut fixture = setup();
    as_lead(&mut fixture, grant("pay/own", "dev", "admin", &[]));
    fixture.run_ok(grant("pay/other-team", "dev", "admin", &[]));
    for number in 0..200 {
        assert_eq!(run_as(&mut fixture, "lead", robot(&format!("pay/n{number}/ci"))), Outcome::Done);
    }
    assert_eq!(run_as(&mut fixture, "dev", robot("pay/own/ci")), at_limit(LimitKind::NamespaceRobots, 200));
    assert_eq!(run_as(&mut fixture, "dev", robot("pay/other-team/ci")), Outcome::Done);
    as_lead(&mut fixture, robot("pay/n0/ci"));
    fixture.run_ok(robot("shop/ci"));
}

#[test]
fn only_the_admin_of_a_prefix_shares_it_with_another_team() {
    for grantee in ["pay/eu/ci", "@pay/all"] {
        let mut fixture = setup();
        fixture.run_ok(grant("base", "dev", "admin", &[]));
        as_lead(&mut fixture, robot("pay/eu/ci"));
        as_lead(&mut fixture, group("pay/all", &["pay/eu/ci"]));
        let share = grant("base", grantee, "pull,push", &[]);
        assert!(is_denied(&run_as(&mut fixture, "lead", share.clone())));
        assert_eq!(run_as(&mut fixture, "dev", share), Outcome::Done);
        assert!(may_push(&mut fixture, "pay/eu/ci", "base/app"));
        assert_eq!(access(&fixture).readable_prefixes(Some("pay/eu/ci")), ["base".to_owned()].into());
        as_lead(&mut fixture, remove("pay/eu/ci"));
        as_lead(&mut fixture, robot("pay/eu/ci"));
        assert!(!may_push(&mut fixture, "pay/eu/ci", "base/app"));
    }
}

/// Gives `pay/ci` a secret for an hour, and returns its generation.
fn renew(fixture: &mut Fixture, hash: u8, overlap_ms: u64) -> Revision {
    let credential = Some(format!("sha256:{hash:02}"));
    let set = SetPrincipal { name: "pay/ci".to_owned(), credential, groups: None, ttl_ms: Some(3_600_000), overlap_ms };
    as_lead(fixture, Command::Auth(AuthChange::SetPrincipal(set)));
    Revision(fixture.index)
}

#[test]
fn previous_secret_survives_a_retry_and_ends_with_its_overlap() {
    let mut fixture = setup();
    let first = renew(&mut fixture, 1, 0);
    renew(&mut fixture, 2, 60_000);
    let second = renew(&mut fixture, 2, 60_000);
    let during = access(&fixture);
    assert!(during.is_current("pay/ci", first));
    assert_eq!(during.next_expiry_ms(), Some(during.now_ms() + 60_000));
    fixture.advance_time(60_000);
    assert_eq!([first, second].map(|secret| access(&fixture).is_current("pay/ci", secret)), [false, true]);
}

#[test]
fn overlap_ends_when_the_previous_secret_expires() {
    let mut fixture = setup();
    let first = renew(&mut fixture, 1, 0);
    fixture.advance_time(3_540_000);
    let second = renew(&mut fixture, 2, 600_000);
    assert!(access(&fixture).is_current("pay/ci", first));
    fixture.advance_time(60_000);
    assert_eq!([first, second].map(|secret| access(&fixture).is_current("pay/ci", secret)), [false, true]);
}

#[test]
fn overlap_revives_no_expired_secret() {
    let mut fixture = setup();
    let expired = renew(&mut fixture, 1, 0);
    fixture.advance_time(3_600_000);
    renew(&mut fixture, 2, 60_000);
    assert!(!access(&fixture).is_current("pay/ci", expired));
}

#[test]
fn recreated_robot_inherits_neither_a_secret_nor_a_use() {
    let mut fixture = setup();
    let first = renew(&mut fixture, 1, 0);
    renew(&mut fixture, 2, 60_000);
    let report = |fixture: &mut Fixture, at_ms| {
        fixture.run_ok(identity(IdentityChange::RecordRobotUses(vec![("pay/ci".to_owned(), first, at_ms)])));
        fixture.view().robot_uses("pay/ci").unwrap().last_ms()
    };
    assert_eq!([7, 5].map(|at_ms| report(&mut fixture, at_ms)), [Some(7); 2]);
    as_lead(&mut fixture, remove("pay/ci"));
    renew(&mut fixture, 3, 60_000);
    assert_eq!(report(&mut fixture, 9), None);
    assert!(!access(&fixture).is_current("pay/ci", first));
}

#[test]
fn secret_that_a_robot_has_lost_is_refused_for_every_robot() {
    let mut fixture = setup();
    renew(&mut fixture, 1, 0);
    renew(&mut fixture, 2, 60_000);
    let assert_refused = |fixture: &mut Fixture, name: &str, hash: u8| {
        let credential = Some(format!("sha256:{hash:02}"));
        let set = SetPrincipal { name: name.to_owned(), credential, groups: None, ttl_ms: None, overlap_ms: 0 };
        let refusal = fixture.run_refused(Command::Auth(AuthChange::SetPrincipal(set)));
        assert_eq!(refusal, InvalidCommand::AccountConflict.into());
    };
    assert_refused(&mut fixture, "pay/ci", 1);
    assert_refused(&mut fixture, "renamed", 1);
    assert_eq!(fixture.view().robot_lifetime_ms("pay/ci").unwrap(), Some(3_600_000));
    fixture.run_ok(Command::Auth(AuthChange::RemovePrincipal { name: "pay/ci".to_owned() }));
    assert_refused(&mut fixture, "pay/ci", 2);
    renew(&mut fixture, 3, 0);
}
