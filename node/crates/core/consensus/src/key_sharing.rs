//! Distributes and rotates the cluster keys, which all nodes share and which seal the secrets in the state.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use domain::{NodeId, Revision};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use identity::Keys;
use runtime::clock;

use crate::model::ChannelClass;
use crate::network::calls;
use crate::raft_node::RaftNode;

/// How long a peer may take to persist the keys.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);
/// How long to wait for further peers once a majority has the keys, on top of the longest round trips.
const STRAGGLER_WAIT: Duration = Duration::from_millis(200);

/// Persists the cluster keys that this node does not have yet.
pub(crate) async fn import(raft_node: &RaftNode, keys: &Keys, cluster_keys: Vec<Vec<u8>>) -> io::Result<()> {
    let (files, keys) = (raft_node.config.secrets(), keys.clone());
    raft_node
        .state_file
        .threads
        .start(move || keys.import_cluster_keys(&files, &cluster_keys))
        .await
        .map_err(io::Error::other)?
}

/// Imports the cluster keys of every reachable peer.
pub(crate) async fn fetch_from_peers(raft_node: &RaftNode, keys: &Keys) -> io::Result<()> {
    let others = raft_node.peers.node_ids().into_iter().filter(|node| *node != raft_node.identity.node);
    // Ask all at once, because the nodes of a zone or region are often down together.
    let requests = others.map(|node| async move {
        let request = calls::share_keys(raft_node.peers.client(node, ChannelClass::Raft)?, Vec::new(), Revision(0));
        calls::within(RESPONSE_TIMEOUT, node, "share keys", request).await
    });
    let mut requests: FuturesUnordered<_> = requests.collect();
    while let Some(reply) = requests.next().await {
        if let Some(cluster_keys) = reply {
            import(raft_node, keys, cluster_keys).await?;
        }
    }
    Ok(())
}

/// Sends a new cluster key, which removed nodes do not know, to all `nodes`. Returns false if no majority stored it.
/// The caller then retries with the same key.
pub(crate) async fn distribute(
    raft_node: &RaftNode,
    keys: &Keys,
    nodes: &BTreeSet<NodeId>,
    new_key: &[u8; 32],
) -> io::Result<bool> {
    let mut cluster_keys = keys.export_cluster_keys();
    cluster_keys.push(new_key.to_vec());
    let (me, as_of) = (raft_node.identity.node, raft_node.applied());
    let mut requests: FuturesUnordered<_> = nodes
        .iter()
        .filter(|node| **node != me)
        .map(|node| async {
            let client = raft_node.peers.client(*node, ChannelClass::Raft)?;
            calls::share_keys(client, cluster_keys.clone(), as_of).await.ok().map(|_| *node)
        })
        .collect();
    let mut acknowledged = BTreeSet::from([me]);
    let deadline = clock::now() + RESPONSE_TIMEOUT;
    // Siblings can be a majority, and the key must not be lost with their region.
    let longest_round_trip = raft_node.peers.round_trips().into_values().max().unwrap_or_default();
    let straggler_wait = STRAGGLER_WAIT + longest_round_trip * 2;
    loop {
        let has_majority = raft_node.membership().is_majority(&acknowledged);
        // Peers that miss the key fetch it later.
        let wait_until = if has_majority { deadline.min(clock::now() + straggler_wait) } else { deadline };
        match tokio::time::timeout_at(wait_until, requests.next()).await {
            Ok(Some(peer)) => acknowledged.extend(peer),
            Ok(None) | Err(_) if has_majority => break,
            Ok(None) | Err(_) => return Ok(false),
        }
    }
    drop(requests);
    raft_node.state_file.sync_off_thread().await?;
    import(raft_node, keys, cluster_keys).await?;
    Ok(true)
}
