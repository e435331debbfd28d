//! Adds blobs to repositories, and maintains the reference counts of their entries.

use domain::event::Kind;
use domain::injected::{Bug, is_active};
use domain::{Digest, RepositoryName};

use super::{ApplyContext, ApplyResult, require};
use crate::command::Command;
use crate::level::{NAMESPACES_LEVEL, OWNERSHIP_LEVEL, SAFE_DEFAULTS_LEVEL};
use crate::outcome::{Outcome, Refusal};
use crate::rows::{BlobEntry, EventData, Repository};
use crate::table::cluster::Marker;
use crate::table::content::BodyRow;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::team::{TeamTrash, TrashCounters};
use crate::table::trash::{self, CountRow};
use crate::table::{Error, space};

impl ApplyContext<'_> {
    /// Returns the repository row. For a new repository, returns an empty row and emits the creation event.
    fn repository_or_new(&mut self, name: &RepositoryName) -> Result<Repository, Error> {
        Ok(self.state.repository(name)?.unwrap_or_else(|| {
            self.events
                .push(EventData { repository: Some(name.clone()), ..EventData::for_name(Kind::RepositoryCreated, "") });
            Repository { created: self.index, manifests: 0, tags: 0, blob_entries: 0 }
        }))
    }

    pub(super) fn change_repository(
        &mut self,
        name: &RepositoryName,
        change: impl FnOnce(&mut Repository),
    ) -> Result<(), Error> {
        let before = self.repository_or_new(name)?;
        let mut row = before.clone();
        change(&mut row);
        self.state.put(space::repository(name), &row)?;
        let quota_count = |row| u64::from(self.has_extended_quotas() && !super::quota::is_empty(row));
        let (was_counted, is_counted) = (quota_count(&before), quota_count(&row));
        if (row.manifests, row.tags, is_counted) == (before.manifests, before.tags, was_counted) {
            return Ok(());
        }
        self.update_usage(name, None, |used| {
            used.manifests = (used.manifests + row.manifests).saturating_sub(before.manifests);
            used.tags = (used.tags + row.tags).saturating_sub(before.tags);
            used.repositories = (used.repositories + is_counted).saturating_sub(was_counted);
        })
    }

    /// Removes a deleted repository from the catalog, unless something was pushed during its deletion.
    pub(super) fn remove_repository_if_empty(&mut self, name: &RepositoryName) -> Result<(), Error> {
        if let Some(row) = self.state.repository(name)?.filter(super::quota::is_empty) {
            self.state.delete(space::repository(name))?;
            self.discard_description(name, row.created)?;
            self.events
                .push(EventData { repository: Some(name.clone()), ..EventData::for_name(Kind::RepositoryDeleted, "") });
        }
        Ok(())
    }

    /// All entry rows are written here, to keep the idle entry index and the repository and blob counters consistent.
    pub(super) fn write_blob_entry(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        before: Option<&BlobEntry>,
        after: Option<&BlobEntry>,
    ) -> Result<(), Error> {
        let since = |entry: Option<&BlobEntry>| entry.and_then(|entry| entry.unreferenced_since_ms);
        if since(before) != since(after) {
            if let Some(since_ms) = since(before) {
                self.state.delete(space::idle_blob_entry(since_ms, repository, digest))?;
            }
            if let Some(since_ms) = since(after) {
                self.state.put(space::idle_blob_entry(since_ms, repository, digest), &Marker)?;
            }
        }
        match (before, after) {
            (None, Some(_)) => self.change_repository(repository, |row| row.blob_entries += 1)?,
            (Some(_), None) => self.change_repository(repository, |row| row.blob_entries -= 1)?,
            (None, None) | (Some(_), Some(_)) => {}
        }
        let present = |entry: Option<&BlobEntry>| entry.is_some_and(|entry| entry.present);
        if present(before) != present(after) {
            let size = self.count_blob_entry(repository, digest, present(after))?;
            for counters in TrashCounters::ALL {
                if self.state.contains_key(&counters.blobs.key(repository, digest))? {
                    self.count_bytes(counters.bytes, repository, size, !present(after))?;
                }
            }
            self.update_usage(repository, Some(digest), |used| {
                used.bytes = if present(after) { used.bytes + size } else { used.bytes.saturating_sub(size) };
            })?;
        }
        let is_hidden = after.is_some_and(BlobEntry::is_hidden);
        if before.is_some_and(BlobEntry::is_hidden) != is_hidden {
            self.count_hidden_entry(repository, digest, is_hidden)?;
        }
        self.state.set(space::blob_entry(repository, digest), after)
    }

    fn count_hidden_entry(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        is_added: bool,
    ) -> Result<(), Error> {
        let key = TeamTrash::HiddenBlobEntries.key(repository, digest);
        let size = match self.state.row::<CountRow>(&key)? {
            Some(CountRow(size)) => size,
            None => self.state.blob(digest)?.map_or(0, |blob| blob.size),
        };
        self.state.set(key, is_added.then_some(&CountRow(size)))?;
        if self.meta.format_level >= OWNERSHIP_LEVEL {
            let key = TeamTrash::HiddenIn.blob_key(digest).repository(repository).build();
            self.state.set(key, is_added.then_some(&Marker))?;
        }
        self.count_bytes(TeamTrash::HiddenBytes, repository, size, is_added)
    }

    /// Updates a blob's references and placement for an added or removed entry of any kind. Returns the blob's size.
    pub(super) fn count_blob_entry(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        is_added: bool,
    ) -> Result<u64, Error> {
        let Some(old) = self.state.blob(digest)? else { return Ok(0) };
        let mut blob = old.clone();
        blob.references = if is_added { old.references + 1 } else { old.references - 1 };
        blob.unreferenced_since_ms = (blob.references == 0).then_some(self.now_ms());
        self.write_blob(digest, Some(&old), Some(&blob))?;
        self.update_blob_placement(repository, digest, &old, &blob)?;
        if old.references == 0 {
            self.rewind_decommission(digest)?;
            self.clear_blob_owner(digest, blob.size)?;
        } else if blob.references == 0 {
            self.set_blob_owner(digest, blob.size, repository)?;
        }
        Ok(old.size)
    }

    /// Adds an existing blob to the repository, or restarts the grace period of its entry.
    pub(super) fn add_blob_entry(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let before = self.state.blob_entry(repository, digest)?;
        let references = before.as_ref().map_or(0, |entry| entry.references);
        let unreferenced_since_ms = (references == 0).then_some(self.now_ms());
        let after = BlobEntry { present: true, references, unreferenced_since_ms };
        self.protect_upload(repository)?;
        self.write_blob_entry(repository, digest, before.as_ref(), Some(&after))?;
        if before.is_some_and(|entry| !entry.present && !entry.is_hidden()) {
            self.scan_completed_images(repository, digest)
        } else {
            Ok(())
        }
    }

    /// Counts a new reference from a manifest in the repository.
    pub(super) fn add_reference(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let before = self.state.blob_entry(repository, digest)?;
        let (present, references) = before.as_ref().map_or((false, 0), |entry| (entry.present, entry.references));
        let after = BlobEntry { present, references: references + 1, unreferenced_since_ms: None };
        self.write_blob_entry(repository, digest, before.as_ref(), Some(&after))
    }

    /// Removes a reference from a manifest in the repository.
    pub(super) fn remove_reference(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let Some(before) = self.state.blob_entry(repository, digest)? else { return Ok(()) };
        let references = before.references.saturating_sub(1);
        let unreferenced_since_ms = (references == 0).then_some(self.now_ms());
        let after = BlobEntry { present: before.present, references, unreferenced_since_ms };
        // A placeholder entry for a sparse manifest is deleted with its last reference.
        let should_keep = references > 0 || before.present;
        self.write_blob_entry(repository, digest, Some(&before), should_keep.then_some(&after))
    }

    /// True for the eviction or purge of a cache, which deletes the layers together with their manifest.
    pub(super) fn is_shrinking_cache(&self, repository: &RepositoryName) -> Result<bool, Error> {
        Ok(matches!(self.proposal.command, Command::Remote(_)) && self.state.is_cached(repository.as_str())?)
    }

    fn should_hide_entries(&self, repository: &RepositoryName) -> Result<bool, Error> {
        if self.meta.format_level >= SAFE_DEFAULTS_LEVEL {
            return Ok(!self.is_shrinking_cache(repository)?);
        }
        Ok(self.meta.format_level >= NAMESPACES_LEVEL
            && self.state.quotas_of(repository)?.iter().any(|(_, quota)| quota.allowed.bytes.is_some())
            && self.state.active_cache_of(repository.as_str())?.is_none())
    }

    /// Takes a permanently deleted manifest's blobs from clients and quotas. See [`BlobEntry::is_hidden`].
    pub(super) fn hide_idle_entries(&mut self, repository: &RepositoryName, deleted: &BodyRow) -> Result<(), Error> {
        if !self.should_hide_entries(repository)? {
            return Ok(());
        }
        for (blob, _) in deleted.children.iter().filter(|(_, kind)| kind.blob) {
            if let Some(entry) = self.state.blob_entry(repository, blob)?.filter(|entry| entry.references == 0) {
                self.write_blob_entry(repository, blob, Some(&entry), Some(&BlobEntry { present: false, ..entry }))?;
            }
        }
        Ok(())
    }

    pub(super) fn mount_blob(
        &mut self,
        from: Option<&RepositoryName>,
        to: &RepositoryName,
        digest: &Digest,
    ) -> ApplyResult {
        let unknown = || Refusal::UnknownDigests { digests: vec![*digest] };
        if let Some(from) = from
            && !self.state.blob_entry(from, digest)?.is_some_and(|entry| entry.present)
        {
            return Err(unknown().into());
        }
        // Treat a blob without replicas as unknown, so that the client uploads it again.
        let Some(blob) = self.state.blob(digest)? else { return Err(unknown().into()) };
        let is_only_in_trash = self.state.row(&trash::blob_key(digest))? == Some(CountRow(blob.references));
        if is_only_in_trash || self.state.holders(digest)?.is_empty() {
            return Err(unknown().into());
        }
        self.check_blob_quota(to, digest, blob.size)?;
        if !(is_active(Bug::ForgetMount) && self.state.blob_entry(to, digest)?.is_some()) {
            self.add_blob_entry(to, digest)?;
        }
        let name = from.map(ToString::to_string).unwrap_or_default();
        let event = EventData::for_content(Kind::BlobMounted, to, digest);
        self.events.push(EventData { size: Some(blob.size), name, ..event });
        Ok(Outcome::Done)
    }

    pub(super) fn delete_blob_entry(&mut self, repository: &RepositoryName, digest: &Digest) -> ApplyResult {
        self.state.repository(repository)?.ok_or(Refusal::UnknownRepository)?;
        let Some(before) =
            self.state.blob_entry(repository, digest)?.filter(|entry| entry.present || entry.is_hidden())
        else {
            // Clients delete an image's blobs after its manifest, which has already moved them to the trash.
            if trash::links_blob(self.state, repository, digest)? {
                self.unlink_trashed_blob(repository, digest)?;
                return Ok(Outcome::Done);
            }
            return Err(Refusal::UnknownDigests { digests: vec![*digest] }.into());
        };
        require(before.references == 0, Refusal::Referenced)?;
        // Security control: deleted-blob-unlinked
        self.write_blob_entry(repository, digest, Some(&before), None)?;
        self.unlink_trashed_blob(repository, digest)?;
        self.events.push(EventData::for_content(Kind::BlobDeleted, repository, digest));
        Ok(Outcome::Done)
    }
}
