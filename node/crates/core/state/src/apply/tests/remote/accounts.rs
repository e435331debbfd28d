//! Tests of imported passwords, network grants, and who may manage remote registries.

use domain::Role;

use super::add_upstream;
use crate::access::client_actor;
use crate::apply::tests::fixture::{Fixture, repo};
use crate::command::{AuthChange, Command, IdentityChange, RemoteChange, SetPrincipal};
use crate::outcome::{InvalidCommand, Outcome, Refusal, RemoteRefusal};
use crate::rows::{Actions, Grant, Principal};

fn with_user(credential: &str) -> Fixture {
    let mut fixture = Fixture::one_region();
    let set = SetPrincipal { name: "admin".into(), credential: Some(credential.into()), ..SetPrincipal::default() };
    fixture.run_ok(Command::Auth(AuthChange::SetPrincipal(set)));
    fixture
}

fn grant(actions: Actions) -> Command {
    let grant = Some(Grant { actions, tags: Vec::new() });
    Command::Auth(AuthChange::Grant { prefix: "hub".into(), grantee: "net:192.0.2.0/24".into(), grant })
}

#[test]
fn rehash_changes_only_the_expected_hash() {
    let user = |fixture: &Fixture| fixture.view().access().unwrap().principal("admin").unwrap().clone();
    for (stored, expected) in [("$2y$old", "$argon2id$new"), ("$2y$changed", "$2y$changed")] {
        let mut fixture = with_user(stored);
        let original = user(&fixture);
        let [name, before, after] = ["admin", "$2y$old", "$argon2id$new"].map(String::from);
        fixture.run_ok(Command::Auth(AuthChange::RehashPassword { name, before, after }));
        assert!(original.is_user());
        assert_eq!(user(&fixture), Principal { credential: expected.into(), ..original });
    }
}

#[test]
fn network_grant_covers_only_its_network_and_prefix() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(grant(Actions::PULL));
    let access = fixture.view().access().unwrap();
    let requests =
        [("192.0.2.255", "hub/a"), ("::ffff:192.0.2.0", "hub"), ("198.51.100.1", "hub"), ("192.0.2.1", "hub2")];
    let allowed = requests.map(|(address, name)| access.network_may_pull(address.parse().unwrap(), &repo(name)));
    assert_eq!(allowed, [true, true, false, false]);
    assert_eq!(access.permissions(None, &repo("hub")).actions, Actions::NONE);
}

#[test]
fn network_grant_allows_only_pulls_and_needs_level_13() {
    assert_eq!(Fixture::one_region().run_refused(grant(Actions::PUSH)), RemoteRefusal::NetworkGrant.into());
    assert_eq!(Fixture::initialized_at(12).run_refused(grant(Actions::PULL)), InvalidCommand::Grantee.into());
}

#[test]
fn only_the_operate_role_manages_remotes() {
    let (mut fixture, denied) = (with_user("$2y$old"), || Outcome::Refused(Refusal::Denied));
    for (role, change, expected) in [
        (None, add_upstream("hub", "hub"), denied()),
        (Some(Role::View), add_upstream("hub", "hub"), denied()),
        (Some(Role::Operate), add_upstream("hub", "hub"), Outcome::Done),
        (Some(Role::Operate), RemoteChange::AdvancePurge, denied()),
    ] {
        fixture.run_ok(Command::Auth(AuthChange::Identity(IdentityChange::SetRole { grantee: "admin".into(), role })));
        let mut proposal = fixture.proposal(Command::Remote(change));
        (proposal.actor, proposal.source.uses_role) = (client_actor("admin"), role.is_some());
        assert_eq!(fixture.propose(&proposal).outcome, expected);
    }
}
