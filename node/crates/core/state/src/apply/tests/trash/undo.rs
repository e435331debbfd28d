//! Tests that a restore undoes a deletion exactly, and that rules delete what a forecast lists.

use super::*;
use crate::command::RemoteChange;
use crate::rows::Retention;
use crate::rows::TrashAction::{Delete, Purge, Restore};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};
use crate::view::forecast::{DeletionCause, DeletionOutcome};

fn three_images(retention: Retention) -> Fixture {
    let mut fixture = with_trash(Fixture::one_region());
    fixture.set_retention("", retention);
    for (number, name) in [(101, "v1"), (102, "v2"), (103, "v3")] {
        fixture.image("r", number, &[name]);
    }
    fixture
}

fn last(count: u32) -> Retention {
    Retention { last: Some(count), ..Retention::default() }
}

fn size(bytes: u64) -> Retention {
    Retention { size_bytes: Some(bytes), ..Retention::default() }
}

/// Runs retention and eviction, and returns the remaining tags.
pub(super) fn run_rules(fixture: &mut Fixture) -> Vec<String> {
    fixture.expire("r");
    for rule in fixture.view().eviction_rules().unwrap() {
        for eviction in fixture.view().plan_eviction(&rule).unwrap() {
            fixture.run_ok(Command::Remote(RemoteChange::Evict(Box::new(eviction))));
        }
    }
    fixture.assert_invariants();
    fixture.tags_of("r")
}

fn delete_tag(name: &str) -> Command {
    Command::Trash(TrashChange::DeleteTags { repository: repo("r"), tags: vec![tag(name)] })
}

#[test]
fn restore_returns_the_rows_that_other_features_read() {
    let rows = |fixture: &Fixture| {
        let snapshot = fixture.database.read().unwrap();
        [
            Space::Tags,
            Space::Manifests,
            Space::BlobEntries,
            Space::Children,
            Space::Referrers,
            Space::Pulls,
            Space::LastUses,
            Space::NewestUse,
            Space::ManifestRenewals,
        ]
        .map(|space| snapshot.entries_with_prefix(&space::root(space), None, 99).unwrap())
    };
    for (deletion, restore) in [
        (whole(Delete), whole(Restore)),
        (image(Delete, "v1"), image(Restore, "v1")),
        (delete_manifest(110), image(Restore, "v1")),
        (delete_tag("v1"), image(Restore, "v1")),
    ] {
        let mut fixture = signed_image();
        fixture.set_retention("", Retention { pulled_ms: Some(PERIOD_MS), ..size(99_000) });
        fixture.put_ok(index(110, &[101, 102], &["v1"]));
        fixture.run_ok(Command::RecordPulls { manifests: vec![(repo("r"), digest(110))] });
        let before = rows(&fixture);
        fixture.run_ok(deletion.clone());
        fixture.advance_time(60_000);
        fixture.trash_report(restore);
        assert_eq!(rows(&fixture), before, "{deletion:?}");
    }
}

#[test]
fn restored_image_does_not_displace_newer_ones() {
    for retention in [last(3), size(3_500)] {
        let mut fixture = three_images(retention);
        fixture.trash_report(image(Delete, "v1"));
        fixture.image("r", 104, &["v4"]);
        fixture.trash_report(image(Restore, "v1"));
        assert_eq!(run_rules(&mut fixture), ["v2", "v3", "v4"]);
    }
}

#[test]
fn image_that_a_rule_deleted_is_held_after_its_restore() {
    for retention in [last(2), size(2_500)] {
        let mut fixture = three_images(retention);
        assert_eq!(run_rules(&mut fixture), ["v2", "v3"]);
        fixture.trash_report(image(Restore, "v1"));
        assert_eq!(run_rules(&mut fixture), ["v1", "v2", "v3"]);
        fixture.advance_time(2 * PERIOD_MS);
        assert_eq!(run_rules(&mut fixture), ["v2", "v3"]);
    }
}

#[test]
fn new_rule_ends_a_hold() {
    let mut fixture = three_images(last(2));
    run_rules(&mut fixture);
    fixture.trash_report(image(Restore, "v1"));
    fixture.set_retention("", last(1));
    assert_eq!(run_rules(&mut fixture), ["v3"]);
}

#[test]
fn restore_leaves_earlier_deletions_in_the_trash() {
    let mut fixture = signed_image();
    fixture.put_ok(index(110, &[101, 102], &["old"]));
    for command in [delete_tag("old"), delete_manifest(120), delete_manifest(130), image(Delete, "v1")] {
        fixture.run_ok(command);
    }
    fixture.trash_report(image(Restore, "v1"));
    assert_eq!(fixture.tags_of("r"), ["v1"]);
    assert_eq!(fixture.live_manifests(), [101, 102, 110]);
}

#[test]
fn purge_keeps_a_platform_that_was_restored() {
    let mut fixture = signed_image();
    fixture.trash_report(image(Delete, "v1"));
    let reference = Reference::Digest(digest(101));
    fixture.trash_report(Command::Trash(TrashChange::Image {
        action: Restore,
        repository: repo("r"),
        reference,
        since: None,
    }));
    fixture.trash_report(image(Purge, "v1"));
    assert_eq!(fixture.live_manifests(), [101]);
}

#[test]
fn trashed_tag_keeps_its_history_until_it_expires() {
    let mut fixture = signed_image();
    fixture.trash_report(image(Delete, "v1"));
    for (elapsed_ms, changes) in [(3 * GRACE_MS, 2), (2 * PERIOD_MS, 0)] {
        fixture.age(elapsed_ms);
        assert_eq!(fixture.view().tag_history(&repo("r"), &tag("v1"), 9).unwrap().len(), changes);
    }
}

#[test]
fn trashed_tag_stays_restorable_after_the_trash_is_turned_off() {
    let mut fixture = three_images(size(2_500));
    fixture.trash_report(delete_tag("v1"));
    fixture.set(SetPolicy { trash_ms: Some(0), ..policy("") });
    run_rules(&mut fixture);
    assert_eq!(fixture.live_manifests(), [102, 103]);
    fixture.trash_report(image(Restore, "v1"));
    assert_eq!(fixture.target_of("v1"), Some(101));
}

#[test]
fn forecast_lists_what_a_change_deletes_now_and_later() {
    let mut fixture = three_images(Retention::default());
    let retention = Retention { untagged_ms: Some(60_000), size_bytes: Some(2_500), ..last(1) };
    let change = Command::SetPolicy(SetPolicy { retention: Some(retention), ..policy("") });
    let after = fixture.view().after(std::slice::from_ref(&change)).unwrap().unwrap();
    let forecast = after.forecast_deletions("r", 99, &|| true).unwrap();
    let listed: Vec<_> = forecast.items.iter().map(|item| (item.digest.raw()[0], item.cause, item.is_due)).collect();
    let expected = [
        (101, DeletionCause::Retention, true),
        (102, DeletionCause::Retention, true),
        (101, DeletionCause::Size, true),
        (102, DeletionCause::Untagged, false),
    ];
    assert_eq!(listed, expected);
    assert!(forecast.is_complete && forecast.items.iter().all(|item| item.outcome == DeletionOutcome::Trash));
    assert!(!after.forecast_deletions("r", 3, &|| true).unwrap().is_complete);
    assert_eq!(run_rules(&mut fixture), ["v1", "v2", "v3"], "a forecast changes nothing");
    fixture.run_ok(change);
    assert_eq!(run_rules(&mut fixture), ["v3"]);
    assert_eq!(fixture.live_manifests(), [102, 103]);
}

#[test]
fn entries_of_the_trash_tell_whether_rules_may_delete_after_a_restore() {
    let pushed = |pushed_ms| Retention { pushed_ms: Some(pushed_ms), ..Retention::default() };
    for (retention, is_due) in [
        (last(3), false),
        (last(2), true),
        (pushed(PERIOD_MS), false),
        (pushed(1), true),
        (size(9_000), false),
        (size(2_500), true),
    ] {
        let mut fixture = three_images(Retention::default());
        fixture.trash_report(whole(Delete));
        fixture.set_retention("", retention.clone());
        fixture.advance_time(3 * GRACE_MS);
        assert_eq!(
            fixture.view().may_delete_after_restore(&repo("r"), None, &|| true).unwrap(),
            is_due,
            "{retention:?}"
        );
        fixture.trash_report(whole(Restore));
        assert_eq!(run_rules(&mut fixture).len() < 3, is_due, "{retention:?}");
    }
}
