//! Tests the choice of stand-ins on five regions, of which 1 and 2 are the placement and 1 has the blob.

use domain::{Durability, RegionId};
use state::rows::{FailureDomains, MemberDomain, Placement};

use super::*;

const SIZE: u64 = 1000;
const HEALTHY: StoreCondition = StoreCondition { is_failing: false, usable_bytes: None };
const ABLE: Condition =
    Condition { down_for: Duration::ZERO, idle_for: Duration::ZERO, store: HEALTHY, is_rebuilding: false };
const DOWN: Condition = Condition { down_for: STAND_IN_AFTER, ..ABLE };
const IDLE: Condition = Condition { idle_for: STAND_IN_AFTER, ..ABLE };
const FULL: Condition = Condition { store: StoreCondition { usable_bytes: Some(SIZE), ..HEALTHY }, ..ABLE };
const FAILING: Condition = Condition { store: StoreCondition { is_failing: true, ..HEALTHY }, ..ABLE };
const REBUILDING: Condition = Condition { is_rebuilding: true, ..ABLE };

/// The stand-ins to ask, and whether space is lacking.
fn decide(conditions: &[(u32, Condition)], size: u64) -> (Vec<u32>, bool) {
    let member =
        |id| MemberDomain { region: RegionId(id), is_ready: true, is_staying: true, ..MemberDomain::default() };
    let domains = FailureDomains((1..=5).map(|id| (MemberId(id), member(id))).collect());
    let conditions = conditions.iter().map(|(id, condition)| (MemberId(*id), *condition)).collect();
    let obstacles = Obstacles::for_blob(&conditions, size);
    let placement = Placement::Regions([RegionId(1), RegionId(2)].into());
    let rule = domains.with_stand_ins(Durability::Majority, &placement, None, &|id| obstacles.is_unable(id));
    let chosen = obstacles.choose_stand_ins(&rule, &[MemberId(1)], &[1, 2, 3, 4, 5].map(MemberId));
    (chosen.iter().map(|member| member.0).collect(), obstacles.lacks_space(&rule, &[MemberId(1)]))
}

#[test]
fn every_obstacle_gets_the_first_able_stand_in() {
    for condition in [DOWN, IDLE, FULL, FAILING, REBUILDING] {
        assert_eq!(decide(&[(2, condition)], SIZE), (vec![3], false), "{condition:?}");
        assert_eq!(decide(&[(2, DOWN), (3, condition)], SIZE), (vec![4], false), "{condition:?}");
    }
}

#[test]
fn short_outage_and_blob_that_fits_get_no_stand_in() {
    let brief = STAND_IN_AFTER - Duration::from_millis(1);
    assert_eq!(decide(&[(2, Condition { down_for: brief, idle_for: brief, ..ABLE })], SIZE), (vec![], false));
    assert_eq!(decide(&[(2, FULL)], SIZE - 1), (vec![], false));
}

#[test]
fn origin_that_has_become_full_needs_no_stand_in() {
    assert_eq!(decide(&[(1, FULL)], SIZE), (vec![], false));
}

#[test]
fn waiting_ends_only_if_space_is_the_last_hope() {
    assert_eq!(decide(&[(2, DOWN), (3, FULL), (4, FULL), (5, DOWN)], SIZE), (vec![3, 4, 5], true));
    assert!(!decide(&[(2, DOWN), (3, FULL), (4, FULL), (5, FAILING)], SIZE).1);
    assert!(!decide(&[(2, DOWN), (3, DOWN), (4, DOWN), (5, DOWN)], SIZE).1);
}
