//! The cluster-wide settings for read leases, Raft timing and leader placement.

use std::collections::BTreeSet;

use domain::{MemberId, RegionId};

/// The settings survive node replacement, recovery and restore. A member or region that leaves is removed from them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsensusSettings {
    /// Members that get no read lease, so that writes do not wait for them.
    pub lease_excluded: BTreeSet<MemberId>,
    pub timing: TimingSetting,
    pub leader: LeaderPlacement,
}

/// The round trip from which nodes with `raft.profile = "auto"` derive their timeouts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TimingSetting {
    /// The cluster was upgraded, or was created with a preset profile.
    #[default]
    Unset,
    /// The leader updates the value from its measurements.
    Auto { round_trip_ms: u32 },
    /// An operator chose the value.
    Fixed { round_trip_ms: u32 },
}

impl TimingSetting {
    /// `apply` lowers longer round trips to this. Changing it needs a new format level.
    pub const ROUND_TRIP_MS_MAX: u32 = 1_000;

    pub fn round_trip_ms(self) -> Option<u32> {
        match self {
            TimingSetting::Unset => None,
            TimingSetting::Auto { round_trip_ms } | TimingSetting::Fixed { round_trip_ms } => Some(round_trip_ms),
        }
    }

    /// Audit records contain these names, so they must not change.
    pub fn name(self) -> &'static str {
        match self {
            TimingSetting::Unset => "unset",
            TimingSetting::Auto { .. } => "auto",
            TimingSetting::Fixed { .. } => "fixed",
        }
    }
}

/// Where a healthy leader moves leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LeaderPlacement {
    /// To the region that makes most writes.
    #[default]
    Auto,
    /// Nowhere.
    Off,
    /// To the region that an operator chose.
    Pinned(RegionId),
}

impl LeaderPlacement {
    pub fn pinned_region(self) -> Option<RegionId> {
        if let LeaderPlacement::Pinned(region) = self { Some(region) } else { None }
    }

    /// Audit records contain these names, so they must not change.
    pub fn name(self) -> &'static str {
        match self {
            LeaderPlacement::Auto => "auto",
            LeaderPlacement::Off => "off",
            LeaderPlacement::Pinned(_) => "pinned",
        }
    }
}
