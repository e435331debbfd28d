//! The data that is arriving from other members' uploads. A fetch, or a newer stream of the same upload, takes it over.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use blobs::handle::{SessionKey, StagedReplica};
use domain::Digest;
use tokio_util::sync::CancellationToken;

use super::inflight::InflightFetches;
use crate::model::weak_table::WeakTable;

/// How long an upload waits for the space of the transfers that it has ended.
const SPACE_WAIT_MAX: Duration = Duration::from_secs(3);
pub(super) const STREAM_POLL: Duration = Duration::from_millis(20);

/// The staged data of one incoming stream.
#[derive(Default)]
pub(crate) struct SharedReplica {
    /// `None` once it has been taken over.
    pub(crate) data: tokio::sync::Mutex<Option<StagedReplica>>,
    pub(crate) length: AtomicU64,
    pub(crate) has_ended: AtomicBool,
    /// The stream is open, and a client depends on it.
    pub(crate) is_awaited: AtomicBool,
    /// The blob is recorded, and a manifest or a sibling waits for it.
    pub(crate) is_urgent: AtomicBool,
    /// Cancelled by a newer stream of the same upload, or by a local upload that needs the space.
    pub(crate) replaced: CancellationToken,
}

/// Each table has at most one entry for each incoming stream.
#[derive(Default)]
pub(crate) struct StagedReplicas {
    by_digest: WeakTable<Digest, SharedReplica>,
    by_session: WeakTable<SessionKey, SharedReplica>,
}

impl StagedReplicas {
    /// Registers a stream. Ends the previous one of the same upload, and returns its data.
    pub(crate) async fn replace(&self, session: SessionKey, replica: &Arc<SharedReplica>) -> Option<StagedReplica> {
        let previous = self.by_session.insert(session, replica)?;
        previous.replaced.cancel();
        previous.data.lock().await.take()
    }

    /// See [`crate::Handle::free_space_for`]. A size that cannot fit anyway ends nothing.
    pub(crate) async fn free_space_for(&self, blobs: &blobs::Handle, inflight: &InflightFetches, bytes: u64) {
        let shortfall = || bytes.min(blobs.window_bytes()).saturating_sub(blobs.space().headroom());
        if shortfall() == 0 {
            return;
        }
        let mut streams = self.by_session.values();
        streams.retain(|stream| !stream.is_awaited.load(Ordering::Relaxed));
        let mut staged: u64 = streams.iter().map(|stream| stream.length.load(Ordering::Relaxed)).sum();
        let needed = shortfall().saturating_sub(blobs.reclaimable().iter().map(|(_, bytes)| bytes).sum());
        let mut fetches = Vec::new();
        for fetch in inflight.preemptible() {
            if staged < needed {
                staged += fetch.written().min(blobs.window_bytes());
                fetches.push(fetch);
            }
        }
        if staged < needed || staged == 0 {
            return;
        }
        fetches.iter().for_each(|fetch| fetch.preempted.cancel());
        let expected = shortfall().saturating_sub(staged);
        let freeing = async {
            for stream in streams {
                stream.replaced.cancel();
                stream.data.lock().await.take().into_iter().for_each(StagedReplica::discard);
            }
            while shortfall() > expected {
                tokio::time::sleep(STREAM_POLL).await;
            }
        };
        let _timed_out = tokio::time::timeout(SPACE_WAIT_MAX, freeing).await;
    }

    /// Registers a staged replica for `digest`, unless one is already registered.
    pub(crate) fn offer(&self, digest: Digest, replica: &Arc<SharedReplica>) {
        if self.by_digest.get(&digest).is_none_or(|offered| offered.replaced.is_cancelled()) {
            self.by_digest.insert(digest, replica);
        }
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.by_digest.get(digest).is_some()
    }

    /// The stream that is still delivering this blob.
    pub(super) fn open_stream(&self, digest: &Digest) -> Option<Arc<SharedReplica>> {
        self.by_digest.get(digest).filter(|stream| !stream.has_ended.load(Ordering::Relaxed))
    }

    /// Lets the next fetch of `digest` resume from the registered replica, if any.
    pub(crate) async fn take_over(&self, digest: Digest) {
        if let Some(replica) = self.by_digest.remove(&digest) {
            replica.keep_for(digest).await;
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
