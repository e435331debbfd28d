//! Which regions are well, as those say who look at them: none is left out because one node cannot reach it, and none comes and
//! goes with every lost packet.

use std::collections::BTreeMap;

use domain::RegionId;

/// Looks in a row after which a region is left out, and is back.
const DOWN_AFTER: u32 = 3;
const UP_AFTER: u32 = 2;
/// Who was left out stays out for so long at least: caches would send clients to and fro. Unit: milliseconds.
const HOLD_MS: u64 = 30_000;

/// What was seen of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// It takes pushes and pulls.
    Well,
    /// It does not, or nobody knows.
    Unwell,
    /// It says itself that nobody new is to come.
    Leaving,
}

impl Seen {
    /// What several nodes saw together: a region is unwell when more than half of them say so. Who says that it leaves is
    /// believed at once, for it says that itself.
    pub fn together(all: &[Seen]) -> Seen {
        let count = |seen| all.iter().filter(|one| **one == seen).count();
        if count(Seen::Leaving) > 0 {
            Seen::Leaving
        } else if count(Seen::Unwell) * 2 > all.len() {
            Seen::Unwell
        } else {
            Seen::Well
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Standing {
    is_out: bool,
    /// Looks in a row that said the opposite.
    against: u32,
    out_since_ms: u64,
    /// By its own word, or before anybody looked: it is not held out.
    has_left: bool,
}

/// How regions stand. The first look counts at once: a node that has just started must not name a region that is long gone.
#[derive(Clone, Debug, Default)]
pub struct Health(BTreeMap<RegionId, Standing>);

impl Health {
    /// Takes a look into account; whether that changes how the region stands. `now_ms` is of a clock that never goes back.
    pub fn note(&mut self, region: RegionId, seen: Seen, now_ms: u64) -> bool {
        let says_out = seen != Seen::Well;
        let Some(standing) = self.0.get_mut(&region) else {
            self.0.insert(region, Standing { is_out: says_out, has_left: says_out, ..Standing::default() });
            return says_out;
        };
        if standing.is_out == says_out {
            standing.against = 0;
            standing.has_left |= seen == Seen::Leaving;
            return false;
        }
        standing.against += 1;
        let is_settled = match seen {
            Seen::Leaving => true,
            Seen::Unwell => standing.against >= DOWN_AFTER,
            Seen::Well => {
                standing.against >= UP_AFTER
                    && (standing.has_left || now_ms.saturating_sub(standing.out_since_ms) >= HOLD_MS)
            }
        };
        if is_settled {
            let has_left = seen == Seen::Leaving;
            *standing = Standing { is_out: says_out, against: 0, out_since_ms: now_ms, has_left };
        }
        is_settled
    }

    /// Whether clients may be sent there.
    pub fn is_well(&self, region: RegionId) -> bool {
        self.0.get(&region).is_none_or(|standing| !standing.is_out)
    }

    /// Whether nobody was looked at yet.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets all others.
    pub fn retain(&mut self, regions: &[RegionId]) {
        self.0.retain(|region, _| regions.contains(region));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGION: RegionId = RegionId(1);

    #[test]
    fn a_region_is_out_after_three_looks_and_back_after_two_and_a_while() {
        let mut health = Health::default();
        assert!(health.is_well(REGION), "nobody looked yet");
        assert!(!health.note(REGION, Seen::Well, 0));
        assert!(!health.note(REGION, Seen::Unwell, 0) && !health.note(REGION, Seen::Unwell, 2_000));
        assert!(!health.note(REGION, Seen::Well, 4_000), "a lost packet or two");
        assert_eq!([6_000, 8_000, 10_000].map(|at| health.note(REGION, Seen::Unwell, at)), [false, false, true]);
        assert!(!health.is_well(REGION));
        assert!((12_000..40_000).step_by(2_000).all(|at| !health.note(REGION, Seen::Well, at)));
        assert!(health.note(REGION, Seen::Well, 40_000) && health.is_well(REGION));
    }

    #[test]
    fn who_says_that_it_leaves_is_out_at_once_and_back_when_it_is_well() {
        let mut health = Health::default();
        health.note(REGION, Seen::Well, 0);
        assert!(health.note(REGION, Seen::Leaving, 0) && !health.is_well(REGION));
        assert!(!health.note(REGION, Seen::Unwell, 2_000) && !health.note(REGION, Seen::Well, 4_000));
        assert!(health.note(REGION, Seen::Well, 6_000) && health.is_well(REGION));
    }

    #[test]
    fn the_first_look_counts_at_once_and_holds_nobody_out() {
        let mut health = Health::default();
        assert!(health.note(REGION, Seen::Unwell, 0) && !health.is_well(REGION));
        assert!(!health.note(REGION, Seen::Well, 2_000) && health.note(REGION, Seen::Well, 4_000));
    }

    #[test]
    fn more_than_half_decide() {
        use Seen::{Leaving, Unwell, Well};
        assert_eq!(Seen::together(&[Unwell]), Unwell);
        assert_eq!(Seen::together(&[Unwell, Well]), Well, "one path is broken, not the region");
        assert_eq!(Seen::together(&[Unwell, Unwell, Well]), Unwell);
        assert_eq!(Seen::together(&[Well, Well, Leaving]), Leaving);
        assert_eq!(Seen::together(&[]), Well);
    }
}
