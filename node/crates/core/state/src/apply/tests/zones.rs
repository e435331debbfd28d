//! Tests which blobs strict residency keeps out of a region.

use domain::RegionId;

use super::fixture::{Fixture, digest, policy, put, repo};
use super::placement::regions;
use crate::command::{Command, SetPolicy};

fn set_residency(fixture: &mut Fixture, prefix: &str, is_strict: bool) {
    fixture.run_ok(Command::SetPolicy(SetPolicy { strict_residency: Some(is_strict), ..policy(prefix) }));
}

fn strict_eu() -> Fixture {
    let mut fixture = Fixture::three_regions();
    fixture.set_placement("eu", regions(&[1, 2]));
    set_residency(&mut fixture, "eu", true);
    fixture
}

fn barred(fixture: &Fixture, region: u32) -> Vec<u8> {
    let view = fixture.view();
    let digests: Vec<_> = (1..=20).map(digest).collect();
    let barred = view.barred_blobs(&view.zones().unwrap(), RegionId(region), &digests).unwrap();
    (1..=20).filter(|number| barred.contains(&digest(*number))).collect()
}

#[test]
fn blob_is_barred_only_if_every_repository_that_has_it_is_strict() {
    let mut fixture = strict_eu();
    fixture.set_placement("eu-west", regions(&[1, 2]));
    set_residency(&mut fixture, "eu/open", false);
    for (number, other) in (1..).zip(["eu", "eu/z", "eu-west/app", "eu/open/app", "team/app"]) {
        fixture.record("eu/app", number, 1);
        fixture.record(other, number, 1);
    }
    assert_eq!(barred(&fixture, 3), [1, 2]);
    assert!(barred(&fixture, 2).is_empty());
}

fn backed_up(fixture: &Fixture, region: u32) -> (Vec<u8>, Vec<String>) {
    let mut digests = Vec::new();
    let left_out = fixture.view().visit_blobs_to_back_up(RegionId(region), &mut |digest, _| digests.push(digest));
    ((1..=20).filter(|number| digests.contains(&digest(*number))).collect(), Vec::from_iter(left_out.unwrap()))
}

#[test]
fn backup_has_the_trash_and_leaves_out_what_is_barred() {
    let mut fixture = strict_eu();
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(86_400_000), ..policy("eu") }));
    fixture.record("eu/app", 2, 1);
    fixture.record("team/app", 2, 1);
    assert_eq!(backed_up(&fixture, 3), (vec![2], vec![]));
    fixture.record("eu/app", 1, 1);
    fixture.replicate(2, &[1]);
    fixture.put_ok(put("eu/app", 100, &[1], &["v1"]));
    fixture.run(Command::DeleteManifest { repository: repo("eu/app"), digest: digest(100) });
    assert_eq!(backed_up(&fixture, 3), (vec![2], vec!["eu".to_owned()]));
    assert_eq!(backed_up(&fixture, 2), (vec![1, 2], vec![]));
}

#[test]
fn trashed_blob_stays_barred() {
    let mut fixture = strict_eu();
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(86_400_000), ..policy("eu") }));
    fixture.record("eu/app", 1, 1);
    fixture.replicate(2, &[1]);
    fixture.put_ok(put("eu/app", 100, &[1], &["v1"]));
    fixture.run(Command::DeleteManifest { repository: repo("eu/app"), digest: digest(100) });
    assert_eq!(fixture.view().trash_blob_entries(&digest(1)).unwrap(), 1);
    assert_eq!(barred(&fixture, 3), [1]);
}

#[test]
fn blobs_are_barred_and_reported_before_the_placement_move_reaches_them() {
    let mut fixture = Fixture::three_regions();
    (1..=20).for_each(|number| fixture.record("eu/app", number, 3));
    let placed = SetPolicy { placement: Some(regions(&[1, 2])), strict_residency: Some(true), ..policy("eu") };
    fixture.run_ok(Command::SetPolicy(placed));
    let view = fixture.view();
    assert!(view.placement_move().unwrap().is_some());
    assert_eq!(barred(&fixture, 3).len(), 20);
    let zones = view.zones().unwrap();
    assert_eq!(view.replicas_outside(&zones).unwrap().pending[&RegionId(3)].len(), 20);
}

#[test]
fn entry_may_not_widen_the_regions_of_a_strict_blob() {
    let mut fixture = strict_eu();
    fixture.set_placement("eu/narrow", regions(&[1]));
    fixture.set_placement("eu/wide", regions(&[1, 3]));
    fixture.set_placement("placed", regions(&[1, 2]));
    fixture.record("eu/app", 1, 1);
    let view = fixture.view();
    let may_add_blob = |name| view.may_add_blob(&view.zones().unwrap(), &repo(name), digest(1)).unwrap();
    assert_eq!(["eu/b", "eu/narrow", "eu/wide", "placed", "team"].map(may_add_blob), [true, true, false, false, false]);
}
