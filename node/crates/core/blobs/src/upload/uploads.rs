//! The state shared by all uploads of a store.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::batch::UploadBudget;
use super::table::Sessions;
use crate::fair_semaphore::FairSemaphore;
use crate::staging::LargeUploads;
use crate::store::{Config, OpenError, Store};

/// Limits the blocking jobs of uploads, by kind. A burst of uploads then waits without threads, leaves most of the
/// store's thread pool to pulls, and keeps the disk's queue short for the Raft log.
pub(super) struct JobLimits {
    /// Opening sessions and files.
    pub(super) opens: FairSemaphore,
    /// Syncs while a body is still arriving.
    pub(super) background_syncs: FairSemaphore,
    /// Syncs that a response waits for.
    pub(super) syncs: FairSemaphore,
    /// Commits of staged files. For a bucket, these send the data.
    pub(super) commits: FairSemaphore,
    /// Separate, so that an image's config does not wait for other images' layers.
    pub(super) small_commits: FairSemaphore,
}

impl Default for JobLimits {
    fn default() -> Self {
        JobLimits {
            opens: FairSemaphore::new(16),
            background_syncs: FairSemaphore::new(8),
            syncs: FairSemaphore::new(16),
            commits: FairSemaphore::new(32),
            small_commits: FairSemaphore::new(32),
        }
    }
}

pub(crate) struct Uploads {
    pub(crate) store: Arc<Store>,
    pub(crate) sessions: Sessions,
    pub(crate) budget: UploadBudget,
    pub(super) jobs: JobLimits,
    pub(crate) large_uploads: Arc<LargeUploads>,
    /// The latest known cluster time.
    pub(crate) clock_ms: AtomicU64,
}

impl Uploads {
    /// Finds the sessions of a store. Blocks; scans `staging/` only.
    pub(crate) fn open(store: &Arc<Store>, config: &Config) -> Result<Self, OpenError> {
        let sessions = Sessions::load(&store.layout, config.uploads_open_max, config.upload_idle);
        let failed =
            |error: std::io::Error| OpenError::Storage { root: config.root.clone(), detail: error.to_string() };
        Ok(Uploads {
            store: Arc::clone(store),
            sessions: sessions.map_err(failed)?,
            budget: UploadBudget::new(config.upload_bytes_max, Arc::clone(&store.blocks)),
            jobs: JobLimits::default(),
            large_uploads: Arc::new(LargeUploads::new(config.bucket.is_some())),
            clock_ms: AtomicU64::new(0),
        })
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.clock_ms.load(Ordering::Relaxed)
    }
}
