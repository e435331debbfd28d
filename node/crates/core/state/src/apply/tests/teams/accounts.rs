//! Tests disabled accounts and password changes.

use super::{
    PASSWORD_HASH, access, approve, as_lead, ci_identity, disable, group, last_audit, may_push, remove, setup,
};
use crate::access::Inactivity;
use crate::apply::tests::access::{grant, is_denied, password_user, robot, run_as};
use crate::apply::tests::fixture::Fixture;
use crate::command::{AuthChange, Command, IdentityChange, SsoLink, TeamChange};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::outcome::{InvalidCommand, Outcome, TeamRefusal};
use crate::rows::SsoIssuer;
use crate::view::invariants;

const NEW_HASH: &str = "$argon2id$new";

fn change_password(name: &str, before: &str) -> Command {
    let (before, after) = (before.to_owned(), NEW_HASH.to_owned());
    Command::Team(TeamChange::ChangePassword { name: name.to_owned(), before, after })
}

/// Adds `lead+ci` and `pay/ci`, which may both push under `pay`.
fn with_robots() -> Fixture {
    let mut fixture = setup();
    for name in ["lead+ci", "pay/ci"] {
        as_lead(&mut fixture, robot(name));
        as_lead(&mut fixture, grant("pay", name, "pull,push", &[]));
    }
    fixture
}

#[test]
fn disabled_user_and_their_robots_lose_access() {
    let mut fixture = with_robots();
    fixture.run_ok(disable("lead", true));
    assert_eq!(last_audit(&fixture), "user.disable lead");
    let accounts = ["lead", "lead+ci", "pay/ci"];
    let reasons = accounts.map(|name| access(&fixture).inactivity(name));
    assert_eq!(reasons, [Some(Inactivity::Disabled), Some(Inactivity::OwnerInactive), None]);
    assert_eq!(accounts.map(|name| may_push(&mut fixture, name, "pay/app")), [false, false, true]);
    for command in [group("pay/devs", &["dev"]), robot("lead+other"), change_password("lead", PASSWORD_HASH)] {
        assert!(is_denied(&run_as(&mut fixture, "lead", command)));
    }
    fixture.run_ok(password_user("lead"));
    assert!(!may_push(&mut fixture, "lead", "pay/app"), "a new password does not enable the user");
}

#[test]
fn enabling_restores_grants_but_no_session() {
    let mut fixture = with_robots();
    let before = access(&fixture);
    fixture.run_ok(disable("lead", true));
    fixture.run_ok(disable("lead", false));
    for name in ["lead", "lead+ci"] {
        assert!(may_push(&mut fixture, name, "pay/app"), "{name}");
        assert!(!access(&fixture).is_current(name, before.principal(name).unwrap().generation), "{name}");
    }
}

#[test]
fn enabling_an_active_user_ends_no_session() {
    let mut fixture = setup();
    let generation = access(&fixture).principal("dev").unwrap().generation;
    fixture.run_ok(disable("dev", false));
    assert!(access(&fixture).is_current("dev", generation));
}

#[test]
fn single_sign_on_does_not_enable_a_user() {
    let mut fixture = setup();
    let identity = |change| Command::Auth(AuthChange::Identity(change));
    fixture.run_ok(identity(IdentityChange::SetIssuer { name: "corp".to_owned(), issuer: SsoIssuer::default() }));
    let link = SsoLink { name: "sso".to_owned(), issuer: "corp".to_owned(), subject: "7".to_owned() };
    let issuer_revision = access(&fixture).issuers["corp"].changed;
    let login = IdentityChange::LogIn { link: link.clone(), issuer_revision, groups: [].into(), renews: None };
    fixture.run_ok(identity(login.clone()));
    let outcome = run_as(&mut fixture, "sso", change_password("sso", "oidc:user"));
    assert_eq!(outcome, Outcome::Refused(TeamRefusal::NoPassword.into()));
    fixture.run_ok(disable("sso", true));
    assert!(is_denied(&fixture.run(identity(login))));
    fixture.run_ok(identity(IdentityChange::Link(link)));
    assert_eq!(access(&fixture).inactivity("sso"), Some(Inactivity::Disabled));
}

#[test]
fn disabled_robot_loses_access_until_it_is_enabled() {
    for (name, other) in [("pay/ci", "lead+ci"), ("lead+ci", "pay/ci")] {
        let mut fixture = with_robots();
        let generation = access(&fixture).principal(name).unwrap().generation;
        as_lead(&mut fixture, disable(name, true));
        assert_eq!(last_audit(&fixture), format!("robot.disable {name}"));
        assert_eq!([name, other, "lead"].map(|it| may_push(&mut fixture, it, "pay/app")), [false, true, true]);
        as_lead(&mut fixture, disable(name, false));
        assert_eq!(last_audit(&fixture), format!("robot.enable {name}"));
        assert!(may_push(&mut fixture, name, "pay/app"), "{name}");
        assert!(!access(&fixture).is_current(name, generation), "the earlier tokens of {name} work again");
    }
}

#[test]
fn team_cannot_enable_a_robot_that_an_operator_disabled() {
    for lead_was_first in [false, true] {
        let mut fixture = with_robots();
        if lead_was_first {
            as_lead(&mut fixture, disable("pay/ci", true));
        }
        fixture.run_ok(disable("pay/ci", true));
        as_lead(&mut fixture, disable("pay/ci", true));
        as_lead(&mut fixture, robot("pay/ci"));
        assert!(is_denied(&run_as(&mut fixture, "lead", disable("pay/ci", false))));
        assert!(!may_push(&mut fixture, "pay/ci", "pay/app"));
        fixture.run_ok(disable("pay/ci", false));
        assert!(may_push(&mut fixture, "pay/ci", "pay/app"));
    }
}

#[test]
fn user_disables_only_the_robots_that_they_manage() {
    let mut fixture = with_robots();
    fixture.run_ok(robot("ci"));
    for (client, name) in [("dev", "pay/ci"), ("dev", "lead+ci"), ("lead", "ci"), ("lead", "dev"), ("pay/ci", "pay/ci")]
    {
        assert!(is_denied(&run_as(&mut fixture, client, disable(name, true))), "{client} disabled {name}");
    }
}

#[test]
fn disabling_a_robot_does_not_hide_that_its_issuer_was_withdrawn() {
    let mut fixture = setup();
    for command in [approve("pay", true), ci_identity("pay/ci"), disable("pay/ci", true), approve("pay", false)] {
        fixture.run_ok(command);
    }
    assert_eq!(access(&fixture).inactivity("pay/ci"), Some(Inactivity::IssuerNotApproved));
}

#[test]
fn disabled_robot_leaves_no_rows_when_its_user_is_removed() {
    let mut fixture = with_robots();
    as_lead(&mut fixture, disable("lead+ci", true));
    fixture.run_ok(remove("lead"));
    invariants::check(fixture.database.read().unwrap(), false);
}

#[test]
fn robots_cannot_be_disabled_below_level_21() {
    let mut fixture = Fixture::initialized_at(SAFE_DEFAULTS_LEVEL - 1);
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    fixture.run_ok(password_user("lead"));
    fixture.run_ok(robot("lead+ci"));
    assert_eq!(fixture.run_refused(disable("lead+ci", true)), TeamRefusal::NotUser.into());
    assert!(is_denied(&run_as(&mut fixture, "lead", disable("lead+ci", false))));
    fixture.run_ok(disable("lead+ci", false));
    assert_eq!(last_audit(&fixture), "user.enable lead+ci");
}

#[test]
fn only_an_existing_account_can_be_disabled() {
    let mut fixture = with_robots();
    assert_eq!(fixture.run_refused(disable("unknown", true)), InvalidCommand::UnknownPrincipal.into());
    for command in [disable("dev", true), remove("dev"), password_user("dev")] {
        fixture.run_ok(command);
    }
    assert!(access(&fixture).principal("dev").is_some(), "a new user of that name is not disabled");
}

#[test]
fn user_changes_only_their_own_password() {
    let mut fixture = with_robots();
    for (client, name) in [("lead", "dev"), ("", "dev"), ("", ""), ("pay/ci", "pay/ci"), ("lead+ci", "lead")] {
        assert!(is_denied(&run_as(&mut fixture, client, change_password(name, PASSWORD_HASH))), "{client}");
    }
    let generation = access(&fixture).principal("dev").unwrap().generation;
    assert_eq!(run_as(&mut fixture, "dev", change_password("dev", PASSWORD_HASH)), Outcome::Done);
    assert_eq!(access(&fixture).principal("dev").unwrap().credential, NEW_HASH);
    assert!(!access(&fixture).is_current("dev", generation));
    let record = fixture.view().audit_entries_before(None, 1).unwrap().remove(0).record;
    assert_eq!((record.action.as_str(), record.details.len()), ("user.password", 0));
    let repeated = run_as(&mut fixture, "dev", change_password("dev", PASSWORD_HASH));
    assert_eq!(repeated, Outcome::Refused(TeamRefusal::PasswordConflict.into()));
}
