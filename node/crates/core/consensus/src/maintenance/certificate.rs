//! Reissues this node's certificate after the cluster's CA is rotated.

use std::io;
use std::time::Duration;

use identity::{Keys, contains_key};
use state::view;

use crate::key_sharing;
use crate::model::WatchTopic;
use crate::raft::storage_error;
use crate::raft_node::RaftNode;

/// Delay after a failure, such as a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Renews the certificate whenever the CA in the state changes.
pub(crate) async fn renew_on_ca_rotation(raft_node: RaftNode, keys: Keys) {
    let token = raft_node.tasks.token();
    let mut changes = raft_node.state_file.watch(WatchTopic::Cluster);
    loop {
        let renewed = renew(&raft_node, &keys).await;
        if let Err(error) = &renewed {
            tracing::warn!(
                code = "node_certificate_renewal_failed",
                %error,
                "failed to renew the node certificate under the new CA; will retry"
            );
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY_DELAY), if renewed.is_err() => {}
            () = token.cancelled() => return,
        }
    }
}

async fn renew(raft_node: &RaftNode, keys: &Keys) -> io::Result<()> {
    let read = || {
        let view = raft_node.local_view()?;
        // If the state lacks this node's key, the node was just restored and is about to publish its own CA.
        let has_node_key =
            view.node(raft_node.identity.node)?.is_some_and(|node| contains_key(&node.certificate, keys.id()));
        Ok::<_, view::Error>(view.ca()?.filter(|_| has_node_key))
    };
    let row = read().map_err(storage_error)?;
    let Some(row) = row.filter(|row| row.certificate != keys.anchor().der()) else { return Ok(()) };
    if !keys.can_unseal_ca(&row) {
        // This node was offline when the new cluster key was distributed.
        key_sharing::fetch_from_peers(raft_node, keys).await?;
    }
    let (files, keys) = (raft_node.config.secrets(), keys.clone());
    raft_node
        .state_file
        .threads
        .start(move || keys.renew_certificate(&files, &row))
        .await
        .map_err(io::Error::other)??;
    tracing::info!("node certificate renewed under the new CA");
    Ok(())
}
