//! Converts lease messages to and from protobuf.

use std::time::Duration;

use domain::NodeId;
use proto::raft as pb;

use super::Grant;
use super::succession::Handover;
use crate::raft::wire::{log_id_from_wire, log_id_to_wire};

pub(super) fn grant_to_wire(grant: Grant) -> pb::ReadLease {
    pb::ReadLease {
        token: grant.token,
        duration_ms: u64::try_from(grant.duration.as_millis()).unwrap_or(0),
        required_entry: Some(log_id_to_wire(&grant.required_entry)),
        membership_as_of: Some(log_id_to_wire(&grant.membership_as_of)),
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

pub(super) fn handover_to_wire(handover: Option<Handover>) -> pb::ReadLeaseHandover {
    let (holders_unknown, handover) = (handover.is_none(), handover.unwrap_or_default());
    let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| node.0).collect();
    pb::ReadLeaseHandover { holders: ids(handover.holders), suspended: ids(handover.suspended), holders_unknown }
}

pub(super) fn handover_from_wire(wire: pb::ReadLeaseHandover) -> Option<Handover> {
    let nodes = |ids: Vec<u64>| ids.into_iter().map(NodeId).collect();
    (!wire.holders_unknown).then(|| Handover { holders: nodes(wire.holders), suspended: nodes(wire.suspended) })
}
