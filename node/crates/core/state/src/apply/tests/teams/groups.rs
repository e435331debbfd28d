//! Tests the groups of teams.

use super::{access, as_lead, at_limit, group, last_audit, may_push, remove, setup};
use crate::Resource;
use crate::apply::tests::access::{grant, password_user, robot, run_as};
use crate::apply::tests::fixture::Fixture;
use crate::outcome::{LimitKind, Outcome, TeamRefusal};
use crate::view::invariants;

/// `dev` is in `@pay/devs`, which may push under `pay`.
fn with_group() -> Fixture {
    let mut fixture = setup();
    as_lead(&mut fixture, group("pay/devs", &["dev"]));
    as_lead(&mut fixture, grant("pay", "@pay/devs", "pull,push", &[]));
    fixture
}

#[test]
fn membership_decides_the_permissions() {
    let mut fixture = with_group();
    assert!(may_push(&mut fixture, "dev", "pay/app"));
    assert!(!may_push(&mut fixture, "dev", "payroll/app"));
    assert_eq!(access(&fixture).readable_prefixes(Some("dev")), ["pay".to_owned()].into());
    let version = |fixture: &Fixture| fixture.view().resource_version(&Resource::TeamGroup("pay/devs".into())).unwrap();
    let before = version(&fixture);
    as_lead(&mut fixture, group("pay/devs", &["lead"]));
    assert!(fixture.last_changes.cluster);
    assert_eq!(last_audit(&fixture), "group.set pay/devs");
    assert_ne!(version(&fixture), before);
    assert!(!may_push(&mut fixture, "dev", "pay/app"));
}

#[test]
fn users_robot_can_use_the_users_team_group() {
    let mut fixture = with_group();
    for command in [robot("dev+ci"), grant("pay/app", "dev+ci", "pull,push", &[])] {
        assert_eq!(run_as(&mut fixture, "dev", command), Outcome::Done);
    }
    assert!(may_push(&mut fixture, "dev+ci", "pay/app"));
}

#[test]
fn team_group_can_make_its_users_admins() {
    let mut fixture = with_group();
    as_lead(&mut fixture, grant("pay/eu", "@pay/devs", "admin", &[]));
    assert_eq!(access(&fixture).administered_prefixes("dev"), ["pay/eu".to_owned()].into());
    assert_eq!(run_as(&mut fixture, "dev", robot("pay/eu/ci")), Outcome::Done);
}

#[test]
fn members_are_users_or_robots_of_the_namespace() {
    let mut fixture = setup();
    for name in ["ci", "dev+ci", "pay/ci", "shop/ci", "pay/eu/ci"] {
        fixture.run_ok(robot(name));
    }
    for name in ["ci", "dev+ci", "pay/ci", "shop/ci", "shop/unknown", "unknown", "@pay/devs", "*"] {
        let refusal = TeamRefusal::Member { name: name.to_owned() };
        assert_eq!(run_as(&mut fixture, "lead", group("pay/eu/devs", &[name])), Outcome::Refused(refusal.into()));
    }
    as_lead(&mut fixture, group("pay/eu/devs", &["dev", "pay/eu/ci"]));
}

#[test]
fn removed_account_leaves_its_team_groups() {
    let mut fixture = with_group();
    as_lead(&mut fixture, group("pay/all", &["dev", "lead"]));
    fixture.run_ok(remove("dev"));
    invariants::check(fixture.database.read().unwrap(), false);
    assert_eq!(
        access(&fixture).team_groups,
        crate::access::SortedMap::from_iter([("pay/all".to_owned(), vec!["lead".to_owned()])])
    );
    fixture.run_ok(password_user("dev"));
    assert!(!may_push(&mut fixture, "dev", "pay/app"));
}

#[test]
fn deleted_group_takes_its_grants_along() {
    let mut fixture = with_group();
    as_lead(&mut fixture, group("pay/devs", &[]));
    as_lead(&mut fixture, group("pay/devs", &["dev"]));
    assert!(!may_push(&mut fixture, "dev", "pay/app"));
}

#[test]
fn groups_of_a_namespace_are_limited() {
    let mut fixture = setup();
    for number in 0..100 {
        assert_eq!(run_as(&mut fixture, "lead", group(&format!("pay/n{number}/devs"), &["dev"])), Outcome::Done);
    }
    assert_eq!(run_as(&mut fixture, "lead", group("pay/devs", &["dev"])), at_limit(LimitKind::NamespaceGroups, 100));
    as_lead(&mut fixture, group("pay/n0/devs", &["lead"]));
}
