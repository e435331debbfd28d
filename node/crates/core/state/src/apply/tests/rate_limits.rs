//! Tests the rules of rate limits, and which of them applies to a client.

use domain::Revision;
use domain::rate_limit::{Rate, RateLimit};

use super::access::{is_denied, password_user, robot, run_as};
use super::fixture::Fixture;
use crate::command::{AuthChange, Command, IdentityChange};
use crate::level::{REMOTE_LEVEL, SAFETY_LEVEL};
use crate::outcome::{InvalidCommand, LimitKind, Refusal};

fn per_hour(per_hour: u64) -> RateLimit {
    RateLimit { requests: Some(Rate { per_hour }), ..RateLimit::default() }
}

fn set(subject: &str, limit: impl Into<Option<RateLimit>>) -> Command {
    let change = IdentityChange::SetRateLimit { subject: subject.to_owned(), limit: limit.into() };
    Command::Auth(AuthChange::Identity(change))
}

fn join(group: &str, name: &str) -> Command {
    let add = [name.to_owned()].into();
    let change = IdentityChange::SetGroup { group: group.to_owned(), replace: false, add, remove: [].into() };
    Command::Auth(AuthChange::Identity(change))
}

/// The subject of the rule that applies, or an empty string.
fn subject(fixture: &Fixture, name: Option<&str>) -> String {
    let access = fixture.view().access().unwrap();
    access.rate_limit(name).map(|(subject, _)| subject.to_owned()).unwrap_or_default()
}

/// The user `dev` is in the groups `a` and `b`, and has the robot `dev+ci`.
fn setup() -> Fixture {
    let mut fixture = Fixture::one_region();
    for command in [password_user("dev"), robot("dev+ci"), join("a", "dev"), join("b", "dev")] {
        fixture.run_ok(command);
    }
    fixture
}

#[test]
fn own_rule_overrides_the_most_generous_group_and_then_the_default() {
    let mut fixture = setup();
    assert_eq!(subject(&fixture, Some("dev")), "");
    for (command, expected) in [
        (set("anonymous", per_hour(1)), ""),
        (set("*", per_hour(900)), "*"),
        (set("@other", per_hour(800)), "*"),
        (set("@a", per_hour(20)), "@a"),
        (set("@b", RateLimit { is_observed: true, ..per_hour(10) }), "@a"),
        (set("@b", RateLimit::default()), "@b"),
        (set("dev", per_hour(5)), "dev"),
        (set("dev", None), "@b"),
    ] {
        fixture.run_ok(command);
        assert_eq!([subject(&fixture, Some("dev")), subject(&fixture, Some("dev+ci"))], [expected; 2]);
    }
}

#[test]
fn observed_rule_lifts_no_enforced_rule() {
    let mut fixture = setup();
    let observed = RateLimit { is_observed: true, ..per_hour(999) };
    for (command, expected) in [
        (set("dev", observed), None),
        (set("*", per_hour(900)), Some("*")),
        (set("@b", observed), Some("*")),
        (set("@a", per_hour(20)), Some("@a")),
    ] {
        fixture.run_ok(command);
        assert_eq!(subject(&fixture, Some("dev")), "dev");
        let access = fixture.view().access().unwrap();
        assert_eq!(access.enforced_rate_limit(Some("dev")).map(|(subject, _)| subject), expected);
    }
}

#[test]
fn anonymous_clients_have_the_default_until_they_get_a_rule() {
    let mut fixture = setup();
    for name in ["*", "anonymous"] {
        fixture.run_ok(set(name, per_hour(1)));
        assert_eq!(subject(&fixture, None), name);
    }
}

#[test]
fn users_robot_cannot_get_a_rule_apart_from_its_user() {
    let mut fixture = setup();
    assert_eq!(fixture.run_refused(set("dev+ci", per_hour(1))), InvalidCommand::OperatorName.into());
    fixture.run_ok(join("robots", "dev+ci"));
    fixture.run_ok(set("@robots", per_hour(1)));
    assert_eq!(subject(&fixture, Some("dev+ci")), "");
}

#[test]
fn rule_exists_only_as_long_as_its_account() {
    let mut fixture = setup();
    fixture.run_ok(set("dev", RateLimit::default()));
    fixture.run_ok(Command::Auth(AuthChange::RemovePrincipal { name: "dev".to_owned() }));
    assert_eq!(fixture.run_refused(set("dev", per_hour(1))), InvalidCommand::UnknownPrincipal.into());
    fixture.run_ok(password_user("dev"));
    assert_eq!(subject(&fixture, Some("dev")), "");
}

/// Releases before format level 11 did not reserve the name.
#[test]
fn account_named_anonymous_has_no_part_in_the_anonymous_rule() {
    let mut fixture = setup();
    fixture.run_ok(password_user("anonymous"));
    fixture.run_ok(set("anonymous", per_hour(1)));
    assert_eq!(subject(&fixture, Some("anonymous")), "");
    fixture.run_ok(Command::Auth(AuthChange::RemovePrincipal { name: "anonymous".to_owned() }));
    assert_eq!(subject(&fixture, None), "anonymous");
}

#[test]
fn user_cannot_lift_their_own_limit() {
    let mut fixture = setup();
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    assert!(is_denied(&run_as(&mut fixture, "dev", set("dev", RateLimit::default()))));
}

#[test]
fn full_cluster_takes_no_new_rule_but_changes_existing_ones() {
    let mut fixture = Fixture::one_region();
    (0..1000).for_each(|number| fixture.run_ok(set(&format!("@{number}"), per_hour(1))));
    let too_many = InvalidCommand::TooMany { kind: LimitKind::RateLimits, given: 1001, allowed: 1000 };
    assert_eq!(fixture.run_refused(set("*", per_hour(1))), too_many.into());
    fixture.run_ok(set("@0", per_hour(2)));
}

#[test]
fn rule_is_refused_until_every_node_is_upgraded() {
    let refusal = Fixture::initialized_at(REMOTE_LEVEL).run_refused(set("*", per_hour(1)));
    assert_eq!(refusal, Refusal::LevelNotActive { needed: SAFETY_LEVEL, active: REMOTE_LEVEL });
}

#[test]
fn changes_are_audited_with_their_values() {
    let mut fixture = setup();
    fixture.run_ok(set("@a", RateLimit { is_observed: true, ..per_hour(60) }));
    fixture.run_ok(set("@a", None));
    let entries = fixture.view().audit_entries_after(Revision(0), usize::MAX).unwrap();
    let records = entries.iter().map(|entry| &entry.record).filter(|record| record.target == "@a");
    let lines = Vec::from_iter(records.map(|record| format!("{} {:?}", record.action, record.details)));
    assert_eq!(lines, [r#"limit.set [("requests-per-hour", "60"), ("observe", "true")]"#, "limit.remove []"]);
}
