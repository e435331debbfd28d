//! Gathers what `model::chain` needs to order this node's relay chain, and announces the result.

use std::time::Duration;

use domain::NodeId;
use runtime::clock;

use super::Context;
use crate::model::chain::{self, Candidate};
use crate::model::metadata::Peer;

const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(500);

impl Context {
    /// What this node knows about all others, in no order.
    pub(crate) fn candidates(&self, is_stand_in: impl Fn(&Peer) -> bool) -> Vec<Candidate> {
        let describe = |peer: &Peer| Candidate {
            node: peer.node,
            round_trip: self.cluster.round_trip(peer.node).filter(|_| self.cluster.down_for(peer.node).is_none()),
            is_sibling: peer.is_sibling,
            is_stand_in: is_stand_in(peer),
            is_paused: peer.is_paused,
            is_cordoned: peer.is_cordoned,
            is_limited: self.is_limited(peer.node),
            is_slow: self.slow_nodes.contains(&peer.node),
            speed: self.links.status(peer.node).send_speed.sustained(clock::now()),
        };
        self.nodes().iter().filter(|peer| peer.node != self.cluster.node()).map(describe).collect()
    }

    /// Orders candidates into the chain that begins here.
    pub(crate) fn rank(&self, candidates: &[Candidate]) -> Vec<Candidate> {
        chain::rank(self.cluster.node(), candidates, &|from, to| self.cluster.reported_round_trip(from, to))
    }

    /// All other nodes, in the order in which the chain would use them as stand-ins.
    pub(crate) fn possible_stand_ins(&self) -> Vec<NodeId> {
        self.rank(&self.candidates(|_| true)).iter().map(|candidate| candidate.node).collect()
    }

    /// The chain of `origin`, which comes first. For a node that announces none, its peers follow it by their ids.
    pub(crate) fn chain_of(&self, origin: NodeId) -> Vec<Peer> {
        let nodes = self.nodes();
        let mut order = self.links.chain_of(origin);
        if order.is_empty() {
            let others = nodes.iter().filter(|peer| peer.node != origin);
            let others = Vec::from_iter(others.map(|peer| Candidate { node: peer.node, ..Candidate::default() }));
            order.extend(chain::rank(origin, &others, &|_, _| None).iter().map(|candidate| candidate.node));
        }
        order.insert(0, origin);
        order.iter().filter_map(|node| nodes.iter().find(|peer| peer.node == *node)).copied().collect()
    }

    /// Runs until shutdown.
    pub(crate) async fn announce_chain(self) {
        while tokio::time::timeout(ANNOUNCE_INTERVAL, self.tasks.cancelled()).await.is_err() {
            let chain = self.rank(&self.candidates(|peer| peer.is_witness));
            self.links.announce_chain(&Vec::from_iter(chain.iter().map(|candidate| candidate.node)));
        }
    }
}
