//! Gathers what `model::chain` needs to order this node's relay chain, and announces the result.

use std::time::Duration;

use domain::NodeId;
use runtime::clock;

use super::Context;
use crate::model::chain::{self, Candidate};
use crate::model::metadata::Peer;

const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(500);

impl Context {
    /// All other nodes, in the order of the chain that begins here.
    pub(crate) fn chain(&self) -> Vec<(NodeId, Candidate)> {
        let own = self.cluster.node();
        let describe = |peer: &Peer| Candidate {
            round_trip: self.cluster.round_trip(peer.node).filter(|_| self.cluster.down_for(peer.node).is_none()),
            is_sibling: peer.is_sibling,
            is_paused: peer.is_paused,
            is_limited: self.is_limited(peer.node),
            is_slow: self.slow_nodes.contains(&peer.node),
            speed: self.links.status(peer.node).send_speed.sustained(clock::now()),
        };
        let nodes = self.nodes();
        let mut nodes = Vec::from_iter(nodes.iter().filter(|peer| peer.node != own).map(|it| (it.node, describe(it))));
        chain::sort(own, &mut nodes);
        nodes
    }

    /// The chain of `origin`, which comes first. For a node that announces none, its peers follow it by their ids.
    pub(crate) fn chain_of(&self, origin: NodeId) -> Vec<Peer> {
        let nodes = self.nodes();
        let mut order = self.links.chain_of(origin);
        if order.is_empty() {
            let others = nodes.iter().filter(|peer| peer.node != origin);
            let mut others = Vec::from_iter(others.map(|peer| (peer.node, Candidate::default())));
            chain::sort(origin, &mut others);
            order.extend(others.iter().map(|(node, _)| *node));
        }
        order.insert(0, origin);
        order.iter().filter_map(|node| nodes.iter().find(|peer| peer.node == *node)).copied().collect()
    }

    /// Runs until shutdown.
    pub(crate) async fn announce_chain(self) {
        while tokio::time::timeout(ANNOUNCE_INTERVAL, self.tasks.cancelled()).await.is_err() {
            self.links.announce_chain(&Vec::from_iter(self.chain().iter().map(|(node, _)| *node)));
        }
    }
}
