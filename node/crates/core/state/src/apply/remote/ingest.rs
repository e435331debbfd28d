//! Decides who may write to cached and imported repositories, and records what imports and clients did there.
//!
//! Local writes win. A job owns a tag while the tag's row names the job as its actor and no client has pushed it since.
//! A local deletion leaves a tombstone for each unfinished job that could copy the item again.

use domain::{Digest, RepositoryName, Revision, Tag};

use super::imports::unfinished_job;
use super::{check_fence, require};
use crate::apply::namespace_removal::check_not_removed;
use crate::apply::tag_rank::last_push;
use crate::apply::{ApplyContext, ApplyError, ApplyResult};
use crate::command::{Command, Ingest, PutManifest, TrashChange};
use crate::level::{REMOTE_LEVEL, SAFE_DEFAULTS_LEVEL, SAFETY_LEVEL};
use crate::outcome::{Refusal, RemoteRefusal};
use crate::rows::{ImportJob, ImportPhase, TagOwnership, TagRow, TrashAction};
use crate::table::Error;
use crate::table::cache::CacheRow;
use crate::table::cluster::Marker;
use crate::table::content::BodyRow;
use crate::table::identity::named;
use crate::table::read::ReadState;
use crate::table::remote::{FlagRow, ReadRemotes as _, Section, Tombstone, imported_key, restore_point};
use crate::table::space::{self, KeyBuilder, Space};

/// Manifests, and tags, that are examined when a missing child arrives.
const ANCESTORS_MAX: usize = 32;

#[derive(Clone, Copy)]
enum Write<'a> {
    Add(&'a Digest),
    Restore,
    Delete,
}

fn classify(command: &Command) -> Option<(&RepositoryName, Write<'_>)> {
    Some(match command {
        Command::RecordBlob { repository, digest, .. } | Command::MountBlob { to: repository, digest, .. } => {
            (repository, Write::Add(digest))
        }
        Command::PutManifest(put) => (&put.repository, Write::Add(&put.digest)),
        Command::DeleteBlobEntry { repository, .. }
        | Command::DeleteManifest { repository, .. }
        | Command::DeleteTag { repository, .. }
        | Command::Trash(TrashChange::DeleteTags { repository, .. }) => (repository, Write::Delete),
        Command::Trash(
            TrashChange::Image { action, repository, .. } | TrashChange::Repository { action, repository, .. },
        ) => (repository, if *action == TrashAction::Restore { Write::Restore } else { Write::Delete }),
        _ => return None,
    })
}

/// The job that made the last write to a tag.
pub(crate) fn importer<'a>(
    state: &impl ReadState,
    repository: &RepositoryName,
    (tag, row): (&Tag, &'a TagRow),
) -> Result<Option<&'a str>, Error> {
    let is_pushed_again = last_push(state, repository, tag, row)? != row.revision;
    Ok(Ingest::job_of(&row.actor).filter(|_| !is_pushed_again))
}

pub(crate) fn tag_ownership(
    state: &impl ReadState,
    job: &ImportJob,
    repository: &RepositoryName,
    tag: &Tag,
) -> Result<TagOwnership, Error> {
    let Some(row) = state.tag(repository, tag)? else {
        let is_deleted = state.contains_key(&Tombstone::Tag(tag).key(job.created, repository))?
            || state.contains_key(&Tombstone::Repository.key(job.created, repository))?;
        return Ok(if is_deleted { TagOwnership::Deleted } else { TagOwnership::Absent });
    };
    let written = last_push(state, repository, tag, &row)?.max(row.revision);
    let is_imported = match importer(state, repository, (tag, &row))? {
        Some(name) => name == job.name || job.moves_imported_tags || is_restored_for(state, job, repository, name)?,
        None => false,
    };
    let may_move = is_imported || job.overwrites && written < job.created || is_superseded(state, job, written)?;
    Ok(if may_move { TagOwnership::Job } else { TagOwnership::Local })
}

/// True if the job completes a restore, and the backup holds the write at revision `written`.
fn is_superseded(state: &impl ReadState, job: &ImportJob, written: Revision) -> Result<bool, Error> {
    Ok(state.is_restoring_import(&job.name)? && restore_point(state)?.is_some_and(|point| written <= point.revision))
}

/// True if `importer` has replayed a write that only `job` can have made, because clients cannot push there.
fn is_restored_for(
    state: &impl ReadState,
    job: &ImportJob,
    repository: &RepositoryName,
    importer: &str,
) -> Result<bool, Error> {
    Ok(job.phase == ImportPhase::Copying
        && state.is_restoring_import(importer)?
        && state.row(&imported_key(job.created, repository))? == Some(FlagRow(true)))
}

fn check_not_cached(state: &impl ReadState, repository: &RepositoryName) -> Result<(), ApplyError> {
    match state.cache_of(repository.as_str())? {
        Some((prefix, CacheRow { upstream: Some(upstream), .. })) => {
            Err(RemoteRefusal::CacheReadOnly { upstream, prefix }.into())
        }
        Some((prefix, cache)) => require(!cache.is_purging, RemoteRefusal::Purging { prefix }),
        None => Ok(()),
    }
}

fn check_not_copying(state: &impl ReadState, repository: &RepositoryName) -> Result<(), ApplyError> {
    for (name, job) in state.active_imports()?.into_iter().filter(|(_, job)| job.phase == ImportPhase::Copying) {
        let is_created = state.row(&imported_key(job.created, repository))? == Some(FlagRow(true));
        require(!is_created, RemoteRefusal::ImportReadOnly { job: name })?;
    }
    Ok(())
}

/// Checks that a client, cache or import may add to a repository. Returns the job of an import.
pub(in crate::apply) fn check_writer(
    state: &impl ReadState,
    repository: &RepositoryName,
    ingest: Option<&Ingest>,
) -> Result<Option<ImportJob>, ApplyError> {
    match (check_not_removed(state, repository.as_str()), ingest) {
        (Err(ApplyError::Refused(_)), Some(Ingest::Cache { .. })) => return Err(RemoteRefusal::OutOfScope.into()),
        (Err(ApplyError::Refused(_)), Some(_)) => return Err(RemoteRefusal::Deleted.into()),
        (checked, _) => checked?,
    }
    let (job, claim) = match ingest {
        None => return check_not_cached(state, repository).and(check_not_copying(state, repository)).map(|()| None),
        Some(Ingest::Cache { upstream }) => {
            let owner = state.cache_of(repository.as_str())?.and_then(|(_, cache)| cache.upstream);
            return require(owner.as_ref() == Some(upstream), RemoteRefusal::OutOfScope).map(|()| None);
        }
        Some(Ingest::Import { job, claim, .. }) => (unfinished_job(state, job)?, Some(*claim)),
        Some(Ingest::Fallback { job }) => (unfinished_job(state, job)?, None),
    };
    match claim {
        Some(fence) => check_fence(job.claim, fence)?,
        None => require(job.phase == ImportPhase::Cutover, RemoteRefusal::NotCutOver)?,
    }
    require(job.names.to_source(repository).is_some(), RemoteRefusal::OutOfScope)?;
    check_not_cached(state, repository)?;
    require(!state.contains_key(&Tombstone::Repository.key(job.created, repository))?, RemoteRefusal::Deleted)?;
    Ok(Some(job))
}

pub(in crate::apply) fn check_imported_put(
    state: &impl ReadState,
    job: &ImportJob,
    put: &PutManifest,
) -> Result<(), ApplyError> {
    require(!state.is_manifest_deleted(job.created, &put.repository, &put.digest)?, RemoteRefusal::Deleted)?;
    for tag in &put.tags {
        match tag_ownership(state, job, &put.repository, tag)? {
            TagOwnership::Absent | TagOwnership::Job => {}
            TagOwnership::Deleted => return Err(RemoteRefusal::TagDeleted { tag: tag.to_string() }.into()),
            TagOwnership::Local => {
                let is_unchanged = state.tag(&put.repository, tag)?.is_some_and(|row| row.digest == put.digest);
                require(is_unchanged, RemoteRefusal::TagConflict { tag: tag.to_string() })?;
            }
        }
    }
    Ok(())
}

impl<'a> ApplyContext<'a> {
    pub(in crate::apply) fn ingest(&self) -> Option<&'a Ingest> {
        self.proposal.source.ingest.as_ref()
    }

    /// True for a write by an import's worker, which is summarized instead of causing events.
    pub(in crate::apply) fn is_bulk_import(&self) -> bool {
        matches!(self.ingest(), Some(Ingest::Import { .. }))
    }

    /// False for the tags of a one-time import, which may be millions of old versions.
    pub(in crate::apply) fn should_announce_tags(&self) -> bool {
        match self.ingest() {
            Some(Ingest::Import { is_announced, .. }) => *is_announced && self.meta.format_level >= SAFETY_LEVEL,
            _ => true,
        }
    }

    /// The Unix time and the actor to store in manifest and tag rows.
    pub(in crate::apply) fn authorship(&self) -> Result<(u64, String), Error> {
        let at_ms = match self.ingest() {
            Some(Ingest::Import { source_ms: Some(source_ms), .. }) => self.proposal.wall_ms.min(*source_ms),
            _ => self.proposal.wall_ms,
        };
        Ok((at_ms, self.ingest().map_or_else(|| self.stored_actor(), |ingest| Ok(ingest.actor()))?))
    }

    /// Executes a command, subject to the rules of caches and imports.
    pub(in crate::apply) fn dispatch_checked(&mut self, command: &Command) -> ApplyResult {
        let has_rules = self.meta.format_level >= REMOTE_LEVEL && !self.is_scan_document();
        let Some((repository, write)) = classify(command).filter(|_| has_rules) else {
            require(self.ingest().is_none(), RemoteRefusal::OutOfScope)?;
            return self.dispatch(command);
        };
        if self.state.is_replay(self.ingest())?
            && let Some(outcome) = self.dispatch_replay(command)?
        {
            return Ok(outcome);
        }
        let outcome = match self.ingest() {
            Some(ingest) => self.dispatch_ingest(command, repository, write, ingest)?,
            None => self.dispatch_local(command, repository, write)?,
        };
        if let Write::Add(_) = write
            && let Some((prefix, CacheRow { upstream: None, .. })) = self.state.cache_of(repository.as_str())?
        {
            // The former cache now holds other content.
            self.state.delete(named(Space::Caches, &prefix))?;
        }
        Ok(outcome)
    }

    fn dispatch_local(&mut self, command: &Command, repository: &RepositoryName, write: Write<'_>) -> ApplyResult {
        if !matches!(write, Write::Delete) || self.client().is_some() {
            check_not_removed(self.state, repository.as_str())?;
        }
        if !matches!(write, Write::Delete) {
            check_not_cached(self.state, repository)?;
        }
        // Operators may delete from a scheduled import, and undo that.
        if matches!(write, Write::Add(_)) || self.client().is_some() {
            check_not_copying(self.state, repository)?;
        }
        let outcome = self.dispatch(command)?;
        if let Command::Trash(TrashChange::Repository { action, .. }) = command {
            for job in self.jobs_covering(repository)? {
                match action {
                    TrashAction::Delete => {
                        self.state.put(Tombstone::Repository.key(job, repository), &Marker)?;
                        self.suspend_import_record(job, repository)?;
                    }
                    TrashAction::Restore => self.state.delete(Tombstone::Repository.key(job, repository))?,
                    TrashAction::Purge => {}
                }
            }
        }
        Ok(outcome)
    }

    fn dispatch_ingest(
        &mut self,
        command: &Command,
        repository: &RepositoryName,
        write: Write<'_>,
        ingest: &Ingest,
    ) -> ApplyResult {
        require(!matches!(command, Command::Trash(_) | Command::DeleteBlobEntry { .. }), RemoteRefusal::OutOfScope)?;
        let job = check_writer(self.state, repository, Some(ingest))?;
        job.iter().try_for_each(|job| self.check_ownership(job, command))?;
        let is_created = self.state.repository(repository)?.is_none();
        let missing_child = match write {
            Write::Add(digest) if self.is_missing_child(repository, digest)? => Some(digest),
            _ => None,
        };
        let outcome = self.dispatch(command)?;
        missing_child.map_or(Ok(()), |child| self.recheck_arrival(repository, child))?;
        let Some(job) = job else { return Ok(outcome) };
        if !self.state.contains_key(&imported_key(job.created, repository))? {
            self.state.put(imported_key(job.created, repository), &FlagRow(is_created))?;
        }
        if let Command::RecordBlob { digest, .. } = command {
            self.state.put(Section::Blobs.key(job.created).digest(digest).build(), &Marker)?;
        }
        if self.is_bulk_import() && (!std::mem::take(&mut self.events).is_empty() || missing_child.is_some()) {
            let key = KeyBuilder::new(Space::ImportChanges).repository(repository).raw(job.name.as_bytes());
            self.state.put(key.build(), &Marker)?;
        }
        Ok(outcome)
    }

    /// A job deletes only what it wrote itself. An export may also delete what an earlier import wrote.
    fn check_ownership(&self, job: &ImportJob, command: &Command) -> Result<(), ApplyError> {
        let is_in_series = job.moves_imported_tags && self.meta.format_level >= SAFETY_LEVEL;
        let owns = |importer: Option<&str>| importer.is_some_and(|name| name == job.name || is_in_series);
        let (repository, tags) = match command {
            Command::PutManifest(put) => return check_imported_put(self.state, job, put),
            Command::DeleteTag { repository, tag, .. } => (repository, vec![tag.clone()]),
            Command::DeleteManifest { repository, digest } => {
                let row = self.state.manifest(repository, digest)?.ok_or(Refusal::UnknownManifest)?;
                require(owns(Ingest::job_of(&row.actor)), RemoteRefusal::OutOfScope)?;
                require(self.graph(repository).live_parents(digest, 1)?.is_empty(), Refusal::Referenced)?;
                (repository, self.state.tags_of(repository, digest)?)
            }
            _ => return Ok(()),
        };
        for tag in &tags {
            let Some(row) = self.state.tag(repository, tag)? else { continue };
            let is_own = owns(importer(self.state, repository, (tag, &row))?);
            require(is_own, RemoteRefusal::TagConflict { tag: tag.to_string() })?;
        }
        Ok(())
    }

    fn is_missing_child(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        Ok(self.state.blob_entry(repository, digest)?.is_some_and(|entry| !entry.present && !entry.is_hidden())
            && !self.graph(repository).is_live(digest)?)
    }

    /// Marks the tags above a new child as pending again, because a partial image causes no `region-ready` event.
    fn recheck_arrival(&mut self, repository: &RepositoryName, child: &Digest) -> Result<(), Error> {
        let (mut pending, mut tags) = (vec![*child], Vec::<Tag>::new());
        for _ in 0..ANCESTORS_MAX {
            let Some(digest) = pending.pop() else { break };
            pending.extend(self.graph(repository).live_parents(&digest, ANCESTORS_MAX)?);
            let tagged = space::tagged_prefix(repository, &digest);
            tags.extend(self.state.keys::<Tag>(&tagged, None, ANCESTORS_MAX - tags.len())?);
        }
        for tag in &tags {
            if self.state.tag(repository, tag)?.is_some_and(|row| Ingest::is_actor(&row.actor)) {
                self.update_pending_tag(repository, tag, true)?;
            }
        }
        Ok(())
    }

    /// The unfinished jobs that could write to a repository.
    fn jobs_covering(&self, repository: &RepositoryName) -> Result<Vec<Revision>, Error> {
        let mut jobs = Vec::new();
        for (name, job) in self.state.active_imports()? {
            if self.state.contains_key(&imported_key(job.created, repository))?
                || self.state.import(&name)?.is_some_and(|job| job.names.to_source(repository).is_some())
            {
                jobs.push(job.created);
            }
        }
        Ok(jobs)
    }

    /// Keeps a cutover from fetching the layers of a deleted manifest from its source again.
    pub(in crate::apply) fn add_layer_tombstones(
        &mut self,
        repository: &RepositoryName,
        deleted: &BodyRow,
    ) -> Result<(), Error> {
        if self.meta.format_level < SAFE_DEFAULTS_LEVEL || !self.state.has_rows(Space::ActiveImports)? {
            return Ok(());
        }
        deleted.blobs().try_for_each(|blob| self.add_tombstone(repository, Tombstone::Blob(&blob)))
    }

    pub(in crate::apply) fn remove_layer_tombstones(
        &mut self,
        repository: &RepositoryName,
        restored: &BodyRow,
    ) -> Result<(), Error> {
        if self.meta.format_level < SAFE_DEFAULTS_LEVEL {
            return Ok(());
        }
        for (_, job) in self.state.active_imports()? {
            for blob in restored.blobs() {
                self.state.delete(Tombstone::Blob(&blob).key(job.created, repository))?;
            }
        }
        Ok(())
    }

    /// Records a deletion by a client or an operator. Pruning, retention and eviction leave no tombstones.
    pub(in crate::apply) fn add_tombstone(
        &mut self,
        repository: &RepositoryName,
        item: Tombstone<'_>,
    ) -> Result<(), Error> {
        if self.ingest().is_some() || matches!(self.proposal.command, Command::Expire(_) | Command::Remote(_)) {
            return Ok(());
        }
        self.jobs_covering(repository)?
            .into_iter()
            .try_for_each(|job| self.state.put(item.key(job, repository), &Marker))
    }
}
