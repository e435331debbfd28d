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
use state::rows;
use tokio::sync::Mutex as AsyncMutex;
use upstream::{BlobReader, UploadLimit};

use crate::context::Error;

const REMEMBERED_MAX: usize = 20_000;

/// Turns a 404 into `None`. Some registries answer 401 for a repository that does not exist yet.
pub(crate) fn found<T>(result: Result<T, upstream::Error>) -> Result<Option<T>, upstream::Error> {
    match result {
        Err(error) if error.is_not_found() || (error.is_repository_hidden() && !error.is_withheld()) => Ok(None),
        other => other.map(Some),
    }
}

/// A repository at the target that has a blob. The lock is held during an upload.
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

pub(crate) struct BlobSender {
    pub(crate) limit: UploadLimit,
    locations: Mutex<HashMap<Digest, Location>>,
}

impl BlobSender {
    pub(crate) fn new(chunk_bytes: u64) -> BlobSender {
        BlobSender { limit: UploadLimit::new(chunk_bytes), locations: Mutex::default() }
    }

    /// Returns true if the blob had to be uploaded.
    pub(crate) async fn send(
        &self,
        registry: &registry::Handle,
        client: &upstream::Client,
        remote: &RepositoryName,
        digest: Digest,
        row: rows::Blob,
    ) -> Result<bool, Error> {
        let mut location = self.location(digest).lock_owned().await;
        // A failure forgets the location, so the retry does not depend on a mount.
        let mount_from = location.take().filter(|other| other != remote);
        let upload = if client.has_blob(remote, &digest, row.size).await? {
            None
        } else {
            client.start_upload(remote, &digest, row.size, mount_from.as_ref()).await?
        };
        let is_uploaded = upload.is_some();
        if let Some(upload) = upload {
            let blob = LocalBlob { registry, digest, row };
            client.finish_upload(upload, &blob, &self.limit).await?;
        }
        *location = Some(remote.clone());
        Ok(is_uploaded)
    }

    fn location(&self, digest: Digest) -> Location {
        let mut locations = self.locations.lock();
        if locations.len() >= REMEMBERED_MAX {
            locations.retain(|_, location| Arc::strong_count(location) > 1);
        }
        locations.entry(digest).or_default().clone()
    }
}
