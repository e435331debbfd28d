//! Tests that the policies of teams take effect, and never weaken a policy that their author does not administer.

use super::access::{grant, password_user, run_as};
use super::fixture::{Fixture, digest, policy, put, repo, tag};
use crate::command::{AuthChange, Command, GateChange, RemoteChange, SetPolicy, TeamChange};
use crate::level::NAMESPACES_LEVEL;
use crate::outcome::{Outcome, Refusal};
use crate::rows::{DeletionRules, Gate, Retention, TeamPolicy, Upstream};
use crate::view::TagExpiry;

const HOUR: u64 = 3_600_000;

fn set(fixture: &mut Fixture, prefix: &str, policy: TeamPolicy) {
    fixture.run_ok(Command::Team(TeamChange::SetPolicy { prefix: prefix.to_owned(), policy }));
}

fn keeping(retention: Retention) -> TeamPolicy {
    TeamPolicy { retention: Some(retention), ..TeamPolicy::default() }
}

fn protecting(globs: &[&str], trash_ms: u64) -> TeamPolicy {
    let immutable_tags = globs.iter().map(ToString::to_string).collect();
    TeamPolicy { immutable_tags, trash_ms: Some(trash_ms), ..TeamPolicy::default() }
}

fn last(count: u32) -> Retention {
    Retention { last: Some(count), ..Retention::default() }
}

/// Pushes the tags `a`, `b` and `c` in that order.
fn push_three(fixture: &mut Fixture, repository: &str) {
    for (number, name) in [(101, "a"), (102, "b"), (103, "c")] {
        fixture.image(repository, number, &[name]);
    }
}

#[test]
fn immutable_tags_add_up_and_the_longest_trash_period_applies() {
    let mut fixture = Fixture::one_region();
    push_three(&mut fixture, "team/sub/app");
    set(&mut fixture, "team", protecting(&["b"], 0));
    set(&mut fixture, "team/sub", protecting(&["*", "!a", "!b"], 2 * HOUR));
    let immutable_tags = Some(vec!["a".to_owned()]);
    fixture.run_ok(Command::SetPolicy(SetPolicy { immutable_tags, trash_ms: Some(HOUR), ..policy("") }));
    for (name, prefix) in [("a", ""), ("b", "team"), ("c", "team/sub")] {
        let refusal = Refusal::Immutable { tag: name.to_owned(), prefix: prefix.to_owned() };
        assert_eq!(fixture.put_refused(put("team/sub/app", 104, &[1], &[name])), refusal);
        let delete = Command::DeleteTag { repository: repo("team/sub/app"), tag: tag(name), precondition: None };
        assert_eq!(fixture.run_refused(delete), refusal);
    }
    assert_eq!(fixture.view().deletion_rules("team/sub/app").unwrap().trash_ms, 2 * HOUR);
    assert_eq!(fixture.view().deletion_rules("team-b").unwrap().trash_ms, HOUR);
}

#[test]
fn only_an_admin_of_the_parent_overrides_its_team_policy() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    for (prefix, name) in [("team", "lead"), ("team/ci", "dev")] {
        fixture.run_ok(password_user(name));
        fixture.run_ok(grant(prefix, name, "admin", &[]));
    }
    let retention = Some(last(3));
    fixture.run_ok(Command::SetPolicy(SetPolicy { retention, trash_ms: Some(HOUR), ..policy("team") }));
    // The count and the trash hours that are asked for, and those that then apply in `team/ci`.
    for (name, prefix, (count, hours), expected) in [
        ("lead", "team", (20, 9), (20, 9)),
        ("dev", "team/ci", (6, 3), (20, 9)),
        ("lead", "team/ci", (5, 3), (5, 9)),
        ("lead", "team/ci", (5, 2), (5, 2)),
        ("dev", "team/ci", (5, 0), (5, 9)),
        ("dev", "team/ci", (4, 0), (20, 9)),
        ("lead", "team/ci", (2, 2), (3, 2)),
        ("lead", "team/ci", (2, 0), (3, 1)),
    ] {
        let policy = TeamPolicy { trash_ms: Some(hours * HOUR), ..keeping(last(count)) };
        let command = Command::Team(TeamChange::SetPolicy { prefix: prefix.to_owned(), policy });
        assert_eq!(run_as(&mut fixture, name, command), Outcome::Done);
        let rules = fixture.view().deletion_rules("team/ci/app").unwrap();
        assert_eq!((rules.retention.retention.last.unwrap(), rules.trash_ms / HOUR), expected, "{name} {count}");
    }
}

#[test]
fn later_policies_of_operators_below_the_namespace_win() {
    let mut fixture = Fixture::one_region();
    let repositories = ["team/app", "team/kept", "team/held"];
    repositories.iter().for_each(|name| push_three(&mut fixture, name));
    fixture.set_retention("", Retention { untagged_ms: Some(HOUR), ..Retention::default() });
    set(&mut fixture, "team", keeping(last(1)));
    fixture.set_retention("team/kept", last(2));
    fixture.set_retention("team/held", Retention::default());
    repositories.iter().for_each(|name| fixture.expire(name));
    assert_eq!(repositories.map(|name| fixture.tags_of(name).concat()), ["c", "bc", "abc"]);
}

#[test]
fn size_limit_of_a_team_skips_repositories_with_keep_rules_of_operators() {
    let mut fixture = Fixture::one_region();
    push_three(&mut fixture, "team/app");
    push_three(&mut fixture, "team/kept");
    set(&mut fixture, "team", keeping(Retention { size_bytes: Some(1), ..Retention::default() }));
    fixture.set_retention("team/kept", last(3));
    let view = fixture.view();
    let plan = view.plan_eviction(&view.eviction_rules().unwrap()[0]).unwrap();
    drop(view);
    for eviction in plan {
        fixture.run_ok(Command::Remote(RemoteChange::Evict(Box::new(eviction))));
    }
    assert_eq!(["team/app", "team/kept"].map(|name| fixture.tags_of(name).concat()), ["c", "abc"]);
}

#[test]
fn pulls_under_a_teams_hold_still_count_for_the_operators_rule() {
    let mut fixture = Fixture::one_region();
    push_three(&mut fixture, "team/app");
    fixture.set_retention("", Retention { pulled_ms: Some(HOUR), ..Retention::default() });
    set(&mut fixture, "team", keeping(Retention::default()));
    fixture.advance_time(2 * HOUR);
    let manifests = fixture.view().pulls_to_report(vec![(repo("team/app"), digest(101))]).unwrap();
    fixture.run_ok(Command::RecordPulls { manifests });
    fixture.expire("team/app");
    assert_eq!(fixture.tags_of("team/app"), ["a", "b", "c"]);
    set(&mut fixture, "team", TeamPolicy::default());
    fixture.expire("team/app");
    assert_eq!(fixture.tags_of("team/app"), ["a"]);
}

#[test]
fn team_policy_does_not_apply_to_a_cache() {
    let mut fixture = Fixture::one_region();
    let cache = Upstream { name: "hub".into(), prefix: "team/hub".into(), ..Upstream::default() };
    fixture.run_ok(Command::Remote(RemoteChange::SetUpstream(Box::new(cache))));
    for prefix in ["team", "team/hub"] {
        set(&mut fixture, prefix, TeamPolicy { retention: Some(last(1)), ..protecting(&["*"], HOUR) });
    }
    assert_eq!(fixture.view().deletion_rules("team/hub/app").unwrap(), DeletionRules::default());
}

#[test]
fn outlook_agrees_with_what_retention_deletes() {
    let mut fixture = Fixture::one_region();
    fixture.image("team/app", 104, &["v1"]);
    push_three(&mut fixture, "team/app");
    let retention = Some(Retention { pushed_ms: Some(HOUR), ..last(2) });
    set(&mut fixture, "team", TeamPolicy { retention, ..protecting(&["v*"], 0) });
    let outlook = |fixture: &Fixture| {
        let view = fixture.view();
        let tags = view.tags(&repo("team/app"), None, 10).unwrap();
        Vec::from_iter(view.tag_outlooks(&repo("team/app"), &tags).unwrap().iter().map(|tag| tag.expiry))
    };
    let others = [TagExpiry::WhenDisplaced, TagExpiry::WhenDisplaced, TagExpiry::Never];
    // Ages count from the first tick after a push.
    fixture.advance_time(HOUR / 2);
    assert_eq!(outlook(&fixture)[0], TagExpiry::After { remaining_ms: HOUR / 2 + 60_000 });
    assert_eq!(outlook(&fixture)[1..], others);
    fixture.advance_time(HOUR);
    assert_eq!(outlook(&fixture)[0], TagExpiry::NextRun);
    fixture.expire("team/app");
    assert_eq!(outlook(&fixture), others);
}

#[test]
fn last_change_or_deletion_decides_who_manages_a_setting() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    fixture.run_ok(password_user("lead"));
    fixture.run_ok(grant("team", "lead", "admin", &[]));
    let group = |members: &[&str]| {
        let members = members.iter().map(ToString::to_string).collect();
        Command::Team(TeamChange::SetGroup { name: "team/devs".to_owned(), members })
    };
    let team_policy = |policy| Command::Team(TeamChange::SetPolicy { prefix: "team".to_owned(), policy });
    let gate = |gate| Command::Gate(GateChange::SetGate { prefix: Gate::id("team", true), gate });
    let denying = Gate { deny: Some(domain::Severity::High), pulls: true, ..Gate::default() };
    for (kind, name, create, delete) in [
        ("grant", "@team/devs", grant("team", "@team/devs", "pull", &[]), group(&[])),
        ("group", "team/devs", group(&["lead"]), group(&[])),
        ("policy", "team", team_policy(keeping(last(1))), team_policy(TeamPolicy::default())),
        ("gate", "team", gate(Some(denying.clone())), gate(None)),
    ] {
        let key = ["team", kind, name].map(str::to_owned);
        let is_team = |fixture: &Fixture| fixture.is_of_team(&key);
        fixture.run_ok(create.clone());
        assert_eq!(run_as(&mut fixture, "lead", create), Outcome::Done);
        assert!(!is_team(&fixture), "{kind} was not changed");
        assert_eq!(run_as(&mut fixture, "lead", delete), Outcome::Done);
        assert!(is_team(&fixture), "{kind}");
    }
    for prefix in ["team".to_owned(), Gate::id("other", true)] {
        let change = GateChange::SetGate { prefix, gate: Some(denying.clone()) };
        assert_eq!(run_as(&mut fixture, "lead", Command::Gate(change)), Outcome::Refused(Refusal::Denied));
    }
}

#[test]
fn trash_off_overrules_a_team_once_it_is_set_after_the_upgrade() {
    let mut fixture = Fixture::three_regions_at(NAMESPACES_LEVEL - 1);
    set(&mut fixture, "team", protecting(&[], HOUR));
    let off = |prefix: &str| Command::SetPolicy(SetPolicy { trash_ms: Some(0), ..policy(prefix) });
    for (command, expected_ms) in [
        (off("team/ci"), HOUR),
        (Command::RaiseFormat { level: NAMESPACES_LEVEL }, HOUR),
        (off(""), HOUR),
        (off("team/ci"), 0),
        (Command::SetPolicy(SetPolicy { remove: true, ..policy("team/ci") }), HOUR),
    ] {
        fixture.run_ok(command);
        let periods = ["team/ci/app", "team/app"].map(|name| fixture.view().deletion_rules(name).unwrap().trash_ms);
        assert_eq!(periods, [expected_ms, HOUR]);
    }
}
