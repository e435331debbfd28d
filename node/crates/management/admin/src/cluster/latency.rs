//! Changes and reports read leases, Raft timing and leader placement.

use std::time::Duration;

use boxed::boxed;
use consensus::{LeaseMode, LeaseState, LeaseStatus, MemberLease, Origin, ReadConsistency, Timing};
use proto::admin::set_consensus_request::Change;
use proto::admin::{ConsensusSettings, FollowerLease, NodeLeases, NodeTiming};
use state::View;
use state::command::{Command, ConsensusChange, MemberFlag};
use state::rows::{self, LeaderPlacement, MemberState, TimingSetting};

use crate::error::REGIONS_HINT;
use crate::members::{Selection, Selector};
use crate::types::{MemberRef, SetConsensusRequest, SetConsensusResponse};
use crate::{Error, Services};

#[boxed]
pub async fn set(
    services: &Services,
    origin: Origin,
    request: SetConsensusRequest,
) -> Result<SetConsensusResponse, Error> {
    let command = parse_change(&services.metadata.view(ReadConsistency::Linearizable, None).await?, request.change)?;
    Ok(SetConsensusResponse { revision: services.execute(origin, command).await? })
}

fn parse_change(view: &View, change: Option<Change>) -> Result<Command, Error> {
    let exclude = |region: &str, member: Option<&MemberRef>, is_excluded: bool| {
        select(view, region, member).map(|selection| selection.set_flag(MemberFlag::LeaseExcluded, is_excluded))
    };
    Ok(Command::Consensus(match change {
        Some(Change::ExcludeRegion(name)) => return exclude(&name, None, true),
        Some(Change::IncludeRegion(name)) => return exclude(&name, None, false),
        Some(Change::ExcludeMember(member)) => return exclude("", Some(&member), true),
        Some(Change::IncludeMember(member)) => return exclude("", Some(&member), false),
        Some(Change::AutoTiming(true)) => {
            // Keep the current timeouts until the leader has measured.
            let round_trip_ms = view.consensus_settings()?.timing.round_trip_ms().unwrap_or(0);
            ConsensusChange::SetTiming(TimingSetting::Auto { round_trip_ms })
        }
        Some(Change::FixedRoundTripMs(round_trip_ms)) => {
            let limit = TimingSetting::ROUND_TRIP_MS_MAX;
            if round_trip_ms > limit {
                let message = format!("a round trip of {round_trip_ms} ms is above the limit of {limit} ms");
                return Err(Error::invalid(message, "give the longest round trip between regions, not a timeout"));
            }
            ConsensusChange::SetTiming(TimingSetting::Fixed { round_trip_ms })
        }
        Some(Change::AutoLeader(true)) => ConsensusChange::SetLeader(LeaderPlacement::Auto),
        Some(Change::AutoLeader(false)) => ConsensusChange::SetLeader(LeaderPlacement::Off),
        Some(Change::PinLeader(name)) => {
            let region = select(view, &name, None)?.region;
            if region.is_witness() {
                let message = format!("cannot pin leadership to {name}, because a witness does not lead");
                return Err(Error::precondition(message, REGIONS_HINT));
            }
            ConsensusChange::SetLeader(LeaderPlacement::Pinned(region.id))
        }
        Some(Change::AutoTiming(false)) | None => {
            return Err(Error::invalid("the request contains no change", "set one field of `change`"));
        }
    }))
}

/// Treats a region that has left as unknown.
fn select(view: &View, region: &str, member: Option<&MemberRef>) -> Result<Selection, Error> {
    let selection = Selector::parse(region, member)?.resolve(view)?;
    if selection.region.state() == MemberState::Leaving {
        return Err(Error::unknown_region(selection.region.name.as_str()));
    }
    Ok(selection)
}

pub(crate) fn settings_to_api(settings: &rows::ConsensusSettings) -> ConsensusSettings {
    ConsensusSettings {
        // `summarize_regions` derives it from the members.
        lease_excluded: Vec::new(),
        timing: settings.timing.name().to_owned(),
        round_trip_ms: settings.timing.round_trip_ms().unwrap_or(0),
        leader_placement: settings.leader.name().to_owned(),
        pinned_region: settings.leader.pinned_region().map_or(0, |region| region.0),
    }
}

pub(crate) fn timing_to_api(timing: &Timing) -> NodeTiming {
    NodeTiming {
        heartbeat_ms: millis(timing.heartbeat),
        election_timeout_ms: millis(timing.leader_timeout()),
        read_wait_ms: millis(timing.read_wait),
        failover_wait_ms: millis(timing.failover_wait),
    }
}

pub(crate) fn leases_to_api(status: &LeaseStatus) -> NodeLeases {
    let mode = match status.mode {
        LeaseMode::All => "all",
        LeaseMode::Leader => "leader",
        LeaseMode::Off => "off",
    };
    let follower = |lease: &MemberLease| FollowerLease {
        node: lease.node.0,
        state: state_name(lease.state).to_owned(),
        suspended_ms: if let LeaseState::Suspended { remaining } = lease.state { millis(remaining) } else { 0 },
        write_wait_ms: lease.write_wait.map(millis),
        suspensions: lease.suspensions,
        duration_ms: millis(lease.duration),
    };
    NodeLeases {
        mode: mode.to_owned(),
        held: status.is_held,
        duration_ms: millis(status.duration),
        followers: status.members.iter().map(follower).collect(),
    }
}

/// The name of a state in the admin API and in metrics.
pub fn state_name(state: LeaseState) -> &'static str {
    match state {
        LeaseState::Held => "held",
        LeaseState::Inherited => "inherited",
        LeaseState::Suspended { .. } => "suspended",
        LeaseState::Ineligible => "ineligible",
        LeaseState::Declined => "declined",
        LeaseState::Unreachable => "unreachable",
        LeaseState::Lagging => "lagging",
        LeaseState::Disabled => "disabled",
        LeaseState::Pending => "pending",
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use kv::database::Database;

    use super::*;
    use crate::policies::policy::tests::new_cluster;

    #[test]
    fn refused_changes_say_why() {
        let database = Database::in_memory(&[state::TABLE]).unwrap();
        let view = new_cluster(&database);
        for (change, expected) in [
            (Change::ExcludeRegion("oslo".to_owned()), "no region `oslo`"),
            (Change::PinLeader("oslo".to_owned()), "no region `oslo`"),
            (Change::FixedRoundTripMs(1001), "limit of 1000 ms"),
        ] {
            let error = parse_change(&view, Some(change)).unwrap_err();
            assert!(error.message.contains(expected), "{error}");
        }
    }
}
