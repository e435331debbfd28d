//! Tests the descriptions of repositories.

use domain::Reference;

use super::{as_lead, at_limit, last_audit, setup};
use crate::apply::tests::access::{grant, is_denied, run_as};
use crate::apply::tests::fixture::{Fixture, policy, put, repo, tag};
use crate::command::{Command, SetPolicy, TeamChange, TrashChange};
use crate::outcome::{LimitKind, Outcome, Refusal};
use crate::rows::TrashAction::{self, Delete, Purge, Restore};
use crate::view::invariants;

const APP: &str = "pay/app";

fn describe(name: &str, text: &str) -> Command {
    Command::Team(TeamChange::SetDescription { repository: repo(name), text: text.to_owned() })
}

fn text(fixture: &Fixture) -> Option<String> {
    invariants::check(fixture.database.read().unwrap(), false);
    fixture.view().description(&repo(APP)).unwrap().map(|description| description.text)
}

fn whole(fixture: &mut Fixture, action: TrashAction) {
    fixture.run_ok(Command::Trash(TrashChange::Repository { action, repository: repo(APP), since: None }));
}

/// The repository has the image `v1` and the description `old`.
fn described(trash_ms: u64) -> Fixture {
    let mut fixture = setup();
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(trash_ms), ..policy("") }));
    fixture.put_ok(put(APP, 101, &[], &["v1"]));
    as_lead(&mut fixture, describe(APP, "old"));
    fixture
}

#[test]
fn description_requires_push() {
    let mut fixture = described(0);
    assert_eq!(last_audit(&fixture), "description.set pay/app");
    fixture.run_ok(grant("pay", "dev", "pull", &[]));
    for name in [APP, "pay/unknown"] {
        assert!(is_denied(&run_as(&mut fixture, "dev", describe(name, "new"))));
    }
    fixture.run_ok(grant("pay", "dev", "pull,push", &[]));
    assert_eq!(run_as(&mut fixture, "dev", describe(APP, "")), Outcome::Done);
    assert_eq!(text(&fixture), None);
}

#[test]
fn description_has_a_size_limit_and_needs_a_repository() {
    let mut fixture = described(0);
    assert_eq!(fixture.run(describe(APP, &"a".repeat(16_385))), at_limit(LimitKind::DescriptionBytes, 16_384));
    assert_eq!(fixture.run_refused(describe("pay/unknown", "new")), Refusal::UnknownRepository);
    assert_eq!(text(&fixture).as_deref(), Some("old"));
    fixture.run_ok(describe(APP, &"a".repeat(16_384)));
}

#[test]
fn description_returns_with_its_repository() {
    let mut fixture = described(600_000);
    whole(&mut fixture, Delete);
    assert_eq!(text(&fixture), None);
    whole(&mut fixture, Restore);
    assert_eq!(text(&fixture).as_deref(), Some("old"));
}

#[test]
fn description_ends_with_a_deletion_that_cannot_be_undone() {
    for (trash_ms, actions) in [(0, &[Delete][..]), (600_000, &[Delete, Purge][..])] {
        let mut fixture = described(trash_ms);
        for action in actions {
            whole(&mut fixture, *action);
            assert_eq!(text(&fixture), None);
        }
        fixture.put_ok(put(APP, 101, &[], &["v1"]));
        assert_eq!(text(&fixture), None);
    }
}

#[test]
fn new_repository_never_shows_the_description_of_an_earlier_one() {
    let mut fixture = described(600_000);
    whole(&mut fixture, Delete);
    fixture.put_ok(put(APP, 102, &[], &["v2"]));
    assert_eq!(text(&fixture), None);
    whole(&mut fixture, Delete);
    whole(&mut fixture, Restore);
    assert_eq!(text(&fixture), None, "only the new repository was restored");
    let reference = Reference::Tag(tag("v1"));
    fixture.run_ok(Command::Trash(TrashChange::Image {
        action: Restore,
        repository: repo(APP),
        reference,
        since: None,
    }));
    assert_eq!(text(&fixture), None, "one old image was restored into it");
}

#[test]
fn restore_keeps_a_newer_description() {
    let mut fixture = described(600_000);
    whole(&mut fixture, Delete);
    fixture.put_ok(put(APP, 102, &[], &["v2"]));
    fixture.run_ok(describe(APP, "new"));
    whole(&mut fixture, Restore);
    assert_eq!(text(&fixture).as_deref(), Some("new"));
}
