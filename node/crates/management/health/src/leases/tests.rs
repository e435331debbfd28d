//! Tests of how the reports of the leader and a follower are combined.

use proto::admin::{ConsensusSettings, MemberStatus, NodeLeases};

use super::*;
use crate::fixtures::{node_of, received, response};
use crate::problems::{health_problems, warnings};
use crate::wire::cluster_from_wire;

/// Node 1 leads and has recorded `state` for node 2, which itself reports `held`.
fn cluster(state: &str, held: bool) -> ClusterStatusResponse {
    let record = FollowerLease { node: 2, state: state.to_owned(), suspended_ms: 7_200, ..Default::default() };
    let consensus = Some(ConsensusSettings::default());
    let mut cluster = ClusterStatusResponse { writes_ok: true, consensus, ..Default::default() };
    for (id, held, followers) in [(1, true, vec![record]), (2, held, Vec::new())] {
        let (node, leases) = (u64::from(id), Some(NodeLeases { held, followers, ..Default::default() }));
        let status = NodeStatusResponse { node, is_leader: id == 1, quorum_heard: true, leases, ..Default::default() };
        let members = vec![RegionMember { id, ..Default::default() }];
        cluster.regions.push(RegionStatus { id, members, ..Default::default() });
        cluster.members.push(MemberStatus { node, region: id, member: id, status: Some(status), ..Default::default() });
    }
    cluster
}

fn follower(cluster: &ClusterStatusResponse) -> ReadLease {
    cluster_from_wire(cluster.clone()).regions.remove(1).read_lease
}

#[test]
fn writes_can_wait_for_a_follower_that_has_no_usable_lease() {
    for (recorded, state) in [("held", LeaseState::Expired), ("inherited", LeaseState::Pending)] {
        let lease = follower(&cluster(recorded, false));
        assert_eq!((lease.state, lease.held, lease.required_for_writes), (state, false, true));
    }
}

#[test]
fn leaders_record_stands_in_for_a_silent_follower() {
    for (recorded, state) in [("held", LeaseState::Held), ("suspended", LeaseState::Unreachable)] {
        let mut cluster = cluster(recorded, false);
        cluster.members[1].status = None;
        assert_eq!(follower(&cluster).state, state);
    }
}

#[test]
fn leader_without_quorum_is_ignored() {
    let mut cluster = cluster("held", false);
    cluster.members[0].status.as_mut().unwrap().quorum_heard = false;
    assert_eq!(follower(&cluster).reason.unwrap(), "no leader is reachable");
}

#[test]
fn suspension_states_the_remaining_time() {
    assert!(follower(&cluster("suspended", false)).reason.unwrap().ends_with("another 8 s"));
}

#[test]
fn exclusion_does_not_affect_the_leader() {
    let mut cluster = cluster("ineligible", false);
    cluster.regions.iter_mut().for_each(|region| region.members[0].lease_excluded = true);
    let regions = cluster_from_wire(cluster).regions;
    let states = [0, 1].map(|index| regions[index].read_lease.state);
    assert_eq!(states, [LeaseState::Leader, LeaseState::Excluded]);
}

#[test]
fn missing_lease_is_no_health_problem() {
    let findings = |state, held| {
        let cluster = cluster_from_wire(cluster(state, held));
        (health_problems(&cluster).len(), warnings(&cluster).len())
    };
    assert_eq!(findings("suspended", false), findings("held", true));
}

#[test]
fn cordoned_or_backfilling_member_is_ineligible() {
    let mut cluster = cluster("ineligible", false);
    cluster.regions[1].members[0].set_state(RegionState::Backfilling);
    assert_eq!(follower(&cluster).reason.unwrap(), "it is not ready yet");
    cluster.regions[1].members[0].cordoned = true;
    assert_eq!(follower(&cluster).reason.unwrap(), "it is cordoned");
}

#[test]
fn siblings_have_their_own_leases() {
    let mut response = response("paris: paris-1* paris-2*");
    response.regions[0].members[0].lease_excluded = true;
    let leases = Some(NodeLeases { held: true, ..Default::default() });
    node_of(&mut response, "paris-2").status.as_mut().unwrap().leases = leases;
    let paris = received(response).regions.remove(0);
    assert_eq!([0, 1].map(|index| paris.nodes[index].read_lease.state), [LeaseState::Excluded, LeaseState::Held]);
    assert!(paris.read_lease.held && !paris.read_lease.excluded);
}
