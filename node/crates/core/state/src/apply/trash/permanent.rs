//! Records permanent deletions for one grace period (format level 21 and later).
//!
//! The layers of such a manifest are hidden, but stay stored for running pushes. The record lets a purge delete them
//! early, so that deleting and then purging an image has the same result with and without a trash.

use std::collections::BTreeSet;
use std::ops::Bound;

use domain::{Digest, RepositoryName, Revision, Tag};

use super::jobs::STEP_COST;
use crate::apply::ApplyContext;
use crate::apply::graph::Graph;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::table::cluster::Marker;
use crate::table::content::{BodyRow, TagMoveRow};
use crate::table::read::{Direction, ReadState, decode, parse_key};
use crate::table::trash::{DeletedManifest, Index, deleted_key, deleted_prefix};
use crate::table::{Error, space};

/// The changes of a tag that are searched for its last deletion.
const MOVES_MAX: usize = 64;

/// The oldest records of deletions before a cluster time.
pub(crate) fn deleted_before(
    state: &impl ReadState,
    before_ms: u64,
    limit: usize,
) -> Result<Vec<(RepositoryName, Digest)>, Error> {
    let first = Index::DeletedByTime.key().build();
    let end = Index::DeletedByTime.key().u64(before_ms).build();
    let entries = state.entries(Bound::Included(&first), Bound::Excluded(&end), Direction::Ascending, limit)?;
    entries.iter().map(|(key, _)| parse_key(key, end.len())).collect()
}

impl<S: ReadState> Graph<'_, S> {
    pub(crate) fn deleted_manifest(&self, digest: &Digest) -> Result<Option<DeletedManifest>, Error> {
        self.state.row(&deleted_key(self.repository, digest))
    }

    /// True if a purge may find a permanent deletion at or after `since`.
    pub(super) fn has_deleted_manifests(&self, since: Revision) -> Result<bool, Error> {
        let page = self.state.list::<Digest, DeletedManifest>(&deleted_prefix(self.repository), None, STEP_COST)?;
        Ok(page.len() == STEP_COST || page.iter().any(|(_, row)| row.deleted >= since))
    }

    /// The permanently deleted manifest that last lost this tag by a deletion, unless the trash has a later one.
    pub(super) fn deleted_target(&self, tag: &Tag, since: Revision) -> Result<Option<Digest>, Error> {
        let trashed = self.trashed_target(tag)?;
        let mut is_deleted = false;
        for (key, value) in
            self.state.entries_descending(&space::history_prefix(self.repository, tag), None, MOVES_MAX)?
        {
            let TagMoveRow { digest, .. } = decode(&key, &value)?;
            if let Some(digest) = digest.filter(|_| is_deleted) {
                if trashed == Some(digest) {
                    break;
                }
                if self.deleted_manifest(&digest)?.is_some_and(|row| row.deleted >= since) {
                    return Ok(Some(digest));
                }
            }
            is_deleted = digest.is_none();
        }
        Ok(None)
    }
}

impl ApplyContext<'_> {
    /// `documents` are the blobs of the manifest's scan.
    pub(super) fn record_permanent_deletion(
        &mut self,
        repository: &RepositoryName,
        (digest, body): (&Digest, &BodyRow),
        documents: Vec<Digest>,
    ) -> Result<(), Error> {
        // The next team with this name must learn nothing about the images of a removed namespace.
        if self.meta.format_level < SAFE_DEFAULTS_LEVEL
            || self.is_shrinking_cache(repository)?
            || self.state.namespace_removal(repository.as_str())?.is_some()
        {
            return Ok(());
        }
        let row = DeletedManifest {
            deleted: self.index,
            since_ms: self.now_ms(),
            parts: body.manifests().collect(),
            blobs: body.blobs().chain(documents).collect(),
        };
        self.state.put(row.time_key(repository, digest), &Marker)?;
        self.state.put(deleted_key(repository, digest), &row)
    }

    /// Notes the signatures and other parts that were deleted with an image. Only they know what they belong to.
    pub(super) fn record_deleted_parts(
        &mut self,
        repository: &RepositoryName,
        image: &Digest,
        parts: &BTreeSet<Digest>,
    ) -> Result<(), Error> {
        let Some(row) = self.graph(repository).deleted_manifest(image)? else { return Ok(()) };
        let all = BTreeSet::from_iter(parts.iter().chain(&row.parts).copied().filter(|part| part != image));
        self.state.put(deleted_key(repository, image), &DeletedManifest { parts: Vec::from_iter(all), ..row })
    }

    /// Removes the record, if there is one. Returns the blobs that the manifest referenced.
    pub(in crate::apply) fn forget_permanent_deletion(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Vec<Digest>, Error> {
        let Some(row) = self.graph(repository).deleted_manifest(digest)? else { return Ok(Vec::new()) };
        self.state.delete(row.time_key(repository, digest))?;
        self.state.delete(deleted_key(repository, digest))?;
        Ok(row.blobs)
    }

    /// Removes the records whose grace period has ended, until the command has changed `changes_max` rows.
    pub(in crate::apply) fn prune_permanent_deletions(&mut self, changes_max: u64) -> Result<(), Error> {
        let before_ms = (self.now_ms() + 1).saturating_sub(self.meta.gc_grace_ms);
        for (repository, digest) in deleted_before(self.state, before_ms, STEP_COST)? {
            if self.state.changes() >= changes_max {
                break;
            }
            self.forget_permanent_deletion(&repository, &digest)?;
        }
        Ok(())
    }
}
