//! What this node has seen of each node: its progress, its process and its address. Performs no I/O.
//!
//! The process that answers at a node's known address is the original. Any other process with that node id is a clone.

use std::collections::{BTreeMap, BTreeSet};

use domain::NodeId;
use proto::raft as pb;

use crate::raft::types::LogId;
use crate::raft::wire::{log_id_from_wire, log_id_to_wire};

#[derive(Default)]
struct Peer {
    progress: Option<LogId>,
    /// `None` if the last poll failed.
    reply: Option<pb::GossipReply>,
    /// The last call from a process that did not answer the last poll.
    unknown_caller: Option<pb::GossipRequest>,
    /// A process that called before another one answered. If it calls again, both were running together.
    displaced: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Observations(BTreeMap<NodeId, Peer>);

impl Observations {
    pub(crate) fn record_progress(&mut self, node: NodeId, progress: Option<LogId>) {
        let peer = self.0.entry(node).or_default();
        peer.progress = peer.progress.max(progress);
    }

    pub(crate) fn merge_progress(&mut self, progress: &BTreeMap<u64, pb::LogId>) {
        for (node, id) in progress {
            self.record_progress(NodeId(*node), Some(log_id_from_wire(*id)));
        }
    }

    pub(crate) fn progress(&self, node: NodeId) -> Option<LogId> {
        self.0.get(&node)?.progress
    }

    pub(crate) fn all_progress(&self) -> BTreeMap<u64, pb::LogId> {
        self.0.iter().filter_map(|(node, peer)| Some((node.0, log_id_to_wire(&peer.progress?)))).collect()
    }

    /// True if every other node has answered its last poll from the process that still runs, and has reached `entry`.
    pub(crate) fn is_settled(&self, me: NodeId, entry: Option<LogId>) -> bool {
        let has_answered =
            |peer: &Peer| peer.reply.is_some() && peer.unknown_caller.is_none() && peer.displaced.is_none();
        self.0.iter().all(|(node, peer)| peer.progress == entry && (*node == me || has_answered(peer)))
    }

    pub(crate) fn retain(&mut self, nodes: &BTreeSet<NodeId>) {
        self.0.retain(|node, _| nodes.contains(node));
    }

    pub(crate) fn reply(&self, node: NodeId) -> Option<&pb::GossipReply> {
        self.0.get(&node)?.reply.as_ref()
    }

    pub(crate) fn replies(&self) -> impl Iterator<Item = (NodeId, &pb::GossipReply)> {
        self.0.iter().filter_map(|(node, peer)| Some((*node, peer.reply.as_ref()?)))
    }

    pub(crate) fn term_starts(&self, node: NodeId) -> Vec<LogId> {
        self.reply(node).into_iter().flat_map(|reply| &reply.term_starts).copied().map(log_id_from_wire).collect()
    }

    /// Returns the address of the original, if the caller is a clone.
    pub(crate) fn record_call(&mut self, call: pb::GossipRequest) -> Option<String> {
        let peer = self.0.entry(NodeId(call.node)).or_default();
        if peer.reply.as_ref().is_some_and(|reply| reply.process == call.process) {
            return None;
        }
        if let Some(original) = peer.reply.as_ref().filter(|_| peer.displaced == Some(call.process)) {
            return Some(original.address.clone());
        }
        peer.unknown_caller = Some(call);
        None
    }

    /// Pass the result to [`Observations::finish_poll`].
    pub(crate) fn begin_poll(&mut self, node: NodeId) -> Option<pb::GossipRequest> {
        self.0.get_mut(&node)?.unknown_caller.take()
    }

    /// After a failure, returns the address to try next, if the node or a peer has named one.
    pub(crate) fn finish_poll(
        &mut self,
        node: NodeId,
        caller: Option<pb::GossipRequest>,
        reply: Option<pb::GossipReply>,
    ) -> Option<String> {
        let peer = self.0.entry(node).or_default();
        peer.reply = reply;
        if let Some(reply) = &peer.reply {
            let displaced = caller.map(|call| call.process).or(peer.displaced);
            peer.displaced = displaced.filter(|process| *process != reply.process);
            return None;
        }
        // A peer that still reaches the original outweighs a clone's claim.
        let reported = self.replies().find_map(|(_, reply)| reply.addresses.get(&node.0).cloned());
        reported.or(caller.map(|call| call.address)).filter(|address| !address.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    fn call(process: u64) -> pb::GossipRequest {
        pb::GossipRequest { node: NODE.0, process, address: format!("host-{process}") }
    }

    fn reply(process: u64) -> pb::GossipReply {
        pb::GossipReply { process, address: call(process).address, ..pb::GossipReply::default() }
    }

    fn poll(observations: &mut Observations, answering: Option<u64>) -> Option<String> {
        let caller = observations.begin_poll(NODE);
        observations.finish_poll(NODE, caller, answering.map(reply))
    }

    #[test]
    fn process_that_runs_beside_the_original_is_a_clone() {
        let mut observations = Observations::default();
        assert_eq!(observations.record_call(call(8)), None);
        assert_eq!(poll(&mut observations, Some(7)), None);
        assert_eq!(observations.record_call(call(7)), None);
        assert_eq!(observations.record_call(call(8)).as_deref(), Some("host-7"));
    }

    #[test]
    fn late_reply_of_the_previous_process_does_not_make_a_clone() {
        let mut observations = Observations::default();
        let caller = observations.begin_poll(NODE);
        observations.record_call(call(8));
        observations.finish_poll(NODE, caller, Some(reply(7)));
        assert_eq!(observations.record_call(call(8)), None);
        assert_eq!(poll(&mut observations, None).as_deref(), Some("host-8"));
    }
}
