//! Decides when leadership should move, and where to. Performs no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::{NodeId, RegionId};
use runtime::clock::Instant;
use state::rows::LeaderPlacement;

use super::demand::{Demand, WriteCounts};

/// Nothing moves for this many windows after a leader change or a failed transfer.
const COOL_DOWN_WINDOWS: u32 = 5;
/// For this many windows after a leader change, a region must dominate the whole history. Otherwise regions that push
/// in turns would move the leader after every cool-down.
const HISTORY_WINDOWS: u32 = 60;
/// A node must be healthy for one window, and one more for each recent outage, up to this limit.
const PROBATION_WINDOWS_MAX: u32 = 10;

/// What the leader knows about another node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Follower {
    pub(super) region: RegionId,
    /// It answers heartbeats, it reaches as many nodes as the leader, and its read lease is not suspended.
    pub(super) is_healthy: bool,
    /// It votes, and its member is not leaving, cordoned or a witness.
    pub(super) is_eligible: bool,
    pub(super) is_caught_up: bool,
    pub(super) is_lease_excluded: bool,
}

/// The cluster at one moment, as the leader sees it.
pub(super) struct Observation {
    pub(super) setting: LeaderPlacement,
    /// The leader's region.
    pub(super) region: RegionId,
    pub(super) followers: BTreeMap<NodeId, Follower>,
    /// Client writes since the previous observation, summed over the members of each region.
    pub(super) writes: WriteCounts,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Pinned,
    /// The node's region dominates these writes. The gain has yet to be measured.
    Writes(WriteCounts),
}

#[derive(Default)]
struct Health {
    since: Option<Instant>,
    outages: u32,
}

pub(super) struct Policy {
    window: Duration,
    setting: Option<LeaderPlacement>,
    cool_down_start: Option<Instant>,
    demand: Demand,
    health: BTreeMap<NodeId, Health>,
}

impl Policy {
    pub(super) fn new(window: Duration) -> Self {
        Policy { window, setting: None, cool_down_start: None, demand: Demand::new(window), health: BTreeMap::new() }
    }

    /// Forgets all observations and starts the cool-down. A follower calls this continuously, so its cool-down counts
    /// from its election without any replicated state.
    pub(super) fn start_cool_down(&mut self, now: Instant) {
        *self = Policy { setting: self.setting, cool_down_start: Some(now), ..Policy::new(self.window) };
    }

    /// Records the setting. A change ends the cool-down, because the operator expects it to take effect.
    pub(super) fn record_setting(&mut self, setting: LeaderPlacement) {
        if self.setting.replace(setting).is_some_and(|previous| previous != setting) {
            self.cool_down_start = None;
        }
    }

    /// Returns the node that should lead instead of this one.
    pub(super) fn decide(&mut self, observed: &Observation, now: Instant) -> Option<(NodeId, Reason)> {
        self.record_setting(observed.setting);
        self.record_health(&observed.followers, now);
        self.demand.record(&observed.writes, now);
        let is_within = |windows: u32| self.cool_down_start.is_some_and(|start| now < start + self.window * windows);
        if is_within(COOL_DOWN_WINDOWS) {
            return None;
        }
        let (region, reason) = match observed.setting {
            LeaderPlacement::Off => return None,
            LeaderPlacement::Pinned(region) => (region, Reason::Pinned),
            LeaderPlacement::Auto => {
                let (region, writes) = self.demand.dominant(now, is_within(HISTORY_WINDOWS))?;
                (region, Reason::Writes(writes))
            }
        };
        if region == observed.region {
            return None;
        }
        let is_suitable = |node: &NodeId, follower: &Follower| {
            let is_allowed = follower.is_eligible && (reason == Reason::Pinned || !follower.is_lease_excluded);
            follower.region == region && is_allowed && follower.is_caught_up && self.is_stable(*node, now)
        };
        let (node, _) = observed.followers.iter().find(|(node, follower)| is_suitable(node, follower))?;
        Some((*node, reason))
    }

    fn is_stable(&self, node: NodeId, now: Instant) -> bool {
        let Some(Health { since: Some(since), outages }) = self.health.get(&node) else { return false };
        now >= *since + self.window * (*outages + 1).min(PROBATION_WINDOWS_MAX)
    }

    fn record_health(&mut self, followers: &BTreeMap<NodeId, Follower>, now: Instant) {
        self.health.retain(|node, _| followers.contains_key(node));
        for (node, follower) in followers {
            let health = self.health.entry(*node).or_default();
            if !follower.is_healthy {
                health.outages += u32::from(health.since.take().is_some());
            } else if now >= *health.since.get_or_insert(now) + self.window * PROBATION_WINDOWS_MAX {
                health.outages = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests;
