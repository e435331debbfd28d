//! Tests which replicas outside a placement count for a push, and how long they stay.

use domain::{Durability, MemberId};

use super::fixture::{Fixture, digest, policy, put};
use super::placement::regions;
use crate::command::{Command, SetPolicy};
use crate::level::HANDOFF_LEVEL;
use crate::outcome::Refusal;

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
