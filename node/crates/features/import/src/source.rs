//! What an import reads from: a registry, an OCI layout, the storage of CNCF distribution, or a backup.
//!
//! Sources are untrusted. The caller validates every name, and hashes every manifest and blob.

pub(crate) mod remote;
pub(crate) mod series;
pub mod storage;

use archive::provenance::Provenance;
use bytes::Bytes;
use domain::{Blake3Root, Digest, Reference, RepositoryName, Tag};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use upstream::{HistoryCheck, HistoryMark};

use self::storage::BackupSource;
use crate::failure::Failure;

/// Maximum repositories in a source.
pub const REPOSITORIES_MAX: usize = 100_000;
/// Maximum tags, and maximum manifests, in one repository of a source.
pub const ENTRIES_MAX: usize = 1_000_000;

/// The message of a failure names the object and the cause.
pub type Reply<'a, T> = BoxFuture<'a, Result<T, Failure>>;
pub type Referrers = Option<Vec<Digest>>;
pub type BlobStream = BoxStream<'static, Result<Bytes, Failure>>;
/// Pages of names in any order, including invalid ones. After an error, the next item is the same page again.
pub type Listing<'a> = BoxStream<'a, Result<Vec<String>, Failure>>;

#[derive(Default)]
pub struct Deployed {
    /// Each digest with whether it has a tag.
    pub manifests: Vec<(Digest, bool)>,
    /// The source hides the tagged ones from an anonymous client.
    pub is_untagged_only: bool,
}

/// A listing that `read` returns in one piece.
fn one_page<'a>(read: impl Fn() -> Reply<'a, Vec<String>> + Send + 'a) -> Listing<'a> {
    let pages = stream::unfold(false, move |is_done| {
        let reply = if is_done { None } else { Some(read()) };
        async move {
            let page = reply?.await;
            let is_done = page.is_ok();
            Some((page, is_done))
        }
    });
    pages.boxed()
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, derive_more::Display)]
#[serde(rename_all = "snake_case")]
#[display(rename_all = "snake_case")]
pub enum SourceKind {
    #[default]
    Registry,
    Layout,
    Storage,
}

impl SourceKind {
    /// The distribution API cannot list manifests that have no tag.
    pub fn lists_untagged(self) -> bool {
        self != SourceKind::Registry
    }
}

#[derive(Clone, Debug)]
pub struct SourceManifest {
    /// The digest under which the source holds it.
    pub digest: Digest,
    pub body: Bytes,
    /// If `None`, the caller infers it from the body.
    pub media_type: Option<String>,
    /// When the tag or manifest was pushed, in milliseconds since the Unix epoch.
    pub modified_ms: Option<u64>,
}

/// Opened once per pass, and called concurrently. Every call has a deadline and leaves the source unchanged.
pub trait Source: Send + Sync {
    fn kind(&self) -> SourceKind;

    /// Set if the source is an export of a Longshore cluster.
    fn provenance(&self) -> Option<&Provenance> {
        None
    }

    /// Set if the source is a backup of this cluster.
    fn backup(&self) -> Option<&BackupSource> {
        None
    }

    /// Lets an export read the blobs that it lacks from `base`. Earlier bases are asked first.
    fn add_base(&mut self, _base: Box<dyn Source>) {}

    /// True if the source omits content that the cluster is expected to hold. The import then checks every image
    /// before it writes anything.
    fn is_delta(&self) -> bool {
        false
    }

    /// The BLAKE3 root of a blob that a delta omits. It proves that the delta's author had the bytes.
    fn omitted_root(&self, _digest: &Digest) -> Option<Blake3Root> {
        None
    }

    /// What the operator should know about the way that the source is read.
    fn notices(&self) -> Vec<String> {
        Vec::new()
    }

    /// True if the source has reported that it limits the number of manifest downloads, as Docker Hub does.
    fn has_pull_budget(&self) -> bool {
        false
    }

    /// Fails if the whole source is down, which tells an outage from a broken image.
    fn ping(&self) -> Reply<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// `None` unless the source is a Longshore cluster whose event feed can be read.
    fn check_history(&self, _seen: Option<HistoryMark>) -> Reply<'_, Option<HistoryCheck>> {
        Box::pin(async { Ok(None) })
    }

    fn repositories(&self) -> Listing<'_>;

    /// The first components of the names that only cache another registry. Most registries refuse the request.
    fn proxy_caches(&self) -> Listing<'_> {
        stream::empty().boxed()
    }

    fn tags<'a>(&'a self, repository: &'a RepositoryName) -> Listing<'a>;

    /// The manifests to copy even if no tag reaches them. It may include tagged manifests.
    fn manifests<'a>(&'a self, repository: &'a RepositoryName) -> Reply<'a, Vec<Digest>>;

    /// The manifests that clusters report as deployed to the source. `None` if it does not say which ones those are.
    fn deployed<'a>(&'a self, _repository: &'a RepositoryName) -> Reply<'a, Option<Deployed>> {
        Box::pin(async { Ok(Some(Deployed::default())) })
    }

    /// The digest that a tag has now. It is cheap, but only [`Source::manifest`] proves it.
    fn resolve<'a>(&'a self, repository: &'a RepositoryName, tag: &'a Tag) -> Reply<'a, Digest>;

    /// Reads at most [`domain::limits::MANIFEST_BYTES_MAX`] bytes.
    fn manifest<'a>(&'a self, repository: &'a RepositoryName, reference: &'a Reference) -> Reply<'a, SourceManifest>;

    /// The referrers of `subject` that neither a tag nor [`Source::manifests`] reaches. `None` without an API for them.
    fn referrers<'a>(&'a self, _repository: &'a RepositoryName, _subject: &'a Digest) -> Reply<'a, Referrers> {
        Box::pin(async { Ok(None) })
    }

    /// `Missing` unless the blob belongs to this repository.
    fn blob_size<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest) -> Reply<'a, u64>;

    /// The bytes from `offset` on. `Missing` unless the blob belongs to this repository.
    fn blob<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest, offset: u64) -> Reply<'a, BlobStream>;
}
