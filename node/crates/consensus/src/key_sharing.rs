//! Distributes and rotates the cluster keys, which all members share and which seal the secrets in the state.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use domain::{NodeId, Revision};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use identity::Keys;
use runtime::clock;

use crate::member::Member;
use crate::model::ChannelClass;
use crate::network::calls;

/// How long a peer may take to persist the keys.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);
/// How long to wait for further peers once a majority has the keys.
const STRAGGLER_WAIT: Duration = Duration::from_millis(200);

/// Persists the cluster keys that this node does not have yet.
pub(crate) async fn import(member: &Member, keys: &Keys, cluster_keys: Vec<Vec<u8>>) -> io::Result<()> {
    let (files, keys) = (member.config.secrets(), keys.clone());
    member
        .state_file
        .threads
        .start(move || keys.import_cluster_keys(&files, &cluster_keys))
        .await
        .map_err(io::Error::other)?
}

/// Imports the cluster keys of every reachable peer.
pub(crate) async fn fetch_from_peers(member: &Member, keys: &Keys) -> io::Result<()> {
    let others = member.peers.node_ids().into_iter().filter(|node| *node != member.identity.node);
    for node in others {
        let Some(client) = member.peers.client(node, ChannelClass::Raft) else { continue };
        let request = calls::share_keys(client, Vec::new(), Revision(0));
        if let Ok(Ok(cluster_keys)) = tokio::time::timeout(RESPONSE_TIMEOUT, request).await {
            import(member, keys, cluster_keys).await?;
        }
    }
    Ok(())
}

/// Sends a new cluster key, which removed nodes do not know, to all members. Returns false if no majority stored it.
/// The caller then retries with the same key.
pub(crate) async fn distribute(
    member: &Member,
    keys: &Keys,
    nodes: &BTreeSet<NodeId>,
    new_key: &[u8; 32],
) -> io::Result<bool> {
    let mut cluster_keys = keys.export_cluster_keys();
    cluster_keys.push(new_key.to_vec());
    let (me, as_of) = (member.identity.node, member.applied());
    let mut requests: FuturesUnordered<_> = nodes
        .iter()
        .filter(|node| **node != me)
        .map(|node| async {
            let client = member.peers.client(*node, ChannelClass::Raft)?;
            calls::share_keys(client, cluster_keys.clone(), as_of).await.ok().map(|_| *node)
        })
        .collect();
    let mut acknowledged = BTreeSet::from([me]);
    let deadline = clock::now() + RESPONSE_TIMEOUT;
    loop {
        let has_majority = member.membership().is_majority(&acknowledged);
        // Peers that miss the key fetch it later.
        let wait_until = if has_majority { deadline.min(clock::now() + STRAGGLER_WAIT) } else { deadline };
        match tokio::time::timeout_at(wait_until, requests.next()).await {
            Ok(Some(peer)) => acknowledged.extend(peer),
            Ok(None) | Err(_) if has_majority => break,
            Ok(None) | Err(_) => return Ok(false),
        }
    }
    drop(requests);
    member.state_file.sync_off_thread().await?;
    import(member, keys, cluster_keys).await?;
    Ok(true)
}
