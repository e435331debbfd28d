//! Sends each blob to the target once, and mounts it into further repositories.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use domain::{ByteRange, Digest, RepositoryName};
use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use state::rows;
use tokio::sync::Mutex as AsyncMutex;

use crate::context::Error;

const REMEMBERED_MAX: usize = 20_000;

/// Turns a 404 into `None`. Some registries answer 401 for a repository that does not exist yet.
pub(crate) fn found<T>(result: Result<T, upstream::Error>) -> Result<Option<T>, upstream::Error> {
    match result {
        Err(error) if error.is_not_found() || error.is_repository_hidden() => Ok(None),
        other => other.map(Some),
    }
}

/// A repository at the target that has a blob. The lock is held during an upload.
type Location = Arc<AsyncMutex<Option<RepositoryName>>>;

#[derive(Default)]
pub(crate) struct BlobSender {
    locations: Mutex<HashMap<Digest, Location>>,
}

impl BlobSender {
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
        let upload = match found(client.head_blob(remote, &digest).await)? {
            Some(_) => None,
            None => client.start_upload(remote, &digest, mount_from.as_ref()).await?,
        };
        let is_uploaded = upload.is_some();
        if let Some(upload) = upload {
            let size = row.size;
            let body = registry.replication().read_for_job(digest, row, ByteRange { start: 0, end: size }).await;
            let body = body.map_err(|error| Error::Image(format!("cannot read blob {digest}: {error}")))?;
            client.finish_upload(upload, size, body.map_err(io::Error::other).boxed()).await?;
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
