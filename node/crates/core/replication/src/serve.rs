//! Serves blob data: to clients from any source, and to peers from verified local data.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{ReadError, ReplicaDescriptor};
use domain::Digest;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::context::Context;
use crate::fetch::fetcher::Fetcher;
use crate::health::ReplicaHealth;
use crate::model::findings::ScrubProgress;
use crate::model::metadata::replica_ref;
use crate::model::recent::RecentSet;

use sketches::SketchSessions;

pub(crate) mod background;
pub(crate) mod direct;
mod follower;
pub(crate) mod presign;
pub(crate) mod reader;
pub(crate) mod server;
mod server_queue;
mod server_relay;
mod server_sibling;
mod server_stage;
pub(crate) mod sketches;
#[cfg(test)]
mod tests;

/// The number of staging slots that are reserved for uploads from other members for which a client waits.
const AWAITED_UPLOADS_MAX: usize = 256;
/// Further slots, which any upload can take. The blobs beyond these are fetched after they are recorded.
const BACKGROUND_UPLOADS_MAX: usize = 128;
/// One region reads each upload from this node. The rest is for this node's own uploads, and for reads that are ending.
const RELAYED_UPLOADS_MAX: usize = 2 * (AWAITED_UPLOADS_MAX + BACKGROUND_UPLOADS_MAX);
/// How long a read waits for a failing bucket that no other member can replace. The bucket's error then still reaches
/// the client within the response deadline.
const BUCKET_WAIT_MAX: Duration = Duration::from_secs(17);
/// The pause before a failed replica is opened again. The circuit breaker limits the requests that this causes.
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

fn read_error_status(failure: &ReadError) -> Status {
    match failure {
        ReadError::Missing => Status::not_found(failure.to_string()),
        // Only this replica is bad, so the peer should keep using this node for other blobs.
        ReadError::Corrupt { .. } | ReadError::Unreadable { .. } | ReadError::Refused { .. } => {
            Status::data_loss(failure.to_string())
        }
        ReadError::NoChunkHashes | ReadError::Storage { .. } => Status::unavailable(failure.to_string()),
    }
}

/// State shared by all reads.
pub(crate) struct ServeState {
    context: Context,
    health: Arc<ReplicaHealth>,
    fetcher: Arc<Fetcher>,
    /// Limits concurrent reads by peers.
    pub(crate) serve_slots: Arc<Semaphore>,
    pub(crate) awaited_slots: Arc<Semaphore>,
    pub(crate) background_slots: Arc<Semaphore>,
    /// Limits the reads of running uploads, which last as long as their clients take.
    relay_slots: Arc<Semaphore>,
    /// The slices that clients have read from a holder: the blob, the chunk, and a number for each slice of that chunk.
    sliced_chunks: RecentSet<(Digest, u64, u64)>,
    /// Open anti-entropy sessions.
    sketches: SketchSessions,
    scrub_progress: Arc<Mutex<ScrubProgress>>,
}

impl ServeState {
    pub(crate) fn new(
        context: Context,
        health: Arc<ReplicaHealth>,
        fetcher: Arc<Fetcher>,
        scrub_progress: Arc<Mutex<ScrubProgress>>,
    ) -> Arc<Self> {
        Arc::new(ServeState {
            serve_slots: Arc::new(Semaphore::new(context.config.serves_max)),
            awaited_slots: Arc::new(Semaphore::new(AWAITED_UPLOADS_MAX)),
            background_slots: Arc::new(Semaphore::new(BACKGROUND_UPLOADS_MAX)),
            relay_slots: Arc::new(Semaphore::new(RELAYED_UPLOADS_MAX)),
            sliced_chunks: RecentSet::default(),
            sketches: SketchSessions::default(),
            context,
            health,
            fetcher,
            scrub_progress,
        })
    }

    /// Starts to repair a replica that could not be read, and returns the status for the peer.
    fn fail(&self, replica: ReplicaDescriptor, failure: ReadError) -> Status {
        let status = read_error_status(&failure);
        drop(self.health.repair(replica, failure));
        status
    }

    /// The replica that peers can read, even if its report has not been committed yet.
    fn find_replica(&self, digest: &Digest) -> Result<ReplicaDescriptor, Status> {
        // A fetch ends after its replica is recorded, so it must be looked up first.
        let fetch = self.fetcher.inflight.get(digest);
        let unrecorded = fetch.and_then(|fetch| Some(replica_ref(*digest, fetch.stored_replica()?, &fetch.blob)));
        let (info, _) = self.health.blob_info(digest).map_err(unavailable)?;
        info.readable_replica(*digest).or(unrecorded).ok_or_else(|| Status::not_found("this node has no replica"))
    }
}
