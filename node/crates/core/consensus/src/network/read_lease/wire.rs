//! Converts lease messages to and from protobuf.

use std::time::Duration;

use domain::NodeId;
use proto::raft as pb;

use super::Grant;
use super::succession::Handover;
use super::suspension::Progress;
use crate::raft::wire::{log_id_from_wire, log_id_to_wire};

pub(super) fn grant_to_wire(grant: Grant) -> pb::ReadLease {
    pb::ReadLease {
        token: grant.token,
        duration_ms: u64::try_from(grant.duration.as_millis()).unwrap_or(0),
        required_entry: Some(log_id_to_wire(&grant.required_entry)),
        membership_as_of: Some(log_id_to_wire(&grant.membership_as_of)),
        revoke: false,
    }
}

pub(super) fn grant_from_wire(wire: pb::ReadLease) -> Option<Grant> {
    Some(Grant {
        token: wire.token,
        duration: Duration::from_millis(wire.duration_ms),
        required_entry: log_id_from_wire(wire.required_entry?),
        membership_as_of: log_id_from_wire(wire.membership_as_of?),
    })
}

/// Whole milliseconds, for a time that must not end earlier at the receiver.
pub(super) fn millis_rounded_up(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

pub(super) fn handover_to_wire(handover: Option<Handover>) -> pb::ReadLeaseHandover {
    let Some(Handover { holders, suspended, released }) = handover else {
        return pb::ReadLeaseHandover { holders_unknown: true, ..pb::ReadLeaseHandover::default() };
    };
    let suspension = |progress: &Progress| pb::ReadLeaseSuspension {
        period_ms: millis_rounded_up(progress.period),
        remaining_ms: millis_rounded_up(progress.remaining),
    };
    pb::ReadLeaseHandover {
        holders: holders.keys().map(|node| node.0).collect(),
        suspended: suspended.keys().map(|node| node.0).collect(),
        holders_unknown: false,
        remaining_ms: holders.iter().map(|(node, remaining)| (node.0, millis_rounded_up(*remaining))).collect(),
        suspensions: suspended.iter().map(|(node, progress)| (node.0, suspension(progress))).collect(),
        released: released.as_ref().map(log_id_to_wire),
    }
}

pub(super) fn handover_from_wire(wire: pb::ReadLeaseHandover) -> Option<Handover> {
    let progress = |suspension: &pb::ReadLeaseSuspension| Progress {
        period: Duration::from_millis(suspension.period_ms),
        remaining: Duration::from_millis(suspension.remaining_ms),
    };
    let handover = Handover {
        holders: wire.remaining_ms.iter().map(|(node, ms)| (NodeId(*node), Duration::from_millis(*ms))).collect(),
        suspended: wire.suspensions.iter().map(|(node, suspension)| (NodeId(*node), progress(suspension))).collect(),
        released: wire.released.map(log_id_from_wire),
    };
    (!wire.holders_unknown).then_some(handover)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{LeaderId, LogId};

    #[test]
    fn handover_keeps_times_and_never_shortens_a_lease() {
        let progress = Progress { period: Duration::from_secs(20), remaining: Duration::from_secs(7) };
        let handover = |remaining_us| Handover {
            holders: [(NodeId(2), Duration::from_micros(remaining_us))].into(),
            suspended: [(NodeId(3), progress)].into(),
            released: Some(LogId::new(LeaderId { term: 4, node_id: 1 }, 9)),
        };
        assert_eq!(handover_from_wire(handover_to_wire(Some(handover(700_001)))), Some(handover(701_000)));
        assert_eq!(handover_from_wire(handover_to_wire(None)), None);
    }
}
