//! Tests how `apply` authorizes registry clients.

use std::sync::atomic::{AtomicU64, Ordering};

use super::fixture::{Fixture, child, digest, put, repo, subject, tag};
use crate::access::client_actor;
use crate::command::{AuthChange, Command, ManifestChild, SetPrincipal};
use crate::outcome::{InvalidCommand, Outcome, Refusal};
use crate::rows::{Actions, Grant};

/// A secret cannot be set again once an account has lost it.
pub(super) fn new_secret() -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    format!("sha256:{:064x}", COUNT.fetch_add(1, Ordering::Relaxed))
}

fn user(name: &str, groups: &[&str]) -> Command {
    Command::Auth(AuthChange::SetPrincipal(SetPrincipal {
        name: name.to_owned(),
        credential: Some(new_secret()),
        groups: Some(groups.iter().map(|group| (*group).to_owned()).collect()),
        ttl_ms: None,
        overlap_ms: 0,
    }))
}

pub(super) fn grant(prefix: &str, grantee: &str, actions: &str, tags: &[&str]) -> Command {
    let is_allowed = |name| actions.split(',').any(|action| action == name);
    let actions = Actions {
        report: is_allowed("report"),
        pull: is_allowed("pull"),
        push: is_allowed("push"),
        delete: is_allowed("delete"),
        admin: is_allowed("admin"),
        scan: is_allowed("scan"),
        bypass: is_allowed("bypass"),
    };
    let grant = Grant { actions, tags: tags.iter().map(|tag| (*tag).to_owned()).collect() };
    let grant = Some(grant).filter(|grant| !grant.actions.is_empty());
    Command::Auth(AuthChange::Grant { prefix: prefix.to_owned(), grantee: grantee.to_owned(), grant })
}

/// Runs a command as the named registry client.
pub(super) fn run_as(fixture: &mut Fixture, name: &str, command: Command) -> Outcome {
    let mut proposal = fixture.proposal(command);
    proposal.actor = client_actor(name);
    fixture.propose(&proposal).outcome
}

pub(super) fn is_denied(outcome: &Outcome) -> bool {
    *outcome == Outcome::Refused(Refusal::Denied)
}

#[test]
fn write_requires_permission_at_apply_time() {
    let mut fixture = Fixture::one_region();
    fixture.record("team/app", 1, 1);
    let upload = |fixture: &Fixture| fixture.record_command("team/app", 2, 1, fixture.index);
    let command = upload(&fixture);
    assert!(!is_denied(&run_as(&mut fixture, "", command)), "all writes are allowed while login is not required");
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    for name in ["", "ada"] {
        let command = upload(&fixture);
        assert!(is_denied(&run_as(&mut fixture, name, command)), "{name:?}");
    }
    fixture.run_ok(user("ada", &["dev"]));
    fixture.run_ok(grant("team", "@dev", "pull,push", &[]));
    let command = upload(&fixture);
    assert!(!is_denied(&run_as(&mut fixture, "ada", command)));
    let other = fixture.record_command("team2/app", 2, 1, fixture.index);
    assert!(is_denied(&run_as(&mut fixture, "ada", other)), "the grant is for a different prefix");
    // Commands that do not come from a client need no grant.
    let command = upload(&fixture);
    fixture.run_ok(command);
    fixture.run_ok(grant("team", "@dev", "", &[]));
    let command = upload(&fixture);
    assert!(is_denied(&run_as(&mut fixture, "ada", command)), "the grant was just revoked");
    assert!(
        is_denied(&run_as(&mut fixture, "ada", Command::Auth(AuthChange::RequireLogin(false)))),
        "clients cannot turn off access control"
    );
}

#[test]
fn expired_user_and_ungranted_delete_are_denied() {
    let mut fixture = Fixture::one_region();
    fixture.record("team/app", 1, 1);
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    fixture.run_ok(user("ada", &[]));
    fixture.run_ok(grant("team", "ada", "pull,push", &[]));
    let delete = || Command::DeleteBlobEntry { repository: repo("team/app"), digest: digest(1) };
    assert!(is_denied(&run_as(&mut fixture, "ada", delete())), "push does not imply delete");
    let upload = |fixture: &Fixture| fixture.record_command("team/app", 2, 1, fixture.index);
    let command = upload(&fixture);
    assert!(!is_denied(&run_as(&mut fixture, "ada", command)));
    let for_a_minute = SetPrincipal { name: "ada".to_owned(), ttl_ms: Some(60_000), ..SetPrincipal::default() };
    fixture.run_ok(Command::Auth(AuthChange::SetPrincipal(for_a_minute)));
    fixture.advance_time(60_000);
    let command = upload(&fixture);
    assert!(is_denied(&run_as(&mut fixture, "ada", command)), "the user has expired");
}

#[test]
fn grant_globs_restrict_tag_push_and_delete() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    fixture.run_ok(user("ci", &[]));
    fixture.run_ok(grant("r", "ci", "pull,push,delete", &["rc-*"]));
    let set = |tags: &[&str]| Command::PutManifest(Box::new(put("r", 100, &[1], tags)));
    assert!(is_denied(&run_as(&mut fixture, "ci", set(&["latest"]))));
    assert!(is_denied(&run_as(&mut fixture, "ci", set(&["rc-1", "latest"]))));
    assert!(!is_denied(&run_as(&mut fixture, "ci", set(&["rc-1"]))));
    assert!(!is_denied(&run_as(&mut fixture, "ci", set(&[]))), "a push by digest sets no tags");
    fixture.put_ok(put("r", 100, &[1], &["latest"]));
    let delete = Command::DeleteManifest { repository: repo("r"), digest: digest(100) };
    assert!(is_denied(&run_as(&mut fixture, "ci", delete)), "this would also delete `latest`");
    // The client also cannot delete the children or referrers of other tags.
    let mut index = put("r", 101, &[], &["latest"]);
    index.children = vec![ManifestChild { may_be_manifest: true, ..child(102) }];
    let mut signature = put("r", 103, &[1], &[]);
    signature.subject = subject(101);
    fixture.put_ok(put("r", 102, &[1], &[]));
    fixture.put_ok(index);
    fixture.put_ok(signature);
    fixture.put_ok(put("r", 104, &[1], &[]));
    for (number, denied) in [(102, true), (103, true), (104, false)] {
        let delete = Command::DeleteManifest { repository: repo("r"), digest: digest(number) };
        assert_eq!(is_denied(&run_as(&mut fixture, "ci", delete)), denied, "{number}");
    }
    let untag = |name| Command::DeleteTag { repository: repo("r"), tag: tag(name), precondition: None };
    assert!(is_denied(&run_as(&mut fixture, "ci", untag("latest"))));
    assert!(!is_denied(&run_as(&mut fixture, "ci", untag("rc-1"))));
}

#[test]
fn mount_requires_pull_on_source() {
    let mut fixture = Fixture::one_region();
    fixture.record("secret", 1, 1);
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    fixture.run_ok(user("ada", &[]));
    fixture.run_ok(grant("own", "ada", "pull,push", &[]));
    let mount = |from: Option<&str>| Command::MountBlob { from: from.map(repo), to: repo("own"), digest: digest(1) };
    assert!(is_denied(&run_as(&mut fixture, "ada", mount(Some("secret")))));
    assert!(is_denied(&run_as(&mut fixture, "ada", mount(None))), "knowing a digest does not grant access");
    fixture.run_ok(grant("secret", "ada", "pull", &[]));
    assert!(!is_denied(&run_as(&mut fixture, "ada", mount(Some("secret")))));
    assert!(
        is_denied(&run_as(&mut fixture, "ada", mount(None))),
        "a mount without a source needs pull on all repositories"
    );
    fixture.run_ok(grant("", "ada", "pull", &[]));
    assert!(!is_denied(&run_as(&mut fixture, "ada", mount(None))), "pull on all repositories allows any mount");
}

#[test]
fn recreated_principal_inherits_no_grants() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(user("ada", &["dev"]));
    fixture.run_ok(grant("team", "ada", "pull,push", &[]));
    fixture.run_ok(grant("team", "@dev", "pull", &[]));
    let generation = fixture.view().access().unwrap().principal("ada").unwrap().generation;
    let change = SetPrincipal { name: "ada".to_owned(), ttl_ms: Some(60_000), ..SetPrincipal::default() };
    fixture.run_ok(Command::Auth(AuthChange::SetPrincipal(change)));
    let access = fixture.view().access().unwrap();
    assert_eq!(access.principal("ada").unwrap().generation, generation, "the password is the same");
    assert_eq!(access.principal("ada").unwrap().groups.len(), 1);
    fixture.advance_time(60_000);
    assert!(fixture.view().access().unwrap().principal("ada").is_none(), "the user has expired");
    let remove = || Command::Auth(AuthChange::RemovePrincipal { name: "ada".to_owned() });
    fixture.run_ok(remove());
    assert_eq!(fixture.run_refused(remove()), InvalidCommand::UnknownPrincipal.into());
    fixture.run_ok(user("ada", &[]));
    let access = fixture.view().access().unwrap();
    assert!(access.principal("ada").unwrap().generation > generation);
    assert_eq!(access.grants().len(), 1, "only the group's grant is left");
    for (command, refusal) in [
        (user("a b", &[]), InvalidCommand::OperatorName),
        (user("ada", &["a b"]), InvalidCommand::Grantee),
        (grant("team", "user:ada", "pull", &[]), InvalidCommand::Grantee),
        (grant("Team", "ada", "pull", &[]), InvalidCommand::Prefix),
    ] {
        assert_eq!(fixture.run_refused(command), refusal.into());
    }
    let unknown = SetPrincipal { name: "eve".to_owned(), ..SetPrincipal::default() };
    assert_eq!(
        fixture.run_refused(Command::Auth(AuthChange::SetPrincipal(unknown))),
        InvalidCommand::UnknownPrincipal.into()
    );
}

#[test]
fn node_removal_deletes_signing_key() {
    let mut fixture = Fixture::three_regions();
    fixture.run_ok(Command::Auth(AuthChange::SetSigningKey(vec![1, 2, 3].into())));
    assert!(fixture.view().signing_key().unwrap().is_some());
    fixture.run_ok(Command::RemoveMember { member: domain::MemberId(2), force: true });
    assert!(fixture.view().signing_key().unwrap().is_none(), "the signing key must be rotated");
    // A restore without the cluster key installs a new CA, even if it removes no node.
    fixture.run_ok(Command::Auth(AuthChange::SetSigningKey(vec![1, 2, 3].into())));
    fixture.run_ok(Command::Auth(AuthChange::SetCa {
        certificate: vec![1].into(),
        sealed_key: vec![2].into(),
        node: domain::NodeId(1),
        key: domain::KeyId([3; 32]),
    }));
    assert!(fixture.view().signing_key().unwrap().is_none(), "the old signing key can no longer be unsealed");
}

pub(super) fn password_user(name: &str) -> Command {
    let credential = Some("$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHQ$aGFzaA".to_owned());
    Command::Auth(AuthChange::SetPrincipal(SetPrincipal {
        name: name.to_owned(),
        credential,
        ..SetPrincipal::default()
    }))
}

pub(super) fn robot(name: &str) -> Command {
    let credential = Some(new_secret());
    Command::Auth(AuthChange::SetPrincipal(SetPrincipal {
        name: name.to_owned(),
        credential,
        ..SetPrincipal::default()
    }))
}

#[test]
fn user_robot_never_exceeds_owner_permissions() {
    let mut fixture = Fixture::one_region();
    fixture.record("team/app", 1, 1);
    fixture.run_ok(password_user("ada"));
    fixture.run_ok(password_user("bob"));
    assert!(
        is_denied(&run_as(&mut fixture, "ada", robot("ada+ci"))),
        "the client is not authenticated while login is off"
    );
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    fixture.run_ok(grant("team", "ada", "pull,push", &["v*"]));
    assert_eq!(run_as(&mut fixture, "ada", robot("ada+ci")), Outcome::Done);
    for (actor, target) in
        [("bob", "ada+ci"), ("bob", "bob"), ("ada", "ada"), ("ada", "ci"), ("", "+ci"), ("ada+ci", "ada+ci")]
    {
        assert!(is_denied(&run_as(&mut fixture, actor, robot(target))), "{actor:?} must not create {target}");
        let remove = Command::Auth(AuthChange::RemovePrincipal { name: target.to_owned() });
        assert!(is_denied(&run_as(&mut fixture, actor, remove)), "{actor:?} must not remove {target}");
    }
    assert!(is_denied(&run_as(&mut fixture, "ada+ci", robot("ada+ci+ci"))), "a robot cannot create robots");
    // A robot needs a grant of its own and a grant to its owner.
    let push = |tags: &[&str]| Command::PutManifest(Box::new(put("team/app", 100, &[1], tags)));
    assert!(is_denied(&run_as(&mut fixture, "ada+ci", push(&[]))), "the robot has no grants yet");
    assert_eq!(run_as(&mut fixture, "ada", grant("", "ada+ci", "pull,push,delete", &["*-rc"])), Outcome::Done);
    assert!(!is_denied(&run_as(&mut fixture, "ada+ci", push(&["v1-rc"]))));
    for tag in ["v1", "latest-rc"] {
        assert!(
            is_denied(&run_as(&mut fixture, "ada+ci", push(&[tag]))),
            "{tag}: both the robot's and the owner's globs must match"
        );
    }
    let delete = Command::DeleteManifest { repository: repo("team/app"), digest: digest(100) };
    assert!(is_denied(&run_as(&mut fixture, "ada+ci", delete)), "the owner cannot delete");
    fixture.run_ok(grant("team", "ada", "", &[]));
    assert!(is_denied(&run_as(&mut fixture, "ada+ci", push(&["v1-rc"]))), "the owner's grant was revoked");
    // Robots per user are limited, and are deleted with their owner.
    for number in 0..19 {
        assert_eq!(run_as(&mut fixture, "ada", robot(&format!("ada+{number}"))), Outcome::Done);
    }
    let surplus = run_as(&mut fixture, "ada", robot("ada+surplus"));
    assert!(
        matches!(surplus, Outcome::Refused(Refusal::Invalid(InvalidCommand::TooMany { allowed: 20, .. }))),
        "{surplus:?}"
    );
    assert_eq!(
        run_as(&mut fixture, "ada", robot("ada+ci")),
        Outcome::Done,
        "an existing robot can be updated at the limit"
    );
    fixture.run_ok(Command::Auth(AuthChange::RemovePrincipal { name: "ada".to_owned() }));
    let access = fixture.view().access().unwrap();
    assert_eq!((access.principals().len(), access.grants().len()), (1, 0));
    assert_eq!(
        fixture.run_refused(robot("ada+ci")),
        InvalidCommand::UnknownPrincipal.into(),
        "the owner no longer exists"
    );
}

#[test]
fn prefix_admin_grants_only_under_prefix() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    fixture.run_ok(password_user("ada"));
    fixture.run_ok(user("ci", &[]));
    fixture.run_refused(grant("team", "ada", "admin", &["v*"]));
    fixture.run_ok(grant("team", "ada", "admin", &[]));
    let access = fixture.view().access().unwrap();
    assert_eq!(access.grants()[0].2, &Grant { actions: Actions::ALL, tags: Vec::new() }, "admin implies all actions");
    fixture.run_ok(grant("team", "ci", "admin", &[]));
    assert!(is_denied(&run_as(&mut fixture, "ci", grant("team", "ci", "pull", &[]))), "a robot cannot manage grants");
    for (prefix, is_allowed) in [("team", true), ("team/app", true), ("", false), ("team2", false), ("te", false)] {
        for actions in ["pull", "admin", ""] {
            let outcome = run_as(&mut fixture, "ada", grant(prefix, "bob", actions, &[]));
            assert_eq!(!is_denied(&outcome), is_allowed, "{actions:?} on {prefix:?}: {outcome:?}");
        }
    }
    let groups =
        SetPrincipal { name: "ada".to_owned(), groups: Some(["ops".to_owned()].into()), ..SetPrincipal::default() };
    assert!(is_denied(&run_as(&mut fixture, "ada", Command::Auth(AuthChange::SetPrincipal(groups)))));
    fixture.run_ok(grant("team", "ada", "pull", &[]));
    assert!(is_denied(&run_as(&mut fixture, "ada", grant("team/app", "bob", "pull", &[]))), "admin was just revoked");
}

/// Level 5 must behave as it does in releases without user-owned robots.
#[test]
fn user_robots_require_level_6() {
    let mut fixture = Fixture::initialized_at(5);
    fixture.run_ok(password_user("ada"));
    assert_eq!(
        run_as(&mut fixture, "ada", grant("team", "bob", "pull", &[])),
        Outcome::Done,
        "level 5 leaves this check to the HTTP layer"
    );
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    assert_eq!(fixture.run_refused(robot("ada+ci")), InvalidCommand::OperatorName.into());
    assert_eq!(fixture.run_refused(grant("team", "ada+ci", "pull", &[])), InvalidCommand::Grantee.into());
    assert!(is_denied(&run_as(&mut fixture, "ada", robot("ada+ci"))));
    assert!(is_denied(&run_as(
        &mut fixture,
        "ada",
        Command::Auth(AuthChange::RemovePrincipal { name: "ada+ci".to_owned() })
    )));
    assert_eq!(
        fixture.run_refused(grant("team", "ada", "admin", &[])),
        Refusal::LevelNotActive { needed: 6, active: 5 }
    );
    fixture.open(1, 1, 1);
    fixture.run_ok(Command::RaiseFormat { level: 6 });
    assert_eq!(run_as(&mut fixture, "ada", robot("ada+ci")), Outcome::Done);
}
