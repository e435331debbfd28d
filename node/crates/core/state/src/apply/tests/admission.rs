//! Tests how members join a region: names, size, storage, zones and tokens.

use domain::{
    AvailabilityZone, ClusterId, Coordinates, Durability, JoinAttemptId, MemberId, NodeId, RegionId, StorageKind,
};

use super::auth::{create_token, token_id, with_ca};
use super::fixture::{Fixture, admit, admit_as, is_refused, new_node, sibling, store_id};
use crate::command::{Command, NewNode};
use crate::level::{FORMAT_LEVEL, MEMBERS_LEVEL};
use crate::outcome::{GroupingRefusal, InvalidCommand, Outcome, Refusal};
use crate::rows::{Member, MemberState, TokenPurpose};
use crate::table::read::ReadState as _;

fn member(fixture: &Fixture, id: u32) -> Member {
    fixture.view().member(MemberId(id)).unwrap().unwrap()
}

pub(super) fn in_bucket(node: NewNode, root: u8) -> NewNode {
    NewNode { storage: StorageKind::Bucket { root: Some(store_id(root)) }, ..node }
}

fn in_zone(node: NewNode, zone: &str) -> NewNode {
    NewNode { zone: Some(AvailabilityZone::parse(zone).unwrap()), ..node }
}

fn with_change(mut command: Command, is_witness: bool, token_number: Option<u8>) -> Command {
    if let Command::AdmitNode { witness, token, .. } = &mut command {
        *witness = is_witness;
        *token = token_number.map(token_id);
    }
    command
}

/// Region `a`, whose only member has store 1 at the root of a bucket.
pub(super) fn bucket_region() -> Fixture {
    let mut fixture = Fixture::initialized_at(FORMAT_LEVEL);
    assert!(!is_refused(&fixture.open_in(1, 1, 1, Some(1))));
    fixture
}

#[test]
fn region_keeps_id_and_name_after_its_first_member_leaves() {
    let mut fixture = Fixture::three_siblings();
    fixture.run_ok(Command::RemoveMember { member: MemberId(1), force: true });
    fixture.run_ok(Command::ForgetStore { store: store_id(1) });
    fixture.add_member(new_node("a"));
    let regions = fixture.view().regions().unwrap();
    let [region] = &regions[..] else { panic!("{regions:?}") };
    assert_eq!((region.id, region.name.as_str()), (RegionId(1), "a"));
    assert_eq!(region.members.iter().map(|member| member.id.0).collect::<Vec<_>>(), [2, 3, 4]);
    assert_eq!(fixture.view().region_of(MemberId(4)).unwrap(), RegionId(1));
    fixture.check_invariants();
}

#[test]
fn cluster_without_names_or_zones_stores_no_grouping() {
    let fixture = Fixture::three_regions();
    assert!(fixture.database.read().unwrap().members().unwrap().iter().all(|(_, row)| row.grouping.is_none()));
    assert!(fixture.view().regions().unwrap().iter().all(|region| region.is_plain()));
}

#[test]
fn names_and_zones_need_their_format_level() {
    let too_early = Refusal::LevelNotActive { needed: MEMBERS_LEVEL, active: MEMBERS_LEVEL - 1 };
    let mut fixture = Fixture::three_regions_at(MEMBERS_LEVEL - 1);
    for node in [sibling("a", "a-2"), in_zone(new_node("d"), "x")] {
        assert_eq!(fixture.run_refused(admit_as(node, None, 50)), too_early);
    }
    fixture.run_ok(admit_as(in_bucket(new_node("d"), 7), None, 50));
    let genesis = |format_level| Command::Genesis {
        cluster: ClusterId([9; 16]),
        mac_key: [8; 32],
        node: in_zone(sibling("a", "a-1"), "x"),
        durability: Durability::Majority,
        format_level,
        login: false,
    };
    let mut fixture = Fixture::uninitialized();
    assert_eq!(fixture.run_refused(genesis(MEMBERS_LEVEL - 1)), too_early);
    fixture.run_ok(genesis(MEMBERS_LEVEL));
    let first = member(&fixture, 1);
    assert_eq!((first.name.as_str(), first.region_name.as_str(), first.region), ("a-1", "a", RegionId(1)));
    assert_eq!(first.zone.unwrap().as_str(), "x");
}

#[test]
fn member_names_are_unique_and_differ_from_other_regions() {
    let mut fixture = Fixture::three_siblings();
    fixture.add_member(sibling("b", "b-1"));
    let taken = |name: &str, region: &str| {
        Refusal::from(GroupingRefusal::NameTaken { name: name.to_owned(), region: region.to_owned() })
    };
    let duplicate = GroupingRefusal::DuplicateMember { member: "a-2".to_owned(), node: NodeId(2) };
    for (node, refusal) in [
        (new_node("a"), Refusal::from(InvalidCommand::MemberHasNode { node: NodeId(1) })),
        (sibling("a", "a-2"), duplicate.into()),
        (sibling("b", "a-2"), taken("a-2", "a")),
        (sibling("a", "b"), taken("b", "b")),
        (sibling("a-3", "c"), taken("a-3", "a")),
    ] {
        assert_eq!(fixture.run_refused(admit_as(node, None, 50)), refusal);
    }
}

#[test]
fn sixth_member_is_refused_until_another_leaves() {
    let mut fixture = Fixture::three_siblings();
    fixture.add_member(sibling("a", "a-4"));
    fixture.add_member(sibling("a", "a-5"));
    let sixth = || admit_as(sibling("a", "a-6"), None, 50);
    let full = GroupingRefusal::TooManyMembers { region: "a".to_owned(), allowed: 5 };
    assert_eq!(fixture.run_refused(sixth()), full.into());
    fixture.run_ok(admit_as(sibling("a", "a-5"), Some(5), 51));
    fixture.run_ok(Command::RemoveMember { member: MemberId(2), force: true });
    fixture.run_ok(sixth());
}

#[test]
fn witness_has_no_siblings() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(with_change(admit("w", None, 50), true, None));
    for (region, is_witness) in [("w", true), ("w", false), ("a", true)] {
        let refusal = fixture.run_refused(with_change(admit_as(sibling(region, "x"), None, 51), is_witness, None));
        assert_eq!(refusal, GroupingRefusal::WitnessWithSiblings { region: region.to_owned() }.into());
    }
}

#[test]
fn region_that_is_leaving_takes_no_member() {
    let mut fixture = Fixture::three_regions();
    for force in [false, true] {
        fixture.run_ok(Command::RemoveMember { member: MemberId(2), force });
        let refusal = fixture.run_refused(admit_as(sibling("b", "b-2"), None, 50));
        assert_eq!(refusal, InvalidCommand::Leaving(MemberId(2)).into());
    }
}

#[test]
fn disk_region_refuses_a_bucket() {
    let mut fixture = Fixture::one_region();
    let refusal = Refusal::from(GroupingRefusal::NeedsDisk { region: "a".to_owned() });
    for root in [None, Some(store_id(7))] {
        let node = NewNode { storage: StorageKind::Bucket { root }, ..sibling("a", "a-2") };
        assert_eq!(fixture.run_refused(admit_as(node, None, 50)), refusal);
    }
    fixture.run_ok(admit_as(sibling("a", "a-2"), None, 50));
    assert_eq!(fixture.run_refused(admit_as(in_bucket(sibling("a", "a-2"), 7), None, 50)), refusal, "a resumed join");
    assert_eq!(fixture.open_in(2, 2, 2, Some(2)), Outcome::Refused(refusal));
}

#[test]
fn bucket_region_refuses_a_disk_and_another_bucket() {
    let mut fixture = bucket_region();
    let refusal = Refusal::from(GroupingRefusal::NeedsSameBucket { region: "a".to_owned() });
    for node in [sibling("a", "a-2"), in_bucket(sibling("a", "a-2"), 7)] {
        assert_eq!(fixture.run_refused(admit_as(node, None, 50)), refusal);
    }
    fixture.run_ok(admit_as(in_bucket(sibling("a", "a-2"), 1), None, 50));
    assert_eq!(fixture.open(2, 2, 2), Outcome::Refused(refusal));
}

#[test]
fn bucket_region_grows_without_a_pause_or_a_copy() {
    let mut fixture = bucket_region();
    fixture.record("r", 1, 1);
    fixture.add_member(in_bucket(sibling("a", "a-2"), 1));
    assert_eq!(member(&fixture, 1).state, MemberState::Ready);
    assert_eq!((fixture.holder_members(1), fixture.backlog_members(1)), (vec![1, 2], vec![]));
    assert!(!is_refused(&fixture.open(1, 1, 1)), "a shared root store may omit its bucket");
    fixture.check_invariants();
}

#[test]
fn store_that_moved_to_a_disk_takes_siblings_with_disks() {
    let mut fixture = bucket_region();
    fixture.open(1, 1, 1);
    assert_eq!(fixture.view().storage_of(MemberId(1)).unwrap(), Some(StorageKind::Disk));
    fixture.add_member(sibling("a", "a-2"));
}

#[test]
fn recovery_keeps_the_grouping_and_allows_other_storage() {
    let mut fixture = bucket_region();
    fixture.add_member(in_zone(in_bucket(sibling("a", "a-2"), 1), "x"));
    fixture.run_ok(Command::Recover { node: NodeId(2), incarnation: 2 });
    assert!(!is_refused(&fixture.open(20, 2, 2)));
    assert_eq!(fixture.run(admit("a", None, 50)), Outcome::NodeAdmitted { node: NodeId(3), member: MemberId(1) });
    let survivor = member(&fixture, 2);
    assert_eq!((survivor.region, survivor.zone.is_some()), (RegionId(1), true));
}

#[test]
fn replacement_keeps_name_zone_and_location() {
    let mut fixture = Fixture::one_region();
    let nowhere = || NewNode { location: Coordinates::default(), ..sibling("a", "a-2") };
    fixture.add_member(in_zone(nowhere(), "x"));
    let before = member(&fixture, 2);
    assert_eq!(before.location, member(&fixture, 1).location);
    let unnamed = GroupingRefusal::NodeOfSibling { node: NodeId(2), member: "a-2".to_owned() };
    assert_eq!(fixture.run_refused(admit("a", Some(2), 50)), unnamed.into());
    // The second join resumes the first.
    for _ in 0..2 {
        let admitted = fixture.run(admit_as(nowhere(), Some(2), 50));
        assert_eq!(admitted, Outcome::NodeAdmitted { node: NodeId(3), member: MemberId(2) });
        assert_eq!(member(&fixture, 2), Member { state: MemberState::Joining, ..before.clone() });
    }
}

fn join_many(uses: u32) -> Command {
    create_token(1, TokenPurpose::JoinMany { region: new_node("a").region, uses })
}

#[test]
fn token_admits_as_many_members_as_it_has_uses() {
    let mut fixture = with_ca();
    for uses in [0, 101] {
        assert_eq!(fixture.run_refused(join_many(uses)), GroupingRefusal::TokenUses { allowed: 100 }.into());
    }
    fixture.run_ok(join_many(2));
    let join = |name: &str, attempt| with_change(admit_as(sibling("a", name), None, attempt), false, Some(1));
    fixture.run_ok(join("a-2", 50));
    // A resumed join is not counted.
    fixture.run_ok(join("a-2", 50));
    fixture.run_ok(join("a-3", 51));
    assert_eq!(fixture.run_refused(join("a-4", 52)), InvalidCommand::UnknownToken.into());
}

#[test]
fn token_with_several_uses_stays_in_its_region_and_replaces_no_node() {
    let mut fixture = with_ca();
    fixture.run_ok(join_many(3));
    // With the join attempt of node 1, a join would retire that node.
    assert_eq!(fixture.view().node(NodeId(1)).unwrap().unwrap().join_attempt, JoinAttemptId([9; 16]));
    for command in [admit("b", None, 50), admit("a", Some(1), 50), admit_as(sibling("a", "a-2"), None, 9)] {
        let refusal = fixture.run_refused(with_change(command, false, Some(1)));
        assert_eq!(refusal, InvalidCommand::TokenScopeMismatch.into());
    }
}
