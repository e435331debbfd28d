//! Keeps peer addresses in sync with the replicated state, and publishes this node's own address.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use domain::{KeyId, NodeId};
use runtime::Backoff;
use state::{Command, rows};

use crate::gossip;
use crate::model::{Origin, WatchTopic};
use crate::network::address_book;
use crate::propose::Proposer;
use crate::raft_node::RaftNode;

/// The addresses of active nodes, and of removed nodes that are still in Raft.
fn addresses(nodes: Vec<rows::Node>, in_raft: &BTreeSet<NodeId>) -> BTreeMap<NodeId, String> {
    let needed = nodes.into_iter().filter(|node| !node.removed || in_raft.contains(&node.id));
    needed.map(|node| (node.id, node.peer_address)).collect()
}

/// Saves the addresses for a start with an unreadable state.
async fn save_addresses(raft_node: &RaftNode, addresses: BTreeMap<NodeId, String>) {
    let data = raft_node.config.data.clone();
    let writing = raft_node.state_file.threads.start(move || address_book::write(&data, &addresses)).await;
    if let Err(error) = writing.map_err(std::io::Error::other).flatten() {
        tracing::warn!(code = "peer_addresses_write_failed", %error, "failed to save the peer addresses");
    }
}

/// Updates this node's address in the state after it moved, was restored on another machine or was displaced by a
/// clone. The leader may still dial the old address, so the node tries every peer.
pub(crate) async fn publish_own_address(proposer: Proposer) {
    let raft_node = proposer.raft_node.clone();
    let change =
        Command::SetNodeAddress { node: raft_node.identity.node, peer_address: raft_node.config.peer_address.clone() };
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
    let may_publish = || raft_node.outdated().is_none_or(|outdated| outdated.can_catch_up());
    while raft_node.removal().is_none() {
        if may_publish() {
            gossip::find_original(&raft_node).await;
        }
        if may_publish() && gossip::previous_address(&raft_node).is_some() {
            let is_published = if raft_node.quorum.status().is_leader {
                proposer.propose(Origin::system(), change.clone()).await.is_ok()
            } else {
                proposer.propose_via_any_peer(Origin::system(), change.clone()).await
            };
            if is_published {
                tracing::info!("published this node's new peer address");
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Updates the connection pool whenever peer addresses or keys change.
pub(crate) async fn sync_peer_addresses(raft_node: RaftNode) {
    let token = raft_node.tasks.token();
    let mut changes = raft_node.state_file.watch(WatchTopic::Cluster);
    loop {
        match raft_node.local_view().and_then(|view| view.nodes()) {
            // A state that predates this node's join may list nodes that were removed since.
            Ok(nodes) if nodes.iter().any(|node| node.id == raft_node.identity.node) => {
                let latest = raft_node.membership().latest();
                let in_raft = latest.voter_ids().chain(latest.membership().non_write_voter_ids()).map(NodeId).collect();
                // Without mTLS, nodes have no keys.
                let node_keys =
                    nodes.iter().map(|node| (node.id, KeyId::decode_list(&node.certificate).collect::<Vec<_>>()));
                raft_node.peers.set_keys(node_keys.filter(|(_, keys)| !keys.is_empty()).collect());
                let addresses = addresses(nodes, &in_raft);
                raft_node.peers.set_addresses(addresses.clone());
                save_addresses(&raft_node, addresses).await;
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(code = "peer_addresses_unreadable", %error, "failed to read the peer addresses")
            }
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = token.cancelled() => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::MemberId;

    use super::*;

    fn node(id: u64, removed: bool) -> rows::Node {
        rows::Node {
            id: NodeId(id),
            member: MemberId(1),
            peer_address: format!("127.0.0.1:{id}"),
            certificate: Vec::new(),
            format_level_max: 1,
            join_attempt: Default::default(),
            removed,
        }
    }

    fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn removed_node_keeps_address_while_raft_member() {
        let nodes = || vec![node(1, false), node(2, true), node(3, true)];
        let reached = |in_raft: &[u64]| addresses(nodes(), &ids(in_raft)).into_keys().collect::<BTreeSet<_>>();
        assert_eq!(reached(&[1, 2]), ids(&[1, 2]));
        assert_eq!(reached(&[1]), ids(&[1]));
        assert_eq!(reached(&[]), ids(&[1]));
    }
}
