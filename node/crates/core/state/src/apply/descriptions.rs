//! Stores the descriptions of repositories, and takes them through deletion and restore (format level 14 and later).
//!
//! A live description belongs to an existing repository. A deleted repository's description waits in a row of its own,
//! so a new repository of that name starts without one.

use domain::{Digest, RepositoryName, Revision};

use super::{ApplyContext, ApplyError, check_limit};
use crate::command::{Command, TrashChange};
use crate::outcome::{LimitKind, Refusal};
use crate::rows::Description;
use crate::table::Error;
use crate::table::read::ReadState;
use crate::table::team::{TrashedDescription, description_key, trashed_description_key};
use crate::table::trash::{self, EntryRow, Item};

impl ApplyContext<'_> {
    pub(super) fn set_description(&mut self, repository: &RepositoryName, text: &str) -> Result<(), ApplyError> {
        check_limit(LimitKind::DescriptionBytes, text.len(), Description::BYTES_MAX)?;
        self.state.repository(repository)?.ok_or(Refusal::UnknownRepository)?;
        let row = (!text.is_empty()).then(|| Description {
            text: text.to_owned(),
            at_ms: self.proposal.wall_ms,
            actor: self.proposal.actor.clone(),
        });
        Ok(self.state.set(description_key(repository), row.as_ref())?)
    }

    /// Moves the description of a deleted repository to the trash, if the trash has any of its content.
    pub(super) fn discard_description(&mut self, repository: &RepositoryName, created: Revision) -> Result<(), Error> {
        let description: Option<Description> = self.state.row(&description_key(repository))?;
        self.state.delete(description_key(repository))?;
        if !self.state.contains_key(&trash::usage_key(repository))? {
            return self.forget_description(repository);
        }
        let Some(description) = description else { return Ok(()) };
        let row = TrashedDescription { description, created, deleted: self.index };
        self.state.put(trashed_description_key(repository), &row)
    }

    pub(super) fn forget_description(&mut self, repository: &RepositoryName) -> Result<(), Error> {
        self.state.delete(trashed_description_key(repository))
    }

    /// Restores the description of the repository that a trashed manifest was in. Call this before restoring the
    /// manifest.
    pub(super) fn restore_description(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let trashed: Option<TrashedDescription> = self.state.row(&trashed_description_key(repository))?;
        let Some(TrashedDescription { description, created, deleted }) = trashed else { return Ok(()) };
        let entry: Option<EntryRow> = self.state.row(&Item::manifest(digest).key(repository))?;
        let is_same_repository = entry.is_some_and(|entry| (created..=deleted).contains(&entry.deletion.revision));
        // One old image does not turn a new repository into the old one.
        let is_one_image = matches!(self.proposal.command, Command::Trash(TrashChange::Image { .. }))
            || self.has_image_job(repository)?;
        let joins_other_images =
            is_one_image && self.state.repository(repository)?.is_some_and(|row| row.manifests > 0);
        if !is_same_repository || joins_other_images || self.state.contains_key(&description_key(repository))? {
            return Ok(());
        }
        self.state.put(description_key(repository), &description)?;
        self.forget_description(repository)
    }
}
