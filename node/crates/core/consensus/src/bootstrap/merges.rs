//! Keeps the region in the identity file current, so that offline commands print the right name after a merge.

use std::time::Duration;

use super::identity_file::{self, IdentityFile};
use crate::model::{Identity, OwnMember};
use crate::raft_node::RaftNode;

/// Delay after a failure, such as a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Runs until it is dropped.
pub(super) async fn follow(raft_node: RaftNode) {
    let mut stored = identity_with(&raft_node, raft_node.joined_as.clone());
    let mut changes = raft_node.state_file.own_member.subscribe();
    loop {
        let current = identity_with(&raft_node, raft_node.own_member());
        if current == stored {
            if changes.changed().await.is_err() {
                return;
            }
            continue;
        }
        let data = raft_node.config.data.clone();
        let write = move || identity_file::write(&data, &current).map(|()| current);
        match raft_node.state_file.threads.start(write).await {
            Ok(Ok(written)) => {
                tracing::info!(region = %written.region_name, member = %written.member_name, "region changed");
                stored = written;
            }
            Ok(Err(error)) => {
                tracing::info!(%error, "failed to record the new region in the identity file; will retry");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(_) => return,
        }
    }
}

fn identity_with(raft_node: &RaftNode, own: OwnMember) -> IdentityFile {
    let Identity { node, member, member_name, cluster, store } = raft_node.identity.clone();
    let OwnMember { region, region_name, .. } = own;
    IdentityFile { cluster, incarnation: raft_node.incarnation, node, member, member_name, region, region_name, store }
}
