//! Generates the commands of format level 12.

use super::CommandGenerator;
use crate::command::ConsensusChange;
use crate::rows::{LeaderPlacement, TimingSetting};
use crate::view::View;

impl CommandGenerator {
    pub(super) fn consensus(&mut self, view: &View) -> ConsensusChange {
        let (member, round_trip_ms) = (self.member(view), [0, 220, 5_000][self.rng.below(3)]);
        match self.rng.below(10) {
            0 => ConsensusChange::SetTiming(TimingSetting::Unset),
            1 => ConsensusChange::SetTiming(TimingSetting::Auto { round_trip_ms }),
            2 => ConsensusChange::SetTiming(TimingSetting::Fixed { round_trip_ms }),
            3 => ConsensusChange::MeasuredRoundTrip { round_trip_ms },
            4 => ConsensusChange::SetLeader(LeaderPlacement::Auto),
            5 => ConsensusChange::SetLeader(LeaderPlacement::Off),
            6 => ConsensusChange::SetLeader(LeaderPlacement::Pinned(self.region(view))),
            choice => ConsensusChange::SetLeaseExcluded { member, excluded: choice > 7 },
        }
    }
}
