//! Converts changes of the consensus settings to and from protobuf.

use domain::{MemberId, RegionId};
use proto::log::consensus_change::Change;
use proto::log::{self, Nothing};

use super::Error;
use crate::command::ConsensusChange;
use crate::rows::{LeaderPlacement, TimingSetting};

pub(super) fn change(value: ConsensusChange) -> log::ConsensusChange {
    let change = match value {
        ConsensusChange::SetLeaseExcluded { member, excluded: true } => Change::ExcludeRegion(member.0),
        ConsensusChange::SetLeaseExcluded { member, excluded: false } => Change::IncludeRegion(member.0),
        ConsensusChange::SetTiming(TimingSetting::Unset) => Change::UnsetTiming(Nothing {}),
        ConsensusChange::SetTiming(TimingSetting::Auto { round_trip_ms }) => Change::AutoTiming(round_trip_ms),
        ConsensusChange::SetTiming(TimingSetting::Fixed { round_trip_ms }) => Change::FixedTiming(round_trip_ms),
        ConsensusChange::MeasuredRoundTrip { round_trip_ms } => Change::MeasuredRoundTrip(round_trip_ms),
        ConsensusChange::SetLeader(LeaderPlacement::Auto) => Change::AutoLeader(true),
        ConsensusChange::SetLeader(LeaderPlacement::Off) => Change::AutoLeader(false),
        ConsensusChange::SetLeader(LeaderPlacement::Pinned(region)) => Change::PinLeader(region.0),
    };
    log::ConsensusChange { change: Some(change) }
}

pub(super) fn read_change(message: log::ConsensusChange) -> Result<ConsensusChange, Error> {
    Ok(match message.change.ok_or(Error::NewerRelease)? {
        Change::ExcludeRegion(id) => ConsensusChange::SetLeaseExcluded { member: MemberId(id), excluded: true },
        Change::IncludeRegion(id) => ConsensusChange::SetLeaseExcluded { member: MemberId(id), excluded: false },
        Change::UnsetTiming(Nothing {}) => ConsensusChange::SetTiming(TimingSetting::Unset),
        Change::AutoTiming(round_trip_ms) => ConsensusChange::SetTiming(TimingSetting::Auto { round_trip_ms }),
        Change::FixedTiming(round_trip_ms) => ConsensusChange::SetTiming(TimingSetting::Fixed { round_trip_ms }),
        Change::MeasuredRoundTrip(round_trip_ms) => ConsensusChange::MeasuredRoundTrip { round_trip_ms },
        Change::AutoLeader(true) => ConsensusChange::SetLeader(LeaderPlacement::Auto),
        Change::AutoLeader(false) => ConsensusChange::SetLeader(LeaderPlacement::Off),
        Change::PinLeader(id) => ConsensusChange::SetLeader(LeaderPlacement::Pinned(RegionId(id))),
    })
}
