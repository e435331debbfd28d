//! Runs the placement policy against hours of simulated writes.

use super::*;

const LOCAL: RegionId = RegionId(1);
const REMOTE: RegionId = RegionId(2);
const HEALTHY: Follower =
    Follower { region: REMOTE, is_healthy: true, is_eligible: true, is_caught_up: true, is_lease_excluded: false };

/// One second of a scenario.
#[derive(Clone, Copy)]
struct Second {
    is_leader: bool,
    setting: LeaderPlacement,
    follower: Follower,
    local: u64,
    remote: u64,
}

fn writes(local: u64, remote: u64) -> Second {
    Second { is_leader: true, setting: LeaderPlacement::Auto, follower: HEALTHY, local, remote }
}

/// The second at which leadership moves, within `seconds`.
fn transfer_within(seconds: u64, scenario: impl Fn(u64) -> Second) -> Option<u64> {
    let (mut policy, start) = (Policy::new(Duration::from_secs(60)), runtime::clock::now());
    (0..seconds).find(|second| {
        let Second { is_leader, setting, follower, local, remote } = scenario(*second);
        let now = start + Duration::from_secs(*second);
        if !is_leader {
            policy.record_setting(setting);
            policy.start_cool_down(now);
            return false;
        }
        let writes = [(LOCAL, local), (REMOTE, remote)].into_iter().filter(|(_, count)| *count > 0).collect();
        policy
            .decide(&Observation { setting, region: LOCAL, followers: [(NodeId(2), follower)].into(), writes }, now)
            .is_some()
    })
}

fn transfer(scenario: impl Fn(u64) -> Second) -> Option<u64> {
    transfer_within(3600, scenario)
}

#[test]
fn two_thirds_of_the_writes_move_the_leader_after_one_window() {
    assert_eq!(transfer(|_| writes(1, 2)), Some(60));
}

#[test]
fn narrow_majority_moves_nothing() {
    assert_eq!(transfer(|_| writes(2, 3)), None);
}

#[test]
fn earlier_writes_do_not_delay_a_settled_leader() {
    assert_eq!(transfer(|second| if second < 600 { writes(50, 0) } else { writes(0, 1) }), Some(660));
}

#[test]
fn burst_moves_nothing() {
    for local in [0, 1] {
        assert_eq!(transfer(|second| writes(local, if (100..130).contains(&second) { 1000 } else { 0 })), None);
    }
}

#[test]
fn hourly_pushes_move_the_leader_after_the_sixth() {
    assert_eq!(transfer_within(20_000, |second| writes(0, u64::from(second % 3600 == 0))), Some(5 * 3600 + 10));
}

#[test]
fn streak_among_sparse_pushes_moves_nothing() {
    let scenario = |second| match (second % 60, second / 420 % 2) {
        (0, 0) => writes(7, 0),
        (0, _) => writes(0, 7),
        _ => writes(0, 0),
    };
    assert_eq!(transfer(scenario), None);
}

#[test]
fn new_leader_waits_for_the_cool_down() {
    assert_eq!(transfer(|second| Second { is_leader: second > 100, ..writes(0, 1) }), Some(400));
}

#[test]
fn regions_that_push_in_turns_do_not_move_a_new_leader() {
    let turn = |second: u64| second / 120 % 2;
    assert_eq!(transfer(|second| Second { is_leader: second > 0, ..writes(turn(second), 1 - turn(second)) }), None);
}

#[test]
fn unsuitable_node_never_becomes_the_leader() {
    for follower in [
        Follower { is_healthy: false, ..HEALTHY },
        Follower { is_eligible: false, ..HEALTHY },
        Follower { is_caught_up: false, ..HEALTHY },
        Follower { is_lease_excluded: true, ..HEALTHY },
    ] {
        assert_eq!(transfer(|_| Second { follower, ..writes(0, 1) }), None, "{follower:?}");
    }
}

#[test]
fn each_outage_lengthens_the_probation() {
    let with_health = |is_healthy| Second { follower: Follower { is_healthy, ..HEALTHY }, ..writes(0, 1) };
    assert_eq!(transfer(|second| with_health(second != 29)), Some(150));
    assert_eq!(transfer(|second| with_health(second != 9 && second != 29)), Some(210));
    assert_eq!(transfer(|second| with_health(second % 100 != 29)), None);
}

#[test]
fn writes_do_not_override_the_operator() {
    for setting in [LeaderPlacement::Off, LeaderPlacement::Pinned(LOCAL)] {
        assert_eq!(transfer(|_| Second { setting, ..writes(0, 1) }), None);
    }
}

#[test]
fn leadership_returns_to_the_pinned_region_after_the_cool_down() {
    let (setting, follower) = (LeaderPlacement::Pinned(REMOTE), Follower { is_lease_excluded: true, ..HEALTHY });
    assert_eq!(transfer(|second| Second { is_leader: second > 0, setting, follower, ..writes(1, 0) }), Some(300));
}

#[test]
fn changing_the_setting_ends_the_cool_down() {
    let setting = |second| if second < 90 { LeaderPlacement::Pinned(LOCAL) } else { LeaderPlacement::Auto };
    assert_eq!(transfer(|second| Second { is_leader: second > 0, setting: setting(second), ..writes(0, 1) }), Some(90));
}

/// The node that is chosen among nodes 2 and 3, while all writes come from the remote region.
fn target(setting: LeaderPlacement, region: RegionId, followers: [Follower; 2]) -> Option<NodeId> {
    let mut policy = Policy::new(Duration::from_secs(60));
    let start = runtime::clock::now();
    let followers = [2, 3].map(NodeId).into_iter().zip(followers).collect();
    let observed = Observation { setting, region, followers, writes: [(REMOTE, 1)].into() };
    (0..200).find_map(|second| policy.decide(&observed, start + Duration::from_secs(second))).map(|(node, _)| node)
}

#[test]
fn leadership_goes_to_a_suitable_sibling() {
    for setting in [LeaderPlacement::Auto, LeaderPlacement::Pinned(REMOTE)] {
        for first in [Follower { is_eligible: false, ..HEALTHY }, Follower { is_healthy: false, ..HEALTHY }] {
            assert_eq!(target(setting, LOCAL, [first, HEALTHY]), Some(NodeId(3)));
        }
    }
}

#[test]
fn leadership_does_not_circle_among_siblings() {
    for setting in [LeaderPlacement::Auto, LeaderPlacement::Pinned(REMOTE)] {
        assert_eq!(target(setting, REMOTE, [HEALTHY; 2]), None);
    }
}
