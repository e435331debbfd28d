//! Serves blob data: to clients from any source, and to peers from verified local data.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::context::Context;
use crate::fetch::fetcher::Fetcher;
use crate::health::ReplicaHealth;

use sketches::SketchSessions;

mod direct;
pub(crate) mod reader;
pub(crate) mod server;
mod server_queue;
mod server_relay;
mod server_stage;
pub(crate) mod sketches;

/// Maximum chunks held at once by direct reads that exceed the pull memory budget.
const OVERFLOW_CHUNKS_MAX: usize = 8;
/// Maximum uploads from other regions that are staged at once. Further blobs are fetched after they are recorded.
const STAGED_UPLOADS_MAX: usize = 256;

fn unavailable(error: impl std::fmt::Display) -> tonic::Status {
    tonic::Status::unavailable(error.to_string())
}

/// State shared by all reads.
pub(crate) struct ServeState {
    context: Context,
    health: Arc<ReplicaHealth>,
    fetcher: Arc<Fetcher>,
    /// Limits concurrent reads by peers.
    pub(crate) serve_slots: Arc<Semaphore>,
    stage_slots: Arc<Semaphore>,
    /// The read-ahead budget of direct reads, in chunks.
    read_ahead_slots: Arc<Semaphore>,
    /// Limits the chunks in memory beyond the pull memory budget.
    overflow_slots: Semaphore,
    /// Open anti-entropy sessions.
    sketches: SketchSessions,
}

impl ServeState {
    pub(crate) fn new(context: Context, health: Arc<ReplicaHealth>, fetcher: Arc<Fetcher>) -> Arc<Self> {
        Arc::new(ServeState {
            serve_slots: Arc::new(Semaphore::new(context.config.serves_max)),
            stage_slots: Arc::new(Semaphore::new(STAGED_UPLOADS_MAX)),
            read_ahead_slots: Arc::new(Semaphore::new(context.config.direct_ahead_max)),
            overflow_slots: Semaphore::new(OVERFLOW_CHUNKS_MAX),
            sketches: SketchSessions::default(),
            context,
            health,
            fetcher,
        })
    }
}
