//! Supplies a restored node with the blobs of a destination.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use domain::{ByteRange, Digest};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use replication::handle::{BackupBlob, BackupSource};
use state::rows;

use crate::catalog::StoredBackup;
use crate::destination::{Destination, Location};
use crate::list::BlobRef;
use crate::reader::{CHUNK_BYTES, Condition};

/// Large enough to hide the round trip to a bucket, and small enough for a client to get its first bytes soon.
const READ_BYTES: u64 = 4 * CHUNK_BYTES;

impl StoredBackup {
    /// Unix time, rounded down to a second. `None` without a name.
    pub fn taken_ms(&self) -> Option<u64> {
        self.name.as_ref().map(|name| name.unix_seconds.saturating_mul(1000))
    }

    /// True if the backup is known not to be later than `at_ms`. `None` stands for any time.
    pub fn is_taken_by(&self, at_ms: Option<u64>) -> bool {
        self.taken_ms().is_some_and(|taken_ms| at_ms.is_none_or(|at_ms| taken_ms <= at_ms))
    }
}

/// Gives every kind of damage the kind `InvalidData`.
fn classify(error: io::Error) -> io::Error {
    let message = error.to_string();
    match Condition::from_error(error) {
        Ok(Condition::Missing) => io::Error::new(io::ErrorKind::NotFound, message),
        Ok(Condition::Damaged | Condition::Intact) => io::Error::new(io::ErrorKind::InvalidData, message),
        Err(error) => error,
    }
}

impl Destination {
    /// Streams a verified range. It reads nothing ahead, so a slow consumer holds none of the destination's threads.
    pub fn stream_blob(&self, blob: BlobRef, range: ByteRange) -> BoxFuture<'_, io::Result<BackupBlob>> {
        Box::pin(async move {
            let reader = Arc::new(self.run(move |destination| destination.open_blob(blob)).await.map_err(classify)?);
            let hashes = reader.hashes().as_bytes().clone();
            let destination = self.clone();
            let read = move |start: u64| {
                let destination = destination.clone();
                let reader = Arc::clone(&reader);
                let end = range.end.min(start + READ_BYTES);
                async move { destination.run(move |_| reader.read(start..end)).await.map_err(classify) }
            };
            let body = stream::iter((range.start..range.end).step_by(READ_BYTES as usize)).then(read).boxed();
            Ok(BackupBlob { hashes, body })
        })
    }
}

pub struct RestoreSource {
    name: String,
    /// A bucket whose settings are wrong fails every read, so that the status shows the cause.
    destination: Result<Destination, String>,
    marker: Option<PathBuf>,
}

impl RestoreSource {
    /// `marker` is the file that names the destination of a `restore` command. It is deleted once all blobs are copied.
    /// Without it, the destination may be empty, because a node has not written to its own yet. Blocks.
    pub fn new(location: &Location, marker: Option<PathBuf>) -> RestoreSource {
        let destination = Destination::open(location).map_err(|error| error.to_string());
        RestoreSource { name: location.to_string(), destination, marker }
    }

    fn destination(&self) -> io::Result<&Destination> {
        self.destination.as_ref().map_err(|reason| io::Error::other(reason.clone()))
    }
}

impl BackupSource for RestoreSource {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn check(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let top = self.destination()?.run(|destination| destination.storage.list("")).await?;
            if self.marker.is_some() && top.objects.is_empty() {
                return Err(io::Error::other("it has no backups; mount it where the node can read it"));
            }
            Ok(())
        })
    }

    fn open(&self, digest: Digest, blob: rows::Blob, range: ByteRange) -> BoxFuture<'_, io::Result<BackupBlob>> {
        let blob = BlobRef { digest, size: blob.size, root: blob.root };
        Box::pin(async move { self.destination()?.stream_blob(blob, range).await })
    }

    fn finish(&self) -> BoxFuture<'_, ()> {
        let marker = self.marker.clone();
        // A marker that stays only makes the next start look for missing blobs again.
        Box::pin(async { drop(runtime::spawn_blocking(move || marker.map(fs::remove_file)).await) })
    }
}
