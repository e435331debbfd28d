//! Combines what the leader and each member report about read leases.
//!
//! A member without a lease is slower but correct, so nothing here counts as a health problem.

use derive_more::Display;
use proto::admin::{
    ClusterStatusResponse, FollowerLease, NodeStatusResponse, Phase, RegionMember, RegionState, RegionStatus,
};
use schemars::JsonSchema;
use serde::Serialize;

/// Shorter waits are the ordinary difference between near and far regions.
const NOTABLE_WAIT_MS: u64 = 250;
const CHANGE_COMPLETING: &str = "an election or a change to the cluster is completing";

/// Whether a member answers linearizable reads from its own state. A region holds a lease if any member does.
#[derive(Clone, Debug, Default, PartialEq, Serialize, JsonSchema)]
pub struct ReadLease {
    /// True in the states `leader` and `held`.
    pub held: bool,
    pub state: LeaseState,
    /// Why it has no lease. The text may change.
    pub reason: Option<String>,
    /// An operator has excluded the member, or every member of the region. This has no effect while it leads.
    pub excluded: bool,
    /// No write commits until this follower has it, or its lease has expired.
    pub required_for_writes: bool,
    /// How long the oldest pending write has waited for this follower. Null if none is waiting.
    pub write_wait_ms: Option<u64>,
    /// The leader's round trip to this follower.
    pub round_trip_us: Option<u64>,
    /// How often the current leader has suspended this follower's lease.
    pub suspensions: u64,
    /// The length of this follower's leases, and so the longest that its failure can pause writes.
    pub duration_ms: Option<u64>,
}

/// Which lease a member holds, or why it has none.
#[derive(Clone, Copy, Debug, Default, Display, PartialEq, Eq, Serialize, JsonSchema)]
#[display(rename_all = "lowercase")]
#[serde(rename_all = "lowercase")]
pub enum LeaseState {
    Leader,
    Held,
    Excluded,
    Ineligible,
    Disabled,
    Unreachable,
    Suspended,
    Lagging,
    Expired,
    #[default]
    Pending,
}

impl ReadLease {
    /// The wait of the oldest pending write, if it is long enough for a summary to mention.
    pub fn notable_wait_ms(&self) -> Option<u64> {
        self.write_wait_ms.filter(|ms| *ms >= NOTABLE_WAIT_MS)
    }

    /// Combines the leases of a region's members. The state, the reason and the round trip are those of the best one.
    pub(crate) fn of_region(members: &[ReadLease]) -> ReadLease {
        let best = members.iter().min_by_key(|lease| (!lease.held, lease.state != LeaseState::Leader, lease.excluded));
        ReadLease {
            excluded: members.iter().all(|lease| lease.excluded),
            required_for_writes: members.iter().any(|lease| lease.required_for_writes),
            write_wait_ms: members.iter().filter_map(|lease| lease.write_wait_ms).max(),
            duration_ms: members.iter().filter_map(|lease| lease.duration_ms).max(),
            suspensions: members.iter().map(|lease| lease.suspensions).sum(),
            ..best.cloned().unwrap_or_default()
        }
    }

    pub(crate) fn of(cluster: &ClusterStatusResponse, region: &RegionStatus, member: &RegionMember) -> ReadLease {
        let entry = cluster.members.iter().find(|entry| entry.member == member.id);
        let node = entry.map(|entry| entry.node);
        let reports = cluster.members.iter().filter_map(|entry| entry.status.as_ref());
        let leader = reports.filter(|report| report.is_leader && report.quorum_heard).max_by_key(|report| report.term);
        let record =
            leader.and_then(|leader| leader.leases.as_ref()?.followers.iter().find(|record| Some(record.node) == node));
        let link = leader.and_then(|leader| leader.links.iter().find(|link| Some(link.node) == node));
        let reports = Reports {
            member,
            is_witness: region.witness,
            own: entry.and_then(|entry| entry.status.as_ref()).filter(|own| Some(own.node) == node),
            record,
            has_leader: leader.is_some(),
        };
        let (state, reason) = reports.assess();
        ReadLease {
            held: reason.is_none(),
            state,
            reason,
            excluded: member.lease_excluded,
            required_for_writes: matches!(reports.recorded_state(), "held" | "inherited"),
            write_wait_ms: record.and_then(|record| record.write_wait_ms),
            round_trip_us: link.and_then(|link| link.round_trip_us),
            suspensions: record.map_or(0, |record| record.suspensions),
            duration_ms: record.map(|record| record.duration_ms).filter(|ms| *ms > 0),
        }
    }
}

/// What is known about one member.
struct Reports<'a> {
    member: &'a RegionMember,
    is_witness: bool,
    own: Option<&'a NodeStatusResponse>,
    /// The leader's record of the member's node.
    record: Option<&'a FollowerLease>,
    has_leader: bool,
}

impl Reports<'_> {
    fn recorded_state(&self) -> &str {
        self.record.map_or("", |record| &record.state)
    }

    /// The state, and the reason if there is no lease. Settings come before faults, because they outlast them.
    fn assess(&self) -> (LeaseState, Option<String>) {
        let leases = self.own.and_then(|own| own.leases.as_ref());
        let (is_held, mode) = leases.map_or((false, ""), |leases| (leases.held, leases.mode.as_str()));
        let is_leader = self.own.is_some_and(|own| own.is_leader);
        let (state, reason) = match mode {
            _ if is_held && is_leader => return (LeaseState::Leader, None),
            "off" => (LeaseState::Disabled, "its node has reads.lease = \"off\""),
            _ if is_leader => (LeaseState::Pending, "it leads, but a majority has not confirmed that recently"),
            _ if self.member.lease_excluded => (LeaseState::Excluded, "an operator excluded it"),
            _ if is_held => return (LeaseState::Held, None),
            _ if self.is_witness => (LeaseState::Ineligible, "it is a witness"),
            "leader" => (LeaseState::Disabled, "its node has reads.lease = \"leader\""),
            _ => return self.assess_follower(),
        };
        (state, Some(reason.to_owned()))
    }

    fn assess_follower(&self) -> (LeaseState, Option<String>) {
        let is_stopping = self.own.is_some_and(|own| own.phase() == Phase::Draining);
        let (state, reason) = match self.recorded_state() {
            // The leader may reach a node that the answering node does not.
            "held" if self.own.is_none() => return (LeaseState::Held, None),
            _ if self.own.is_none() => (LeaseState::Unreachable, "its node does not respond"),
            _ if is_stopping => (LeaseState::Ineligible, "its node is stopping"),
            _ if !self.has_leader => (LeaseState::Pending, "no leader is reachable"),
            "held" => (LeaseState::Expired, "the leader's renewal has not arrived in time"),
            "suspended" => {
                let seconds = self.record.map_or(0, |record| record.suspended_ms).div_ceil(1000).max(1);
                let reason = format!("it delayed writes, and must stay healthy for another {seconds} s");
                return (LeaseState::Suspended, Some(reason));
            }
            "unreachable" => (LeaseState::Unreachable, "it does not answer the leader's heartbeats"),
            "lagging" => (LeaseState::Lagging, "its log is behind the leader's"),
            "disabled" => (LeaseState::Disabled, "the leader grants none; check its reads.lease setting"),
            "ineligible" => match self.member.state() {
                RegionState::Leaving => (LeaseState::Ineligible, "it is leaving"),
                _ if self.member.cordoned => (LeaseState::Ineligible, "it is cordoned"),
                RegionState::Joining | RegionState::Backfilling => (LeaseState::Ineligible, "it is not ready yet"),
                RegionState::Ready | RegionState::Unspecified => (LeaseState::Pending, CHANGE_COMPLETING),
            },
            _ => (LeaseState::Pending, CHANGE_COMPLETING),
        };
        (state, Some(reason.to_owned()))
    }
}

#[cfg(test)]
mod tests;
