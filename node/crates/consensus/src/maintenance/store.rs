//! Registers this node's blob store with the cluster at every start.

use std::time::Duration;

use domain::Revision;
use runtime::Backoff;
use state::Outcome;
use state::command::{Command, StoreClaim};
use state::outcome::{InvalidCommand, Refusal};

use crate::member::Member;
use crate::model::{Origin, ProposeError};
use crate::propose::Proposer;

/// Proposes `OpenStore` until it is applied. The resulting claim carries a new fencing token, which invalidates
/// commands from earlier runs.
pub(crate) async fn open_store(proposer: Proposer) {
    let member = &proposer.member;
    let identity = member.identity.clone();
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
    while member.removal().is_none() {
        let command = Command::OpenStore {
            store: identity.store,
            node: identity.node,
            region: identity.region,
            format_level_max: member.config.format_level_max,
            bucket: member.config.bucket,
        };
        match proposer.propose(Origin::system(), command).await {
            Ok(applied) => {
                if let Outcome::StoreOpened { boot } = applied.outcome {
                    // Publish the claim only after the local apply. Otherwise the disk would be compared with outdated
                    // metadata.
                    wait_for_local_apply(member, applied.revision).await;
                    let claim = StoreClaim { store: identity.store, node: identity.node, boot };
                    tracing::info!(store = %identity.store, boot = boot.0, "blob store registered");
                    member.claims.send_replace(Some(claim));
                    return;
                }
            }
            // The node cannot store blobs until the operator resolves this.
            Err(ProposeError::Refused(
                refusal
                @ (Refusal::LevelNotActive { .. } | Refusal::Invalid(InvalidCommand::StoreInOtherRegion { .. })),
            )) if backoff.attempts() == 0 => {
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

/// Waits without a deadline, because a region can take a long time to catch up.
async fn wait_for_local_apply(member: &Member, index: Revision) {
    while !member.wait_applied(index, Duration::from_secs(60)).await {
        tracing::info!(
            index = index.0,
            applied = member.applied().0,
            "waiting for the blob store registration to be applied locally"
        );
    }
}
