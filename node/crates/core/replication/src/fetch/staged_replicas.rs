//! Indexes by digest the data received during another member's upload, so that a later fetch can resume from it.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use blobs::handle::StagedReplica;
use domain::Digest;
use parking_lot::Mutex;

/// The staged data of one incoming stream. `None` once a fetch has taken it over.
pub(crate) type SharedReplica = Arc<tokio::sync::Mutex<Option<StagedReplica>>>;

/// At most one entry for each incoming stream.
#[derive(Default)]
pub(crate) struct StagedReplicas(Mutex<HashMap<Digest, Weak<tokio::sync::Mutex<Option<StagedReplica>>>>>);

impl StagedReplicas {
    /// Registers a staged replica for `digest`, unless one is already registered.
    pub(crate) fn offer(&self, digest: Digest, replica: &SharedReplica) {
        let mut offered = self.0.lock();
        offered.retain(|_, replica| replica.strong_count() > 0);
        offered.entry(digest).or_insert_with(|| Arc::downgrade(replica));
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.0.lock().get(digest).is_some_and(|replica| replica.strong_count() > 0)
    }

    /// Lets the next fetch of `digest` resume from the registered replica, if any.
    pub(crate) async fn take_over(&self, digest: Digest) {
        let offered = self.0.lock().remove(&digest).and_then(|replica| replica.upgrade());
        if let Some(replica) = offered {
            keep_for_resume(&replica, digest).await;
        }
    }
}

/// Lets the next fetch of `digest` resume from `replica`. If that fails, the fetch starts from the beginning.
pub(crate) async fn keep_for_resume(replica: &SharedReplica, digest: Digest) {
    let mut replica = replica.lock().await;
    if let Some(staged) = replica.take()
        && let Err(error) = staged.keep_for(digest).await
    {
        tracing::debug!(%digest, %error, "staged replica discarded");
    }
}
