//! Gives the links their peers and their channels.

use std::sync::Arc;
use std::time::Duration;

use consensus::{CallerIdentity, ChannelClass};
use domain::NodeId;
use link::{ChannelKind, Network};
use tonic::transport::Channel;

use super::cluster::Cluster;
use super::nodes::NodeCache;

pub(super) struct LinkNetwork {
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) nodes: Arc<NodeCache>,
}

impl Network for LinkNetwork {
    fn own_node(&self) -> NodeId {
        self.cluster.node()
    }

    fn peers(&self) -> Vec<NodeId> {
        let nodes = self.nodes.get(self.cluster.as_ref());
        nodes.iter().map(|peer| peer.node).filter(|node| *node != self.own_node()).collect()
    }

    fn channel(&self, node: NodeId, kind: ChannelKind) -> Option<Channel> {
        let class = match kind {
            ChannelKind::Pooled(number) => ChannelClass::bulk_connection(number.into()),
            ChannelKind::Direct => ChannelClass::Direct,
            ChannelKind::Dedicated => ChannelClass::Dedicated,
        };
        self.cluster.channel(node, class)
    }

    fn latest_round_trip(&self, node: NodeId) -> Option<Duration> {
        self.cluster.latest_round_trip(node)
    }

    fn generation(&self, node: NodeId) -> u64 {
        self.cluster.generation(node)
    }

    fn caller(&self, request: &http::Extensions) -> Option<NodeId> {
        if let Some(CallerIdentity::Node(node)) = request.get() { Some(*node) } else { None }
    }
}
