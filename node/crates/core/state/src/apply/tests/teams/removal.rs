//! Tests of the removal of a namespace.

use domain::{RegionId, Revision};

use super::{access, approve, group, setup, team_policy};
use crate::apply::tests::access::{grant, is_denied, password_user, robot, run_as};
use crate::apply::tests::fixture::{Fixture, policy, put, repo, tag};
use crate::command::{Command, SetPolicy, TeamChange, TrashChange};
use crate::outcome::{Refusal, TeamRefusal};
use crate::rows::{Placement, TrashAction};
use crate::table::TABLE;
use crate::table::space::Space;
use crate::view::invariants;

const TRASH_MS: u64 = 600_000;

/// History that the next team cannot read, and rows that the cluster deletes by itself.
const LASTING: [Space; 10] = [
    Space::SiteUseTimes,
    Space::GateQueue,
    Space::Namespaces,
    Space::Activity,
    Space::TagHistory,
    Space::ExceptionRevisions,
    Space::ImportChanges,
    Space::GateOverrides,
    Space::ScanBackfills,
    Space::Caches,
];

fn removal(name: &str, trash_ms: u64) -> Command {
    Command::Team(TeamChange::RemoveNamespace { name: repo(name), trash_ms })
}

fn create(keeps_trash: bool) -> Command {
    Command::Team(TeamChange::CreateNamespace { name: repo("pay"), keeps_trash })
}

fn restore() -> Command {
    Command::Trash(TrashChange::Repository { action: TrashAction::Restore, repository: repo("pay/app"), since: None })
}

/// Does the leader's work until none is left.
fn settle(fixture: &mut Fixture) {
    for _ in 0..1_000 {
        let view = fixture.view();
        let jobs = view.trash_jobs().unwrap().into_iter();
        let mut steps = Vec::from_iter(jobs.map(|job| Command::Trash(TrashChange::Advance(job.repository))));
        steps.extend(view.placement_move().unwrap().map(|it| Command::AdvancePlacementMove { from: it.last }));
        steps.extend(view.removal_steps().unwrap().into_iter().map(|(_, command)| command));
        if steps.is_empty() {
            return invariants::check(fixture.database.read().unwrap(), true);
        }
        steps.into_iter().for_each(|command| fixture.run_ok(command));
    }
    panic!("the removal does not end");
}

/// Removes a namespace through the trash and then permanently, and looks for its name in the keys of every table.
pub(in crate::apply::tests) fn remove_completely(fixture: &mut Fixture, name: &str) {
    for trash_ms in [TRASH_MS, 0] {
        fixture.run_ok(removal(name, trash_ms));
        settle(fixture);
    }
    let left = fixture.view().belongings(name).unwrap();
    assert!(left.iter().all(|item| item.kind == "overrides"), "only an expired override waits for a tick: {left:?}");
    for item in fixture.database.read().unwrap().scan_all(TABLE).unwrap() {
        let (key, _) = item.unwrap();
        let rest = key[1..].strip_prefix(name.as_bytes());
        let is_inside = rest.is_some_and(|rest| rest.first().is_none_or(|byte| b"\0/@".contains(byte)));
        assert!(!is_inside || LASTING.iter().any(|space| *space as u8 == key[0]), "{}", key.escape_ascii());
    }
}

/// `pay` has the immutable tag `pay/app:v1`, and its neighbour `pay-b` has the same.
fn two_teams() -> Fixture {
    let mut fixture = setup();
    for name in ["pay", "pay-b"] {
        let ci = format!("{name}/ci");
        let placement = Some(Placement::Regions([RegionId(1)].into()));
        for command in [
            robot(&ci),
            group(&format!("{name}/eu/devs"), &["dev"]),
            grant(name, &ci, "pull,push", &[]),
            grant("base", &ci, "pull", &[]),
            approve(name, true),
            team_policy(name),
            Command::SetPolicy(SetPolicy { placement, ..policy(name) }),
        ] {
            fixture.run_ok(command);
        }
        fixture.record(&format!("{name}/app"), 1, 1);
        fixture.put_ok(put(&format!("{name}/app"), 100, &[1], &["v1"]));
    }
    fixture
}

fn removed_team() -> Fixture {
    let mut fixture = two_teams();
    fixture.run_ok(removal("pay", TRASH_MS));
    settle(&mut fixture);
    fixture
}

fn kinds(fixture: &Fixture, name: &str) -> Vec<&'static str> {
    fixture.view().belongings(name).unwrap().iter().map(|item| item.kind).collect()
}

fn has_image(fixture: &Fixture, repository: &str) -> bool {
    fixture.view().tag(&repo(repository), &tag("v1")).unwrap().is_some()
}

#[test]
fn removal_leaves_nothing_and_spares_the_neighbour() {
    let mut fixture = two_teams();
    let neighbour = kinds(&fixture, "pay-b");
    assert!(is_denied(&run_as(&mut fixture, "lead", removal("pay", 0))));
    remove_completely(&mut fixture, "pay");
    assert!(access(&fixture).grant("base", "pay/ci").is_none());
    assert_eq!(kinds(&fixture, "pay-b"), neighbour);
    assert!(has_image(&fixture, "pay-b/app"));
    assert_eq!(Vec::from_iter(fixture.view().namespaces().unwrap().into_keys()), ["pay-b"]);
}

#[test]
fn operators_own_the_deletion_of_a_grant_that_another_team_gave() {
    let mut fixture = two_teams();
    fixture.run_ok(grant("base", "dev", "admin", &[]));
    assert!(!is_denied(&run_as(&mut fixture, "dev", grant("base", "pay/ci", "pull,push", &[]))));
    let key = ["base", "grant", "pay/ci"].map(str::to_owned);
    let is_of_team = |fixture: &Fixture| fixture.is_of_team(&key);
    assert!(is_of_team(&fixture));
    remove_completely(&mut fixture, "pay");
    assert!(!is_of_team(&fixture));
}

#[test]
fn user_named_like_a_robot_stays() {
    let mut fixture = setup();
    fixture.run_ok(password_user("pay/ada"));
    fixture.run_ok(grant("base", "pay/ada", "pull", &[]));
    fixture.run_ok(removal("pay", 0));
    assert!(access(&fixture).account("pay/ada").is_some() && access(&fixture).grant("base", "pay/ada").is_some());
}

#[test]
fn name_and_placement_are_kept_until_the_trash_expires() {
    let mut fixture = removed_team();
    assert_eq!(kinds(&fixture, "pay"), ["policies"]);
    let upload = fixture.record_command("pay/new", 2, 1, 99);
    for command in [upload, restore(), create(false), robot("pay/ci"), grant("pay/app", "dev", "admin", &[])] {
        assert_eq!(fixture.run_refused(command), Refusal::from(TeamRefusal::Removed { namespace: "pay".to_owned() }));
    }
    fixture.advance_time(2 * TRASH_MS);
    fixture.run_ok(Command::Trash(TrashChange::Expire { period_ms: TRASH_MS }));
    settle(&mut fixture);
    assert!(kinds(&fixture, "pay").is_empty());
    fixture.run_ok(create(false));
}

#[test]
fn late_steps_spare_a_namespace_that_was_created_again() {
    let mut fixture = removed_team();
    let advance = Command::Team(TeamChange::AdvanceRemoval(repo("pay")));
    let clear = Command::Trash(TrashChange::Clear(repo("pay/app")));
    for command in [create(true), restore(), robot("pay/ci"), advance, clear] {
        fixture.run_ok(command);
    }
    assert!(has_image(&fixture, "pay/app"));
    assert_eq!(kinds(&fixture, "pay"), ["robots", "policies"]);
}

#[test]
fn next_team_starts_without_history() {
    let mut fixture = two_teams();
    remove_completely(&mut fixture, "pay");
    assert!(fixture.view().activity("pay", None, 99).unwrap().0.is_empty());
    fixture.record("pay/app", 2, 1);
    let pushed = fixture.put_ok(put("pay/app", 101, &[2], &["v1"]));
    let view = fixture.view();
    assert_eq!(view.tag_history(&repo("pay/app"), &tag("v1"), 99).unwrap().len(), 1);
    assert_eq!([Revision(1), pushed].map(|revision| view.audience("pay/app", revision).unwrap()), ["", "pay/app"]);
}

#[test]
fn history_passes_only_to_a_parent_that_already_had_its_team() {
    let mut fixture = setup();
    fixture.run_ok(grant("old", "dev", "admin", &[]));
    fixture.run_ok(grant("new", "mirror", "pull", &[]));
    let names = ["old/web/app", "new/web/app"];
    for name in names {
        fixture.record(name, 1, 1);
    }
    let pushed = fixture.put_ok(put("new/web/app", 100, &[1], &["v1"]));
    let audiences = |fixture: &Fixture| names.map(|name| fixture.view().audience(name, pushed).unwrap());
    for namespace in ["old/web", "new/web"] {
        fixture.run_ok(removal(namespace, TRASH_MS));
    }
    settle(&mut fixture);
    assert_eq!(audiences(&fixture), ["old", "new"]);
    fixture.run_ok(grant("new", "lead", "admin", &[]));
    assert_eq!(audiences(&fixture), ["old", ""]);
    for namespace in ["old/web", "new/web"] {
        remove_completely(&mut fixture, namespace);
    }
    assert_eq!(audiences(&fixture), ["old", ""]);
}

#[test]
fn new_namespace_gets_only_the_history_of_its_live_repositories() {
    for (keeps_trash, expected) in [(false, ""), (true, "new/gone")] {
        let mut fixture = setup();
        fixture.record("new/live", 1, 1);
        fixture.record("new/gone", 1, 1);
        let pushed = fixture.put_ok(put("new/gone", 100, &[1], &["v1"]));
        let (action, repository) = (TrashAction::Delete, repo("new/gone"));
        fixture.run_ok(Command::Trash(TrashChange::Repository { action, repository, since: None }));
        settle(&mut fixture);
        fixture.run_ok(grant("new", "lead", "admin", &[]));
        fixture.run_ok(Command::Team(TeamChange::CreateNamespace { name: repo("new"), keeps_trash }));
        let view = fixture.view();
        assert_eq!(["new/live", "new/gone"].map(|name| view.audience(name, pushed).unwrap()), ["new/live", expected]);
    }
}

#[test]
fn large_namespace_is_removed_in_several_steps() {
    let mut fixture = setup();
    for number in 0..1_100 {
        fixture.run_ok(grant("pay", &format!("user{number}"), "pull", &[]));
    }
    for number in 0..60 {
        fixture.record(&format!("pay/app{number}"), 1, 1);
    }
    fixture.run_ok(removal("pay", TRASH_MS));
    assert!(kinds(&fixture, "pay").contains(&"grants"));
    remove_completely(&mut fixture, "pay");
}
