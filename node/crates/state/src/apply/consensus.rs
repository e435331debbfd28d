//! Applies changes to the settings for read leases, Raft timing and leader placement.

use domain::RegionId;

use super::{ApplyContext, ApplyError, ApplyResult};
use crate::command::ConsensusChange;
use crate::outcome::{InvalidCommand, Outcome};
use crate::rows::{ConsensusSettings, LeaderPlacement, RegionState, TimingSetting};
use crate::table::Error;
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

impl ApplyContext<'_> {
    pub(super) fn change_consensus(&mut self, change: ConsensusChange) -> ApplyResult {
        if let ConsensusChange::SetLeaseExcluded { region, .. }
        | ConsensusChange::SetLeader(LeaderPlacement::Pinned(region)) = change
        {
            self.require_remaining_region(region)?;
        }
        self.update_consensus(|settings| apply_change(settings, change))?;
        Ok(Outcome::Done)
    }

    /// Drops a removed region's exclusion and pin.
    pub(super) fn remove_from_consensus(&mut self, region: RegionId) -> Result<(), Error> {
        self.update_consensus(|settings| {
            settings.lease_excluded.remove(&region);
            if settings.leader == LeaderPlacement::Pinned(region) {
                settings.leader = LeaderPlacement::Auto;
            }
        })
    }

    fn require_remaining_region(&self, region: RegionId) -> Result<(), ApplyError> {
        match self.require_region(region)?.state {
            RegionState::Leaving => Err(InvalidCommand::Leaving(region).into()),
            _ => Ok(()),
        }
    }

    /// Writes only if something changed, so that removing a region never creates the row below its format level.
    fn update_consensus(&mut self, update: impl FnOnce(&mut ConsensusSettings)) -> Result<(), Error> {
        let key = space::root(Space::Consensus);
        let before: ConsensusSettings = self.state.row(&key)?.unwrap_or_default();
        let mut settings = before.clone();
        update(&mut settings);
        if settings == before { Ok(()) } else { self.state.put(key, &settings) }
    }
}

fn apply_change(settings: &mut ConsensusSettings, change: ConsensusChange) {
    match change {
        ConsensusChange::SetLeaseExcluded { region, excluded: true } => {
            settings.lease_excluded.insert(region);
        }
        ConsensusChange::SetLeaseExcluded { region, excluded: false } => {
            settings.lease_excluded.remove(&region);
        }
        ConsensusChange::SetTiming(timing) => settings.timing = timing,
        ConsensusChange::MeasuredRoundTrip { round_trip_ms: measured_ms } => {
            if let TimingSetting::Auto { round_trip_ms } = &mut settings.timing {
                *round_trip_ms = measured_ms;
            }
        }
        ConsensusChange::SetLeader(leader) => settings.leader = leader,
    }
    if let TimingSetting::Auto { round_trip_ms } | TimingSetting::Fixed { round_trip_ms } = &mut settings.timing {
        *round_trip_ms = TimingSetting::ROUND_TRIP_MS_MAX.min(*round_trip_ms);
    }
}
