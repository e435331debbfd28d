//! Tests of the leader's reconcile planner.

use std::collections::BTreeSet;

use domain::{Boot, Coordinates, NodeId, RegionId, RegionName, StoreId};
use state::rows::{Node, Region, RegionState, Store};

use super::*;

fn node(id: u64, removed: bool) -> Node {
    Node {
        id: NodeId(id),
        region: RegionId(u32::try_from(id).expect("small")),
        peer_address: format!("127.0.0.1:{id}"),
        certificate: Vec::new(),
        format_level_max: 1,
        join_attempt: Default::default(),
        removed,
    }
}

fn region(id: u32, state: RegionState) -> Region {
    Region {
        id: RegionId(id),
        name: RegionName::parse(&format!("r{id}")).expect("valid"),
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

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn members(voters: &[u64], learners: &[u64], caught_up: &[u64]) -> RaftMembers {
    let reachable = ids(&[voters, learners].concat());
    RaftMembers { voters: ids(voters), learners: ids(learners), joint: false, caught_up: ids(caught_up), reachable }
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
    let regions = [region(1, RegionState::Ready), region(2, RegionState::Joining)];
    let next = |members: &RaftMembers| plan(&nodes, &regions, &[], members);
    assert_eq!(next(&members(&[1], &[], &[])), Some(Action::AddLearner(NodeId(2), "127.0.0.1:2".to_owned())));
    assert_eq!(next(&members(&[1], &[2], &[])), None, "a learner that lags must wait");
    assert_eq!(next(&members(&[1], &[2], &[2])), Some(Action::Promote(ids(&[1, 2]))));
    assert_eq!(next(&members(&[1, 2], &[], &[])), Some(Action::Backfill(RegionId(2))));
}

#[test]
fn joint_configuration_completes_before_node_removal() {
    let nodes = [node(1, false), node(2, true)];
    let regions = [region(1, RegionState::Ready)];
    let mut membership = members(&[1, 2], &[], &[]);
    assert_eq!(plan(&nodes, &regions, &[], &membership), Some(Action::Remove(ids(&[2]))));
    membership.joint = true;
    assert_eq!(plan(&nodes, &regions, &[], &membership), Some(Action::LeaveJoint));
}

/// With one of three regions down, removing a second one would block all writes.
#[test]
fn membership_changes_preserve_reachable_majority() {
    let nodes = [node(1, false), node(2, true), node(3, false)];
    let regions = [region(1, RegionState::Ready), region(2, RegionState::Leaving), region(3, RegionState::Ready)];
    let stores = [store(1, 1, true), store(2, 2, false), store(3, 3, true)];
    let mut membership = members(&[1, 2, 3], &[], &[]);
    membership.reachable = ids(&[1, 2]);
    let next = plan(&nodes, &regions, &stores, &membership);
    assert_eq!(next, Some(Action::ForgetStore(StoreId([2; 16]))), "other actions should continue");
    membership.reachable = ids(&[1, 2, 3]);
    assert_eq!(plan(&nodes, &regions, &stores, &membership), Some(Action::Remove(ids(&[2]))));

    // An unreachable learner is not promoted either, because quorum would then depend on it.
    let nodes = [node(1, false), node(2, false)];
    let mut membership = members(&[1], &[2], &[2]);
    membership.reachable = ids(&[1]);
    assert_eq!(plan(&nodes, &[region(1, RegionState::Ready)], &[], &membership), None);
}

#[test]
fn eighth_region_backfills_as_learner() {
    let nodes: Vec<Node> = (1..=8).map(|id| node(id, false)).collect();
    let regions = [region(8, RegionState::Joining)];
    let membership = members(&[1, 2, 3, 4, 5, 6, 7], &[8], &[8]);
    assert_eq!(plan(&nodes, &regions, &[], &membership), Some(Action::Backfill(RegionId(8))));
}

fn store(number: u8, region: u32, open: bool) -> Store {
    Store { id: StoreId([number; 16]), region: RegionId(region), node: NodeId(u64::from(region)), boot: Boot(1), open }
}

#[test]
fn lost_store_is_forgotten_once_replaced() {
    let membership = members(&[1], &[], &[]);
    let next = |stores: &[Store]| plan(&[node(1, false)], &[region(1, RegionState::Ready)], stores, &membership);
    assert_eq!(next(&[store(1, 1, false), store(2, 1, true)]), Some(Action::ForgetStore(StoreId([1; 16]))));
    assert_eq!(next(&[store(2, 1, true)]), None);
    assert_eq!(next(&[store(1, 1, false), store(2, 2, true)]), None, "another region's store is no substitute");
}

#[test]
fn lost_store_is_retained_while_region_rejoins() {
    let mut old = node(2, true);
    old.region = RegionId(2);
    let mut new = node(4, false);
    new.region = RegionId(2);
    let nodes = [node(1, false), old, new];
    for state in [RegionState::Joining, RegionState::Backfilling, RegionState::Ready] {
        let regions = [region(1, RegionState::Ready), region(2, state)];
        for membership in [members(&[1, 2], &[4], &[]), members(&[1, 4], &[], &[])] {
            let action = plan(&nodes, &regions, &[store(1, 1, true), store(2, 2, false)], &membership);
            assert!(!matches!(action, Some(Action::ForgetStore(_))), "{state:?}, {membership:?}: {action:?}");
        }
    }
}

#[test]
fn leaving_region_is_fully_cleaned_up() {
    let membership = members(&[1], &[], &[]);
    let nodes = [node(1, false), node(2, true)];
    let regions = [region(1, RegionState::Ready), region(2, RegionState::Leaving)];
    let remaining = [store(1, 1, true)];
    let next = |stores: &[Store]| plan(&nodes, &regions, stores, &membership);
    // Cleanup of a store continues until the store's own row is gone, whichever blob rows remain.
    assert_eq!(next(&[remaining[0].clone(), store(2, 2, false)]), Some(Action::ForgetStore(StoreId([2; 16]))));
    assert_eq!(next(&remaining), Some(Action::FinishRemoval(RegionId(2))));
    let orphan = [store(2, 2, false)];
    assert_eq!(plan(&nodes, &regions[..1], &orphan, &membership), Some(Action::ForgetStore(StoreId([2; 16]))));
}

#[test]
fn replacement_swaps_voters_in_one_change() {
    let mut old = node(2, true);
    old.region = RegionId(2);
    let mut new = node(4, false);
    new.region = RegionId(2);
    let nodes = [node(1, false), old, node(3, false), new];
    let regions = [region(1, RegionState::Ready), region(2, RegionState::Joining), region(3, RegionState::Ready)];
    let next = |members: &RaftMembers| plan(&nodes, &regions, &[], members);
    assert_eq!(next(&members(&[1, 2, 3], &[4], &[])), None, "the old node votes until the new one catches up");
    assert_eq!(next(&members(&[1, 2, 3], &[4], &[4])), Some(Action::Promote(ids(&[1, 3, 4]))));
    assert_eq!(next(&members(&[1, 3, 4], &[], &[])), Some(Action::Backfill(RegionId(2))));
}
