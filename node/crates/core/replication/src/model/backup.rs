//! A backup as the source of the blobs that no member holds.

use std::io;

use blobs::handle::ByteStream;
use bytes::Bytes;
use domain::{ByteRange, Digest};
use futures_util::future::BoxFuture;
use state::rows;

/// Every call and every piece of a stream has a deadline.
pub trait BackupSource: Send + Sync {
    /// The directory or bucket, for messages.
    fn name(&self) -> String;

    /// Fails if the backup as a whole is gone, as on a disk that is not mounted. Its blobs then only seem to be absent.
    fn check(&self) -> BoxFuture<'_, io::Result<()>>;

    /// `NotFound` or `InvalidData`, also from the stream, means that the backup has no intact copy of the blob.
    fn open(&self, digest: Digest, blob: rows::Blob, range: ByteRange) -> BoxFuture<'_, io::Result<BackupBlob>>;

    /// Called once the cluster holds every blob that the backup can supply.
    fn finish(&self) -> BoxFuture<'_, ()>;
}

pub struct BackupBlob {
    /// The chunk hashes of the whole blob.
    pub hashes: Bytes,
    pub body: ByteStream<io::Error>,
}

/// True if repeating the read cannot help.
pub(crate) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData)
}

/// How far a node has come in copying blobs from a backup. The totals are 0 until it has counted them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreProgress {
    pub source: String,
    pub total_blobs: u64,
    pub total_bytes: u64,
    pub remaining_blobs: u64,
    pub remaining_bytes: u64,
    /// Why the copy does not advance.
    pub error: Option<String>,
}
