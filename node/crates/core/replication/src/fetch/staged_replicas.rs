//! The data that is arriving from other members' uploads. A fetch, or a newer stream of the same upload, takes it over.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use blobs::ChunkHashes;
use blobs::handle::{SessionKey, StagedReplica, UploadReader};
use domain::Digest;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The staged data of one incoming stream.
#[derive(Default)]
pub(crate) struct SharedReplica {
    /// `None` once it has been taken over.
    pub(crate) data: tokio::sync::Mutex<Option<StagedReplica>>,
    pub(crate) reader: OnceLock<UploadReader>,
    /// The stream is open, and a client depends on it.
    pub(crate) is_awaited: AtomicBool,
    /// Cancelled by a newer stream of the same upload.
    pub(crate) replaced: CancellationToken,
}

/// Each table has at most one entry for each incoming stream.
#[derive(Default)]
pub(crate) struct StagedReplicas {
    by_digest: Mutex<HashMap<Digest, Weak<SharedReplica>>>,
    by_session: Mutex<HashMap<SessionKey, Weak<SharedReplica>>>,
}

impl StagedReplicas {
    pub(crate) fn is_awaited(&self, session: SessionKey) -> bool {
        let replica = self.by_session.lock().get(&session).and_then(Weak::upgrade);
        replica.is_some_and(|replica| replica.is_awaited.load(Ordering::Relaxed))
    }

    /// Registers a stream. Ends the previous one of the same upload, and returns its data.
    pub(crate) async fn replace(&self, session: SessionKey, replica: &Arc<SharedReplica>) -> Option<StagedReplica> {
        self.by_session.lock().retain(|_, replica| replica.strong_count() > 0);
        let previous = self.by_session.lock().insert(session, Arc::downgrade(replica))?.upgrade()?;
        previous.replaced.cancel();
        previous.data.lock().await.take()
    }

    /// Registers a staged replica for `digest`, unless one is already registered.
    pub(crate) fn offer(&self, digest: Digest, replica: &Arc<SharedReplica>) {
        let mut offered = self.by_digest.lock();
        offered.retain(|_, replica| replica.upgrade().is_some_and(|replica| !replica.replaced.is_cancelled()));
        offered.entry(digest).or_insert_with(|| Arc::downgrade(replica));
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.by_digest.lock().get(digest).is_some_and(|replica| replica.strong_count() > 0)
    }

    /// Lets the next fetch of `digest` resume from the registered replica, if any.
    pub(crate) async fn take_over(&self, digest: Digest) {
        let offered = self.by_digest.lock().remove(&digest).and_then(|replica| replica.upgrade());
        if let Some(replica) = offered {
            replica.keep_for(digest).await;
        }
    }

    /// Like [`StagedReplicas::take_over`], also for a stream that is so far behind that it has not named its digest.
    pub(crate) async fn take_over_matching(&self, digest: Digest, hashes: &ChunkHashes) {
        self.take_over(digest).await;
        let streams = Vec::from_iter(self.by_session.lock().values().filter_map(Weak::upgrade));
        let is_match = |stream: &&Arc<SharedReplica>| {
            !stream.is_awaited.load(Ordering::Relaxed)
                && stream.reader.get().is_some_and(|reader| reader.is_start_of(hashes))
        };
        if let Some(stream) = streams.iter().find(is_match) {
            stream.keep_for(digest).await;
        }
    }
}

impl SharedReplica {
    /// Lets the next fetch of `digest` resume from the data. If that fails, the fetch starts from the beginning.
    pub(crate) async fn keep_for(&self, digest: Digest) {
        let mut data = self.data.lock().await;
        if let Some(staged) = data.take()
            && let Err(error) = staged.keep_for(digest).await
        {
            tracing::debug!(%digest, %error, "staged replica discarded");
        }
    }
}
