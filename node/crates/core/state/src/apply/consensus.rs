//! Applies changes to the settings for read leases, Raft timing and leader placement.

use domain::MemberId;

use super::{ApplyContext, ApplyResult};
use crate::command::ConsensusChange;
use crate::outcome::{InvalidCommand, Outcome};
use crate::rows::{ConsensusSettings, LeaderPlacement, MemberState, TimingSetting};
use crate::table::Error;
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

impl ApplyContext<'_> {
    pub(super) fn change_consensus(&mut self, change: ConsensusChange) -> ApplyResult {
        match change {
            ConsensusChange::SetLeaseExcluded { member, .. }
                if self.require_member(member)?.state == MemberState::Leaving =>
            {
                return Err(InvalidCommand::Leaving(member).into());
            }
            ConsensusChange::SetLeader(LeaderPlacement::Pinned(region)) => {
                self.require_remaining_members(region)?;
            }
            _ => {}
        }
        self.update_consensus(|settings| apply_change(settings, change))?;
        Ok(Outcome::Done)
    }

    /// Drops a removed member's exclusion, and the pin of a region that has no other member.
    pub(super) fn remove_from_consensus(&mut self, member: MemberId) -> Result<(), Error> {
        let region = self.state.region_of(member)?;
        let is_last = self.state.siblings(member)?.is_empty();
        self.update_consensus(|settings| {
            settings.lease_excluded.remove(&member);
            if is_last && settings.leader == LeaderPlacement::Pinned(region) {
                settings.leader = LeaderPlacement::Auto;
            }
        })
    }

    /// Writes only if something changed, so that removing a member never creates the row below its format level.
    pub(super) fn update_consensus(&mut self, update: impl FnOnce(&mut ConsensusSettings)) -> Result<(), Error> {
        let key = space::root(Space::Consensus);
        let before: ConsensusSettings = self.state.row(&key)?.unwrap_or_default();
        let mut settings = before.clone();
        update(&mut settings);
        if settings == before { Ok(()) } else { self.state.put(key, &settings) }
    }
}

fn apply_change(settings: &mut ConsensusSettings, change: ConsensusChange) {
    match change {
        ConsensusChange::SetLeaseExcluded { member, excluded: true } => {
            settings.lease_excluded.insert(member);
        }
        ConsensusChange::SetLeaseExcluded { member, excluded: false } => {
            settings.lease_excluded.remove(&member);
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
