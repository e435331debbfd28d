//! Tests of the settings that a policy takes from its parent.

use domain::{Durability, MemberId, RegionId};

use super::fixture::{Fixture, policy, put, repo};
use crate::command::{Command, Inherit, SetPolicy};
use crate::level::{REMOTE_LEVEL, SAFETY_LEVEL};
use crate::outcome::Refusal;
use crate::rows::{Placement, Policy};

fn set(fixture: &mut Fixture, change: SetPolicy) {
    fixture.run_ok(Command::SetPolicy(change));
}

fn protect_team(fixture: &mut Fixture) {
    let immutable_tags = Some(vec!["v*".to_owned()]);
    set(fixture, SetPolicy { durability: Some(Durability::AtLeast(2)), immutable_tags, ..policy("team") });
}

fn effective(fixture: &Fixture, name: &str) -> Policy {
    fixture.view().policy(&repo(name)).unwrap().1
}

fn placed(prefix: &str, region: u32) -> SetPolicy {
    SetPolicy { placement: Some(Placement::Regions([RegionId(region)].into())), ..policy(prefix) }
}

#[test]
fn policy_follows_its_parent_for_unnamed_settings() {
    let mut fixture = Fixture::three_regions();
    set(&mut fixture, SetPolicy { sparse: Some(true), ..policy("team/app") });
    protect_team(&mut fixture);
    assert_eq!(effective(&fixture, "team/app"), Policy { sparse: true, ..effective(&fixture, "team") });
    fixture.put_ok(put("team/app", 100, &[], &["v1"]));
    let refusal = fixture.put_refused(put("team/app", 101, &[], &["v1"]));
    assert_eq!(refusal, Refusal::Immutable { tag: "v1".into(), prefix: "team".into() });
}

#[test]
fn policy_of_an_earlier_level_keeps_its_values_until_it_inherits() {
    let mut fixture = Fixture::three_regions_at(REMOTE_LEVEL);
    set(&mut fixture, policy("team/app"));
    let before = effective(&fixture, "team/app");
    fixture.run_ok(Command::RaiseFormat { level: SAFETY_LEVEL });
    protect_team(&mut fixture);
    set(&mut fixture, SetPolicy { trash_ms: Some(60_000), ..policy("team/app") });
    assert_eq!(effective(&fixture, "team/app"), before);
    let inherit = Inherit { durability: true, immutable_tags: true, ..Inherit::default() };
    set(&mut fixture, SetPolicy { inherit, ..policy("team/app") });
    assert_eq!(effective(&fixture, "team/app"), effective(&fixture, "team"));
}

#[test]
fn small_placement_keeps_a_durability_that_it_can_meet() {
    let mut fixture = Fixture::three_regions();
    set(&mut fixture, placed("team/app", 3));
    protect_team(&mut fixture);
    let expected = Policy { durability: Durability::Majority, ..effective(&fixture, "team") };
    assert_eq!(effective(&fixture, "team/app"), expected);
}

#[test]
fn placements_of_a_lost_region_can_be_repaired_one_by_one() {
    let mut fixture = Fixture::three_regions();
    set(&mut fixture, placed("a", 3));
    set(&mut fixture, placed("b", 3));
    fixture.run_ok(Command::RemoveMember { member: MemberId(3), force: true });
    for prefix in ["a", "b"] {
        set(&mut fixture, placed(prefix, 1));
        assert!(fixture.view().placement(&repo(prefix)).unwrap().1.includes(RegionId(1)));
    }
}

#[test]
fn placement_that_lists_a_removed_region_can_be_inherited() {
    let inherit = Inherit { placement: true, ..Inherit::default() };
    for change in [SetPolicy { inherit, ..policy("team") }, SetPolicy { remove: true, ..policy("team") }] {
        let mut fixture = Fixture::three_regions();
        let parent = Placement::Regions([RegionId(1), RegionId(3)].into());
        set(&mut fixture, SetPolicy { placement: Some(parent.clone()), ..policy("") });
        set(&mut fixture, placed("team", 2));
        fixture.run_ok(Command::RemoveMember { member: MemberId(3), force: true });
        set(&mut fixture, change);
        assert_eq!(fixture.view().placement(&repo("team")).unwrap(), (String::new(), parent));
    }
}
