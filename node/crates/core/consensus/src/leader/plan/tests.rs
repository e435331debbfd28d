//! Tests of the leader's reconcile planner.

use std::collections::BTreeSet;

use domain::{Boot, Coordinates, MemberId, MemberName, NodeId, RegionId, RegionName, StoreId};
use state::rows::{Member, MemberState, Node, Store};

use super::*;

pub(super) fn node(id: u64, removed: bool) -> Node {
    Node {
        id: NodeId(id),
        member: MemberId(u32::try_from(id).expect("small")),
        peer_address: format!("127.0.0.1:{id}"),
        certificate: Vec::new(),
        format_level_max: 1,
        join_attempt: Default::default(),
        removed,
    }
}

/// The only member of its region.
fn member(id: u32, state: MemberState) -> Member {
    sibling(id, id, state)
}

pub(super) fn sibling(id: u32, region: u32, state: MemberState) -> Member {
    Member {
        id: MemberId(id),
        name: MemberName::parse(&format!("r{id}")).expect("valid"),
        region: RegionId(region),
        region_name: RegionName::parse(&format!("r{region}")).expect("valid"),
        zone: None,
        location: Coordinates::default(),
        public_url: String::new(),
        state,
        cordoned: false,
        backfill_cursor: None,
        backfill_blobs: 0,
        backfill_bytes: 0,
        backfill_blobs_total: 0,
        backfill_bytes_total: 0,
        wanted_blobs: 0,
        wanted_bytes: 0,
        decommission: None,
        witness: false,
    }
}

pub(super) fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn raft(voters: &[u64], learners: &[u64], caught_up: &[u64]) -> RaftMembership {
    let reachable = ids(&[voters, learners].concat());
    RaftMembership {
        voters: ids(voters),
        learners: ids(learners),
        caught_up: ids(caught_up),
        reachable,
        ..RaftMembership::default()
    }
}

/// Member N is in the Nth of `regions`.
fn ready(regions: &[u32]) -> Vec<Member> {
    (1..).zip(regions).map(|(id, region)| sibling(id, *region, MemberState::Ready)).collect()
}

/// Nodes 1 to `count`, each of the member with its number.
fn numbered_nodes(count: u64, removed: &[u64]) -> Vec<Node> {
    (1..=count).map(|id| node(id, removed.contains(&id))).collect()
}

/// Quorum may depend on the old node until its successor votes, and it would stop at an unsupported level.
#[test]
fn replaced_voter_blocks_format_raise() {
    let at = |id, level, removed| Node { format_level_max: level, ..node(id, removed) };
    let nodes = [at(1, 2, false), at(2, 1, true), at(3, 2, false)];
    assert_eq!(level_to_raise(&nodes, &ids(&[1, 2]), 1), None);
    assert_eq!(level_to_raise(&nodes, &ids(&[1, 3]), 1), Some(Action::RaiseFormat(2)));
}

#[test]
fn admitted_node_becomes_learner_then_voter_then_backfills() {
    let nodes = [node(1, false), node(2, false)];
    let members = [member(1, MemberState::Ready), member(2, MemberState::Joining)];
    let next = |raft: &RaftMembership| plan(&nodes, &members, &[], raft);
    assert_eq!(next(&raft(&[1], &[], &[])), Some(Action::AddLearner(NodeId(2), "127.0.0.1:2".to_owned())));
    assert_eq!(next(&raft(&[1], &[2], &[])), None, "a learner that lags must wait");
    assert_eq!(next(&raft(&[1], &[2], &[2])), Some(Action::ChangeVoters(ids(&[1, 2]))));
    assert_eq!(next(&raft(&[1, 2], &[], &[])), Some(Action::Backfill(MemberId(2))));
}

#[test]
fn joint_configuration_completes_before_node_removal() {
    let nodes = [node(1, false), node(2, true)];
    let members = [member(1, MemberState::Ready)];
    let mut membership = raft(&[1, 2], &[], &[]);
    assert_eq!(plan(&nodes, &members, &[], &membership), Some(Action::Remove(ids(&[2]))));
    membership.joint = true;
    assert_eq!(plan(&nodes, &members, &[], &membership), Some(Action::LeaveJoint));
}

/// With one of three regions down, removing a second one would block all writes.
#[test]
fn membership_changes_preserve_reachable_majority() {
    let nodes = [node(1, false), node(2, true), node(3, false)];
    let members = [member(1, MemberState::Ready), member(2, MemberState::Leaving), member(3, MemberState::Ready)];
    let stores = [store(1, 1, true), store(2, 2, false), store(3, 3, true)];
    let mut membership = raft(&[1, 2, 3], &[], &[]);
    membership.reachable = ids(&[1, 2]);
    let next = plan(&nodes, &members, &stores, &membership);
    assert_eq!(next, Some(Action::ForgetStore(StoreId([2; 16]))), "other actions should continue");
    membership.reachable = ids(&[1, 2, 3]);
    assert_eq!(plan(&nodes, &members, &stores, &membership), Some(Action::Remove(ids(&[2]))));

    // An unreachable learner is not promoted either, because quorum would then depend on it.
    let nodes = [node(1, false), node(2, false)];
    let mut membership = raft(&[1], &[2], &[2]);
    membership.reachable = ids(&[1]);
    assert_eq!(plan(&nodes, &ready(&[1, 2]), &[], &membership), None);
}

#[test]
fn eighth_region_backfills_as_learner() {
    let nodes: Vec<Node> = (1..=8).map(|id| node(id, false)).collect();
    let mut members = ready(&[1, 2, 3, 4, 5, 6, 7, 8]);
    members[7].state = MemberState::Joining;
    let membership = raft(&[1, 2, 3, 4, 5, 6, 7], &[8], &[8]);
    assert_eq!(plan(&nodes, &members, &[], &membership), Some(Action::Backfill(MemberId(8))));
}

fn store(number: u8, member: u32, open: bool) -> Store {
    Store { id: StoreId([number; 16]), member: MemberId(member), node: NodeId(u64::from(member)), boot: Boot(1), open }
}

#[test]
fn lost_store_is_forgotten_once_replaced() {
    let membership = raft(&[1], &[], &[]);
    let next = |stores: &[Store]| plan(&[node(1, false)], &[member(1, MemberState::Ready)], stores, &membership);
    assert_eq!(next(&[store(1, 1, false), store(2, 1, true)]), Some(Action::ForgetStore(StoreId([1; 16]))));
    assert_eq!(next(&[store(2, 1, true)]), None);
    assert_eq!(next(&[store(1, 1, false), store(2, 2, true)]), None, "another member's store is no substitute");
}

#[test]
fn lost_store_is_retained_while_member_rejoins() {
    let mut old = node(2, true);
    old.member = MemberId(2);
    let mut new = node(4, false);
    new.member = MemberId(2);
    let nodes = [node(1, false), old, new];
    for state in [MemberState::Joining, MemberState::Backfilling, MemberState::Ready] {
        let members = [member(1, MemberState::Ready), member(2, state)];
        for membership in [raft(&[1, 2], &[4], &[]), raft(&[1, 4], &[], &[])] {
            let action = plan(&nodes, &members, &[store(1, 1, true), store(2, 2, false)], &membership);
            assert!(!matches!(action, Some(Action::ForgetStore(_))), "{state:?}, {membership:?}: {action:?}");
        }
    }
}

#[test]
fn leaving_member_is_fully_cleaned_up() {
    let membership = raft(&[1], &[], &[]);
    let nodes = [node(1, false), node(2, true)];
    let members = [member(1, MemberState::Ready), member(2, MemberState::Leaving)];
    let remaining = [store(1, 1, true)];
    let next = |stores: &[Store]| plan(&nodes, &members, stores, &membership);
    // Cleanup of a store continues until the store's own row is gone, whichever blob rows remain.
    assert_eq!(next(&[remaining[0].clone(), store(2, 2, false)]), Some(Action::ForgetStore(StoreId([2; 16]))));
    assert_eq!(next(&remaining), Some(Action::FinishRemoval(MemberId(2))));
    let orphan = [store(2, 2, false)];
    assert_eq!(plan(&nodes, &members[..1], &orphan, &membership), Some(Action::ForgetStore(StoreId([2; 16]))));
}

#[test]
fn replacement_swaps_voters_in_one_change() {
    let mut old = node(2, true);
    old.member = MemberId(2);
    let mut new = node(4, false);
    new.member = MemberId(2);
    let nodes = [node(1, false), old, node(3, false), new];
    let members = [member(1, MemberState::Ready), member(2, MemberState::Joining), member(3, MemberState::Ready)];
    let next = |raft: &RaftMembership| plan(&nodes, &members, &[], raft);
    assert_eq!(next(&raft(&[1, 2, 3], &[4], &[])), None, "the old node votes until the new one catches up");
    assert_eq!(next(&raft(&[1, 2, 3], &[4], &[4])), Some(Action::ChangeVoters(ids(&[1, 3, 4]))));
    assert_eq!(next(&raft(&[1, 3, 4], &[], &[])), Some(Action::Backfill(MemberId(2))));
}

#[test]
fn sibling_without_a_vote_backfills_once_it_has_caught_up() {
    let mut members = ready(&[1, 1, 1, 1]);
    members[3].state = MemberState::Joining;
    let next = |raft: &RaftMembership| plan(&numbered_nodes(4, &[]), &members, &[], raft);
    assert_eq!(next(&raft(&[1, 2, 3], &[4], &[])), None);
    assert_eq!(next(&raft(&[1, 2, 3], &[4], &[4])), Some(Action::Backfill(MemberId(4))));
}

#[test]
fn new_region_takes_a_vote_only_once_it_can_use_it() {
    let mut members = ready(&[1, 1, 1, 4]);
    members[3].state = MemberState::Joining;
    let next = |raft: &RaftMembership| plan(&numbered_nodes(4, &[]), &members, &[], raft);
    assert_eq!(next(&RaftMembership { keeping_up: ids(&[4]), ..raft(&[1, 2, 3], &[4], &[]) }), None);
    assert_eq!(next(&raft(&[1, 2, 3], &[4], &[4])), Some(Action::ChangeVoters(ids(&[1, 2, 4]))));
}

#[test]
fn departure_demotes_a_voter_elsewhere() {
    let action = plan(&numbered_nodes(5, &[4]), &ready(&[1, 1, 3, 3, 5]), &[], &raft(&[1, 2, 3, 4, 5], &[], &[]));
    assert_eq!(action, Some(Action::ChangeVoters(ids(&[1, 3, 5]))));
}

#[test]
fn learner_inherits_a_vote_in_one_change() {
    let next = |raft: &RaftMembership| plan(&numbered_nodes(4, &[3]), &ready(&[1, 1, 1, 1]), &[], raft);
    let unheard = raft(&[1, 2, 3], &[4], &[]);
    let keeping_up = RaftMembership { keeping_up: ids(&[4]), ..unheard.clone() };
    assert_eq!(next(&keeping_up), Some(Action::ChangeVoters(ids(&[1, 2, 4]))));
    assert_eq!(next(&unheard), Some(Action::Remove(ids(&[3]))), "a failed learner must not hold up the removal");
    assert_eq!(next(&RaftMembership { is_new_leader: true, ..unheard }), None);
}

#[test]
fn replacement_of_a_voting_sibling_demotes_no_other() {
    let mut nodes = numbered_nodes(6, &[4]);
    nodes[5].member = MemberId(4);
    let mut members = ready(&[1, 1, 3, 3, 5]);
    members[3].state = MemberState::Joining;
    let next = |caught_up: &[u64]| plan(&nodes, &members, &[], &raft(&[1, 2, 3, 4, 5], &[6], caught_up));
    assert_eq!(next(&[]), None);
    assert_eq!(next(&[6]), Some(Action::ChangeVoters(ids(&[1, 2, 3, 5, 6]))));
}

#[test]
fn replaced_node_is_dropped_if_its_successor_stays_a_learner() {
    let mut nodes = numbered_nodes(5, &[4]);
    nodes[4].member = MemberId(4);
    let action = plan(&nodes, &ready(&[1, 1, 1, 1]), &[], &raft(&[1, 2, 3], &[4, 5], &[5]));
    assert_eq!(action, Some(Action::Remove(ids(&[4]))));

    // The successor of a voter has moved into the zone of another.
    let mut members = ready(&[1, 1, 1, 1]);
    for index in [0, 3] {
        members[index].zone = domain::AvailabilityZone::parse("a").ok();
    }
    nodes.remove(2);
    assert_eq!(plan(&nodes, &members, &[], &raft(&[1, 2, 4], &[5], &[5])), Some(Action::Remove(ids(&[4]))));
}

#[test]
fn open_store_of_a_sibling_does_not_discard_a_closed_one() {
    let stores = [store(1, 1, true), store(2, 2, false)];
    assert_eq!(plan(&numbered_nodes(2, &[2]), &ready(&[1, 1]), &stores, &raft(&[1], &[], &[])), None);
}

#[test]
fn state_that_lags_behind_the_membership_moves_no_vote() {
    assert_eq!(plan(&numbered_nodes(4, &[]), &ready(&[1, 1, 3, 4]), &[], &raft(&[1, 2, 3, 4, 5], &[], &[])), None);
}
