//! Adds and removes trash entries. All trash rows are written here, to keep indexes and counters consistent.

use domain::{Digest, RepositoryName, Tag};

use crate::apply::ApplyContext;
use crate::apply::graph::{Graph, RELATED_MAX};
use crate::apply::tag_rank::last_push;
use crate::apply::team_trash::counters_for;
use crate::command::{Command, Ingest};
use crate::level::{DEFAULT_TRASH_MS, MANAGEMENT_LEVEL, SAFE_DEFAULTS_LEVEL, SAFETY_LEVEL};
use crate::rows::{Deletion, Manifest, TagRow, TrashUsage};
use crate::table::cluster::Marker;
use crate::table::content::ReferrerRow;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::team::TrashCounters;
use crate::table::trash::{self, CountRow, EntryRow, Index, Item, TrashedManifest};
use crate::table::undo::undo_key;
use crate::table::{Batch, Error, pulls, space};

/// The most time by which one step extends the period of an item that must stay.
const POSTPONEMENT_MS_MAX: u64 = 86_400_000;

impl ApplyContext<'_> {
    pub(in crate::apply) fn graph<'a>(&'a self, repository: &'a RepositoryName) -> Graph<'a, Batch> {
        Graph { state: self.state, repository }
    }

    pub(in crate::apply) fn is_in_trash(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        self.graph(repository).is_trashed(digest)
    }

    /// Describes a deletion by the current command under the repository's policy.
    pub(in crate::apply) fn deletion(&self, repository: &RepositoryName) -> Result<Deletion, Error> {
        let (at_ms, actor) = (self.proposal.wall_ms, self.stored_actor()?);
        let period_ms = if self.skips_default_trash(repository)? { 0 } else { self.graph(repository).period_ms()? };
        Ok(Deletion { revision: self.index, at_ms, actor, period_ms })
    }

    /// True if no policy sets a period, and the command exists to free space: eviction, or an edge site's pruning.
    fn skips_default_trash(&self, repository: &RepositoryName) -> Result<bool, Error> {
        let frees_space = matches!(self.proposal.command, Command::Remote(_))
            || matches!(self.ingest(), Some(Ingest::Import { is_edge_site: true, .. }));
        Ok(frees_space && self.state.has_default_trash(repository.as_str())?)
    }

    /// Describes the deletion of a manifest by retention or eviction. It stays restorable for as long as a trashed tag,
    /// index or subject needs it, even if the trash period has been shortened since.
    pub(in crate::apply) fn automatic_deletion(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Deletion, Error> {
        let mut deletion = self.deletion(repository)?;
        if self.meta.format_level < SAFETY_LEVEL {
            return Ok(deletion);
        }
        let graph = self.graph(repository);
        let mut owners = graph.trashed_relatives(Index::Parents, digest, RELATED_MAX)?;
        owners.extend(self.state.manifest(repository, digest)?.and_then(|row| row.subject));
        let tags = graph.trashed_tags(digest)?;
        let skips_default = self.skips_default_trash(repository)?;
        for item in tags.iter().map(|tag| Item::tag(digest, tag)).chain(owners.iter().map(Item::manifest)) {
            let period_ms = graph.entry(&item)?.map_or(0, |entry| entry.deletion.period_ms);
            // Retention usually deletes the tags first, so their trash would keep a size limit from freeing anything.
            if !(skips_default && period_ms == DEFAULT_TRASH_MS) {
                deletion.period_ms = deletion.period_ms.max(period_ms);
            }
        }
        Ok(deletion)
    }

    /// Deletes a tag, and keeps it in the trash unless the deletion is permanent.
    pub(in crate::apply) fn discard_tag(
        &mut self,
        repository: &RepositoryName,
        tag: &Tag,
        row: &TagRow,
        deletion: &Deletion,
    ) -> Result<(), Error> {
        if deletion.period_ms > 0 {
            let entry = EntryRow { deletion: deletion.clone(), pushed: last_push(self.state, repository, tag, row)? };
            self.insert_entry(repository, &Item::tag(&row.digest, tag), &entry)?;
            self.change_trash_usage(repository, |usage| usage.tags += 1)?;
        }
        self.move_tag(repository, tag, Some(row), None)
    }

    /// Deletes an untagged manifest, and keeps it in the trash unless the deletion is permanent.
    pub(in crate::apply) fn discard_manifest(
        &mut self,
        repository: &RepositoryName,
        (digest, row): (&Digest, &Manifest),
        untagged_since_ms: Option<u64>,
        deletion: &Deletion,
    ) -> Result<(), Error> {
        if deletion.period_ms == 0 {
            return self.delete_permanently(repository, (digest, row), untagged_since_ms);
        }
        let Some(body) = self.state.body(repository, digest)? else { return Ok(()) };
        let (mut blobs, mut bytes) = (Vec::new(), row.size);
        for (child, _) in body.children.iter().filter(|(_, kind)| kind.blob) {
            if self.state.blob_entry(repository, child)?.is_some_and(|entry| entry.present) {
                bytes += self.count_trash_reference(repository, child, true)?;
                blobs.push(*child);
            }
        }
        blobs.sort();
        let referrer = row.subject.map(|subject| self.state.row(&space::referrer(repository, &subject, digest)));
        let annotations = referrer.transpose()?.flatten().and_then(|referrer: ReferrerRow| referrer.annotations);
        let trashed = TrashedManifest { row: row.clone(), body, annotations, blobs };
        trashed.index_keys(repository, digest).into_iter().try_for_each(|key| self.state.put(key, &Marker))?;
        self.state.put(trash::manifest_key(repository, digest), &trashed)?;
        let entry = EntryRow { deletion: deletion.clone(), pushed: self.graph(repository).last_push(digest, row)? };
        self.insert_entry(repository, &Item::manifest(digest), &entry)?;
        self.change_trash_usage(repository, |usage| {
            usage.manifests += 1;
            usage.bytes += bytes;
        })?;
        self.remove_manifest(repository, digest, row, untagged_since_ms)?;
        // Hide the layers immediately. A push that has already seen them adds them again with its manifest.
        for blob in &trashed.blobs {
            if let Some(entry) = self.state.blob_entry(repository, blob)?.filter(|entry| entry.references == 0) {
                self.write_blob_entry(repository, blob, Some(&entry), None)?;
            }
        }
        self.add_layer_tombstones(repository, &trashed.body)?;
        if let Some(counters) = counters_for(self.state, repository.as_str(), deletion.period_ms)? {
            self.count_trash(counters, repository, (digest, &trashed), true)?;
        }
        Ok(())
    }

    fn delete_permanently(
        &mut self,
        repository: &RepositoryName,
        (digest, row): (&Digest, &Manifest),
        untagged_since_ms: Option<u64>,
    ) -> Result<(), Error> {
        let body = self.state.body(repository, digest)?;
        self.remove_manifest(repository, digest, row, untagged_since_ms)?;
        let Some(body) = body else { return self.forget_manifest(repository, digest).map(drop) };
        self.hide_idle_entries(repository, &body)?;
        self.add_layer_tombstones(repository, &body)?;
        let documents = self.forget_manifest(repository, digest)?;
        self.record_permanent_deletion(repository, (digest, &body), documents)
    }

    fn insert_entry(&mut self, repository: &RepositoryName, item: &Item, entry: &EntryRow) -> Result<(), Error> {
        item.index_keys(repository, &entry.deletion).into_iter().try_for_each(|key| self.state.put(key, &Marker))?;
        self.save_undo(repository, item)?;
        self.state.put(item.key(repository), entry)
    }

    /// Extends the period of an expired item, so that it leaves the front of the queue and is examined again later.
    pub(super) fn postpone_expiry(&mut self, repository: &RepositoryName, item: &Item) -> Result<(), Error> {
        let Some(mut entry) = self.graph(repository).entry(item)? else { return Ok(()) };
        item.index_keys(repository, &entry.deletion).into_iter().try_for_each(|key| self.state.delete(key))?;
        entry.deletion.period_ms += entry.deletion.period_ms.clamp(1, POSTPONEMENT_MS_MAX);
        item.index_keys(repository, &entry.deletion).into_iter().try_for_each(|key| self.state.put(key, &Marker))?;
        self.state.put(item.key(repository), &entry)
    }

    /// Removes an item from the trash, if it is there. Returns the blobs that it referenced.
    pub(in crate::apply) fn remove_entry(
        &mut self,
        repository: &RepositoryName,
        item: &Item,
    ) -> Result<Vec<Digest>, Error> {
        let Some(entry) = self.graph(repository).entry(item)? else { return Ok(Vec::new()) };
        item.index_keys(repository, &entry.deletion).into_iter().try_for_each(|key| self.state.delete(key))?;
        self.state.delete(item.key(repository))?;
        self.state.delete(undo_key(repository, item))?;
        if item.tag.is_some() {
            self.change_trash_usage(repository, |usage| usage.tags -= 1)?;
            return Ok(Vec::new());
        }
        let key = trash::manifest_key(repository, &item.digest);
        let Some(trashed) = self.state.row::<TrashedManifest>(&key)? else { return Ok(Vec::new()) };
        self.state.delete(key)?;
        trashed.index_keys(repository, &item.digest).into_iter().try_for_each(|key| self.state.delete(key))?;
        for counters in TrashCounters::ALL {
            self.count_trash(counters, repository, (&item.digest, &trashed), false)?;
        }
        let mut bytes = trashed.row.size;
        for blob in &trashed.blobs {
            bytes += self.count_trash_reference(repository, blob, false)?;
        }
        self.change_trash_usage(repository, |usage| {
            usage.manifests -= 1;
            usage.bytes -= bytes;
        })?;
        Ok(trashed.blobs)
    }

    /// Permanently removes what is left of a manifest that is no longer live. Returns the blobs that it referenced.
    pub(in crate::apply) fn forget_manifest(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Vec<Digest>, Error> {
        if self.meta.format_level < MANAGEMENT_LEVEL {
            return Ok(Vec::new());
        }
        for tag in self.graph(repository).trashed_tags(digest)? {
            self.remove_entry(repository, &Item::tag(digest, &tag))?;
        }
        self.state.delete(pulls::image_key(repository, digest))?;
        self.forget_gate_facts(repository, digest)?;
        let documents = self.forget_scan(repository, digest)?;
        Ok([self.remove_entry(repository, &Item::manifest(digest))?, documents].concat())
    }

    /// Adds or removes a trashed manifest's reference to a blob. Returns the blob's size if that created or deleted the
    /// trash blob entry, and otherwise 0.
    fn count_trash_reference(
        &mut self,
        repository: &RepositoryName,
        blob: &Digest,
        is_added: bool,
    ) -> Result<u64, Error> {
        let count = self.change_count(trash::entry_key(repository, blob), 1, is_added)?;
        if (is_added || count == 0) && self.state.contains_key(&trash::unlinked_key(repository, blob))? {
            self.state.delete(trash::unlinked_key(repository, blob))?;
        }
        if count != u64::from(is_added) {
            return Ok(0);
        }
        self.change_count(trash::blob_key(blob), 1, is_added)?;
        self.count_blob_entry(repository, blob, is_added)
    }

    /// Makes a blob unknown to clients, as its deletion must. The trash keeps it for a restore.
    pub(in crate::apply) fn unlink_trashed_blob(
        &mut self,
        repository: &RepositoryName,
        blob: &Digest,
    ) -> Result<(), Error> {
        if self.meta.format_level < SAFE_DEFAULTS_LEVEL || !trash::links_blob(self.state, repository, blob)? {
            return Ok(());
        }
        self.state.put(trash::unlinked_key(repository, blob), &Marker)
    }

    pub(in crate::apply) fn change_count(&mut self, key: Vec<u8>, by: u64, is_added: bool) -> Result<u64, Error> {
        let CountRow(before) = self.state.row(&key)?.unwrap_or_default();
        let count = if is_added { before + by } else { before.saturating_sub(by) };
        self.state.set(key, (count > 0).then_some(&CountRow(count)))?;
        Ok(count)
    }

    /// The usage row exists only while the repository has trash.
    pub(in crate::apply) fn change_trash_usage(
        &mut self,
        repository: &RepositoryName,
        change: impl FnOnce(&mut TrashUsage),
    ) -> Result<(), Error> {
        let mut usage = self.graph(repository).usage()?;
        change(&mut usage);
        let is_empty = usage.manifests + usage.tags == 0;
        if is_empty && self.state.repository(repository)?.is_none() {
            self.state.delete(pulls::repository_key(repository))?;
            self.forget_description(repository)?;
        }
        self.state.set(trash::usage_key(repository), (!is_empty).then_some(&usage))
    }
}
