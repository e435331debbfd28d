//! The labels that name a member, and the metrics about this node's member and its peers.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus::Handle;
use domain::{MemberId, NodeId};
use state::rows::{Node, Region};
use state::view::{self, View};

use super::{Labels, Number, Value};
use crate::telemetry::names::{self, Metric};

/// The names of the two labels for a region and its member.
pub(super) type LabelNames = [&'static str; 2];
pub(super) const AS_PEER: LabelNames = ["peer", "peer_member"];
const AS_REGION: LabelNames = ["region", "member"];

#[derive(Default)]
pub(super) struct Members {
    regions: Vec<Region>,
    nodes: Vec<Node>,
}

impl Members {
    pub(super) fn read(view: &View) -> Result<Members, view::Error> {
        Ok(Members { regions: view.regions()?, nodes: view.nodes()? })
    }

    /// A plain region has no member label.
    fn labels(&self, member: MemberId, [region_label, member_label]: LabelNames) -> Option<Labels> {
        self.regions.iter().find_map(|region| {
            let row = region.members.iter().find(|row| row.id == member)?;
            let mut labels = vec![(region_label, region.name.to_string())];
            labels.extend((!region.is_plain()).then(|| (member_label, row.name.to_string())));
            Some(labels)
        })
    }

    /// `None` for a removed node, which would repeat the labels of its successor.
    pub(super) fn node_labels(&self, node: NodeId, label_names: LabelNames) -> Option<Labels> {
        let row = self.nodes.iter().find(|row| row.id == node && !row.removed)?;
        self.labels(row.member, label_names)
    }

    /// Sums per-node values by member. Nodes that are no longer in the state are omitted.
    pub(super) fn sum(&self, values: impl Iterator<Item = (NodeId, u64)>) -> Value {
        let mut sums: BTreeMap<MemberId, u64> = BTreeMap::new();
        for (node, value) in values {
            if let Some(row) = self.nodes.iter().find(|row| row.id == node) {
                *sums.entry(row.member).or_default() += value;
            }
        }
        let series = |(member, sum)| Some((self.labels(member, AS_REGION)?, Number::Integer(sum)));
        Value::Series(sums.into_iter().filter_map(series).collect())
    }
}

pub(super) fn samples(metadata: &Handle, members: &Members) -> [(Metric, Value); 4] {
    let mut reachable = Vec::new();
    let mut round_trips = Vec::new();
    for node in &members.nodes {
        let round_trip = metadata.round_trip(node.id);
        if node.member != metadata.identity().member {
            let is_reachable = Number::Integer(round_trip.is_some().into());
            reachable.extend(members.node_labels(node.id, AS_PEER).zip(Some(is_reachable)));
        }
        let seconds = round_trip.as_ref().map(Duration::as_secs_f64).map(Number::Float);
        round_trips.extend(members.node_labels(node.id, AS_REGION).zip(seconds));
    }
    let own = metadata.own_member();
    let info = vec![
        ("region", own.region_name.to_string()),
        ("member", own.name.to_string()),
        ("zone", own.zone.map(|zone| zone.to_string()).unwrap_or_default()),
    ];
    [
        (names::MEMBER_INFO, Value::Series(vec![(info, Number::Integer(1))])),
        (names::VOTER, metadata.is_voter().into()),
        (names::PEER_REACHABLE, Value::Series(reachable)),
        (names::PEER_ROUND_TRIP, Value::Series(round_trips)),
    ]
}
