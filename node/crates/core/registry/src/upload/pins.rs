//! Pins an uploaded replica against deletion while a proposal to record it may still be applied.
//!
//! A pin is normally released when its proposal is applied or refused. If the outcome is unknown, or a retried closing
//! PUT may propose again, the pin stays until the session is gone and the proposal has left the deduplication window.
//! The replica is then deleted unless it was recorded.
//!
//! A proposal with an unknown outcome can be applied after its own retry. If its replica had been replaced and deleted
//! by then, the metadata would point to the deleted replica instead of the newer one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{Pin, SessionKey, UploadError};
use consensus::ReadConsistency;
use domain::{Digest, ReplicaId};
use parking_lot::Mutex;
use state::View;
use state::command::ReplicaRef;
use tokio_util::sync::CancellationToken;

use crate::fault::ReadFault;
use crate::read::MetadataClient;

const CLEANUP_INTERVAL: Duration = Duration::from_mins(1);
/// The age, in cluster time, at which the state machine is certain to refuse a proposal: twice the deduplication
/// window.
const PROPOSAL_EXPIRY_MS: u64 = domain::limits::DEDUPLICATION_WINDOW_MS * 2;

/// The pins, by session. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pins {
    entries: Arc<Mutex<HashMap<SessionKey, PinEntry>>>,
}

#[derive(Debug)]
struct PinEntry {
    pin: Pin,
    /// The cluster time at which the pin was last renewed.
    at_ms: u64,
    /// One of the session's proposals has an unknown outcome.
    in_doubt: bool,
}

impl Pins {
    pub(crate) fn hold(&self, session: SessionKey, pin: Pin, now_ms: u64) {
        let mut entries = self.entries.lock();
        let in_doubt = entries.get(&session).is_some_and(|before| before.in_doubt);
        // One pin per session is enough, because a retry pins the same replica.
        entries.insert(session, PinEntry { pin, at_ms: now_ms, in_doubt });
    }

    pub(super) fn mark_in_doubt(&self, session: SessionKey) {
        if let Some(entry) = self.entries.lock().get_mut(&session) {
            entry.in_doubt = true;
        }
    }

    /// Called when the latest proposal was applied or refused, or none will follow. Keeps the pin if an earlier
    /// proposal is in doubt.
    pub(crate) fn release_unless_in_doubt(&self, session: SessionKey) {
        let mut entries = self.entries.lock();
        if entries.get(&session).is_some_and(|entry| !entry.in_doubt) {
            entries.remove(&session);
        }
    }

    /// Returns the replica that was pinned.
    fn release(&self, session: SessionKey) -> Option<(Digest, ReplicaId)> {
        self.entries.lock().remove(&session).map(|entry| entry.pin.replica())
    }

    /// Sessions pinned since before `before_ms`.
    fn older_than(&self, before_ms: u64) -> Vec<SessionKey> {
        self.entries.lock().iter().filter(|(_, entry)| entry.at_ms < before_ms).map(|(session, _)| *session).collect()
    }
}

/// Releases expired pins until shutdown.
pub(super) async fn run(pins: &Pins, metadata: &MetadataClient, blobs: &blobs::Handle, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(CLEANUP_INTERVAL) => {}
        }
        if let Err(fault) = release_expired(pins, metadata, blobs).await {
            tracing::debug!(error = %fault, "could not release expired upload pins; will retry");
        }
    }
}

/// Releases each pin whose session is gone and whose proposal, according to a linearizable read, is too old to be
/// applied.
async fn release_expired(pins: &Pins, metadata: &MetadataClient, blobs: &blobs::Handle) -> Result<(), ReadFault> {
    let local_ms = metadata.reads.local_view()?.cluster_time_ms()?;
    if pins.older_than(local_ms.saturating_sub(PROPOSAL_EXPIRY_MS)).is_empty() {
        return Ok(());
    }
    let view = metadata.view(ReadConsistency::Linearizable, None).await?;
    let now_ms = view.cluster_time_ms()?;
    for session in pins.older_than(now_ms.saturating_sub(PROPOSAL_EXPIRY_MS)) {
        if matches!(blobs.upload_status(session).await, Err(UploadError::Unknown))
            && let Some((digest, copy)) = pins.release(session)
        {
            delete_if_unrecorded(blobs, &view, digest, copy).await;
        }
    }
    Ok(())
}

/// Deletes a replica unless `view` records it. The proposal's outcome must be final in `view`. After an error, the
/// sweep for orphaned replicas cleans up.
pub(crate) async fn delete_if_unrecorded(blobs: &blobs::Handle, view: &View, digest: Digest, copy: ReplicaId) {
    // Claiming the removal prevents new proposals. It fails while the replica is pinned.
    let Some(removal) = blobs.claim_removal(digest, copy) else { return };
    let removed = match view.replica_in(&digest, blobs.store()) {
        Ok(Some(recorded)) if recorded == copy => return,
        // An upload that was recorded may since have become the last intact replica. The deletion guard decides.
        Ok(_) if view.is_condemned(blobs.store(), ReplicaRef { digest, replica: copy }).unwrap_or(true) => return,
        Ok(_) => blobs.delete_claimed(removal).await.map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    match removed {
        Ok(()) => tracing::debug!(%digest, %copy, "deleted data of unrecorded upload"),
        Err(error) => {
            tracing::warn!(
                code = "unrecorded_upload_cleanup_failed",
                %digest,
                %copy,
                error,
                "could not delete data of unrecorded upload; leaving it for the orphan sweep"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::{ClusterId, RepositoryName};

    use super::*;

    #[tokio::test]
    async fn replica_stays_pinned_while_proposal_is_in_doubt() {
        let directory = tempfile::tempdir().unwrap();
        let (root, cluster) = (directory.path().join("blobs"), ClusterId([7; 16]));
        blobs::format(&root, cluster, false).unwrap();
        let config = blobs::Config::new(&root, cluster, directory.path().join("index"));
        let blobs = blobs::Handle::open(config, runtime::Tasks::new()).await.unwrap();
        let empty_digest = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        let empty_digest = Digest::parse(empty_digest).unwrap();
        for is_in_doubt in [false, true] {
            let pins = Pins::default();
            let session = blobs.create_upload(RepositoryName::parse("r").unwrap()).await.unwrap();
            let (placed, first) = blobs.complete(session, empty_digest).await.unwrap();
            pins.hold(session, first, 1);
            if is_in_doubt {
                pins.mark_in_doubt(session);
            }
            // The client sends its closing PUT again, and that one is recorded.
            let (_, again) = blobs.complete(session, empty_digest).await.unwrap();
            pins.hold(session, again, 2);
            blobs.finish_upload(session).await;
            pins.release_unless_in_doubt(session);
            assert_eq!(blobs.delete_replica(empty_digest, placed.copy).await.unwrap(), !is_in_doubt);
        }
    }
}
