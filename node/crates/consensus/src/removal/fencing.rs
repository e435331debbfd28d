//! Stops a node that returns after the cluster was recovered or restored without it.
//!
//! The node probes the addresses of its former peers. It does so even while it has quorum, because several returning
//! nodes can form one. The new incarnation never calls old nodes, so a test restore on another machine cannot stop a
//! live cluster.

use std::time::Duration;

use domain::KeyId;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use state::rows;
use state::view;
use tls::{PeerClient, PeerTrust};

use super::accept_removal;
use crate::member::Member;
use crate::model::Removal;
use crate::network::calls;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Probes until shutdown. A fenced node keeps probing, so that the new incarnation can report it.
pub(crate) async fn run(member: Member) {
    let probing = async {
        while member.removal().is_none_or(|removal| removal.is_superseded()) {
            tokio::time::sleep(PROBE_INTERVAL).await;
            check(&member, PROBE_TIMEOUT).await;
        }
    };
    member.tasks.token().run_until_cancelled(probing).await;
}

/// Probes once, and stops serving if a later incarnation responds.
pub(crate) async fn check(member: &Member, timeout: Duration) {
    if let Ok(Some(removal)) = tokio::time::timeout(timeout, probe(member)).await
        && member.removal().is_none()
    {
        accept_removal(member, removal).await;
    }
}

async fn probe(member: &Member) -> Option<Removal> {
    let (nodes, client) = targets(member).ok()?;
    let identity = &member.identity;
    let mut replies: FuturesUnordered<_> = nodes
        .iter()
        .filter_map(|node| member.peers.probe_channel(node.id, &node.peer_address, client.as_ref()))
        .map(|channel| calls::check_removal(channel, identity.cluster, member.incarnation, identity.node))
        .collect();
    while let Some(reply) = replies.next().await {
        if let Some(removal) = reply.ok().flatten().filter(Removal::is_superseded) {
            return Some(removal);
        }
    }
    None
}

/// The peers that have not responded recently, and a TLS client that accepts a later incarnation at their addresses.
fn targets(member: &Member) -> Result<(Vec<rows::Node>, Option<PeerClient>), view::Error> {
    let view = member.local_view()?;
    let mut nodes = view.nodes()?;
    // Until a joining node has applied its own row, its state still lists nodes that were removed since.
    nodes
        .retain(|node| !node.removed && node.id != member.identity.node && member.authenticator.has_applied_own_join());
    let node_keys = nodes.iter().flat_map(|node| KeyId::decode_list(&node.certificate)).collect();
    let has_quorum = member.quorum.status().has_quorum;
    nodes.retain(|node| !has_quorum || member.peers.round_trip(node.id).is_none());
    let ca = view.ca()?;
    let client = member.peers.keys().map(|keys| match ca {
        Some(row) => keys.client().trusting(PeerTrust::MembersOrRestored(keys.anchor(), node_keys, row.sealed_key)),
        None => keys.client(),
    });
    Ok((nodes, client))
}
