//! Keys, indexes and reads for upstreams, imports, mirrors and eviction. Rows that commands carry are encoded in
//! `wire::remote`.

use domain::{Digest, Reference, RepositoryName, Revision, Tag};

use super::Error;
use super::events::event_log;
use super::identity::named;
use super::policy::ReadPolicies as _;
use super::read::ReadState;
use super::space::{self, KeyBuilder, Space};
use crate::access::covers;
use crate::codec::impl_row;
use crate::command::{EvictionRule, Ingest, SentItem};
use crate::rows::{ImportJob, ImportPhase, PushMirror, RestorePoint, Upstream};

/// A mirror reads the history of deleted tags to find the deletions that it missed.
const MIRRORED_HISTORY_MS: u64 = 30 * 86_400_000;

/// What every write and pull needs to know about an unfinished job, whose own row can be large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ActiveImport {
    pub(crate) created: Revision,
    pub(crate) phase: ImportPhase,
}

/// The last pull or push of a manifest that can be evicted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastUse {
    /// Counts all uses in the cluster.
    pub(crate) number: u64,
    /// Cluster time.
    pub(crate) since_ms: u64,
    /// The proposer's Unix time, for comparison with manifests that have no such row.
    pub(crate) at_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlagRow(pub(crate) bool);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OpaqueRow(pub(crate) Vec<u8>);

/// The values that a mirror has sent for a tag or manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SentRow(pub(crate) Vec<Digest>);

impl_row!(SentRow(_));
impl_row!(ActiveImport { created, phase });
impl_row!(LastUse { number, since_ms, at_ms });
impl_row!(FlagRow(_));
impl_row!(OpaqueRow(_));

/// The byte that follows the job's `created` revision in `Space::ImportRecords`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Section {
    /// `key` → opaque value.
    Problems = 1,
    /// `repository` → whether the job created it. Present once the job has written to it.
    Repositories = 2,
    /// See [`Tombstone`].
    Tombstones = 3,
    /// `digest` → empty. Present once the source has supplied the blob's bytes.
    Blobs = 4,
}

impl Section {
    pub(crate) fn key(self, job: Revision) -> KeyBuilder {
        KeyBuilder::new(Space::ImportRecords).u64(job.0).raw(&[self as u8])
    }
}

/// A local deletion that an import must not undo.
#[derive(Clone, Copy)]
pub(crate) enum Tombstone<'a> {
    Repository,
    Manifest(&'a Digest),
    Tag(&'a Tag),
    /// Keeps a deleted repository's row of [`Section::Repositories`] for a restore.
    Imported,
    /// A child of a deleted manifest. It applies only while no other manifest references the blob.
    Blob(&'a Digest),
}

impl Tombstone<'_> {
    pub(crate) fn key(self, job: Revision, repository: &RepositoryName) -> Vec<u8> {
        let key = Section::Tombstones.key(job).repository(repository);
        match self {
            Tombstone::Repository => key.build(),
            Tombstone::Manifest(digest) => key.raw(&[1]).digest(digest).build(),
            Tombstone::Tag(tag) => key.raw(&[2]).tag(tag).build(),
            Tombstone::Imported => key.raw(&[3]).build(),
            Tombstone::Blob(digest) => key.raw(&[4]).digest(digest).build(),
        }
    }
}

pub(crate) fn imported_key(job: Revision, repository: &RepositoryName) -> Vec<u8> {
    Section::Repositories.key(job).repository(repository).build()
}

pub(crate) fn ledger_key(ledger: Revision) -> KeyBuilder {
    KeyBuilder::new(Space::MirrorRecords).u64(ledger.0)
}

/// Tags sort before manifests, which is the order in which a mirror deletes them.
pub(crate) const SENT_TAG: u8 = 1;
const SENT_MANIFEST: u8 = 2;

pub(crate) fn sent_key(ledger: Revision, item: &SentItem) -> Vec<u8> {
    let key = ledger_key(ledger).repository(&item.repository).u64(item.target);
    match &item.reference {
        Reference::Tag(tag) => key.raw(&[SENT_TAG]).tag(tag).build(),
        Reference::Digest(digest) => key.raw(&[SENT_MANIFEST]).digest(digest).build(),
    }
}

/// Describes the last restore or recovery.
pub(crate) fn restore_point(state: &impl ReadState) -> Result<Option<RestorePoint>, Error> {
    let recoveries = event_log(state)?.recoveries;
    let mut incarnations = recoveries.chunk_by(|first, second| first.0 == second.0).map(|entries| entries[0]).rev();
    let Some((successor, first_new)) = incarnations.next() else { return Ok(None) };
    let incarnation = incarnations.next().map_or(0, |(incarnation, _)| incarnation);
    Ok(Some(RestorePoint { incarnation, successor, revision: Revision(first_new.0.saturating_sub(1)) }))
}

pub(crate) fn last_use_key(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::LastUses).repository(repository).digest(digest).build()
}

pub(crate) fn schema1_key(prefix: &str) -> Vec<u8> {
    named(Space::Schema1, prefix)
}

pub(crate) trait ReadRemotes: ReadState {
    fn upstream(&self, name: &str) -> Result<Option<Upstream>, Error> {
        self.row(&named(Space::Upstreams, name))
    }

    fn import(&self, name: &str) -> Result<Option<ImportJob>, Error> {
        self.row(&named(Space::Imports, name))
    }

    fn mirror(&self, name: &str) -> Result<Option<PushMirror>, Error> {
        self.row(&named(Space::Mirrors, name))
    }

    fn mirror_ledger(&self, name: &str) -> Result<Option<Revision>, Error> {
        self.row(&named(Space::MirrorLedgers, name))
    }

    fn is_restoring_import(&self, name: &str) -> Result<bool, Error> {
        self.contains_key(&named(Space::RestoringImports, name))
    }

    /// True for a write that the cluster had already accepted before it was lost. Policies do not refuse it again.
    fn is_replay(&self, ingest: Option<&Ingest>) -> Result<bool, Error> {
        let Some(Ingest::Import { job, .. }) = ingest else { return Ok(false) };
        self.is_restoring_import(job)
    }

    /// The shortest cluster time for which a deleted tag keeps its history, whatever the grace period.
    fn deleted_tag_ms_min(&self) -> Result<u64, Error> {
        Ok(if self.has_rows(Space::Mirrors)? { MIRRORED_HISTORY_MS } else { 0 })
    }

    fn active_imports(&self) -> Result<Vec<(String, ActiveImport)>, Error> {
        self.all(Space::ActiveImports)
    }

    /// Returns an unfinished job that has written to the repository. It would copy again what retention deletes.
    fn retention_suspended_by(&self, repository: &RepositoryName) -> Result<Option<String>, Error> {
        for (name, job) in self.active_imports()? {
            if self.contains_key(&imported_key(job.created, repository))? {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    fn is_manifest_deleted(&self, job: Revision, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        let has_tombstone = self.contains_key(&Tombstone::Manifest(digest).key(job, repository))?
            || self.contains_key(&Tombstone::Repository.key(job, repository))?;
        Ok(has_tombstone && !self.contains_key(&space::manifest(repository, digest))?)
    }

    fn accepts_schema1(&self, name: &str) -> Result<bool, Error> {
        let (_, FlagRow(is_accepted)) = self.effective(name, schema1_key)?;
        Ok(is_accepted)
    }

    /// False if the repository is in a cache below `prefix`. Otherwise, filling the cache would evict pushed images.
    fn counts_for_size_limit(&self, prefix: &str, repository: &RepositoryName) -> Result<bool, Error> {
        Ok(self.active_cache_of(repository.as_str())?.is_none_or(|(cache, _)| covers(&cache, prefix)))
    }

    /// Returns the rules that cover a repository. A cache has one even without limits, so its pulls are tracked.
    fn eviction_rules_of(&self, repository: &RepositoryName) -> Result<Vec<EvictionRule>, Error> {
        let cache = self.active_cache_of(repository.as_str())?;
        let mut rules = Vec::from_iter(cache.map(|(prefix, row)| EvictionRule { prefix, limits: row.limits }));
        for (prefix, bytes) in self.deletion_rules(repository.as_str())?.size_limits {
            if self.counts_for_size_limit(&prefix, repository)? {
                rules.push(EvictionRule::of_size(prefix, bytes));
            }
        }
        Ok(rules)
    }

    fn last_use(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<LastUse>, Error> {
        self.row(&last_use_key(repository, digest))
    }

    /// The newest use of any manifest.
    fn newest_use(&self) -> Result<LastUse, Error> {
        Ok(self.row(&space::root(Space::NewestUse))?.unwrap_or_default())
    }
}

impl<S: ReadState + ?Sized> ReadRemotes for S {}
