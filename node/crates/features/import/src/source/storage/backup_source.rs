//! Reads the images of one backup: tags and manifests from its metadata, and blobs from its destination.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use backup::{BlobRef, Destination};
use consensus::bootstrap::BackupState;
use domain::calendar::format_utc;
use domain::{ByteRange, Digest, Reference, RepositoryName, Tag};
use futures_util::{StreamExt as _, TryStreamExt as _};
use state::View;
use state::view::Error;

use super::files::{blocking, describe};
use crate::failure::Failure;
use crate::source::{BlobStream, ENTRIES_MAX, Listing, Reply, Source, SourceKind, SourceManifest, one_page};

const READ_TIMEOUT: Duration = Duration::from_mins(5);

/// A backup whose metadata is on this node's disk.
pub struct LoadedBackup {
    /// What a job stores as its source.
    pub(crate) location: String,
    pub(crate) taken_ms: u64,
    pub(super) destination: Destination,
    pub(super) state: BackupState,
}

impl LoadedBackup {
    pub(crate) fn describe(&self) -> String {
        format!("the backup of {} UTC", format_utc(self.taken_ms))
    }

    pub(crate) fn view(&self) -> Result<View, Error> {
        self.state.view().map_err(|error| Error { detail: error.to_string() })
    }
}

/// The repositories under a prefix. Caches are left out, because a backup has none of their blobs.
pub(crate) fn stored_repositories(view: &View, prefix: &str) -> Result<Vec<RepositoryName>, Error> {
    let mut names = Vec::new();
    let mut last: Option<RepositoryName> = None;
    while let Some(name) = view.next_repository_under(prefix, last.as_ref().map(RepositoryName::as_str))? {
        if view.upstream_of(&name)?.is_none() && !view.is_purging(name.as_str())? {
            names.push(name.clone());
        }
        last = Some(name);
    }
    Ok(names)
}

pub(super) struct BackupSource(pub(super) Arc<LoadedBackup>);

fn missing(what: impl std::fmt::Display) -> Failure {
    Failure::Missing(format!("the backup lacks {what}"))
}

impl BackupSource {
    async fn scan<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Failure> {
        let view = self.0.view()?;
        let scanned = blocking(READ_TIMEOUT, move || read(&view).map_err(io::Error::other)).await;
        scanned.map_err(|error| describe("the backup", &error))
    }

    fn find_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<BlobRef, Failure> {
        let view = self.0.view()?;
        let is_linked = view.contains_blob(repository, digest)?;
        let blob = view.blob(digest)?.filter(|_| is_linked).ok_or_else(|| missing(digest))?;
        Ok(BlobRef { digest: *digest, size: blob.size, root: blob.root })
    }
}

impl Source for BackupSource {
    fn kind(&self) -> SourceKind {
        SourceKind::Layout
    }

    fn backup(&self) -> Option<&Arc<LoadedBackup>> {
        Some(&self.0)
    }

    fn repositories(&self) -> Listing<'_> {
        one_page(move || {
            Box::pin(self.scan(|view| Ok(stored_repositories(view, "")?.iter().map(ToString::to_string).collect())))
        })
    }

    fn tags<'a>(&'a self, repository: &'a RepositoryName) -> Listing<'a> {
        one_page(move || {
            let name = repository.clone();
            Box::pin(self.scan(move |view| {
                Ok(view.tags(&name, None, ENTRIES_MAX + 1)?.iter().map(|(tag, _)| tag.to_string()).collect())
            }))
        })
    }

    fn manifests<'a>(&'a self, repository: &'a RepositoryName) -> Reply<'a, Vec<Digest>> {
        let name = repository.clone();
        Box::pin(self.scan(move |view| view.manifests(&name, None, ENTRIES_MAX)))
    }

    fn resolve<'a>(&'a self, repository: &'a RepositoryName, tag: &'a Tag) -> Reply<'a, Digest> {
        Box::pin(async move { Ok(self.0.view()?.tag(repository, tag)?.ok_or_else(|| missing(tag))?.digest) })
    }

    fn manifest<'a>(&'a self, repository: &'a RepositoryName, reference: &'a Reference) -> Reply<'a, SourceManifest> {
        Box::pin(async move {
            let view = self.0.view()?;
            let (digest, tagged_ms) = match reference {
                Reference::Digest(digest) => (*digest, None),
                Reference::Tag(tag) => {
                    let row = view.tag(repository, tag)?.ok_or_else(|| missing(tag))?;
                    (row.digest, Some(row.at_ms))
                }
            };
            let stored = view.manifest(repository, &digest)?.zip(view.manifest_body(repository, &digest)?);
            let (row, body) = stored.ok_or_else(|| missing(digest))?;
            let modified_ms = Some(tagged_ms.unwrap_or(row.pushed_at_ms));
            Ok(SourceManifest { digest, body, media_type: Some(row.media_type), modified_ms })
        })
    }

    /// Asks the destination, so that a dry run finds the blobs that an incomplete backup lacks.
    fn blob_size<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest) -> Reply<'a, u64> {
        Box::pin(async move {
            let blob = self.find_blob(repository, digest)?;
            let opened = self.0.destination.stream_blob(blob, ByteRange { start: 0, end: 0 }).await;
            opened.map(|_| blob.size).map_err(|error| describe("the blob in the backup", &error))
        })
    }

    fn blob<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest, offset: u64) -> Reply<'a, BlobStream> {
        Box::pin(async move {
            let failed = |error: io::Error| describe("the blob in the backup", &error);
            let blob = self.find_blob(repository, digest)?;
            let range = ByteRange { start: offset.min(blob.size), end: blob.size };
            let opened = self.0.destination.stream_blob(blob, range).await.map_err(failed)?;
            Ok(opened.body.map_err(failed).boxed())
        })
    }
}
