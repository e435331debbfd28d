//! Sends each blob to the target once, and mounts it into further repositories.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use domain::{ByteRange, Digest, RepositoryName};
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use remotes::TransferSlots;
use state::rows;
use tokio::sync::Mutex as AsyncMutex;
use upstream::{BlobReader, UploadLimit};

use crate::context::Error;

const REMEMBERED_MAX: usize = 20_000;
const SMALL_UPLOADS_MAX: u32 = 64;
const LARGE_UPLOADS_MAX: u32 = 8;

/// Turns a 404 into `None`. Some registries answer 401 for a repository that does not exist yet.
pub(crate) fn found<T>(result: Result<T, upstream::Error>) -> Result<Option<T>, upstream::Error> {
    match result {
        Err(error) if error.is_not_found() || (error.is_repository_hidden() && !error.is_withheld()) => Ok(None),
        other => other.map(Some),
    }
}

/// A repository at the target that has a blob. The lock is held until the first one has it.
type Location = Arc<AsyncMutex<Option<RepositoryName>>>;

struct LocalBlob<'r> {
    registry: &'r registry::Handle,
    digest: Digest,
    row: rows::Blob,
}

impl BlobReader for LocalBlob<'_> {
    fn read(&self, range: Range<u64>) -> BoxFuture<'_, io::Result<BoxStream<'static, io::Result<Bytes>>>> {
        Box::pin(async move {
            let range = ByteRange { start: range.start, end: range.end };
            let body = self.registry.replication().read_for_job(self.digest, self.row.clone(), range).await;
            Ok(body.map_err(io::Error::other)?.map_err(io::Error::other).boxed())
        })
    }
}

/// Whether the target probably has a blob. It decides how to ask.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expectation {
    Absent,
    /// It has the manifest.
    Present,
    /// It has refused a manifest, so its earlier answers may be wrong.
    Doubtful,
}

pub(crate) struct BlobSender {
    pub(crate) limit: UploadLimit,
    registry: registry::Handle,
    locations: Mutex<HashMap<Digest, Location>>,
    uploads: TransferSlots,
}

impl BlobSender {
    pub(crate) fn new(registry: registry::Handle, chunk_bytes: u64) -> BlobSender {
        let uploads = TransferSlots::new(SMALL_UPLOADS_MAX, LARGE_UPLOADS_MAX);
        BlobSender { limit: UploadLimit::new(chunk_bytes), registry, locations: Mutex::default(), uploads }
    }

    /// Returns true if the blob had to be uploaded.
    pub(crate) async fn send(
        &self,
        client: &upstream::Client,
        remote: &RepositoryName,
        digest: Digest,
        row: rows::Blob,
        expectation: Expectation,
    ) -> Result<bool, Error> {
        let location = self.location(digest);
        let guard = location.clone().lock_owned().await;
        let mount_from = (*guard).clone().filter(|other| other != remote);
        // The repositories after the first mount the blob concurrently.
        let first = guard.is_none().then_some(guard);
        let transfer = async {
            let is_present = match expectation {
                Expectation::Present => client.still_has_blob(remote, &digest, row.size).await?,
                Expectation::Absent | Expectation::Doubtful => client.has_blob(remote, &digest, row.size).await?,
            };
            if is_present {
                return Ok(false);
            }
            let _slot = self.uploads.acquire(row.size).await;
            let Some(upload) = client.start_upload(remote, &digest, row.size, mount_from.as_ref()).await? else {
                return Ok(false);
            };
            let blob = LocalBlob { registry: &self.registry, digest, row: row.clone() };
            client.finish_upload(upload, &blob, &self.limit).await?;
            Ok::<_, Error>(true)
        };
        let result = transfer.await;
        // A failure forgets the location, so the retry does not depend on a mount.
        if let Some(mut location) = first.or_else(|| location.try_lock_owned().ok()) {
            *location = result.is_ok().then(|| remote.clone());
        }
        result
    }

    fn location(&self, digest: Digest) -> Location {
        let mut locations = self.locations.lock();
        if locations.len() >= REMEMBERED_MAX {
            locations.retain(|_, location| Arc::strong_count(location) > 1);
        }
        locations.entry(digest).or_default().clone()
    }
}
