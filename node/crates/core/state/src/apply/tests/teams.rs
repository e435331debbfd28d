//! Tests of self-service namespaces, with the cluster that they share.

mod accounts;
mod descriptions;
mod groups;
pub(super) mod removal;
mod robots;

use domain::token::OIDC_PREFIX;

use super::access::{grant, is_denied, password_user, robot, run_as};
use super::fixture::{Fixture, policy, repo};
use crate::access::AccessControl;
use crate::command::{AuthChange, Command, NO_EXPIRY, SetPrincipal, TeamChange};
use crate::outcome::{InvalidCommand, LimitKind, Outcome, Refusal};
use crate::rows::{Actions, TeamPolicy};
use crate::view::invariants;

pub(super) const ISSUER: &str = "https://ci.example.com";
/// The hash that `password_user` stores.
pub(super) const PASSWORD_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHQ$aGFzaA";

pub(super) fn ci_identity(name: &str) -> Command {
    let credential = Some(format!(r#"{OIDC_PREFIX}{{"issuer":"{ISSUER}","claims":{{"sub":"app"}}}}"#));
    let set = SetPrincipal { name: name.to_owned(), credential, ..SetPrincipal::default() };
    Command::Auth(AuthChange::SetPrincipal(set))
}

pub(super) fn remove(name: &str) -> Command {
    Command::Auth(AuthChange::RemovePrincipal { name: name.to_owned() })
}

pub(super) fn group(name: &str, members: &[&str]) -> Command {
    let members = members.iter().map(|member| (*member).to_owned()).collect();
    Command::Team(TeamChange::SetGroup { name: name.to_owned(), members })
}

fn approve(prefix: &str, is_approved: bool) -> Command {
    Command::Team(TeamChange::ApproveIssuer { url: ISSUER.to_owned(), prefix: prefix.to_owned(), is_approved })
}

fn disable(name: &str, is_disabled: bool) -> Command {
    Command::Team(TeamChange::SetDisabled { name: name.to_owned(), is_disabled })
}

fn team_policy(prefix: &str) -> Command {
    let policy = TeamPolicy { immutable_tags: vec!["v*".to_owned()], ..TeamPolicy::default() };
    Command::Team(TeamChange::SetPolicy { prefix: prefix.to_owned(), policy })
}

fn at_limit(kind: LimitKind, allowed: u64) -> Outcome {
    Outcome::Refused(Refusal::Invalid(InvalidCommand::TooMany { kind, given: allowed + 1, allowed }))
}

/// `lead` is an admin of `pay`, and `dev` has no grants.
fn setup() -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    fixture.run_ok(password_user("lead"));
    fixture.run_ok(password_user("dev"));
    fixture.run_ok(grant("pay", "lead", "admin", &[]));
    fixture
}

fn access(fixture: &Fixture) -> AccessControl {
    fixture.view().access().unwrap()
}

fn as_lead(fixture: &mut Fixture, command: Command) {
    assert_eq!(run_as(fixture, "lead", command), Outcome::Done);
    invariants::check(fixture.database.read().unwrap(), false);
}

/// Also checks that `apply` and the permission cache agree.
fn may_push(fixture: &mut Fixture, name: &str, repository: &str) -> bool {
    let is_allowed = access(fixture).permissions(Some(name), &repo(repository)).actions.includes(Actions::PUSH);
    let upload = fixture.record_command(repository, 1, 1, fixture.index);
    assert_eq!(!is_denied(&run_as(fixture, name, upload)), is_allowed, "{name} in {repository}");
    is_allowed
}

/// The action and target of the newest audit record.
fn last_audit(fixture: &Fixture) -> String {
    let record = fixture.view().audit_entries_before(None, 1).unwrap().remove(0).record;
    format!("{} {}", record.action, record.target)
}

#[test]
fn namespace_admin_changes_nothing_outside_the_namespace() {
    let mut fixture = setup();
    fixture.run_ok(grant("pay/eu", "dev", "admin", &[]));
    fixture.run_ok(robot("pay/ci"));
    let changes = |namespace: &str| {
        let name = format!("{namespace}/ci");
        [robot(&name), remove(&name), group(&name, &["dev"]), group(&name, &[]), team_policy(namespace)]
    };
    for (admin, namespace) in [("lead", "payroll"), ("lead", "shop/pay"), ("dev", "pay")] {
        for command in changes(namespace) {
            assert!(is_denied(&run_as(&mut fixture, admin, command.clone())), "{admin}: {command:?}");
        }
    }
    for (admin, namespace) in [("lead", "pay"), ("lead", "pay/eu"), ("dev", "pay/eu")] {
        for command in changes(namespace) {
            assert_eq!(run_as(&mut fixture, admin, command.clone()), Outcome::Done, "{admin}: {command:?}");
        }
    }
}

#[test]
fn namespace_admin_cannot_use_the_commands_of_operators_and_nodes() {
    let mut fixture = setup();
    let operator_policy = Command::SetPolicy(policy("pay"));
    let refusals = Command::Team(TeamChange::RecordRefusals(Vec::new()));
    for command in [approve("pay", true), disable("dev", true), team_policy(""), operator_policy, refusals] {
        assert!(is_denied(&run_as(&mut fixture, "lead", command.clone())), "{command:?}");
    }
}

#[test]
fn teams_require_level_14() {
    let mut fixture = Fixture::initialized_at(13);
    assert_eq!(fixture.run_refused(group("pay/devs", &[])), Refusal::LevelNotActive { needed: 14, active: 13 });
    assert_eq!(fixture.run_refused(robot("pay/ci")), InvalidCommand::OperatorName.into());
    assert_eq!(fixture.run_refused(grant("pay", "@pay/devs", "pull", &[])), InvalidCommand::Grantee.into());
}

#[test]
fn short_lifetimes_need_exact_cluster_time() {
    let lag_ms = |ttl_ms| {
        let set = SetPrincipal { ttl_ms, ..SetPrincipal::default() };
        Command::Auth(AuthChange::SetPrincipal(set)).clock_lag_ms_max()
    };
    let lifetimes = [Some(5000), Some(90 * 86_400_000), Some(NO_EXPIRY), None];
    assert_eq!(lifetimes.map(lag_ms), [Some(0), Some(1000), None, None]);
}
