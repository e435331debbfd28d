//! Lets an import complete a restore, by replaying what happened between the backup and a later export.
//!
//! The cluster has accepted those changes before, so immutability, quotas and durability do not refuse them. What
//! clients wrote after the restore takes precedence.

use domain::{Digest, Reference, RepositoryName, Revision, Tag};

use super::imports::unfinished_job;
use super::ingest::importer;
use super::{check_fence, require};
use crate::apply::tag_rank::last_push;
use crate::apply::{ApplyContext, ApplyError};
use crate::command::{Command, Ingest, PutManifest, ReplicaRef, TrashChange};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::outcome::{Outcome, Refusal, RemoteRefusal};
use crate::rows::{TagOrder, TagRow, TrashAction};
use crate::table::content::TagMoveRow;
use crate::table::read::{ReadState, decode};
use crate::table::remote::{ReadRemotes as _, restore_point};
use crate::table::{Error, space, trash};

/// True if a tag or manifest is as the backup or a restoring import left it.
pub(crate) fn is_restored(
    state: &impl ReadState,
    actor: &str,
    written: Revision,
    pushed: Revision,
) -> Result<bool, Error> {
    let is_replayed = Ingest::job_of(actor).map_or(Ok(false), |name| state.is_restoring_import(name))?;
    Ok(is_replayed && pushed == written
        || restore_point(state)?.is_some_and(|point| written.max(pushed) <= point.revision))
}

impl ApplyContext<'_> {
    /// Returns `None` for a command that follows the rules of every import.
    pub(super) fn dispatch_replay(&mut self, command: &Command) -> Result<Option<Outcome>, ApplyError> {
        let Some(Ingest::Import { job, claim, .. }) = self.ingest() else { return Ok(None) };
        check_fence(unfinished_job(self.state, job)?.claim, *claim)?;
        match command {
            // Only the bytes were lost. This changes no entry, so it also suits caches and the trash.
            Command::RecordBlob { repository, digest, claim, replica, .. } if self.is_in_use(repository, digest)? => {
                self.record_stored_replicas(*claim, &[ReplicaRef { digest: *digest, replica: *replica }])?;
            }
            Command::PutManifest(put) if self.is_repeated_tag(put)? => {
                put.tags.iter().try_for_each(|tag| self.rank_as_newest(&put.repository, tag))?;
            }
            Command::DeleteBlobEntry { repository, digest } => {
                require(self.state.holders(digest)?.is_empty(), RemoteRefusal::OutOfScope)?;
                self.delete_blob_entry(repository, digest)?;
            }
            Command::DeleteTag { repository, tag, .. } => self.replay_tag_deletion(repository, tag)?,
            Command::DeleteManifest { repository, digest } => self.replay_manifest_deletion(repository, digest)?,
            // An operator's purge would also take live signatures and children along.
            Command::Trash(TrashChange::Image {
                action: TrashAction::Purge,
                repository,
                reference: Reference::Digest(digest),
                ..
            }) => {
                if self.is_in_trash(repository, digest)? {
                    self.forget_manifest(repository, digest)?;
                }
            }
            Command::Trash(TrashChange::Repository { action: TrashAction::Delete, repository, .. }) => {
                self.remove_repository_if_empty(repository)?;
            }
            _ => return Ok(None),
        }
        // Webhooks received these events before the loss.
        self.events.clear();
        Ok(Some(Outcome::Done))
    }

    fn is_in_use(&self, repository: &RepositoryName, blob: &Digest) -> Result<bool, Error> {
        match self.state.blob_entry(repository, blob)?.filter(|entry| entry.present) {
            Some(entry) => Ok(entry.references > 0),
            None => self.state.contains_key(&trash::entry_key(repository, blob)),
        }
    }

    fn is_repeated_tag(&self, put: &PutManifest) -> Result<bool, Error> {
        let [tag] = &put.tags[..] else { return Ok(false) };
        Ok(self.state.tag(&put.repository, tag)?.is_some_and(|row| row.digest == put.digest))
    }

    /// Makes a tag the newest for retention, and keeps who may move it.
    fn rank_as_newest(&mut self, repository: &RepositoryName, tag: &Tag) -> Result<(), Error> {
        let Some(mut row) = self.state.tag(repository, tag)? else { return Ok(()) };
        if is_restored(self.state, &row.actor, row.revision, last_push(self.state, repository, tag, &row)?)? {
            row.actor = self.authorship()?.1;
            if self.meta.format_level >= SAFE_DEFAULTS_LEVEL {
                row.order = TagOrder::Replayed;
            }
        } else if importer(self.state, repository, (tag, &row))?.is_none() {
            return self.renew(space::tag_renewal(repository, tag));
        }
        // A renewal would mark the tag as a client's, so its last move gets this revision instead.
        if let Some((key, value)) = self.last_with_prefix(&space::history_prefix(repository, tag))? {
            let last_move: TagMoveRow = decode(&key, &value)?;
            self.state.delete(key)?;
            self.state.put(space::history(repository, tag, self.index.0), &last_move)?;
        }
        self.forget_renewal(space::tag_renewal(repository, tag))?;
        self.state.put(space::tag(repository, tag), &TagRow { revision: self.index, ..row })
    }

    fn replay_tag_deletion(&mut self, repository: &RepositoryName, tag: &Tag) -> Result<(), ApplyError> {
        let row = self.state.tag(repository, tag)?.ok_or(Refusal::UnknownManifest)?;
        let pushed = last_push(self.state, repository, tag, &row)?;
        let conflict = RemoteRefusal::TagConflict { tag: tag.to_string() };
        require(is_restored(self.state, &row.actor, row.revision, pushed)?, conflict)?;
        self.deployments(repository)?.check_all([tag], [])?;
        Ok(self.discard_tag(repository, tag, &row, &self.deletion(repository)?)?)
    }

    fn replay_manifest_deletion(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<(), ApplyError> {
        let row = self.state.manifest(repository, digest)?.ok_or(Refusal::UnknownManifest)?;
        require(is_restored(self.state, &row.actor, row.revision, row.revision)?, RemoteRefusal::OutOfScope)?;
        if !self.state.tags_of(repository, digest)?.is_empty()
            || !self.graph(repository).live_parents(digest, 1)?.is_empty()
        {
            return Err(Refusal::Referenced.into());
        }
        self.deployments(repository)?.check_all([], [digest])?;
        Ok(self.discard_manifest(repository, (digest, &row), None, &self.deletion(repository)?)?)
    }
}
