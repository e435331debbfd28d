//! Stops a node that returns after the cluster was recovered or restored without it.
//!
//! The node probes the addresses of its former peers. It does so even while it has quorum, because several returning
//! nodes can form one. The new incarnation never calls old nodes, so a test restore on another machine cannot stop a
//! live cluster.

use std::time::Duration;

use domain::KeyId;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use state::{rows, view};
use tls::{PeerClient, PeerTrust};

use super::accept_removal;
use crate::model::Removal;
use crate::network::calls;
use crate::raft_node::RaftNode;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Probes until shutdown. A fenced node keeps probing, so that the new incarnation can report it.
pub(crate) async fn run(raft_node: RaftNode) {
    let probing = async {
        while raft_node.removal().is_none_or(|removal| removal.is_superseded()) {
            tokio::time::sleep(PROBE_INTERVAL).await;
            check(&raft_node, PROBE_TIMEOUT).await;
        }
    };
    raft_node.tasks.token().run_until_cancelled(probing).await;
}

/// Probes once, and stops serving if a later incarnation responds.
pub(crate) async fn check(raft_node: &RaftNode, timeout: Duration) {
    if let Ok(Some(removal)) = tokio::time::timeout(timeout, probe(raft_node)).await
        && raft_node.removal().is_none()
    {
        accept_removal(raft_node, removal).await;
    }
}

async fn probe(raft_node: &RaftNode) -> Option<Removal> {
    let (nodes, client) = targets(raft_node).ok()?;
    let identity = &raft_node.identity;
    let mut replies: FuturesUnordered<_> = nodes
        .iter()
        .filter_map(|node| raft_node.peers.probe_channel(node.id, &node.peer_address, client.as_ref()))
        .map(|channel| calls::check_removal(channel, identity.cluster, raft_node.incarnation, identity.node))
        .collect();
    while let Some(reply) = replies.next().await {
        if let Some(removal) = reply.ok().flatten().filter(Removal::is_superseded) {
            return Some(removal);
        }
    }
    None
}

/// The peers that have not responded recently, and a TLS client that accepts a later incarnation at their addresses.
fn targets(raft_node: &RaftNode) -> Result<(Vec<rows::Node>, Option<PeerClient>), view::Error> {
    let view = raft_node.local_view()?;
    let mut nodes = view.nodes()?;
    // Until a joining node has applied its own row, its state still lists nodes that were removed since.
    nodes.retain(|node| {
        !node.removed && node.id != raft_node.identity.node && raft_node.authenticator.has_applied_own_join()
    });
    let node_keys = nodes.iter().flat_map(|node| KeyId::decode_list(&node.certificate)).collect();
    let has_quorum = raft_node.quorum.status().has_quorum;
    nodes.retain(|node| !has_quorum || raft_node.peers.round_trip(node.id).is_none());
    let ca = view.ca()?;
    let client = raft_node.peers.keys().map(|keys| match ca {
        Some(row) => keys.client().trusting(PeerTrust::MembersOrRestored(keys.anchor(), node_keys, row.sealed_key)),
        None => keys.client(),
    });
    Ok((nodes, client))
}
