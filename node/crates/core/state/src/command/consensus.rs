//! Changes to the settings for read leases, Raft timing and leader placement.

use domain::MemberId;

use crate::rows::{LeaderPlacement, TimingSetting};

/// Changes one field of [`crate::rows::ConsensusSettings`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsensusChange {
    /// Stops or resumes the read leases of a member.
    SetLeaseExcluded { member: MemberId, excluded: bool },
    /// Replaces the timing setting.
    SetTiming(TimingSetting),
    /// The leader's measurement. Does nothing unless timing is automatic, so it never undoes an operator's choice.
    MeasuredRoundTrip { round_trip_ms: u32 },
    /// Replaces the leader placement.
    SetLeader(LeaderPlacement),
}
