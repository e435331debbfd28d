//! The backup that this node reads while it restores blobs.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use domain::{ByteRange, Digest};
use parking_lot::Mutex;

use super::Context;
use super::residency::BARRED;
use crate::model::backup::{BackupBlob, BackupSource, RestoreProgress};

#[derive(Default)]
pub(crate) struct RestoreState {
    pub(crate) source: Mutex<Option<Arc<dyn BackupSource>>>,
    /// `None` unless blobs are known or expected to be missing.
    pub(crate) progress: Mutex<Option<RestoreProgress>>,
}

impl Context {
    pub(crate) fn is_restoring(&self) -> bool {
        self.restore.source.lock().is_some()
    }

    /// Opens a range of a blob in this node's backup. Its hashes are empty unless requested.
    pub(crate) async fn open_backup(
        &self,
        digest: Digest,
        range: ByteRange,
        with_hashes: bool,
    ) -> io::Result<BackupBlob> {
        let absent = |reason: &str| io::Error::new(io::ErrorKind::NotFound, reason.to_owned());
        let source = self.restore.source.lock().clone().ok_or_else(|| absent("the node has finished its restore"))?;
        let blob = self.cluster.blob_info(&digest).map_err(io::Error::other)?.blob;
        let blob = blob.filter(|blob| range.end <= blob.size).ok_or_else(|| absent("the blob was deleted"))?;
        if !self.barred_blobs(self.cluster.node(), &[digest]).await.map_err(io::Error::other)?.is_empty() {
            return Err(absent(BARRED));
        }
        let BackupBlob { hashes, body } = source.open(digest, blob, range).await?;
        Ok(BackupBlob { hashes: if with_hashes { hashes } else { Bytes::new() }, body })
    }
}
