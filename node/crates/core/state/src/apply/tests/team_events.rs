//! Tests team webhooks, the activity of namespaces, refused pushes, and the types of actors.

use domain::Revision;
use domain::event::{Kind, Position};

use super::access::{grant, is_denied, password_user, robot, run_as};
use super::events::{last_events, subscription};
use super::fixture::{Fixture, digest, put, repo, tag};
use crate::command::{AuthChange, Command, EventsChange, TeamChange, WebhookChange};
use crate::level::{REMOTE_LEVEL, TEAMS_LEVEL};
use crate::outcome::{InvalidCommand, LimitKind, Outcome, Refusal, TeamRefusal};
use crate::rows::{AuditRetention, Egress, RefusedPush, Retention, Subscription};
use crate::table::read::ReadState as _;
use crate::table::space::{self, Space};

const DAY_MS: u64 = 86_400_000;

/// `lead` is an admin of `pay`.
fn setup() -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    fixture.run_ok(password_user("lead"));
    fixture.run_ok(grant("pay", "lead", "admin", &[]));
    fixture
}

fn change(name: &str, change: WebhookChange) -> Command {
    Command::Events(EventsChange::Webhook(name.to_owned(), change))
}

/// Creates or replaces a webhook for tag moves and mounts.
fn set_with_owner(fixture: &Fixture, name: &str, prefix: &str, belongs_to_team: bool) -> Command {
    let subscription = Box::new(Subscription { prefix: prefix.to_owned(), belongs_to_team, ..subscription() });
    let replaces = fixture.view().webhook(name).unwrap().map(|hook| hook.changed);
    change(name, WebhookChange::Set { subscription, replaces })
}

fn set(fixture: &Fixture, name: &str, prefix: &str) -> Command {
    set_with_owner(fixture, name, prefix, false)
}

fn set_as_lead(fixture: &mut Fixture, name: &str, prefix: &str) -> Outcome {
    let command = set_with_owner(fixture, name, prefix, true);
    run_as(fixture, "lead", command)
}

fn outside() -> Refusal {
    TeamRefusal::OutsideNamespace { namespace: "pay".to_owned() }.into()
}

fn has_rows(fixture: &Fixture, space: Space) -> bool {
    !fixture.database.read().unwrap().entries_with_prefix(&space::root(space), None, 1).unwrap().is_empty()
}

#[test]
fn team_webhook_stays_in_its_namespace() {
    let mut fixture = setup();
    for prefix in ["", "search", "pay2"] {
        assert_eq!(set_as_lead(&mut fixture, "pay/deploy", prefix), Outcome::Refused(outside()), "{prefix}");
    }
    for (name, prefix) in [("deploy", "pay"), ("search/deploy", "search")] {
        assert!(is_denied(&set_as_lead(&mut fixture, name, prefix)), "{name}");
    }
    assert!(is_denied(&run_as(&mut fixture, "lead", Command::Events(EventsChange::SetEgress(Egress::default())))));
    assert_eq!(set_as_lead(&mut fixture, "pay/deploy", "pay/api"), Outcome::Done);
    let unconfined = set(&fixture, "pay/spy", "");
    assert!(is_denied(&run_as(&mut fixture, "lead", unconfined)));
    let disown = set(&fixture, "pay/deploy", "");
    assert_eq!(fixture.run_refused(disown), Refusal::from(InvalidCommand::WebhookConflict));
    let widen = set_with_owner(&fixture, "pay/deploy", "", true);
    assert_eq!(fixture.run_refused(widen), outside(), "not even an operator widens it");
    fixture.run_ok(Command::Auth(AuthChange::RemovePrincipal { name: "lead".to_owned() }));
    assert_eq!(fixture.view().team_webhooks("pay").unwrap().len(), 1);
}

#[test]
fn team_cannot_take_over_an_operators_webhook() {
    let mut fixture = setup();
    fixture.run_ok(set(&fixture, "pay/scanner", "pay"));
    assert!(is_denied(&set_as_lead(&mut fixture, "pay/scanner", "pay")));
    assert!(is_denied(&run_as(&mut fixture, "lead", change("pay/scanner", WebhookChange::Remove))));
    assert!(fixture.view().team_webhooks("pay").unwrap().is_empty());
}

#[test]
fn activity_lists_only_the_teams_own_webhooks() {
    let mut fixture = setup();
    assert_eq!(set_as_lead(&mut fixture, "pay/deploy", "pay"), Outcome::Done);
    fixture.run_ok(set(&fixture, "pay/scanner", "pay"));
    for name in ["pay/deploy", "pay/scanner"] {
        fixture.run_ok(change(name, WebhookChange::Remove));
    }
    assert_eq!(actions(&fixture, "pay", 10), ["webhook.remove", "webhook.set", "grant.set"]);
}

#[test]
fn team_webhook_needs_its_format_level() {
    let mut fixture = Fixture::initialized_at(REMOTE_LEVEL);
    fixture.run_refused(set_with_owner(&fixture, "pay/deploy", "pay", true));
    fixture.run_ok(set(&fixture, "pay/deploy", "pay"));
}

#[test]
fn teams_and_operators_have_separate_webhook_limits() {
    let mut fixture = setup();
    for number in 0..20 {
        assert_eq!(set_as_lead(&mut fixture, &format!("pay/hook-{number}"), "pay"), Outcome::Done);
    }
    let full = InvalidCommand::TooMany { kind: LimitKind::NamespaceWebhooks, given: 21, allowed: 20 };
    assert_eq!(set_as_lead(&mut fixture, "pay/eu/hook", "pay/eu"), Outcome::Refused(full.into()));
    for number in 0..100 {
        fixture.run_ok(set(&fixture, &format!("hook-{number}"), ""));
    }
    fixture.run_refused(set(&fixture, "one-more", ""));
    fixture.run_ok(set_with_owner(&fixture, "search/hook", "search", true));
}

#[test]
fn team_webhook_has_optional_events_recorded_only_under_its_prefix() {
    let mut fixture = setup();
    fixture.record("base", 1, 1);
    assert_eq!(set_as_lead(&mut fixture, "pay/mounts", "pay"), Outcome::Done);
    assert!(!fixture.view().event_log().unwrap().recorded_kinds().contains(Kind::BlobMounted));
    let is_recorded = |fixture: &mut Fixture, to: &str| {
        fixture.run_ok(Command::MountBlob { from: Some(repo("base")), to: repo(to), digest: digest(1) });
        last_events(fixture).contains(&"blob-mounted base".to_owned())
    };
    assert!(is_recorded(&mut fixture, "pay/api"));
    assert!(!is_recorded(&mut fixture, "search/api"));
    fixture.run_ok(change("pay/mounts", WebhookChange::Remove));
    assert!(!is_recorded(&mut fixture, "pay/web"));
}

fn actions(fixture: &Fixture, namespace: &str, limit: usize) -> Vec<String> {
    let (records, _) = fixture.view().activity(namespace, None, limit).unwrap();
    records.into_iter().map(|record| record.action).collect()
}

#[test]
fn activity_is_found_without_reading_other_namespaces() {
    let mut fixture = setup();
    fixture.put_ok(put("pay/api", 101, &[], &["v1"]));
    fixture.put_ok(put("pay/eu/west/b/api", 102, &[], &["v1"]));
    for number in 110..120 {
        fixture.put_ok(put("pay2/api", number, &[], &["v1"]));
    }
    assert_eq!(actions(&fixture, "pay", 3), ["manifest.push", "manifest.push", "grant.set"]);
    assert_eq!(actions(&fixture, "pay/eu/west/b", 3), ["manifest.push"]);
    assert!(actions(&fixture, "pay/eu/west/a", 3).is_empty());
    let (_, rest) = fixture.view().activity("pay", None, 2).unwrap();
    let (older, end) = fixture.view().activity("pay", rest, 2).unwrap();
    assert_eq!((older.len(), end), (1, None));
}

#[test]
fn activity_includes_what_retention_deleted() {
    let mut fixture = Fixture::one_region();
    fixture.image("pay/api", 101, &["v1"]);
    fixture.image("pay/api", 102, &["v2"]);
    fixture.set_retention("pay", Retention { last: Some(1), ..Retention::default() });
    fixture.expire("pay/api");
    fixture.expire("pay/api");
    assert_eq!(actions(&fixture, "pay", 2), ["retention.delete", "policy.set"]);
    let (records, _) = fixture.view().activity("pay", None, 1).unwrap();
    assert!(records[0].details.contains(&("tags".to_owned(), "v1".to_owned())), "{records:?}");
}

fn refusal(account: &str, repository: &str, tag: &str) -> RefusedPush {
    RefusedPush {
        repository: repo(repository),
        reference: tag.to_owned(),
        account: account.to_owned(),
        cause_name: String::new(),
        region: "a".to_owned(),
        status: 403,
        code: "DENIED".to_owned(),
        reason: "the tag is immutable".to_owned(),
        at_ms: 1,
        count: 2,
    }
}

fn refuse(fixture: &mut Fixture, pushes: Vec<RefusedPush>) {
    fixture.run_ok(Command::Team(TeamChange::RecordRefusals(pushes)));
}

fn refused_in(fixture: &Fixture, namespace: &str) -> Vec<String> {
    let pushes = fixture.view().refusals_in(namespace, None, 100).unwrap();
    pushes.into_iter().map(|(_, push)| format!("{} {} {}", push.account, push.reference, push.count)).collect()
}

#[test]
fn repeated_refusal_is_counted_and_becomes_the_newest() {
    let mut fixture = setup();
    let pushes = [("pay/api", "v1"), ("pay/api", "v2"), ("pay2/api", "v3")];
    refuse(&mut fixture, pushes.map(|(repository, tag)| refusal("lead", repository, tag)).to_vec());
    refuse(&mut fixture, vec![refusal("lead", "pay/api", "v1")]);
    assert_eq!(refused_in(&fixture, "pay"), ["lead v1 4", "lead v2 2"]);
}

#[test]
fn refused_pull_is_no_repeat_of_a_push_and_may_be_anonymous() {
    let mut fixture = setup();
    let pushes = vec![refusal("lead", "pay/api", "v1"), refusal("", "pay/api", "v1")];
    refuse(&mut fixture, pushes.clone());
    refuse(&mut fixture, pushes.into_iter().map(RefusedPush::into_pull).collect());
    assert_eq!(refused_in(&fixture, "pay"), [" v1 2", "lead v1 2", "lead v1 2"]);
}

#[test]
fn account_evicts_only_its_own_refusals() {
    let mut fixture = setup();
    fixture.run_ok(robot("ci"));
    refuse(&mut fixture, vec![refusal("lead", "pay/api", "v1")]);
    refuse(&mut fixture, (0..100).map(|number| refusal("ci", "pay/api", &format!("v{number}"))).collect());
    let refused = refused_in(&fixture, "pay");
    assert_eq!((refused.len(), refused[0].as_str(), refused[20].as_str()), (21, "ci v99 2", "lead v1 2"));
}

#[test]
fn refusals_are_deleted_with_their_account() {
    let mut fixture = setup();
    fixture.run_ok(robot("lead+ci"));
    let both = || vec![refusal("lead", "pay/api", "v1"), refusal("lead+ci", "pay/api", "v1")];
    refuse(&mut fixture, both());
    assert_eq!(fixture.view().refusals_of_robots("lead+").unwrap().len(), 1);
    fixture.run_ok(Command::Auth(AuthChange::RemovePrincipal { name: "lead".to_owned() }));
    refuse(&mut fixture, both());
    assert!(!has_rows(&fixture, Space::Refusals));
}

#[test]
#[ignore = "runs by area"]
fn refusals_and_activity_expire() {
    let mut fixture = setup();
    refuse(&mut fixture, vec![refusal("lead", "pay/api", "v1")]);
    fixture.run_ok(Command::Auth(AuthChange::SetAuditRetention(AuditRetention { records: 0, age_ms: 0 })));
    let remaining = |fixture: &Fixture| [Space::Refusals, Space::Activity].map(|space| has_rows(fixture, space));
    fixture.advance_time(DAY_MS);
    assert_eq!(remaining(&fixture), [true; 2]);
    // The longest ticks that `apply` accepts.
    for _ in 0..8 * DAY_MS / 120_000 {
        fixture.tick(120_000);
    }
    assert_eq!(remaining(&fixture), [false; 2]);
}

#[test]
fn rows_tell_an_operator_from_an_account_of_the_same_name() {
    let typed = ["operator:ada", "robot:ada", "account:lead", "robot:ada", "retention"];
    for (level, expected) in [(REMOTE_LEVEL, ["ada", "ada", "lead", "robot:ada", "retention"]), (TEAMS_LEVEL, typed)] {
        let mut fixture = Fixture::initialized_at(level);
        fixture.open(1, 1, 1);
        fixture.run_ok(robot("ada"));
        fixture.run_ok(password_user("lead"));
        let actors = ["ada", "user:ada", "user:lead", "robot:ada", "retention"];
        for (number, (actor, expected)) in (101..).zip(actors.into_iter().zip(expected)) {
            let mut proposal = fixture.proposal(Command::PutManifest(Box::new(put("r", number, &[], &["t"]))));
            actor.clone_into(&mut proposal.actor);
            fixture.propose(&proposal);
            let view = fixture.view();
            let events = view.events(Position::before(Revision(fixture.index)), 1).unwrap();
            assert_eq!(events[0].origin.actor, expected);
            assert_eq!(view.tag(&repo("r"), &tag("t")).unwrap().unwrap().actor, expected);
        }
    }
}
