//! Polls every peer for what it has seen of each node. That reveals rollbacks, clones and changed addresses.

pub(crate) mod progress_file;

use std::time::Duration;

use domain::NodeId;
use domain::injected::{Bug, is_active};
use futures_util::future::{join, join_all};
use openraft::async_runtime::watch::WatchReceiver;
use proto::raft as pb;
use runtime::clock;

use crate::model::{ChannelClass, Outdated};
use crate::network::calls;
use crate::raft::wire::{log_id_from_wire, log_id_to_wire};
use crate::raft_node::RaftNode;
use crate::read::Reader;

const INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Limits each node to ten polls per second in a large cluster.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(100);

/// While nothing changes, a poll would only repeat the last one.
const QUIET_INTERVAL: Duration = Duration::from_secs(30);

/// True if gossip would hide the injected bug from the checks.
fn masks_injected_bug() -> bool {
    is_active(Bug::AckBeforeQuorum)
        || is_active(Bug::AnswerBeforeSync)
        || is_active(Bug::ForgetPromise)
        || is_active(Bug::ForgetVotes)
        || is_active(Bug::TrustTail)
}

pub(crate) async fn run(reader: Reader) {
    let raft_node = &reader.raft_node;
    let guard = &raft_node.rollback_guard;

    if masks_injected_bug() {
        guard.has_polled.send_replace(true);
        return;
    }
    let (mut interval, _) = join(poll_peers(raft_node), find_original(raft_node)).await;
    guard.has_polled.send_replace(true);
    let mut polled_at = clock::now();
    while raft_node.removal().is_none() {
        if raft_node.outdated().is_some_and(|outdated| outdated.can_catch_up())
            && (guard.has_longest_log() || reader.confirm(clock::now() + raft_node.timing().read_wait).await.is_ok())
        {
            guard.record_catch_up();
        }
        tokio::time::sleep(interval).await;
        if is_settled(raft_node) && polled_at.elapsed() < QUIET_INTERVAL {
            continue;
        }
        polled_at = clock::now();
        interval = poll_peers(raft_node).await;
        guard.has_polled.send_replace(true);
    }
}

/// True if all nodes have the same log, and nothing suggests a restart, a clone or a failure.
fn is_settled(raft_node: &RaftNode) -> bool {
    let is_calm = raft_node.quorum.status().has_quorum && raft_node.peers.connectivity().is_complete();
    let own = raft_node.rollback_guard.own_progress();
    is_calm && raft_node.peers.observations().is_settled(raft_node.identity.node, own)
}

/// Returns the pause before the next round.
async fn poll_peers(raft_node: &RaftNode) -> Duration {
    let nodes = raft_node.membership().latest_and_committed_nodes();
    record_local_progress(raft_node);
    join_all(nodes.iter().filter(|node| **node != raft_node.identity.node).map(|node| poll(raft_node, *node))).await;
    let original = {
        let mut observations = raft_node.peers.observations();
        observations.retain(&nodes);
        observations.replies().map(|(_, reply)| reply.original_address.clone()).max()
    };
    if let Some(address) = original.filter(|_| !is_refused_until_restart(raft_node)) {
        raft_node.rollback_guard.set_original_address((!address.is_empty()).then_some(address));
    }
    INTERVAL_MIN.max(INTERVAL_PER_NODE * nodes.len() as u32)
}

async fn poll(raft_node: &RaftNode, node: NodeId) {
    let peers = &raft_node.peers;
    let me = raft_node.identity.node.0;
    let address = if is_refused_until_restart(raft_node) { "" } else { &raft_node.config.peer_address };
    let request = pb::GossipRequest { node: me, process: raft_node.process, address: address.to_owned() };
    let caller = peers.observations().begin_poll(node);
    let Some(mut client) = peers.client(node, ChannelClass::Heartbeat) else { return };
    let reply = calls::within(raft_node.timing().election_max, node, "Gossip", client.gossip(request)).await;
    let reply = reply.map(tonic::Response::into_inner);
    if let Some(reply) = &reply {
        peers.observations().merge_progress(&reply.progress);
        if let Some(seen) = reply.progress.get(&me) {
            raft_node.rollback_guard.check_peer(node, log_id_from_wire(*seen));
        }
    }
    let has_failed = reply.is_none();
    let next_address = peers.observations().finish_poll(node, caller, reply);
    if has_failed {
        peers.set_learned_address(node, next_address);
    }
}

/// Records this node's own progress and, on the leader, what each follower has acknowledged.
fn record_local_progress(raft_node: &RaftNode) {
    let mut progress = vec![(raft_node.identity.node, raft_node.rollback_guard.own_progress())];
    {
        let metrics = raft_node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let acknowledged = metrics.replication.iter().flatten();
        progress.extend(acknowledged.map(|(node, matched)| (NodeId(*node), metrics.last_applied.min(*matched))));
    }
    for (node, entry) in progress {
        raft_node.peers.observations().record_progress(node, entry);
    }
}

/// A refused clone gives no answer. A peer may have learned its address before the refusal, and would take it for the
/// original once that one restarts.
pub(crate) fn answer(raft_node: &RaftNode, call: pb::GossipRequest) -> Option<pb::GossipReply> {
    if is_refused_until_restart(raft_node) {
        return None;
    }
    record_local_progress(raft_node);
    let last = raft_node.rollback_guard.log_end().as_ref().map(log_id_to_wire);
    let is_leader = raft_node.raft_leader() == Some(raft_node.identity.node);
    let term_starts = raft_node.state_file.term_starts().iter().filter(|_| is_leader).map(log_id_to_wire).collect();
    let mut observations = raft_node.peers.observations();
    Some(pb::GossipReply {
        process: raft_node.process,
        address: raft_node.config.peer_address.clone(),
        last,
        progress: observations.all_progress(),
        addresses: observations.replies().map(|(node, reply)| (node.0, reply.address.clone())).collect(),
        term_starts,
        original_address: observations.record_call(call).unwrap_or_default(),
    })
}

/// This node's address in the local state, if it differs from the configured one.
pub(crate) fn previous_address(raft_node: &RaftNode) -> Option<String> {
    let row = raft_node.local_view().ok()?.node(raft_node.identity.node).ok()??;
    let configured = &raft_node.config.peer_address;
    (!row.removed && !configured.is_empty() && row.peer_address != *configured).then_some(row.peer_address)
}

/// A clone must not take over when the original restarts. An original that was displaced while it was unreachable
/// still has its own address in its state, and resumes when the clone stops.
fn is_refused_until_restart(raft_node: &RaftNode) -> bool {
    let Some(Outdated::Duplicate { address }) = raft_node.outdated() else { return false };
    address == raft_node.config.peer_address || previous_address(raft_node).is_some()
}

async fn ping(raft_node: &RaftNode, node: NodeId) -> Option<pb::PingReply> {
    let mut client = raft_node.peers.client(node, ChannelClass::Heartbeat)?;
    let reply =
        calls::within(raft_node.timing().election_max, node, "Ping", client.ping(pb::PingRequest::default())).await;
    reply.map(tonic::Response::into_inner)
}

/// Marks this node as a clone if another process answers at its previous address.
pub(crate) async fn find_original(raft_node: &RaftNode) {
    if let Some(address) = previous_address(raft_node)
        && ping(raft_node, raft_node.identity.node).await.is_some_and(|reply| reply.process != raft_node.process)
    {
        raft_node.rollback_guard.set_original_address(Some(address));
    }
}

/// True if `node` still answers, and advertises another address than the one that is claimed for it.
pub(crate) async fn is_running_elsewhere(raft_node: &RaftNode, node: NodeId, claimed: &str) -> bool {
    ping(raft_node, node).await.is_some_and(|reply| !reply.address.is_empty() && reply.address != claimed)
}
