//! Saves what other features know about an item when it enters the trash, and puts that back at a restore.

use domain::{Digest, RepositoryName, Revision, Tag};

use crate::apply::ApplyContext;
use crate::apply::retention::is_referenced;
use crate::command::Command;
use crate::level::SAFETY_LEVEL;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::remote::{FlagRow, ReadRemotes as _, Tombstone, imported_key, last_use_key};
use crate::table::retention::RenewalRow;
use crate::table::trash::Item;
use crate::table::undo::{Hold, RestoredRow, UndoRow, fingerprint, last_restore, restored_key, undo_key};
use crate::table::{Error, space};

impl ApplyContext<'_> {
    /// The item must still be live.
    pub(super) fn save_undo(&mut self, repository: &RepositoryName, item: &Item) -> Result<(), Error> {
        if self.meta.format_level < SAFETY_LEVEL {
            return Ok(());
        }
        let digest = &item.digest;
        let mut undo = UndoRow {
            is_automatic: matches!(self.proposal.command, Command::Expire(_) | Command::Remote(_)),
            is_whole: matches!(self.proposal.command, Command::Trash(_)),
            hold: last_restore(self.state, repository, digest)?.hold,
            ..UndoRow::default()
        };
        if let Some(tag) = &item.tag {
            undo.tag = self.state.tag(repository, tag)?;
            undo.renewal = self.state.row(&space::tag_renewal(repository, tag))?;
            // An import would prune the tag again, so it returns as a local tag with the same age.
            if let Some(row) = undo.tag.take_if(|_| self.ingest().is_some()) {
                undo.renewal.get_or_insert(RenewalRow { pushed: row.revision, is_orphaned: false });
            }
        } else if let Some(row) = self.state.manifest(repository, digest)? {
            undo.renewal = self.state.row(&space::manifest_renewal(repository, digest))?;
            undo.pulled = self.state.row(&space::pull(repository, digest))?;
            undo.last_use = self.state.last_use(repository, digest)?;
            // The mark of a referenced manifest is outdated.
            if !is_referenced(self.state, repository, digest, &row)? {
                undo.untagged = self.state.row(&space::untagged(repository, digest))?;
            }
        }
        self.state.put(undo_key(repository, item), &undo)
    }

    /// Returns the rows of an item that is live again to their values before its deletion.
    pub(super) fn undo(&mut self, repository: &RepositoryName, item: &Item, undo: &UndoRow) -> Result<(), Error> {
        let digest = &item.digest;
        if let Some(tag) = &item.tag {
            undo.tag.iter().try_for_each(|row| self.state.put(space::tag(repository, tag), row))?;
            self.state.set(space::tag_renewal(repository, tag), undo.renewal.as_ref())?;
        } else {
            self.state.set(space::manifest_renewal(repository, digest), undo.renewal.as_ref())?;
            self.state.set(space::pull(repository, digest), undo.pulled.as_ref())?;
            self.state.set(space::untagged(repository, digest), undo.untagged.as_ref())?;
            self.state.set(last_use_key(repository, digest), undo.last_use.as_ref())?;
        }
        for (_, job) in self.state.active_imports()? {
            let tombstone = item.tag.as_ref().map_or(Tombstone::Manifest(digest), Tombstone::Tag);
            self.state.delete(tombstone.key(job.created, repository))?;
            let suspended = Tombstone::Imported.key(job.created, repository);
            if let Some(row) = self.state.row::<FlagRow>(&suspended)? {
                self.state.put(imported_key(job.created, repository), &row)?;
                self.state.delete(suspended)?;
            }
        }
        self.mark_restored(repository, digest, undo.hold)
    }

    /// Keeps the rules that deleted an image from deleting its live manifests again immediately. Counting it as a new
    /// push would make them delete other images instead. `period_ms` is `None` unless a rule deleted it.
    pub(super) fn hold_all<'a>(
        &mut self,
        repository: &RepositoryName,
        digests: impl IntoIterator<Item = &'a Digest>,
        period_ms: Option<u64>,
    ) -> Result<(), Error> {
        let Some(period_ms) = period_ms else { return Ok(()) };
        let rules = self.state.deletion_rules(repository.as_str())?;
        let retention = &rules.retention.retention;
        let expiry_ms = rules.expiry.iter().map(|expiry| expiry.rule.age_ms).max();
        let ages = [retention.pushed_ms, retention.pulled_ms, retention.untagged_ms, expiry_ms];
        let hold_ms = ages.into_iter().flatten().fold(period_ms, u64::max);
        // Cluster time lags by up to one tick.
        let until_ms = (self.now_ms() + self.rules.tick_ms_max).saturating_add(hold_ms);
        let rules = fingerprint(&rules);
        for digest in digests {
            if self.graph(repository).is_live(digest)? {
                self.mark_restored(repository, digest, Some(Hold { until_ms, rules }))?;
            }
        }
        Ok(())
    }

    fn mark_restored(&mut self, repository: &RepositoryName, digest: &Digest, hold: Option<Hold>) -> Result<(), Error> {
        let current = last_restore(self.state, repository, digest)?.hold;
        let hold = hold.or(current);
        self.state.put(restored_key(repository, digest), &RestoredRow { revision: self.index, hold })
    }

    /// Returns `None` unless the tag can be restored exactly.
    pub(in crate::apply) fn trash_period_of_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<Option<u64>, Error> {
        let graph = self.graph(repository);
        let Some(digest) = graph.trashed_target(tag)?.filter(|_| self.meta.format_level >= SAFETY_LEVEL) else {
            return Ok(None);
        };
        Ok(graph.entry(&Item::tag(&digest, tag))?.map(|entry| entry.deletion.period_ms))
    }

    /// Releases a deleted repository from an import, until its content is restored.
    pub(in crate::apply) fn suspend_import_record(
        &mut self,
        job: Revision,
        repository: &RepositoryName,
    ) -> Result<(), Error> {
        let key = imported_key(job, repository);
        if let Some(row) = self.state.row::<FlagRow>(&key)?.filter(|_| self.meta.format_level >= SAFETY_LEVEL) {
            self.state.put(Tombstone::Imported.key(job, repository), &row)?;
        }
        self.state.delete(key)
    }
}
