//! How the trash interacts with grants, immutable tags, quotas, placement and format levels.

use domain::{Durability, MemberId, RegionId};

use super::*;
use crate::apply::tests::access::{grant, is_denied, run_as};
use crate::command::{AuthChange, Inherit, TeamChange};
use crate::outcome::Refusal;
use crate::rows::TrashAction::{Delete, Purge, Restore};
use crate::rows::{Placement, Quota, TeamPolicy};

#[test]
fn each_action_needs_its_permission_for_all_affected_tags() {
    let mut fixture = signed_image();
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    let all_globs = ["v*", "sha256-*"];
    for (command, actions, globs, is_allowed) in [
        (image(Delete, "v1"), "pull,push", &[][..], false),
        (image(Delete, "v1"), "pull,delete", &["v*"], false),
        (whole(Delete), "pull,delete", &all_globs, false),
        (image(Delete, "v1"), "pull,delete", &all_globs, true),
        (image(Restore, "v1"), "pull,delete", &[], false),
        (image(Restore, "v1"), "pull,push", &["v*"], false),
        (whole(Restore), "pull,push", &all_globs, false),
        (image(Restore, "v1"), "pull,push", &all_globs, true),
        (whole(Delete), "pull,delete", &[], true),
        (whole(Purge), "pull,push,delete", &[], false),
        (whole(Purge), "pull,admin", &[], true),
    ] {
        fixture.run_ok(grant("r", "*", actions, globs));
        let outcome = run_as(&mut fixture, "", command.clone());
        let is_expected = if is_allowed { matches!(outcome, Outcome::Trash(_)) } else { is_denied(&outcome) };
        assert!(is_expected, "{command:?} with {actions} {globs:?}: {outcome:?}");
    }
}

#[test]
fn immutable_tag_refuses_every_deletion() {
    let mut fixture = signed_image();
    fixture.set(SetPolicy { immutable_tags: Some(vec!["v*".to_owned()]), ..policy("r") });
    let tags = TrashChange::DeleteTags { repository: repo("r"), tags: vec![tag(&signature_tag()), tag("v1")] };
    for command in [image(Delete, "v1"), whole(Delete), Command::Trash(tags)] {
        assert!(matches!(fixture.run_refused(command), Refusal::Immutable { .. }));
    }
}

#[test]
fn trash_counts_against_a_quota_only_when_it_is_restored() {
    let mut fixture = signed_image();
    let limit = |bytes| SetPolicy { quota: Some(Quota { bytes: Some(bytes), ..Quota::default() }), ..policy("") };
    fixture.set(limit(1));
    let used = |fixture: &Fixture| fixture.view().quotas().unwrap()[0].1.used.bytes;
    let size = used(&fixture);
    fixture.trash_report(image(Delete, "v1"));
    assert_eq!((used(&fixture), fixture.view().trash_usage(&repo("r")).unwrap().bytes), (0, size));
    fixture.set(limit(size - 1));
    assert!(matches!(fixture.run_refused(image(Restore, "v1")), Refusal::QuotaExceeded { .. }));
    fixture.set(limit(size));
    fixture.trash_report(image(Restore, "v1"));
}

fn extend_trash(fixture: &mut Fixture) {
    let policy = TeamPolicy { trash_ms: Some(2 * PERIOD_MS), ..TeamPolicy::default() };
    fixture.run_ok(Command::Team(TeamChange::SetPolicy { prefix: "r".to_owned(), policy }));
}

#[test]
fn team_trash_counts_once_until_it_is_purged() {
    let mut fixture = signed_image();
    extend_trash(&mut fixture);
    fixture.set(SetPolicy { quota: Some(Quota { bytes: Some(1), ..Quota::default() }), ..policy("") });
    let used = |fixture: &Fixture| fixture.view().quotas().unwrap()[0].1.used.bytes;
    let size = used(&fixture);
    for command in [image(Delete, "v1"), image(Restore, "v1"), whole(Delete), whole(Restore), image(Delete, "v1")] {
        fixture.trash_report(command);
        assert_eq!(used(&fixture), size);
    }
    let upload = fixture.record_command("r", 9, 1, 9);
    assert!(matches!(fixture.run_refused(upload), Refusal::QuotaExceeded { used, .. } if used == size));
    fixture.record("r", 1, 1);
    assert_eq!(used(&fixture), size);
    fixture.assert_invariants();
    fixture.trash_report(image(Purge, "v1"));
    assert_eq!(fixture.view().team_trash_bytes("").unwrap(), 0);
}

#[test]
fn team_trash_is_free_before_level_16() {
    let mut fixture = Fixture::three_regions_at(crate::level::VERDICTS_LEVEL);
    extend_trash(&mut fixture);
    fixture.put_ok(put("r", 101, &[], &["v1"]));
    assert_eq!(fixture.trash_report(image(Delete, "v1")).period_ms, 2 * PERIOD_MS);
    assert_eq!(fixture.view().team_trash_bytes("r").unwrap(), 0);
}

fn placed_in(region: u32) -> SetPolicy {
    SetPolicy { placement: Some(Placement::Regions([RegionId(region)].into())), ..policy("r") }
}

/// A deleted repository whose only blob is stored in region 2.
fn trashed_in_one_region() -> Fixture {
    let mut fixture = with_trash(Fixture::three_regions());
    fixture.set(placed_in(2));
    fixture.record("r", 1, 2);
    fixture.put_ok(put("r", 101, &[1], &["v1"]));
    fixture.trash_report(whole(Delete));
    fixture
}

#[test]
fn trashed_blob_follows_a_placement_change() {
    let mut fixture = trashed_in_one_region();
    fixture.set(placed_in(3));
    assert_eq!([1, 3].map(|member| fixture.view().is_wanted(MemberId(member), &digest(1)).unwrap()), [false, true]);
    fixture.replicate(3, &[1]);
    fixture.release_surplus();
    assert!(fixture.view().is_only_in(MemberId(3), &digest(1)).unwrap());
}

#[test]
fn decommission_waits_for_a_trashed_blob() {
    let (mut fixture, member) = (trashed_in_one_region(), MemberId(2));
    fixture.set(placed_in(3));
    fixture.run_ok(Command::RemoveMember { member, force: false });
    fixture.run_ok(Command::AdvanceDecommission { member, from: None, blobs: 99, unreachable: vec![] });
    assert!(fixture.view().member(member).unwrap().unwrap().decommission.is_some());
}

#[test]
fn inherited_settings_follow_the_parent_again() {
    let mut fixture = with_trash(Fixture::three_regions());
    fixture.set(SetPolicy { trash_ms: Some(0), retention: Some(Default::default()), ..placed_in(2) });
    (1..20).for_each(|blob| fixture.record("r", blob, 2));
    fixture.set(SetPolicy {
        inherit: Inherit { placement: true, retention: true, trash: true, schema1: true, ..Inherit::default() },
        ..policy("r")
    });
    fixture.run_ok(Command::AdvancePlacementMove { from: fixture.view().placement_move().unwrap().unwrap().last });
    fixture.assert_invariants();
    let view = fixture.view();
    assert_eq!((view.placements().unwrap(), view.retentions().unwrap()), (vec![], vec![]));
    assert_eq!(view.trash_period("r").unwrap(), (String::new(), Some(PERIOD_MS)));
}

#[test]
fn new_durability_is_checked_against_the_new_placement() {
    let (mut fixture, durability) = (Fixture::three_regions(), Some(Durability::AtLeast(2)));
    assert!(matches!(
        fixture.run_refused(Command::SetPolicy(SetPolicy { durability, ..placed_in(2) })),
        Refusal::Invalid(_)
    ));
    fixture.set(placed_in(2));
    fixture.set(SetPolicy { durability, placement: Some(Placement::Everywhere), ..policy("r") });
}

#[test]
fn older_content_can_be_trashed_once_the_level_is_raised() {
    let mut fixture = Fixture::initialized_at(10);
    fixture.open(1, 1, 1);
    fixture.record("r", 1, 1);
    fixture.put_ok(put("r", 101, &[1], &["v1"]));
    for command in [whole(Delete), Command::SetPolicy(SetPolicy { trash_ms: Some(PERIOD_MS), ..policy("") })] {
        assert_eq!(fixture.run_refused(command), Refusal::LevelNotActive { needed: 11, active: 10 });
    }
    fixture.run_ok(Command::RaiseFormat { level: 11 });
    let mut fixture = with_trash(fixture);
    fixture.trash_report(whole(Delete));
    assert_eq!(fixture.trash_report(whole(Restore)).manifests, 1);
}
