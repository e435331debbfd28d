//! Tests users who have the names of other registries' accounts, some of which look like a user's robot.

use domain::Role;

use super::access::{grant, is_denied, password_user, robot, run_as};
use super::fixture::{Fixture, is_refused, repo};
use crate::command::{AuthChange, Command, IdentityChange};
use crate::outcome::{InvalidCommand, Outcome};
use crate::rows::Actions;

const NAMES: [&str; 5] = ["robot$ci", "robot$project+ci", "org+robot", "_token", r"CORP\build"];

fn with_users(names: &[&str]) -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    for name in names {
        fixture.run_ok(password_user(name));
    }
    fixture
}

fn remove(name: &str) -> Command {
    Command::Auth(AuthChange::RemovePrincipal { name: name.to_owned() })
}

fn actions(fixture: &Fixture, name: &str) -> Actions {
    fixture.view().access().unwrap().permissions(Some(name), &repo("team/app")).actions
}

#[test]
fn imported_user_has_grants_and_a_role_without_an_owner() {
    let mut fixture = with_users(&NAMES);
    for name in NAMES {
        fixture.run_ok(grant("team", name, "pull,push", &[]));
        let role = IdentityChange::SetRole { grantee: name.to_owned(), role: Some(Role::View) };
        fixture.run_ok(Command::Auth(AuthChange::Identity(role)));
        let upload = fixture.record_command("team/app", 2, 1, fixture.index);
        assert!(!is_denied(&run_as(&mut fixture, name, upload)), "{name}");
        assert!(actions(&fixture, name).push, "{name}");
        assert_eq!(fixture.view().access().unwrap().role(name), Some(Role::View), "{name}");
    }
}

#[test]
fn user_has_no_power_over_an_imported_user_named_like_a_robot() {
    let mut fixture = with_users(&["org", "org+robot"]);
    fixture.run_ok(grant("team", "org+robot", "pull", &[]));
    let takeovers =
        [robot("org+robot"), password_user("org+robot"), remove("org+robot"), grant("", "org+robot", "admin", &[])];
    for command in takeovers {
        assert!(is_denied(&run_as(&mut fixture, "org", command)));
    }
    assert_eq!(actions(&fixture, "org+robot"), Actions::PULL);
    fixture.run_ok(remove("org"));
    assert_eq!(actions(&fixture, "org+robot"), Actions::PULL);
}

#[test]
fn robots_and_imported_users_never_turn_into_each_other() {
    let mut fixture = with_users(&["org", "org+robot"]);
    fixture.run_ok(robot("org+ci"));
    assert_eq!(fixture.run_refused(robot("org+robot")), InvalidCommand::AccountConflict.into());
    assert_eq!(fixture.run_refused(password_user("org+ci")), InvalidCommand::UnknownPrincipal.into());
    assert_eq!(fixture.run_refused(robot("robot$ci")), InvalidCommand::OperatorName.into());
    assert!(is_refused(&run_as(&mut fixture, "org", password_user("org+new"))));
}

#[test]
fn imported_user_inherits_no_grant_that_was_meant_for_a_robot() {
    let mut fixture = with_users(&["org"]);
    assert_eq!(run_as(&mut fixture, "org", grant("", "org+robot", "admin", &[])), Outcome::Done);
    fixture.run_ok(password_user("org+robot"));
    assert_eq!(actions(&fixture, "org+robot"), Actions::NONE);
}

#[test]
fn names_of_other_registries_require_level_14() {
    let mut fixture = Fixture::initialized_at(13);
    assert_eq!(fixture.run_refused(password_user("robot$ci")), InvalidCommand::OperatorName.into());
    assert_eq!(fixture.run_refused(password_user("org+robot")), InvalidCommand::UnknownPrincipal.into());
    assert_eq!(fixture.run_refused(grant("team", "robot$ci", "pull", &[])), InvalidCommand::Grantee.into());
}
