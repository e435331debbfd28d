//! Tracks the health of targets, which are members or whole regions, for DNS failover. A majority vote keeps one
//! connectivity problem from excluding a target, and hysteresis keeps packet loss from causing flapping.

use std::collections::BTreeMap;

/// Consecutive probes needed to mark a target down, or up again.
const UNHEALTHY_THRESHOLD: u32 = 3;
const HEALTHY_THRESHOLD: u32 = 2;
/// Minimum time that a failed target stays excluded. Otherwise resolver caches would send clients back and forth.
const HOLD_DOWN_MS: u64 = 30_000;

/// The result of a health probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeStatus {
    /// The target serves pushes and pulls.
    Healthy,
    /// The target does not serve both, or its state is unknown.
    Unhealthy,
    /// The target itself reports that it wants no new clients.
    Draining,
}

impl ProbeStatus {
    /// Combines the results from several nodes. A target is unhealthy if more than half report it so. One report of
    /// draining is enough, because that status comes from the target itself.
    pub fn combine(reports: &[ProbeStatus]) -> ProbeStatus {
        let count = |status| reports.iter().filter(|report| **report == status).count();
        if count(ProbeStatus::Draining) > 0 {
            ProbeStatus::Draining
        } else if count(ProbeStatus::Unhealthy) * 2 > reports.len() {
            ProbeStatus::Unhealthy
        } else {
            ProbeStatus::Healthy
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct TargetState {
    is_down: bool,
    /// Number of consecutive probes that contradict `is_down`.
    contrary_probes: u32,
    down_since_ms: u64,
    /// True if the target drained voluntarily or was already down at the first probe.
    skips_hold_down: bool,
}

/// The health of each target. The first probe takes effect immediately, so that a newly started node does not advertise
/// a target that has long been down.
#[derive(Clone, Debug, Default)]
pub struct HealthTracker<Id>(BTreeMap<Id, TargetState>);

impl<Id: Copy + Ord> HealthTracker<Id> {
    /// Records a probe result and returns true if the target's health changed. `now_ms` must come from a monotonic
    /// clock.
    fn record(&mut self, target: Id, status: ProbeStatus, now_ms: u64) -> bool {
        let reports_down = status != ProbeStatus::Healthy;
        let Some(state) = self.0.get_mut(&target) else {
            let first = TargetState { is_down: reports_down, skips_hold_down: reports_down, ..TargetState::default() };
            self.0.insert(target, first);
            return reports_down;
        };
        if state.is_down == reports_down {
            state.contrary_probes = 0;
            state.skips_hold_down |= status == ProbeStatus::Draining;
            return false;
        }
        state.contrary_probes += 1;
        let should_switch = match status {
            ProbeStatus::Draining => true,
            ProbeStatus::Unhealthy => state.contrary_probes >= UNHEALTHY_THRESHOLD,
            ProbeStatus::Healthy => {
                state.contrary_probes >= HEALTHY_THRESHOLD
                    && (state.skips_hold_down || now_ms.saturating_sub(state.down_since_ms) >= HOLD_DOWN_MS)
            }
        };
        if should_switch {
            let skips_hold_down = status == ProbeStatus::Draining;
            *state = TargetState { is_down: reports_down, contrary_probes: 0, down_since_ms: now_ms, skips_hold_down };
        }
        should_switch
    }

    /// True if clients may be sent to the target. A target counts as healthy until it is first probed.
    pub fn is_healthy(&self, target: Id) -> bool {
        self.0.get(&target).is_none_or(|state| !state.is_down)
    }

    /// Records one probe of every target, and forgets the targets that no longer exist. Returns true if the health of
    /// any changed.
    pub fn record_round(&mut self, results: &BTreeMap<Id, ProbeStatus>, now_ms: u64) -> bool {
        self.0.retain(|target, _| results.contains_key(target));
        results.iter().fold(false, |changed, (target, status)| changed | self.record(*target, *status, now_ms))
    }
}

#[cfg(test)]
mod tests {
    use domain::MemberId;

    use super::*;

    const MEMBER: MemberId = MemberId(1);

    #[test]
    fn member_fails_after_three_probes_and_recovers_after_hold_down() {
        let mut health = HealthTracker::default();
        assert!(health.is_healthy(MEMBER), "an unprobed member counts as healthy");
        assert!(!health.record(MEMBER, ProbeStatus::Healthy, 0));
        assert!(
            !health.record(MEMBER, ProbeStatus::Unhealthy, 0) && !health.record(MEMBER, ProbeStatus::Unhealthy, 2_000)
        );
        assert!(!health.record(MEMBER, ProbeStatus::Healthy, 4_000), "two failed probes must not change the state");
        assert_eq!(
            [6_000, 8_000, 10_000].map(|now_ms| health.record(MEMBER, ProbeStatus::Unhealthy, now_ms)),
            [false, false, true]
        );
        assert!(!health.is_healthy(MEMBER));
        assert!((12_000..40_000).step_by(2_000).all(|now_ms| !health.record(MEMBER, ProbeStatus::Healthy, now_ms)));
        assert!(health.record(MEMBER, ProbeStatus::Healthy, 40_000) && health.is_healthy(MEMBER));
    }

    #[test]
    fn draining_applies_immediately_without_hold_down() {
        let mut health = HealthTracker::default();
        health.record(MEMBER, ProbeStatus::Healthy, 0);
        assert!(health.record(MEMBER, ProbeStatus::Draining, 0) && !health.is_healthy(MEMBER));
        assert!(
            !health.record(MEMBER, ProbeStatus::Unhealthy, 2_000)
                && !health.record(MEMBER, ProbeStatus::Healthy, 4_000)
        );
        assert!(health.record(MEMBER, ProbeStatus::Healthy, 6_000) && health.is_healthy(MEMBER));
    }

    #[test]
    fn first_probe_applies_immediately_without_hold_down() {
        let mut health = HealthTracker::default();
        assert!(health.record(MEMBER, ProbeStatus::Unhealthy, 0) && !health.is_healthy(MEMBER));
        assert!(
            !health.record(MEMBER, ProbeStatus::Healthy, 2_000) && health.record(MEMBER, ProbeStatus::Healthy, 4_000)
        );
    }

    #[test]
    fn unhealthy_requires_majority() {
        use ProbeStatus::{Draining, Healthy, Unhealthy};
        assert_eq!(ProbeStatus::combine(&[Unhealthy]), Unhealthy);
        assert_eq!(
            ProbeStatus::combine(&[Unhealthy, Healthy]),
            Healthy,
            "one failed network path must not exclude the member"
        );
        assert_eq!(ProbeStatus::combine(&[Unhealthy, Unhealthy, Healthy]), Unhealthy);
        assert_eq!(ProbeStatus::combine(&[Healthy, Healthy, Draining]), Draining);
        assert_eq!(ProbeStatus::combine(&[]), Healthy);
    }
}
