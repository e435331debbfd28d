//! Tests roles, group changes and single sign-on.

use domain::{MemberId, Revision, Role};

use super::access::{grant, is_denied, run_as};
use super::fixture::{Fixture, put};
use crate::access::{AccessControl, client_actor};
use crate::command::{AuthChange, Command, IdentityChange, NO_EXPIRY, SetPrincipal, SsoLink};
use crate::outcome::{InvalidCommand, Outcome, Refusal};
use crate::rows::{SsoAttempt, SsoIssuer};

const PAUSE: Command = Command::SetPaused { member: MemberId(1), paused: true };

fn identity(change: IdentityChange) -> Command {
    Command::Auth(AuthChange::Identity(change))
}

fn account(name: &str) -> Command {
    let credential = Some(if name.ends_with("ci") { super::access::new_secret() } else { "$argon2id$".to_owned() });
    Command::Auth(AuthChange::SetPrincipal(SetPrincipal {
        name: name.to_owned(),
        credential,
        ..SetPrincipal::default()
    }))
}

fn role(grantee: &str, role: Role) -> Command {
    identity(IdentityChange::SetRole { grantee: grantee.to_owned(), role: Some(role) })
}

fn members(group: &str, names: &[&str]) -> Command {
    let add = names.iter().map(|name| (*name).to_owned()).collect();
    identity(IdentityChange::SetGroup { group: group.to_owned(), replace: true, add, remove: [].into() })
}

fn access(fixture: &Fixture) -> AccessControl {
    fixture.view().access().unwrap()
}

fn groups(fixture: &Fixture, name: &str) -> Vec<String> {
    access(fixture).principal(name).unwrap().all_groups().map(str::to_owned).collect()
}

fn change_issuer(fixture: &mut Fixture, change: impl FnOnce(&mut SsoIssuer)) {
    let mut issuer = access(fixture).issuers.get("corp").cloned().unwrap_or_default();
    change(&mut issuer);
    fixture.run_ok(identity(IdentityChange::SetIssuer { name: "corp".to_owned(), issuer }));
}

fn link(name: &str, subject: &str) -> SsoLink {
    SsoLink { name: name.to_owned(), issuer: "corp".to_owned(), subject: subject.to_owned() }
}

fn log_in(fixture: &mut Fixture, link: SsoLink, renews: Option<Revision>) -> Outcome {
    let issuer_revision = access(fixture).issuers["corp"].changed;
    fixture.run(identity(IdentityChange::LogIn { link, issuer_revision, groups: ["dev".to_owned()].into(), renews }))
}

/// `admin` has a password. `web-dev` is the subject 7 of an issuer, which puts them in the group `dev`.
fn setup() -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    change_issuer(&mut fixture, |issuer| {
        issuer.group_mappings.push(("eng".to_owned(), "dev".to_owned()));
        issuer.robot_grace_ms = 60_000;
    });
    assert_eq!(log_in(&mut fixture, link("web-dev", "7"), None), Outcome::Done);
    ["admin", "ci", "web-dev+ci"].into_iter().for_each(|name| fixture.run_ok(account(name)));
    fixture
}

fn use_role(fixture: &mut Fixture, name: &str, command: Command) -> Outcome {
    let mut proposal = fixture.proposal(command);
    (proposal.actor, proposal.source.uses_role) = (client_actor(name), true);
    fixture.propose(&proposal).outcome
}

#[test]
fn role_is_checked_when_the_command_is_applied() {
    let mut fixture = setup();
    for (grantee, name) in [("ci", "ci"), ("@dev", "web-dev")] {
        fixture.run_ok(role(grantee, Role::Operate));
        assert_eq!(use_role(&mut fixture, name, PAUSE), Outcome::Done);
        fixture.run_ok(role(grantee, Role::View));
        assert!(is_denied(&use_role(&mut fixture, name, PAUSE)), "{name}");
    }
}

#[test]
fn no_account_can_act_as_an_owner() {
    let mut fixture = setup();
    assert_eq!(fixture.run_refused(role("admin", Role::Own)), Refusal::Denied);
    fixture.run_ok(role("admin", Role::Operate));
    for command in [
        role("ci", Role::View),
        identity(IdentityChange::Link(link("admin", "8"))),
        identity(IdentityChange::RemoveIssuer { name: "corp".to_owned() }),
        grant("", "*", "push", &[]),
        Command::Auth(AuthChange::RequireLogin(false)),
        Command::RemoveMember { member: MemberId(1), force: true },
    ] {
        assert!(is_denied(&use_role(&mut fixture, "admin", command.clone())), "{command:?}");
    }
}

#[test]
fn role_does_not_widen_a_push() {
    let mut fixture = setup();
    fixture.record("app", 1, 1);
    fixture.run_ok(role("ci", Role::Operate));
    fixture.run_ok(grant("app", "ci", "pull,push", &["rc-*"]));
    assert!(is_denied(&run_as(&mut fixture, "ci", Command::PutManifest(Box::new(put("app", 100, &[1], &["v1"]))))));
}

#[test]
fn prefix_admin_cannot_gain_a_role() {
    let mut fixture = setup();
    fixture.run_ok(grant("", "admin", "admin", &[]));
    for command in [role("admin", Role::View), members("ops", &["admin"]), PAUSE] {
        assert!(is_denied(&run_as(&mut fixture, "admin", command.clone())), "{command:?}");
    }
}

#[test]
fn users_robot_never_has_a_role() {
    let mut fixture = setup();
    fixture.run_refused(role("web-dev+ci", Role::View));
    fixture.run_ok(role("@dev", Role::Operate));
    fixture.run_ok(members("dev", &["web-dev+ci"]));
    assert_eq!(access(&fixture).role("web-dev+ci"), None);
    assert!(is_denied(&use_role(&mut fixture, "web-dev+ci", PAUSE)));
}

#[test]
fn open_registry_gives_visitors_no_role() {
    let mut fixture = Fixture::one_region();
    fixture.run_refused(role("*", Role::View));
    assert!(is_denied(&run_as(&mut fixture, "", PAUSE)) && is_denied(&use_role(&mut fixture, "", PAUSE)));
}

#[test]
fn new_account_inherits_nothing_from_a_removed_one() {
    let mut fixture = setup();
    fixture.run_ok(role("web-dev", Role::View));
    fixture.run_ok(Command::Auth(AuthChange::RemovePrincipal { name: "web-dev".to_owned() }));
    fixture.run_refused(role("web-dev", Role::View));
    fixture.run_ok(account("web-dev"));
    assert_eq!((access(&fixture).role("web-dev"), groups(&fixture, "web-dev")), (None, vec![]));
}

#[test]
fn group_is_replaced_atomically_and_keeps_members_from_the_issuer() {
    let mut fixture = setup();
    let counts = |fixture: &Fixture| ["admin", "ci", "web-dev"].map(|name| groups(fixture, name).len());
    fixture.run_ok(members("dev", &["admin"]));
    assert_eq!(fixture.run_refused(members("dev", &["ci", "missing"])), InvalidCommand::UnknownPrincipal.into());
    assert_eq!(counts(&fixture), [1, 0, 1]);
    fixture.run_ok(members("dev", &["ci"]));
    assert_eq!(counts(&fixture), [0, 1, 1]);
}

#[test]
fn expiry_is_removed_without_changing_the_secret() {
    let mut fixture = setup();
    let before = access(&fixture);
    for ttl_ms in [Some(5), Some(NO_EXPIRY)] {
        let set = SetPrincipal { name: "ci".to_owned(), ttl_ms, ..SetPrincipal::default() };
        fixture.run_ok(Command::Auth(AuthChange::SetPrincipal(set)));
    }
    assert_eq!(access(&fixture).principal("ci"), before.principal("ci"));
}

#[test]
fn name_and_subject_belong_to_one_account() {
    let mut fixture = setup();
    let conflict = Outcome::Refused(InvalidCommand::AccountConflict.into());
    for (name, subject) in
        [("admin", "8"), ("Admin", "8"), ("ci", "8"), ("system", "8"), ("web-dev", "8"), ("new", "7")]
    {
        assert_eq!(log_in(&mut fixture, link(name, subject), None), conflict, "{name}");
    }
    for command in [identity(IdentityChange::Link(link("ci", "8"))), account("web-dev")] {
        assert_eq!(fixture.run(command), conflict);
    }
    change_issuer(&mut fixture, |issuer| issuer.url.push_str("/other"));
    assert_eq!(log_in(&mut fixture, link("web-dev", "7"), None), conflict, "the same subject at another issuer");
}

#[test]
fn renewal_revives_no_user() {
    let name = || "web-dev".to_owned();
    for command in
        [identity(IdentityChange::LogOut { name: name() }), Command::Auth(AuthChange::RemovePrincipal { name: name() })]
    {
        let mut fixture = setup();
        let generation = access(&fixture).principal("web-dev").map(|user| user.generation);
        fixture.run_ok(command);
        assert!(is_denied(&log_in(&mut fixture, link("web-dev", "7"), generation)));
    }
}

#[test]
fn removed_mapping_stops_counting_immediately() {
    let mut fixture = setup();
    change_issuer(&mut fixture, |issuer| issuer.group_mappings[0].0.push_str("-leads"));
    assert!(groups(&fixture, "web-dev").is_empty());
}

#[test]
fn removing_an_issuer_ends_sessions_and_robots() {
    let mut fixture = setup();
    let generation = access(&fixture).principal("web-dev").unwrap().generation;
    fixture.run_ok(identity(IdentityChange::RemoveIssuer { name: "corp".to_owned() }));
    assert!(!access(&fixture).is_current("web-dev", generation) && access(&fixture).principal("web-dev+ci").is_none());
}

#[test]
fn robot_cannot_write_while_its_owner_is_away() {
    let mut fixture = setup();
    ["@dev", "web-dev+ci"].into_iter().for_each(|grantee| fixture.run_ok(grant("app", grantee, "pull,push", &[])));
    let is_refused = |fixture: &mut Fixture| {
        let upload = fixture.record_command("app", 2, 1, fixture.index);
        is_denied(&run_as(fixture, "web-dev+ci", upload))
    };
    fixture.advance_time(60_000);
    assert!(is_refused(&mut fixture));
    log_in(&mut fixture, link("web-dev", "7"), None);
    assert!(!is_refused(&mut fixture));
}

#[test]
fn issuer_gives_more_than_64_groups_from_level_14() {
    for (level, count, is_recorded) in [(13, 64, true), (13, 65, false), (14, 1000, true), (14, 1001, false)] {
        let mut fixture = Fixture::initialized_at(level);
        change_issuer(&mut fixture, |_| {});
        let issuer_revision = access(&fixture).issuers["corp"].changed;
        let groups = (0..count).map(|number| format!("group-{number}")).collect();
        let login = IdentityChange::LogIn { link: link("web-dev", "7"), issuer_revision, groups, renews: None };
        assert_eq!(fixture.run(identity(login)) == Outcome::Done, is_recorded, "{count} groups at level {level}");
    }
}

#[test]
fn accepted_logins_do_not_evict_refused_ones() {
    let mut fixture = setup();
    for at_ms in 0..15_u64 {
        let refusal = if at_ms == 0 { "refused" } else { "" }.to_owned();
        let attempt = SsoAttempt { at_ms, subject: at_ms.to_string(), refusal, claims: Vec::new() };
        fixture.run_ok(identity(IdentityChange::RecordAttempt { issuer: "corp".to_owned(), attempt }));
    }
    let kept = fixture.view().sso_attempts("corp").unwrap();
    assert_eq!(Vec::from_iter(kept.iter().map(|attempt| attempt.at_ms)), [14, 13, 12, 11, 10, 9, 8, 7, 6, 5, 0]);
}
