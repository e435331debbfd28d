//! Registers this node's blob store with the cluster at every start.

use std::time::Duration;

use domain::Revision;
use runtime::Backoff;
use state::Outcome;
use state::command::{Command, StoreClaim};
use state::outcome::{GroupingRefusal, InvalidCommand, Refusal};

use crate::model::{Config, Identity, Origin, ProposeError};
use crate::propose::Proposer;
use crate::raft_node::RaftNode;

/// Proposes `OpenStore` until it is applied. The resulting claim carries a new fencing token, which invalidates
/// commands from earlier runs.
pub(crate) async fn open_store(proposer: Proposer) {
    let raft_node = &proposer.raft_node;
    let identity = raft_node.identity.clone();
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
    let mut has_warned = false;
    if raft_node.config.bucket == Some(identity.store) {
        wait_for_own_join(raft_node).await;
    }
    while raft_node.removal().is_none() {
        let command = registration(&proposer);
        // Until a recovery is recorded, the stores of the lost siblings are still open.
        let meta = raft_node.local_view().and_then(|view| view.meta());
        let is_recovering = meta.ok().flatten().is_some_and(|meta| meta.incarnation < raft_node.incarnation.0);
        match proposer.propose(Origin::system(), command).await {
            Ok(applied) => {
                if let Outcome::StoreOpened { boot } = applied.outcome {
                    // Publish the claim only after the local apply. Otherwise the disk would be compared with outdated
                    // metadata.
                    wait_for_local_apply(raft_node, applied.revision).await;
                    let claim = StoreClaim { store: identity.store, node: identity.node, boot };
                    tracing::info!(store = %identity.store, boot = boot.0, "blob store registered");
                    raft_node.claims.send_replace(Some(claim));
                    return;
                }
            }
            Err(ProposeError::Refused(refusal)) if needs_operator(&refusal) && !is_recovering && !has_warned => {
                has_warned = true;
                tracing::warn!(
                    code = "store_registration_refused",
                    reason = %refusal,
                    "the cluster refused to register this node's blob store; will retry"
                );
            }
            Err(error) => {
                tracing::debug!(%error, attempt = backoff.attempts(), "blob store registration failed; will retry")
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// The root store of a bucket names itself, so that the cluster can refuse a sibling with a disk. That must not hold up
/// the command in old data, because the level rises only once this command reports the upgrade.
fn registration(proposer: &Proposer) -> Command {
    let Identity { store, node, member, .. } = proposer.raft_node.identity;
    let Config { format_level_max, bucket, .. } = proposer.raft_node.config;
    let open = |bucket| Command::OpenStore { store, node, member, format_level_max, bucket };
    open(bucket.filter(|root| *root != store || proposer.is_permitted(&open(bucket))))
}

/// True if the node cannot store blobs until the operator acts.
fn needs_operator(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::LevelNotActive { .. }
            | Refusal::Invalid(
                InvalidCommand::StoreInOtherMember { .. }
                    | InvalidCommand::Grouping(
                        GroupingRefusal::NeedsDisk { .. } | GroupingRefusal::NeedsSameBucket { .. }
                    )
            )
    )
}

/// Until then, the local state may show an earlier format level than the cluster's.
async fn wait_for_own_join(raft_node: &RaftNode) {
    let mut own_member = raft_node.state_file.own_member.subscribe();
    // The sender lives as long as the node.
    drop(own_member.wait_for(Option::is_some).await);
}

/// Waits without a deadline, because a node can take a long time to catch up.
async fn wait_for_local_apply(raft_node: &RaftNode, index: Revision) {
    while !raft_node.wait_applied(index, Duration::from_secs(60)).await {
        tracing::info!(
            index = index.0,
            applied = raft_node.applied().0,
            "waiting for the blob store registration to be applied locally"
        );
    }
}
