//! Tests which replicas outside a placement count for a push, and how long they stay.

use domain::{Durability, MemberId, NodeId};

use super::fixture::{Fixture, admit, digest, policy, put};
use super::placement::regions;
use crate::command::{Command, SetPolicy};
use crate::level::{HANDOFF_LEVEL, SAFE_DEFAULTS_LEVEL};
use crate::outcome::Refusal;
use crate::rows::MemberState;

/// Blob 7 is placed in regions 1 and 2, and stored in 1 and 3.
fn held_by_third_region(mut fixture: Fixture) -> Fixture {
    fixture.set_placement("eu", regions(&[1, 2]));
    fixture.record("eu/app", 7, 1);
    fixture.replicate(3, &[7]);
    fixture
}

fn is_durable(fixture: &Fixture, down: &[u32]) -> bool {
    let down = Vec::from_iter(down.iter().copied().map(MemberId));
    match fixture.view().dry_run_ingest(&put("eu/app", 100, &[7], &["v1"]), MemberId(1), None, &down).unwrap() {
        Some(Refusal::NotYetDurable { .. }) => false,
        other => other.is_none() || panic!("{other:?}"),
    }
}

#[test]
fn stand_in_counts_only_for_a_region_that_is_down() {
    let mut fixture = held_by_third_region(Fixture::three_regions());
    assert!(!is_durable(&fixture, &[]) && !is_durable(&fixture, &[3]));
    assert!(is_durable(&fixture, &[2]));
    fixture.put_ok(put("eu/app", 100, &[7], &["v1"]));
}

#[test]
fn stand_in_never_lowers_the_number_of_copies() {
    let mut fixture = Fixture::three_regions();
    fixture.set_placement("eu", regions(&[1, 2]));
    fixture.record("eu/app", 7, 3);
    assert!(!is_durable(&fixture, &[1, 2]));
    assert!(matches!(
        fixture.put_refused(put("eu/app", 100, &[7], &[])),
        Refusal::NotYetDurable { have: 1, need: 2, .. }
    ));
}

#[test]
fn stand_in_counts_for_a_number_but_not_for_all_or_strict_residency() {
    let cases = [
        (SetPolicy { durability: Some(Durability::AtLeast(2)), ..policy("eu") }, true),
        (SetPolicy { durability: Some(Durability::All), ..policy("eu") }, false),
        (SetPolicy { strict_residency: Some(true), ..policy("eu") }, false),
    ];
    for (change, counts) in cases {
        let mut fixture = held_by_third_region(Fixture::three_regions());
        fixture.run_ok(Command::SetPolicy(change));
        assert_eq!(is_durable(&fixture, &[2]), counts);
    }
}

#[test]
fn stand_in_does_not_count_before_every_node_is_upgraded() {
    let mut fixture = held_by_third_region(Fixture::three_regions_at(HANDOFF_LEVEL - 1));
    assert!(matches!(fixture.put_refused(put("eu/app", 100, &[7], &[])), Refusal::NotYetDurable { .. }));
}

#[test]
fn stand_in_neither_releases_its_copy_nor_leaves_before_the_owner_has_its_own() {
    let mut fixture = held_by_third_region(Fixture::three_regions());
    fixture.put_ok(put("eu/app", 100, &[7], &["v1"]));
    fixture.release_surplus();
    assert_eq!(fixture.holder_members(7), [1, 3]);
    let (member, unreachable) = (MemberId(3), vec![MemberId(2)]);
    fixture.run_ok(Command::RemoveMember { member, force: false });
    fixture.run_ok(Command::AdvanceDecommission { member, from: None, blobs: 10, unreachable: unreachable.clone() });
    assert_eq!(fixture.view().decommission_blocker(member, &unreachable).unwrap(), Some(digest(7)));
    fixture.replicate(2, &[7]);
    assert_eq!(fixture.view().decommission_blocker(member, &unreachable).unwrap(), None);
    fixture.check_invariants();
}

/// Region 2 of the placement has a new node, and blob 7 is only in region 1.
fn replaced_owner(mut fixture: Fixture) -> Fixture {
    fixture.set_placement("eu", regions(&[1, 2]));
    fixture.run_ok(admit("b", Some(2), 101));
    fixture.record("eu/app", 7, 1);
    fixture
}

#[test]
fn replaced_region_keeps_the_usual_number_of_copies() {
    let mut fixture = replaced_owner(Fixture::three_regions());
    let one_of_two = Refusal::NotYetDurable { digests: vec![digest(7)], have: 1, need: 2 };
    assert_eq!(fixture.put_refused(put("eu/app", 100, &[7], &[])), one_of_two);
    fixture.open(20, 4, 2);
    fixture.set_state(2, MemberState::Backfilling);
    assert_eq!(fixture.put_refused(put("eu/app", 100, &[7], &[])), one_of_two);
    fixture.replicate(3, &[7]);
    fixture.put_ok(put("eu/app", 100, &[7], &[]));

    fixture.record("eu/app", 8, 1);
    fixture.replicate(20, &[8]);
    fixture.put_ok(put("eu/app", 101, &[8], &[]));
    fixture.finish_backfill(2);
    assert!(fixture.view().failure_domains().unwrap().0.values().all(|member| !member.is_rebuilding));
    fixture.check_invariants();
}

#[test]
fn wiped_disk_keeps_the_usual_number_of_copies() {
    let mut fixture = Fixture::three_regions();
    fixture.open(20, 2, 2);
    fixture.open(30, 3, 3);
    fixture.record("app", 7, 1);
    assert!(matches!(fixture.put_refused(put("app", 100, &[7], &[])), Refusal::NotYetDurable { need: 2, .. }));
}

#[test]
fn new_region_and_recovery_add_no_copy() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(admit("b", None, 2));
    fixture.run_ok(admit("b", Some(2), 3));
    fixture.record("app", 7, 1);
    fixture.put_ok(put("app", 100, &[7], &[]));

    let mut fixture = replaced_owner(Fixture::three_regions());
    fixture.run_ok(Command::Recover { node: NodeId(1), incarnation: 9 });
    fixture.put_ok(put("eu/app", 100, &[7], &[]));
}

#[test]
fn replaced_region_is_ignored_by_all_by_strict_residency_and_by_old_logs() {
    let all = SetPolicy { durability: Some(Durability::All), ..policy("eu") };
    for change in [all, SetPolicy { strict_residency: Some(true), ..policy("eu") }] {
        let mut fixture = replaced_owner(Fixture::three_regions());
        fixture.run_ok(Command::SetPolicy(change));
        fixture.put_ok(put("eu/app", 100, &[7], &[]));
    }
    replaced_owner(Fixture::three_regions_at(SAFE_DEFAULTS_LEVEL - 1)).put_ok(put("eu/app", 100, &[7], &[]));
}

#[test]
fn stored_blob_needs_the_replicas_of_its_repositories_that_allow_stand_ins() {
    let mut fixture = held_by_third_region(Fixture::three_regions());
    fixture.run_ok(Command::SetPolicy(SetPolicy { durability: Some(Durability::Local), ..policy("fast") }));
    fixture.set_placement("strict", regions(&[1, 2]));
    fixture.run_ok(Command::SetPolicy(SetPolicy { strict_residency: Some(true), ..policy("strict") }));
    for (repository, number) in [("fast/app", 7), ("fast/app", 8), ("strict/app", 9)] {
        fixture.record(repository, number, 1);
    }
    let needs =
        |fixture: &Fixture| Vec::from_iter(fixture.view().usual_replicas(&[7, 8, 9].map(digest).into()).unwrap());
    assert_eq!(needs(&fixture), [(digest(7), 2)]);
    fixture.run_ok(Command::RemoveMember { member: MemberId(2), force: true });
    assert_eq!(needs(&fixture), [(digest(7), 2)], "the departure of a region does not lower it");
}

#[test]
fn only_a_departure_leaves_a_placement_with_one_region() {
    let mut fixture = held_by_third_region(Fixture::three_regions());
    fixture.set_placement("home", regions(&[1]));
    fixture.record("home/app", 8, 1);
    fixture.record("app", 9, 1);
    let reduced = |fixture: &Fixture| [7, 8, 9].map(|blob| fixture.view().has_one_region_left(&digest(blob)).unwrap());
    assert_eq!(reduced(&fixture), [false; 3]);
    fixture.run_ok(Command::RemoveMember { member: MemberId(2), force: true });
    assert_eq!(reduced(&fixture), [true, false, false]);
    fixture.run_ok(Command::RemoveMember { member: MemberId(3), force: true });
    assert_eq!(reduced(&fixture), [true, false, true]);
}
