//! The state shared by all uploads of a store.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::batch::UploadBudget;
use super::table::Sessions;
use super::writer::LargeUploads;
use crate::store::{Config, OpenError, Store};

pub(crate) struct Uploads {
    pub(crate) store: Arc<Store>,
    pub(crate) sessions: Sessions,
    pub(crate) budget: UploadBudget,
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
            large_uploads: Arc::new(LargeUploads::new(config.bucket.is_some())),
            clock_ms: AtomicU64::new(0),
        })
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.clock_ms.load(Ordering::Relaxed)
    }
}
