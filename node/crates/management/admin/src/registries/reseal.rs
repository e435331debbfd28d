//! Reseals the credentials of upstreams, imports and mirrors after each key rotation, because nodes discard old
//! cluster keys.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, WatchTopic};
use state::command::{Command, RemoteChange};
use tokio_util::sync::CancellationToken;

use crate::Services;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until shutdown.
#[boxed]
pub async fn remote_secrets(services: Arc<Services>, shutdown: CancellationToken) {
    shutdown.run_until_cancelled(reseal_on_change(&services.metadata)).await;
}

async fn reseal_on_change(metadata: &consensus::Handle) {
    let (mut keys, mut rows) = (metadata.watch(WatchTopic::Cluster), metadata.watch(WatchTopic::Remotes));
    loop {
        while let Some(change) = next_change(metadata) {
            if metadata.propose(Origin::system(), Command::Remote(change)).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        tokio::select! {
            Ok(()) = keys.changed() => {}
            Ok(()) = rows.changed() => {}
            else => return,
        }
    }
}

fn next_change(metadata: &consensus::Handle) -> Option<RemoteChange> {
    let sealer = metadata.sealer()?;
    metadata.local_view().ok()?.remotes().ok()?.into_iter().find_map(|(kind, name, remote)| {
        let sealed = sealer.reseal(&kind.sealing_context(&name), &remote.sealed)?;
        Some(RemoteChange::Reseal { kind, name, before: remote.sealed, sealed })
    })
}
