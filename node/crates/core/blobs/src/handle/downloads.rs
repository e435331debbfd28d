//! Keeps the bytes of interrupted downloads from other registries, so that they can be resumed.

use std::sync::Arc;

use boxed::boxed;

use super::Handle;
use crate::model::{DownloadKey, PartialDownload, ReadError, UploadError};
use crate::transfer::Spool;

impl Handle {
    /// Like [`Handle::spool`], but the bytes stay if the spool is dropped or the node stops. It continues after the
    /// bytes that an earlier call has left, and always lacks at least the last one. Waits while another spool has them.
    #[boxed]
    pub async fn resume_spool(&self, key: DownloadKey, size: u64) -> Result<Spool, UploadError> {
        Spool::resume(&self.0.transfers, key, size).await.map_err(|error| self.with_space_details(error))
    }

    /// What [`Handle::resume_spool`] has stored, including running downloads.
    #[boxed]
    pub async fn partial_downloads(&self) -> Result<Vec<PartialDownload>, ReadError> {
        let transfers = Arc::clone(&self.0.transfers);
        Ok(self.0.store.run_io(move |_| transfers.partial_downloads()).await?)
    }

    /// Returns false if the download is running.
    #[boxed]
    pub async fn discard_download(&self, key: DownloadKey) -> Result<bool, ReadError> {
        let transfers = Arc::clone(&self.0.transfers);
        Ok(self.0.store.run_io(move |store| transfers.discard_path(store.layout.download(&key))).await?)
    }
}
