//! Reads the images of one backup: tags and manifests from its metadata, and blobs from its destination.
//!
//! The time that the user has asked for is usually later than the backup. The cluster's history of each tag supplies
//! the changes in between.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use backup::{BlobRef, Destination};
use consensus::bootstrap::BackupState;
use domain::calendar::format_utc;
use domain::{ByteRange, Digest, Reference, RepositoryName, Tag};
use futures_util::{StreamExt as _, TryStreamExt as _};
use state::View;
use state::rows::TagMove;
use state::view::Error;

use super::files::{blocking, describe};
use crate::failure::Failure;
use crate::source::{BlobStream, ENTRIES_MAX, Listing, Reply, Source, SourceKind, SourceManifest, one_page};

const READ_TIMEOUT: Duration = Duration::from_mins(5);
/// As many moves as the state keeps of a tag.
const HISTORY_MAX: usize = 1_000;

/// A backup whose metadata is on this node's disk.
pub(super) struct LoadedBackup {
    pub(super) location: String,
    pub(super) taken_ms: u64,
    pub(super) destination: Destination,
    pub(super) state: BackupState,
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

/// The images as they were at `at_ms`.
#[derive(Clone)]
pub struct BackupSource {
    pub(super) loaded: Arc<LoadedBackup>,
    pub(super) at_ms: u64,
    pub(super) reads: consensus::Reads,
}

/// The last move in `window`. `moves` is newest first, but an import gives its moves the times of its source.
fn last_move(moves: Vec<TagMove>, window: &RangeInclusive<u64>) -> Option<TagMove> {
    moves.into_iter().rev().filter(|change| window.contains(&change.at_ms)).max_by_key(|change| change.at_ms)
}

fn missing(what: impl std::fmt::Display) -> Failure {
    Failure::Missing(format!("the backup lacks {what}"))
}

impl BackupSource {
    pub(crate) fn taken_ms(&self) -> u64 {
        self.loaded.taken_ms
    }

    pub(crate) fn describe(&self) -> String {
        format!("the backup of {} UTC", format_utc(self.taken_ms()))
    }

    pub(crate) fn view(&self) -> Result<View, Error> {
        self.loaded.state.view().map_err(|error| Error { detail: error.to_string() })
    }

    /// The image of a tag at `at_ms`, and since when. If a later image than the backup's is gone, that is the backup's.
    fn find_tag(&self, repository: &RepositoryName, tag: &Tag) -> Result<Option<(Digest, u64)>, Error> {
        let moves = self.reads.local_view()?.tag_history(repository, tag, HISTORY_MAX)?;
        let last = last_move(moves, &(self.taken_ms() + 1..=self.at_ms));
        match last.map(|change| (change.digest, change.at_ms)) {
            Some((None, _)) => Ok(None),
            Some((Some(digest), at_ms)) if self.holder(repository, &digest)?.is_some() => Ok(Some((digest, at_ms))),
            _ => Ok(self.view()?.tag(repository, tag)?.map(|row| (row.digest, row.at_ms))),
        }
    }

    /// The backup if it has the manifest, or else the running cluster.
    fn holder(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<View>, Error> {
        for view in [self.view()?, self.reads.local_view()?] {
            if view.manifest(repository, digest)?.is_some() {
                return Ok(Some(view));
            }
        }
        Ok(None)
    }

    /// Blocks.
    pub(crate) fn list_tags(&self, repository: &RepositoryName) -> Result<BTreeMap<Tag, Digest>, Error> {
        let mut tags = BTreeMap::new();
        for view in [self.view()?, self.reads.local_view()?] {
            for (tag, _) in view.tags(repository, None, ENTRIES_MAX + 1)? {
                if !tags.contains_key(&tag) {
                    tags.extend(self.find_tag(repository, &tag)?.map(|(digest, _)| (tag, digest)));
                }
            }
        }
        Ok(tags)
    }

    async fn scan<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Failure> {
        let view = self.view()?;
        let scanned = blocking(READ_TIMEOUT, move || read(&view).map_err(io::Error::other)).await;
        scanned.map_err(|error| describe("the backup", &error))
    }

    fn find_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<BlobRef, Failure> {
        let view = self.view()?;
        let is_linked = view.contains_blob(repository, digest)?;
        let blob = view.blob(digest)?.filter(|_| is_linked).ok_or_else(|| missing(digest))?;
        Ok(BlobRef { digest: *digest, size: blob.size, root: blob.root })
    }
}

impl Source for BackupSource {
    fn kind(&self) -> SourceKind {
        SourceKind::Layout
    }

    fn backup(&self) -> Option<&BackupSource> {
        Some(self)
    }

    fn repositories(&self) -> Listing<'_> {
        one_page(move || {
            Box::pin(self.scan(|view| Ok(stored_repositories(view, "")?.iter().map(ToString::to_string).collect())))
        })
    }

    fn tags<'a>(&'a self, repository: &'a RepositoryName) -> Listing<'a> {
        one_page(move || {
            let name = repository.clone();
            let source = self.clone();
            Box::pin(self.scan(move |_| Ok(source.list_tags(&name)?.keys().map(ToString::to_string).collect())))
        })
    }

    fn manifests<'a>(&'a self, repository: &'a RepositoryName) -> Reply<'a, Vec<Digest>> {
        let name = repository.clone();
        Box::pin(self.scan(move |view| view.manifests(&name, None, ENTRIES_MAX)))
    }

    fn resolve<'a>(&'a self, repository: &'a RepositoryName, tag: &'a Tag) -> Reply<'a, Digest> {
        Box::pin(async move { Ok(self.find_tag(repository, tag)?.ok_or_else(|| missing(tag))?.0) })
    }

    fn manifest<'a>(&'a self, repository: &'a RepositoryName, reference: &'a Reference) -> Reply<'a, SourceManifest> {
        Box::pin(async move {
            let (digest, tagged_ms) = match reference {
                Reference::Digest(digest) => (*digest, None),
                Reference::Tag(tag) => {
                    let (digest, at_ms) = self.find_tag(repository, tag)?.ok_or_else(|| missing(tag))?;
                    (digest, Some(at_ms))
                }
            };
            let view = self.holder(repository, &digest)?.ok_or_else(|| missing(digest))?;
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
            let opened = self.loaded.destination.stream_blob(blob, ByteRange { start: 0, end: 0 }).await;
            opened.map(|_| blob.size).map_err(|error| describe("the blob in the backup", &error))
        })
    }

    fn blob<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest, offset: u64) -> Reply<'a, BlobStream> {
        Box::pin(async move {
            let failed = |error: io::Error| describe("the blob in the backup", &error);
            let blob = self.find_blob(repository, digest)?;
            let range = ByteRange { start: offset.min(blob.size), end: blob.size };
            let opened = self.loaded.destination.stream_blob(blob, range).await.map_err(failed)?;
            Ok(opened.body.map_err(failed).boxed())
        })
    }
}

#[cfg(test)]
mod tests {
    use domain::{RegionId, Revision};

    use super::*;

    #[test]
    fn tag_is_as_its_last_move_between_the_backup_and_the_time_left_it() {
        let change = |(revision, at_ms): (u64, u64)| TagMove {
            revision: Revision(revision),
            digest: None,
            at_ms,
            actor: String::new(),
            region: RegionId(1),
        };
        // Move 6 is an earlier restore, which has the time of move 2.
        let moves = [(6, 20), (5, 50), (4, 30), (3, 30), (2, 20), (1, 10)].map(change);
        let last = |window| last_move(moves.to_vec(), &window).map(|change| change.revision.0);
        assert_eq!([11..=19, 11..=29, 11..=49, 11..=50].map(last), [None, Some(6), Some(4), Some(5)]);
    }
}
