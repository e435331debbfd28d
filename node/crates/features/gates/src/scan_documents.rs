//! Reads the documents of vulnerability scans, which are compressed blobs that the rows of a repository name.
//!
//! A read counts as no pull, and leaves no copy outside a placement. The caller must have authorized it.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use domain::{ByteRange, Digest, RepositoryName};
use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use registry::read::MetadataClient;
use registry::residency::Outside;
use runtime::Lru;
use scans::Findings;
use scans::document::COMPRESSED_BYTES_MAX;
use state::{rows, view};
use tokio::sync::Semaphore;

/// About 40 MiB.
const CACHED_FINDINGS_MAX: usize = 100_000;
/// A document counts as at least this many findings, which bounds the number of documents.
const DOCUMENT_WEIGHT_MIN: usize = 100;
/// Bounds the memory of documents that are being decompressed.
const PARSES_MAX: usize = 4;

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("the repository has no such scan document")]
    Missing,
    #[error("the scan document cannot be read here: {0}")]
    Outside(Outside),
    #[error("the scan document cannot be read now: {0}")]
    Unavailable(String),
    #[error("the stored scan document is unreadable: {0}")]
    Invalid(String),
}

impl From<view::Error> for Error {
    fn from(error: view::Error) -> Error {
        Error::Unavailable(error.to_string())
    }
}

/// The cause would name nodes and their addresses.
fn unreachable() -> Error {
    Error::Unavailable("no region that stores it has served it in time".to_owned())
}

/// Cheap to clone.
#[derive(Clone)]
pub struct ScanDocuments {
    metadata: MetadataClient,
    replication: replication::Handle,
    cache: Arc<Mutex<Lru<Digest, Arc<Findings>, CACHED_FINDINGS_MAX>>>,
    parses: Arc<Semaphore>,
}

impl ScanDocuments {
    pub(crate) fn new(metadata: MetadataClient, replication: replication::Handle) -> ScanDocuments {
        ScanDocuments { metadata, replication, cache: Arc::default(), parses: Arc::new(Semaphore::new(PARSES_MAX)) }
    }

    /// The stored bytes, from this region or another one, within `wait`.
    #[boxed]
    pub async fn bytes(&self, repository: &RepositoryName, digest: Digest, wait: Duration) -> Result<Bytes, Error> {
        let blob = self.locate(repository, &digest)?;
        tokio::time::timeout(wait, self.download(digest, blob)).await.map_err(|_| unreachable())?
    }

    /// Like [`ScanDocuments::bytes`], but parsed and cached.
    #[boxed]
    pub async fn findings(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        wait: Duration,
    ) -> Result<Arc<Findings>, Error> {
        let blob = self.locate(repository, &digest)?;
        let cached = self.cache.lock().get(&digest);
        if let Some(findings) = cached {
            return Ok(findings);
        }
        let load = async {
            let bytes = self.download(digest, blob).await?;
            self.parse(digest, bytes).await
        };
        tokio::time::timeout(wait, load).await.map_err(|_| unreachable())?
    }

    fn locate(&self, repository: &RepositoryName, digest: &Digest) -> Result<rows::Blob, Error> {
        let outside = self.metadata.residency.outside(repository.as_str())?;
        if let Some(outside) = outside {
            return Err(Error::Outside(outside));
        }
        let view = self.metadata.reads.local_view()?;
        let is_document = view.is_scan_document(repository, digest)?;
        let blob = view.blob(digest)?.filter(|blob| is_document && blob.size <= COMPRESSED_BYTES_MAX as u64);
        blob.ok_or(Error::Missing)
    }

    async fn download(&self, digest: Digest, blob: rows::Blob) -> Result<Bytes, Error> {
        let range = ByteRange { start: 0, end: blob.size };
        let chunks = Box::pin(self.replication.read_for_job(digest, blob, range)).await.map_err(|_| unreachable())?;
        let body: Vec<u8> = chunks.map_ok(|chunk| chunk.to_vec()).try_concat().await.map_err(|_| unreachable())?;
        Ok(body.into())
    }

    /// Fills the cache even if the caller stops waiting, so that a retry succeeds.
    async fn parse(&self, digest: Digest, bytes: Bytes) -> Result<Arc<Findings>, Error> {
        let slot = Arc::clone(&self.parses).acquire_owned().await;
        let cache = Arc::clone(&self.cache);
        let parse = move || -> Result<Arc<Findings>, Error> {
            let _slot = slot;
            let findings = Arc::new(Findings::decode(&bytes).map_err(|error| Error::Invalid(error.to_string()))?);
            let weight = findings.as_slice().len().max(DOCUMENT_WEIGHT_MIN);
            cache.lock().insert_weighted(digest, Arc::clone(&findings), weight);
            Ok(findings)
        };
        runtime::spawn_blocking(parse).await.map_err(|error| Error::Unavailable(error.to_string()))?
    }
}
