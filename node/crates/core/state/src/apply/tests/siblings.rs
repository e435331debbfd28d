//! Tests regions with several members: durability, placement, flags, events and removal.

use domain::{Durability, MemberId, NodeId, RegionId, Revision};

use super::events::{last_events, report};
use super::fixture::{Fixture, admit_as, digest, new_node, policy, put, repo, sibling, store_id, tag};
use super::placement::regions;
use crate::command::{Command, ConsensusChange, EventsChange, MemberFlag, PullReport, SetPolicy};
use crate::outcome::{GroupingRefusal, InvalidCommand, Refusal};
use crate::rows::{LeaderPlacement, MemberState, Pulls};
use crate::view::ownership::worker_in;

const A: RegionId = RegionId(1);

/// Members 1 to 3 in region `a`, and member 4 as region `b`.
fn two_regions() -> Fixture {
    let mut fixture = Fixture::three_siblings();
    fixture.add_member(new_node("b"));
    fixture
}

pub(super) fn durability(value: Durability) -> Command {
    Command::SetPolicy(SetPolicy { durability: Some(value), ..policy("") })
}

fn leave(member: u32, force: bool) -> Command {
    Command::RemoveMember { member: MemberId(member), force }
}

/// Runs one step of a decommission. Returns true if the member has left.
fn step(fixture: &mut Fixture, member: u32, unreachable: &[MemberId]) -> bool {
    let member = MemberId(member);
    let from = fixture.view().member(member).unwrap().unwrap().decommission.unwrap().next;
    fixture.run_ok(Command::AdvanceDecommission { member, from, blobs: 500, unreachable: unreachable.to_vec() });
    fixture.check_invariants();
    fixture.view().member(member).unwrap().unwrap().state == MemberState::Leaving
}

fn not_durable() -> Refusal {
    Refusal::NotYetDurable { digests: vec![digest(1)], have: 1, need: 2 }
}

pub(super) fn last_audit(fixture: &Fixture) -> String {
    let record = fixture.view().audit_entries_after(Revision(fixture.index - 1), 1).unwrap().remove(0).record;
    let details = record.details.iter().map(|(name, value)| format!(" {name}={value}"));
    format!("{} {}{}", record.action, record.target, details.collect::<String>())
}

#[test]
fn push_to_a_single_region_waits_for_a_second_member() {
    let mut fixture = Fixture::three_siblings();
    fixture.record("r", 1, 1);
    assert_eq!(fixture.put_refused(put("r", 100, &[1], &["t"])), not_durable());
    fixture.replicate(3, &[1]);
    fixture.put_ok(put("r", 100, &[1], &["t"]));
}

#[test]
fn siblings_never_satisfy_a_durability_of_two_regions() {
    let mut fixture = two_regions();
    let too_few = InvalidCommand::NotEnoughRegions { replicas: 3, regions: 2 };
    assert_eq!(fixture.run_refused(durability(Durability::AtLeast(3))), too_few.into());
    fixture.run_ok(durability(Durability::AtLeast(2)));
    fixture.record("r", 1, 1);
    fixture.replicate(2, &[1]);
    fixture.replicate(3, &[1]);
    assert_eq!(fixture.put_refused(put("r", 100, &[1], &["t"])), not_durable());
    fixture.replicate(4, &[1]);
    fixture.put_ok(put("r", 100, &[1], &["t"]));
}

#[test]
fn placement_covers_all_members_and_outlives_the_first() {
    let mut fixture = two_regions();
    fixture.set_placement("eu", regions(&[1]));
    fixture.record("eu", 1, 4);
    assert_eq!(fixture.backlog_members(1), [1, 2, 3]);
    fixture.run_ok(leave(1, true));
    fixture.run_ok(Command::ForgetStore { store: store_id(1) });
    fixture.set_placement("fr", regions(&[1]));
    fixture.replicate(2, &[1]);
    fixture.release_surplus();
    assert_eq!(fixture.holder_members(1), [2, 4], "member 3 has no replica yet");
    fixture.replicate(3, &[1]);
    fixture.release_surplus();
    assert_eq!(fixture.holder_members(1), [2, 3]);
    let sibling_id = SetPolicy { placement: Some(regions(&[2])), ..policy("de") };
    assert_eq!(fixture.run_refused(Command::SetPolicy(sibling_id)), InvalidCommand::UnknownRegion(RegionId(2)).into());
}

#[test]
fn strict_residency_permits_every_member_of_its_regions() {
    let mut fixture = two_regions();
    let strict = SetPolicy { placement: Some(regions(&[1])), strict_residency: Some(true), ..policy("eu") };
    fixture.run_ok(Command::SetPolicy(strict));
    fixture.record("eu", 1, 2);
    let view = fixture.view();
    let zones = view.zones().unwrap();
    assert!(view.replicas_outside(&zones).unwrap().pending.is_empty());
    assert_eq!([1, 3, 4].map(|member| view.is_target(MemberId(member), &digest(1)).unwrap()), [true, true, false]);
}

#[test]
fn tags_and_pulls_name_the_region() {
    let mut fixture = Fixture::three_siblings();
    for member in [2, 3] {
        fixture.member = MemberId(member);
        fixture.put_ok(put("r", 100, &[], &["t"]));
        let images = vec![(repo("r"), digest(100), Pulls { count: 1, ..Pulls::default() })];
        fixture.run_ok(Command::CountPulls(PullReport { session: 1, sequence: 1, is_counting: true, images }));
    }
    let view = fixture.view();
    assert_eq!(view.tag_history(&repo("r"), &tag("t"), 1).unwrap()[0].region, A);
    assert_eq!(view.image_pulls(&repo("r"), &digest(100)).unwrap().0, [(A, Pulls { count: 2, ..Pulls::default() })]);
    assert_eq!(view.audit_entries_after(Revision(0), 99).unwrap().pop().unwrap().record.region, "a");
}

#[test]
fn region_ready_fires_once_for_each_region_and_move() {
    let mut fixture = two_regions();
    for number in [100, 101] {
        fixture.put_ok(put("r", number, &[], &["t"]));
        assert_eq!(report(&mut fixture, 2), ["region-ready t a"]);
        assert_eq!(fixture.view().pending_tags(MemberId(1), None, 9).unwrap().len(), 1);
        assert!(report(&mut fixture, 1).is_empty());
        assert!(fixture.view().pending_tags(MemberId(1), None, 9).unwrap().is_empty());
        assert_eq!(report(&mut fixture, 4), ["region-ready t b"]);
    }
}

#[test]
fn only_one_member_of_a_new_region_reports_existing_tags() {
    let mut fixture = Fixture::one_region();
    fixture.put_ok(put("r", 100, &[], &["t"]));
    fixture.add_member(new_node("b"));
    assert_eq!(last_events(&fixture), ["region-joined b"]);
    fixture.add_member(sibling("b", "b-2"));
    assert!(last_events(&fixture).is_empty());
    assert_eq!([2, 3].map(|member| fixture.view().has_tag_scan(MemberId(member)).unwrap()), [true, false]);
    fixture.run_ok(leave(2, true));
    fixture.run_ok(Command::Events(EventsChange::AdvanceTagScan(MemberId(3))));
    assert_eq!(report(&mut fixture, 3), ["region-ready t b"]);
}

#[test]
fn region_is_cordoned_when_all_its_members_are() {
    let mut fixture = Fixture::three_siblings();
    let cordon = |member, is_set| MemberFlag::Cordoned.for_member(MemberId(member), is_set);
    let region = fixture.view().region(A).unwrap().unwrap();
    let steps: [(Command, &[&str], &str); 4] = [
        (cordon(1, true), &[], "region.cordon a member=a"),
        (MemberFlag::Cordoned.for_region(&region, true), &["region-cordoned a"], "region.cordon a"),
        (cordon(2, false), &["region-uncordoned a"], "region.uncordon a member=a-2"),
        (leave(2, true), &["region-cordoned a"], "region.remove a member=a-2 force=true"),
    ];
    for (command, events, audit) in steps {
        fixture.run_ok(command);
        assert_eq!(last_events(&fixture), events);
        assert_eq!(last_audit(&fixture), audit);
    }
    assert!(fixture.view().region(A).unwrap().unwrap().is_cordoned());
}

#[test]
fn new_member_inherits_only_the_flags_of_the_whole_region() {
    for is_whole_region in [false, true] {
        let mut fixture = Fixture::three_siblings();
        let region = fixture.view().region(A).unwrap().unwrap();
        for flag in [MemberFlag::Cordoned, MemberFlag::Paused, MemberFlag::LeaseExcluded] {
            fixture.run_ok(flag.for_region(&region, true));
            fixture.run_ok(flag.for_member(MemberId(2), is_whole_region));
        }
        fixture.run_ok(admit_as(sibling("a", "a-4"), None, 50));
        let view = fixture.view();
        assert_eq!(view.member(MemberId(4)).unwrap().unwrap().cordoned, is_whole_region);
        assert_eq!(view.is_paused(MemberId(4)).unwrap(), is_whole_region);
        assert_eq!(view.consensus_settings().unwrap().lease_excluded.contains(&MemberId(4)), is_whole_region);
    }
}

#[test]
fn flag_of_a_plain_region_needs_no_new_format_level() {
    let mut fixture = Fixture::three_regions_at(crate::level::MEMBERS_LEVEL - 1);
    let region = fixture.view().region(A).unwrap().unwrap();
    fixture.run_ok(MemberFlag::Cordoned.for_region(&region, true));
    assert_eq!(last_audit(&fixture), "region.cordon a");
}

#[test]
fn region_and_its_pin_leave_with_the_last_member() {
    let mut fixture = two_regions();
    fixture.run_ok(Command::Consensus(ConsensusChange::SetLeader(LeaderPlacement::Pinned(A))));
    for member in [1, 2] {
        fixture.run_ok(leave(member, true));
        assert!(last_events(&fixture).is_empty());
        assert_eq!(fixture.view().consensus_settings().unwrap().leader, LeaderPlacement::Pinned(A));
    }
    fixture.run_ok(leave(3, true));
    assert_eq!(last_events(&fixture), ["region-left a"]);
    assert_eq!(fixture.view().consensus_settings().unwrap().leader, LeaderPlacement::Auto);
}

#[test]
fn member_leaves_once_two_siblings_have_its_blobs() {
    let mut fixture = Fixture::three_siblings();
    fixture.record("r", 1, 1);
    fixture.replicate(2, &[1]);
    fixture.run_ok(leave(1, false));
    assert!(!step(&mut fixture, 1, &[]));
    assert_eq!(fixture.view().decommission_blocker(MemberId(1), &[]).unwrap(), Some(digest(1)));
    fixture.replicate(3, &[1]);
    assert_eq!(fixture.view().decommission_blocker(MemberId(1), &[]).unwrap(), None);
    assert!(step(&mut fixture, 1, &[]));
}

#[test]
fn leaving_member_does_not_wait_for_an_unreachable_sibling() {
    let mut fixture = Fixture::three_siblings();
    fixture.record("r", 1, 1);
    fixture.replicate(2, &[1]);
    fixture.run_ok(leave(1, false));
    assert!(step(&mut fixture, 1, &[MemberId(3)]));
}

#[test]
fn region_keeps_a_replica_although_another_region_has_one() {
    let mut fixture = two_regions();
    fixture.run_ok(durability(Durability::AtLeast(2)));
    fixture.record("r", 1, 1);
    fixture.replicate(4, &[1]);
    fixture.run_ok(leave(1, false));
    assert!(!step(&mut fixture, 1, &[]));
    fixture.replicate(3, &[1]);
    assert!(step(&mut fixture, 1, &[]));
}

#[test]
fn only_ready_member_waits_for_its_siblings() {
    let mut fixture = Fixture::three_regions();
    fixture.run_ok(admit_as(sibling("a", "a-2"), None, 50));
    let refusal = GroupingRefusal::OnlyReadyMember { member: "a".to_owned(), region: "a".to_owned() };
    assert_eq!(fixture.run_refused(leave(1, false)), refusal.into());
    fixture.run_ok(leave(4, false));
}

#[test]
fn removal_of_a_region_is_checked_before_its_first_member_leaves() {
    let refusal = |fixture: &Fixture| fixture.view().region_removal_refusal(A).unwrap();
    assert_eq!(refusal(&Fixture::three_siblings()), Some(InvalidCommand::LastReadyMember(MemberId(1)).into()));
    let mut fixture = two_regions();
    assert_eq!(refusal(&fixture), None);
    fixture.run_ok(durability(Durability::AtLeast(2)));
    let too_few = Refusal::from(InvalidCommand::NotEnoughRegions { replicas: 2, regions: 1 });
    assert_eq!(refusal(&fixture), Some(too_few.clone()));
    for member in [1, 2] {
        fixture.run_ok(leave(member, false));
        assert!(step(&mut fixture, member, &[]));
    }
    assert_eq!(fixture.run_refused(leave(3, false)), too_few);
}

#[test]
fn refusal_names_a_member_that_has_siblings() {
    let fixture = two_regions();
    let view = fixture.view();
    let describe = |member| view.describe_sibling_refusal(&InvalidCommand::Leaving(MemberId(member)).into());
    assert_eq!([2, 4].map(describe), [Some("member a-2 is leaving".to_owned()), None]);
}

#[test]
fn sibling_takes_claimed_work_only_from_an_unreachable_owner() {
    let mut fixture = two_regions();
    fixture.run_ok(MemberFlag::Cordoned.for_member(MemberId(1), true));
    let region = fixture.view().region(A).unwrap().unwrap();
    let nodes = fixture.view().nodes().unwrap();
    let worker = |owner: Option<u64>, down: &[u64]| {
        worker_in(&region, &nodes, owner.map(NodeId), |node| !down.contains(&node.0)).map(|node| node.0)
    };
    assert_eq!(worker(None, &[]), Some(2), "member 1 is cordoned");
    assert_eq!(worker(Some(3), &[]), Some(3));
    assert_eq!(worker(Some(4), &[]), Some(2), "node 4 is in another region");
    assert_eq!(worker(Some(2), &[2]), Some(3));
    assert_eq!(worker(Some(2), &[2, 3]), Some(1));
    assert_eq!(worker(Some(2), &[1, 2, 3]), None);
}
