//! Reads upstreams, import jobs, mirrors and the schema 1 policy.

mod restore;
mod sent;

use std::collections::BTreeSet;

use domain::{Digest, MemberId, RepositoryName, Tag};

use super::{Error, View};
use crate::apply;
use crate::apply::remote::ingest::tag_ownership;
use crate::codec::Row;
use crate::command::{Ingest, PutManifest, RemoteChange};
use crate::outcome::Refusal;
use crate::rows::{ImportJob, ImportPhase, PushMirror, Remote, RemoteKind, TagOwnership, Upstream};
use crate::table::read::ReadState;
use crate::table::remote::{OpaqueRow, ReadRemotes as _, Section, Tombstone};
use crate::table::space::{KeyBuilder, Space};
use crate::table::undo::restored_key;

type Records = Vec<(String, Vec<u8>)>;

impl View {
    fn named_rows<R: Row>(&self, space: Space) -> Result<Vec<R>, Error> {
        Ok(self.rows.all::<String, R>(space)?.into_iter().map(|(_, row)| row).collect())
    }

    /// Sorted by name, as are imports and mirrors.
    pub fn upstreams(&self) -> Result<Vec<Upstream>, Error> {
        self.named_rows(Space::Upstreams)
    }

    pub fn upstream(&self, name: &str) -> Result<Option<Upstream>, Error> {
        Ok(self.rows.upstream(name)?)
    }

    /// Returns the upstream whose prefix covers a repository.
    pub fn upstream_of(&self, repository: &RepositoryName) -> Result<Option<Upstream>, Error> {
        let name = self.rows.cache_of(repository.as_str())?.and_then(|(_, cache)| cache.upstream);
        name.map_or(Ok(None), |name| self.upstream(&name))
    }

    /// True while a removed upstream's content is being deleted.
    pub fn is_purging(&self, prefix: &str) -> Result<bool, Error> {
        Ok(self.rows.cache_of(prefix)?.is_some_and(|(_, cache)| cache.is_purging))
    }

    pub fn imports(&self) -> Result<Vec<ImportJob>, Error> {
        self.named_rows(Space::Imports)
    }

    pub fn import(&self, name: &str) -> Result<Option<ImportJob>, Error> {
        Ok(self.rows.import(name)?)
    }

    pub fn mirrors(&self) -> Result<Vec<PushMirror>, Error> {
        self.named_rows(Space::Mirrors)
    }

    pub fn mirror(&self, name: &str) -> Result<Option<PushMirror>, Error> {
        Ok(self.rows.mirror(name)?)
    }

    /// Returns the connection settings of all upstreams, imports and mirrors, with their names.
    pub fn remotes(&self) -> Result<Vec<(RemoteKind, String, Remote)>, Error> {
        let upstreams = self.upstreams()?.into_iter().map(|row| (RemoteKind::Upstream, row.name, row.remote));
        let imports = self.imports()?.into_iter().map(|row| (RemoteKind::Import, row.name, row.remote));
        let mirrors = self.mirrors()?.into_iter().map(|row| (RemoteKind::Mirror, row.name, row.remote));
        Ok(upstreams.chain(imports).chain(mirrors).collect())
    }

    /// Returns the next step of deleting what removed upstreams and ended imports have left.
    pub fn next_remote_cleanup(&self) -> Result<Option<RemoteChange>, Error> {
        if self.rows.caches()?.iter().any(|(_, cache)| cache.is_purging) {
            return Ok(Some(RemoteChange::AdvancePurge));
        }
        Ok(self.rows.has_rows(Space::ImportCleanup)?.then_some(RemoteChange::AdvanceCleanup))
    }

    /// Returns the jobs whose source registries serve what a repository lacks, each with the repository's name there.
    pub fn fallbacks(&self, repository: &RepositoryName) -> Result<Vec<(ImportJob, RepositoryName)>, Error> {
        let mut fallbacks = Vec::new();
        for (name, active) in self.rows.active_imports()? {
            if active.phase == ImportPhase::Cutover
                && self.rows.active_cache_of(repository.as_str())?.is_none()
                && let Some(job) = self.import(&name)?
                && job.remote.url.starts_with("http")
                && let Some(source) = job.names.to_source(repository)
                && !self.is_repository_deleted(&job, repository)?
            {
                fallbacks.push((job, source));
            }
        }
        Ok(fallbacks)
    }

    /// Lists up to `limit` problems after the key `last`.
    pub fn import_problems(&self, job: &ImportJob, last: Option<&str>, limit: usize) -> Result<Records, Error> {
        let prefix = &Section::Problems.key(job.created).build()[..];
        let rows = self.rows.list(prefix, last.map(|last| [prefix, last.as_bytes()].concat()), limit)?;
        Ok(rows.into_iter().map(|(key, OpaqueRow(value))| (key, value)).collect())
    }

    /// Lists up to `limit` of the repositories that an unfinished job has written to.
    pub fn import_repositories(&self, job: &ImportJob, limit: usize) -> Result<Vec<RepositoryName>, Error> {
        Ok(self.rows.keys(&Section::Repositories.key(job.created).build(), None, limit)?)
    }

    /// True if the job has downloaded the blob from its source. Adding it then exposes nothing new.
    pub fn import_supplied(&self, job: &ImportJob, digest: &Digest) -> Result<bool, Error> {
        // The records of an earlier source remain until they are cleaned up.
        let cleanup = KeyBuilder::new(Space::ImportCleanup).u64(job.created.0).raw(&[Section::Blobs as u8]).build();
        let record = Section::Blobs.key(job.created).digest(digest).build();
        Ok(self.rows.contains_key(&record)? && !self.rows.contains_key(&cleanup)?)
    }

    pub fn tag_ownership(
        &self,
        job: &ImportJob,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<TagOwnership, Error> {
        Ok(tag_ownership(&self.rows, job, repository, tag)?)
    }

    /// True if the manifest or its repository was deleted here since the job began.
    pub fn is_manifest_deleted(
        &self,
        job: &ImportJob,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, Error> {
        Ok(self.rows.is_manifest_deleted(job.created, repository, digest)?)
    }

    /// True if the manifest, or one of its tags, has been restored from the trash.
    pub fn is_restored_from_trash(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        Ok(self.rows.contains_key(&restored_key(repository, digest))?)
    }

    pub fn is_repository_deleted(&self, job: &ImportJob, repository: &RepositoryName) -> Result<bool, Error> {
        Ok(self.rows.contains_key(&Tombstone::Repository.key(job.created, repository))?)
    }

    /// True if the blob's images were deleted here during an import, and no other manifest references it.
    pub fn is_blob_deleted(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        if self.blob_entry(repository, digest)?.is_some_and(|entry| !entry.is_hidden()) {
            return Ok(false);
        }
        for (_, job) in self.rows.active_imports()? {
            if self.rows.contains_key(&Tombstone::Blob(digest).key(job.created, repository))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns why clients cannot push to a repository, if it is a cache or an import is still copying it.
    pub fn push_refusal(&self, repository: &RepositoryName) -> Result<Option<Refusal>, Error> {
        Ok(apply::push_refusal(&self.rows, repository)?)
    }

    /// Returns the refusal that `apply` would give on this state, if any. This lets a push wait for durability without
    /// sending its body through the log. Stand-ins count for the members that are `unable`.
    pub fn dry_run_ingest(
        &self,
        put: &PutManifest,
        origin_member: MemberId,
        ingest: Option<&Ingest>,
        unable: &[MemberId],
    ) -> Result<Option<Refusal>, Error> {
        Ok(apply::dry_run_put(&self.rows, put, origin_member, ingest, unable)?)
    }

    /// Returns the effective setting of a repository or prefix.
    pub fn accepts_schema1(&self, name: &str) -> Result<bool, Error> {
        Ok(self.rows.accepts_schema1(name)?)
    }

    /// Like [`View::is_partial`], but false for a sparse manifest that a client pushed.
    pub fn is_partly_fetched(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        Ok(self.manifest(repository, digest)?.is_some_and(|row| Ingest::is_actor(&row.actor))
            && self.is_partial(repository, digest)?)
    }

    /// True if an image lacks a child at any depth that was never pushed or fetched.
    pub fn is_partial(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        let (mut seen, mut pending) = (BTreeSet::new(), vec![*digest]);
        while let Some(manifest) = pending.pop() {
            if !self.unfetched_children(repository, &manifest)?.is_empty() {
                return Ok(true);
            }
            let body = self.rows.body(repository, &manifest)?;
            pending.extend(body.iter().flat_map(|body| body.manifests()).filter(|child| seen.insert(*child)));
        }
        Ok(false)
    }

    /// Returns the direct children that a sparse manifest still lacks. Non-distributable layers do not count.
    pub fn unfetched_children(&self, repository: &RepositoryName, digest: &Digest) -> Result<BTreeSet<Digest>, Error> {
        let mut unfetched = BTreeSet::new();
        let Some(row) = self.rows.body(repository, digest)? else { return Ok(unfetched) };
        for (child, _) in row.children.iter().filter(|(_, kind)| kind.missing) {
            if !self.blob_entry(repository, child)?.is_some_and(|entry| entry.present)
                && self.manifest(repository, child)?.is_none()
            {
                unfetched.insert(*child);
            }
        }
        if !unfetched.is_empty()
            && let Some(manifest) = self.manifest(repository, digest)?
            && let Ok(parsed) = domain::manifest::parse(&row.body, Some(&manifest.media_type))
        {
            for child in parsed.children.iter().filter(|child| child.is_external) {
                unfetched.remove(&child.digest);
            }
        }
        Ok(unfetched)
    }
}
