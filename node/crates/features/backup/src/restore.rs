//! Supplies a restored node with the blobs of a destination.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup_format::list::BlobRef;
use domain::{ByteRange, Digest};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use replication::handle::{BackupBlob, BackupSource};
use runtime::clock::{self, Instant};
use state::rows;

use crate::catalog::StoredBackup;
use crate::destination::{Destination, Location};
use crate::locks::Pin;
use crate::reader::{CHUNK_BYTES, Condition};

/// Large enough to hide the round trip to a bucket, and small enough for a client to get its first bytes soon.
const READ_BYTES: u64 = 4 * CHUNK_BYTES;
const PIN_RENEWAL: Duration = Duration::from_hours(1);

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
    /// The file of the backup that must not be pruned meanwhile.
    pinned: Option<String>,
    pin: Arc<Mutex<Option<Pin>>>,
    pin_due: Mutex<Instant>,
}

impl RestoreSource {
    /// `marker` is the file that names the destination of a `restore` command. It is deleted once all blobs are copied.
    /// Without it, the destination may be empty, because a node has not written to its own yet. Blocks.
    pub fn new(location: &Location, marker: Option<PathBuf>, pinned: Option<String>) -> RestoreSource {
        let destination = Destination::open(location).map_err(|error| error.to_string());
        let pin_due = Mutex::new(clock::now());
        RestoreSource { name: location.to_string(), destination, marker, pinned, pin: Arc::default(), pin_due }
    }

    /// Takes or renews the pin if that is due. A failure does not stop the restore, which may only be allowed to read.
    async fn keep_pinned(&self) {
        let (Some(file), Ok(destination)) = (self.pinned.clone(), &self.destination) else { return };
        {
            let mut due = self.pin_due.lock();
            if clock::now() < *due {
                return;
            }
            *due = clock::now() + PIN_RENEWAL;
        }
        let pin = Arc::clone(&self.pin);
        let renewed = destination.run(move |destination| {
            let mut pin = pin.lock();
            if let Some(pin) = pin.as_mut() {
                return pin.renew();
            }
            let backup = destination.backups()?.into_iter().find(|backup| backup.file == file);
            *pin = backup.map(|backup| destination.pin(&backup)).transpose()?;
            Ok(())
        });
        if let Err(error) = renewed.await {
            tracing::info!(%error, "cannot pin the backup that is being restored");
        }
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
            self.keep_pinned().await;
            let top = self.destination()?.run(|destination| destination.storage.list("")).await?;
            if self.marker.is_some() && top.objects.is_empty() {
                return Err(io::Error::other("it has no backups; mount it where the node can read it"));
            }
            Ok(())
        })
    }

    fn open(&self, digest: Digest, blob: rows::Blob, range: ByteRange) -> BoxFuture<'_, io::Result<BackupBlob>> {
        let blob = BlobRef { digest, size: blob.size, root: blob.root };
        Box::pin(async move {
            self.keep_pinned().await;
            self.destination()?.stream_blob(blob, range).await
        })
    }

    fn finish(&self) -> BoxFuture<'_, ()> {
        let marker = self.marker.clone();
        let pin = Arc::clone(&self.pin);
        let finish = move || {
            // A marker that stays only makes the next start look for missing blobs again.
            drop(marker.map(fs::remove_file));
            if let Some(pin) = pin.lock().take() {
                pin.release();
            }
        };
        Box::pin(async { drop(runtime::spawn_blocking(finish).await) })
    }
}
