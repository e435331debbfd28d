//! Identifies nodes and operators on the peer port by their public keys.

use std::sync::Arc;

use domain::NodeId;
use identity::{Keys, contains_key};
use state::view;
use tls::Caller;

use super::access::AccessCache;
use super::context::Context;
use super::topology::TopologyCache;
use super::unknown_peers::UnknownPeers;
use crate::model::CallerIdentity;

pub(crate) struct PeerAuthenticator {
    context: Arc<Context>,
    topology: Arc<TopologyCache>,
    access: Arc<AccessCache>,
    unknown_peers: Arc<UnknownPeers>,
}

impl PeerAuthenticator {
    pub(super) fn new(context: Arc<Context>, topology: Arc<TopologyCache>, access: Arc<AccessCache>) -> Self {
        PeerAuthenticator { unknown_peers: Arc::new(UnknownPeers::new(context.clone())), context, topology, access }
    }

    /// Identifies the caller of a peer connection. Fails if the state is unreadable.
    pub(crate) fn identify(&self, caller: &Caller) -> Result<CallerIdentity, view::Error> {
        let Some(keys) = self.context.peers.keys() else { return Ok(CallerIdentity::Unknown) };
        let is_in_raft = |node: NodeId| self.context.membership().latest_and_committed_nodes().contains(&node);
        let topology = self.topology.get()?;
        let has_applied_own_join = topology.keys.has_node(keys.name().node);
        let identity = if has_applied_own_join || keys.initial_peers().is_empty() {
            // If the time is unreadable, treat every expiring login as expired.
            topology.keys.identify(caller, &keys.name(), is_in_raft, || self.access.now_ms().unwrap_or(u64::MAX))
        } else {
            identify_from_initial_peers(keys, caller)
        };
        Ok(match (identity, caller.public_key.as_ref()) {
            // A node with an empty state has just joined, and trusts the CA that admitted it.
            (CallerIdentity::UnconfirmedNode(node), Some(holder))
                if topology.keys.has_no_nodes() && caller.node.is_some()
                    // Security control: membership-confirmation
                    || self.unknown_peers.is_confirmed(node, holder.id(), caller.node.is_some()) =>
            {
                CallerIdentity::Node(node)
            }
            (identity, _) => identity,
        })
    }

    /// True once the local state contains this node's own row. An earlier state may list nodes, operators and clients
    /// that have since been revoked.
    pub(crate) fn has_applied_own_join(&self) -> bool {
        self.topology.get().is_ok_and(|topology| topology.keys.has_node(self.context.identity.node))
    }
}

/// Identifies a caller from the list of peers received at join, while the local state still predates the join.
fn identify_from_initial_peers(keys: &Keys, caller: &Caller) -> CallerIdentity {
    let local = keys.name();
    let name = caller.node.or(caller.claimed);
    let name = name.filter(|name| name.cluster == local.cluster && name.incarnation == local.incarnation);
    let (Some(name), Some(holder)) = (name, caller.public_key.as_ref()) else { return CallerIdentity::Unknown };
    match keys.initial_peers().get(&name.node) {
        Some(peer) if contains_key(&peer.keys, holder.id()) => CallerIdentity::Node(name.node),
        Some(_) => CallerIdentity::Unknown,
        None => CallerIdentity::UnconfirmedNode(name.node),
    }
}

#[cfg(test)]
mod tests {
    use tls::{Key, NodeName, PublicKey};

    use super::*;
    use crate::tests::single_node::start_single_node;

    #[tokio::test]
    async fn ca_signature_does_not_grant_membership() {
        let dir = tempfile::tempdir().expect("a folder");
        let (handle, _tasks) = start_single_node(dir.path(), |config| config.insecure = false).await;
        let keys = handle.keys().expect("mTLS is enabled");
        let holder = PublicKey::from_key(&Key::generate());
        let node = Some(NodeName { node: NodeId(999), ..keys.name() });
        let forged = Caller { node, claimed: node, public_key: Some(holder) };
        for _ in 0..3 {
            let identity = handle.identify(&forged).expect("state is readable");
            assert_eq!(identity, CallerIdentity::UnconfirmedNode(NodeId(999)), "no peer confirms the key");
        }
    }
}
