//! Metrics of read leases, Raft timing and leader placement.

use std::time::Duration;

use admin::cluster::latency::state_name;
use consensus::{Handle, LeaseState, MemberLease};

use super::members::{AS_PEER, Members};
use super::{Number, Value, labelled};
use crate::telemetry::names::{self, Metric};

pub(super) fn samples(metadata: &Handle, members: &Members) -> Vec<(Metric, Value)> {
    let (status, timing) = (metadata.lease_status(), metadata.timing());
    let peers: Vec<_> =
        status.members.iter().filter_map(|lease| Some((members.node_labels(lease.node, AS_PEER)?, lease))).collect();
    let each = |number: fn(&MemberLease) -> Number| {
        Value::Series(peers.iter().map(|(labels, lease)| (labels.clone(), number(lease))).collect())
    };
    let states = peers.iter().map(|(labels, lease)| {
        let mut labels = labels.clone();
        labels.push(("state", state_name(lease.state).to_owned()));
        (labels, Number::Integer(1))
    });
    let reads = [("lease", status.leased_reads), ("read_index", status.read_index_reads)];
    vec![
        (names::LEASE_HELD, status.is_held.into()),
        (names::LEASE_DURATION, Value::Single(seconds(status.duration))),
        (names::LEASE_GRANTED, each(|lease| Number::Integer(is_granted(lease).into()))),
        (names::LEASE_STATE, Value::Series(states.collect())),
        (names::LEASE_WRITE_WAIT, each(|lease| seconds(lease.write_wait.unwrap_or_default()))),
        (names::LEASE_SUSPENSIONS, each(|lease| Number::Integer(lease.suspensions))),
        (names::LINEARIZABLE_READS, labelled("path", reads)),
        (names::HEARTBEAT_INTERVAL, Value::Single(seconds(timing.heartbeat))),
        (names::ELECTION_TIMEOUT, Value::Single(seconds(timing.leader_timeout()))),
        (names::PLACEMENT_TRANSFERS, metadata.leader_placement_transfers().into()),
    ]
}

fn is_granted(lease: &MemberLease) -> bool {
    matches!(lease.state, LeaseState::Held | LeaseState::Inherited)
}

fn seconds(duration: Duration) -> Number {
    Number::Float(duration.as_secs_f64())
}
