//! Stores a CA that this node generated in the replicated state, with its private key sealed.

use std::time::Duration;

use identity::{Keys, contains_key};
use runtime::Backoff;
use state::command::{AuthChange, Command};
use state::view;

use crate::model::Origin;
use crate::propose::Proposer;

const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));

/// Proposes the CA until the state has it, then removes the CA key from the local key file.
pub(super) async fn run(proposer: Proposer, keys: Keys) {
    let Some(row) = keys.unpublished_ca() else { return };
    let raft_node = proposer.raft_node.clone();
    let mut backoff = Backoff::new(RETRY_BACKOFF.0, RETRY_BACKOFF.1);
    loop {
        let is_published = || {
            let view = raft_node.local_view()?;
            let node = view.node(raft_node.identity.node)?;
            // The CA may have been rotated since. Check for this node's key instead, which the same command records.
            let has_node_key = node.is_some_and(|node| contains_key(&node.certificate, keys.id()));
            Ok::<_, view::Error>(has_node_key && view.ca()?.is_some())
        };
        if is_published().unwrap_or(false) {
            break;
        }
        let change = AuthChange::SetCa {
            certificate: row.certificate.clone().into(),
            sealed_key: row.sealed_key.clone().into(),
            node: raft_node.identity.node,
            key: keys.id(),
        };
        if let Err(error) = proposer.propose(Origin::system(), Command::Auth(change)).await {
            tracing::debug!(%error, "failed to publish the CA; will retry");
            if !raft_node.sleep(backoff.next_delay()).await {
                return;
            }
        }
    }
    let files = raft_node.config.secrets();
    let cleanup = raft_node.state_file.threads.start(move || keys.mark_ca_published(&files)).await;
    if let Ok(Err(error)) = cleanup {
        tracing::warn!(
            code = "ca_key_cleanup_failed",
            %error,
            "failed to remove the CA key from the local key file; will retry at the next start"
        );
    }
}
