//! A read-only snapshot of the state at one revision.
//!
//! A view is cheap to create. Keep it for only one request or one page of results, because it pins pages of the state
//! file. All methods are synchronous. Point reads take microseconds, but scans belong in `spawn_blocking`.

mod activity;
mod audit;
mod auth;
mod backup;
mod blocks;
mod cluster;
mod deployments;
mod digest_index;
mod dns;
mod dry_run;
mod events;
mod eviction;
pub mod forecast;
mod gates;
#[cfg(any(test, feature = "simulated"))]
#[allow(clippy::unwrap_used, reason = "the checker panics on the first violated invariant")]
pub(crate) mod invariants;
mod inventory;
mod namespaces;
mod outlook;
pub mod ownership;
mod policies;
mod pulls;
mod quota;
mod refusals;
mod regions;
mod remote;
mod replicas;
mod restore_outlook;
mod retention;
mod scan;
mod sites;
mod stand_ins;
mod team;
mod trash;
mod uses;
mod zones;

use std::any::Any;
use std::ops::Bound;

use bytes::Bytes;
use domain::{Algorithm, Digest, MemberId, Reference, RepositoryName, Revision, StoreId, Tag};
use kv::database::{Entry, Scan, Snapshot, prefix_end};

pub use crate::apply::deployments::Reporters;
pub use crate::table::blocks::BlockId;
pub use events::ImagePresence;
pub use eviction::CacheUsage;
pub use gates::ScheduledRefusal;
pub use inventory::{Content, ContentKind, is_immutable, tag_subject};
pub use outlook::{TagExpiry, TagOutlook};
pub use policies::StoredPolicy;
pub use replicas::RemainingReplicas;
pub use retention::{RetentionCandidates, RetentionScan, UntaggedManifest, scan_retention};
pub use scan::ScanQueue;
pub use trash::{TrashScanStep, TrashedImage};
pub use uses::{Extent, Part};
pub use zones::{ReplicasOutside, job_regions};

pub use crate::apply::gates::query::{GateExemption, GatePurpose, GateQuery, GateResult, MissingFacts, Verdict};
pub use crate::apply::namespace_removal::belongings::Belonging;
pub use crate::apply::trash::KeepReason;
use crate::command::Proposal;
use crate::condition::{Resource, Version};
use crate::outcome::Outcome;
use crate::rows::{self, BacklogEntry, TagMove};
use crate::table::cluster::HashRow;
use crate::table::content::{ChildKind, HeldRow, ReferrerRow, TagMoveRow};
use crate::table::hash::StateHasher;
use crate::table::read::{Direction, ReadState, decode, parse_key};
use crate::table::remote::ReadRemotes as _;
use crate::table::space::{self, KeyBuilder, KeyPart, Space};
pub use crate::table::trash::TrashJob;
pub use crate::table::zones::{Zone, Zones};
use crate::{apply, table};

/// The consistency guarantee of a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// A quorum confirmed that the state was current when the read began, so "not found" is reliable.
    Linearizable,
    /// The caller requested the local state.
    Local,
    /// The local state, because no quorum was reachable. Responses must carry the stale warning and must not report
    /// "not found".
    Stale,
}

/// A read failed because of corrupt data or a disk error.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot read the replicated state: {detail}")]
pub struct Error {
    pub detail: String,
}

impl From<table::Error> for Error {
    fn from(error: table::Error) -> Self {
        Error { detail: error.to_string() }
    }
}

impl From<kv::database::Error> for Error {
    fn from(error: kv::database::Error) -> Self {
        Error { detail: error.to_string() }
    }
}

/// A consistent snapshot. Every method reads the same revision.
#[derive(Clone)]
pub struct View {
    rows: Snapshot,
    revision: Revision,
    freshness: Freshness,
    wall_ms: u64,
}

impl View {
    /// Wraps a snapshot. The caller decodes `revision` from [`View::last_applied`] of the same snapshot.
    pub fn new(rows: Snapshot, revision: Revision, freshness: Freshness) -> Self {
        View { rows, revision, freshness, wall_ms: 0 }
    }

    /// Sets the Unix time against which verdicts measure the age of the scan database.
    pub fn at_wall_ms(self, wall_ms: u64) -> Self {
        View { wall_ms, ..self }
    }

    /// Returns the outcome that the proposal would have as the next log entry. Changes nothing.
    pub fn dry_run(self, proposal: &Proposal) -> Result<Outcome, Error> {
        Ok(apply::apply(&mut table::Batch::dry_run(self.rows)?, self.revision.0 + 1, proposal)?.outcome)
    }

    /// Returns `None` if the resource does not exist.
    pub fn resource_version(&self, resource: &Resource) -> Result<Option<Version>, Error> {
        Ok(table::version::resource_version(&self.rows, resource)?)
    }

    /// Returns the last applied log id in the caller's encoding, or `None` for an empty state.
    pub fn last_applied(rows: &Snapshot) -> Result<Option<Vec<u8>>, Error> {
        Ok(rows.value(&space::root(Space::LastApplied))?)
    }

    /// Returns the Raft membership in the caller's encoding.
    pub fn membership(rows: &Snapshot) -> Result<Option<Vec<u8>>, Error> {
        Ok(rows.value(&space::root(Space::Membership))?)
    }

    /// Returns the incrementally maintained state hash of a snapshot.
    pub fn stored_hash(rows: &Snapshot) -> Result<[u8; 32], Error> {
        let row: Option<HashRow> = rows.row(&space::root(Space::Hash))?;
        Ok(row.unwrap_or_default().hash)
    }

    /// Indexes and state hashes recorded at the last ticks, oldest first.
    pub fn recorded_hashes(&self) -> Result<Vec<(Revision, [u8; 32])>, Error> {
        let row: Option<HashRow> = self.rows.row(&space::root(Space::Hash))?;
        Ok(row.unwrap_or_default().recorded)
    }

    /// Lists up to `limit` items from before `before_ms` in an index whose keys start with a timestamp, oldest first.
    fn list_before<K: KeyPart>(&self, index: Space, before_ms: u64, limit: usize) -> Result<Vec<K>, table::Error> {
        let (first, end) = (space::root(index), KeyBuilder::new(index).u64(before_ms).build());
        let entries = self.rows.entries(Bound::Included(&first), Bound::Excluded(&end), Direction::Ascending, limit)?;
        entries.iter().map(|(key, _)| parse_key(key, end.len())).collect()
    }

    /// Visits the rows under a key prefix without holding them in memory. `K` is the rest of the key.
    fn visit_rows<K: KeyPart, R: crate::codec::Row>(
        &self,
        prefix: &[u8],
        mut visit: impl FnMut(K, R) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for entry in self.rows.scan_prefix(table::TABLE, prefix)? {
            let (key, value) = entry?;
            visit(parse_key(&key, prefix.len())?, decode(&key, &value)?)?;
        }
        Ok(())
    }

    /// The entries of a key space from the key `first` on.
    fn scan_from(&self, space: Space, first: &[u8]) -> Result<Scan, Error> {
        let end = prefix_end(&space::root(space));
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        Ok(self.rows.scan(table::TABLE, (Bound::Included(first), upper))?)
    }

    /// Like [`View::scan_from`], but decodes each entry when it is reached.
    fn rows_from<K: KeyPart, R: crate::codec::Row>(
        &self,
        space: Space,
        first: &[u8],
    ) -> Result<impl Iterator<Item = Result<(K, R), Error>> + use<K, R>, Error> {
        Ok(self.scan_from(space, first)?.map(|entry| -> Result<(K, R), Error> {
            let (key, value) = entry?;
            Ok((parse_key(&key, 1)?, decode(&key, &value)?))
        }))
    }

    /// Panics if the state violates an invariant. Set `store_reopened` if a lost store may have been reopened.
    #[cfg(feature = "simulated")]
    pub fn check_invariants(self, store_reopened: bool) {
        invariants::check(self.rows, store_reopened);
    }

    /// See [`Snapshot::commit_cache`].
    pub fn commit_cache<T: Any + Default + Send + Sync>(&self) -> Option<&T> {
        self.rows.commit_cache()
    }

    /// Returns the applied log index of this view.
    pub fn revision(&self) -> Revision {
        self.revision
    }
    pub fn freshness(&self) -> Freshness {
        self.freshness
    }
    /// Returns the cluster metadata, or `None` before `Genesis`.
    pub fn meta(&self) -> Result<Option<rows::Meta>, Error> {
        Ok(self.rows.meta()?)
    }

    /// The cluster time, or 0 before the cluster is initialized.
    pub fn cluster_time_ms(&self) -> Result<u64, Error> {
        Ok(self.meta()?.map_or(0, |meta| meta.cluster_time_ms))
    }
    /// Returns the incrementally maintained state hash.
    pub fn state_hash(&self) -> Result<[u8; 32], Error> {
        View::stored_hash(&self.rows)
    }
    /// Recomputes the state hash from all rows. This is slow, so use `spawn_blocking`.
    pub fn recompute_hash(&self) -> Result<[u8; 32], Error> {
        Ok(self.recompute_hash_while(|_| true)?.unwrap_or_default())
    }
    /// Like [`View::recompute_hash`], but calls `should_continue` with the size of each row. Returns `None` if that
    /// cancels the scan.
    pub fn recompute_hash_while(
        &self,
        mut should_continue: impl FnMut(usize) -> bool,
    ) -> Result<Option<[u8; 32]>, Error> {
        let mut hasher = StateHasher::default();
        for item in self.rows.scan_all(table::TABLE)? {
            let (key, value) = item?;
            if !should_continue(key.len() + value.len()) {
                return Ok(None);
            }
            // A corrupt branch page can hide a row from lookups while a scan still finds it.
            if self.rows.get(table::TABLE, &key)?.is_some() {
                hasher.add(&key, &value);
            }
        }
        Ok(Some(hasher.hash()))
    }
    pub fn repository(&self, repository: &RepositoryName) -> Result<Option<rows::Repository>, Error> {
        Ok(self.rows.repository(repository)?)
    }
    /// Lists up to `limit` repositories after `last`, in byte order.
    pub fn repositories(&self, last: Option<&str>, limit: usize) -> Result<Vec<RepositoryName>, Error> {
        let prefix = space::root(Space::Repositories);
        // Names in keys end with 0x00, so this skips `last` but not the names that extend it.
        let last = last.map(|last| KeyBuilder::new(Space::Repositories).raw(last.as_bytes()).raw(&[0]).build());
        Ok(self.rows.keys(&prefix, last, limit)?)
    }
    /// Returns the next repository after `last` that equals `prefix` or is under it. The empty prefix matches all
    /// repositories.
    pub fn next_repository_under(&self, prefix: &str, last: Option<&str>) -> Result<Option<RepositoryName>, Error> {
        Ok(self.rows.next_repository_under(prefix, last)?)
    }
    pub fn tag(&self, repository: &RepositoryName, tag: &Tag) -> Result<Option<rows::TagRow>, Error> {
        Ok(self.rows.tag(repository, tag)?)
    }
    /// Lists up to `limit` tags after `last`, in byte order. `last` need not be a valid tag.
    pub fn tags(&self, repository: &RepositoryName, last: Option<&str>, limit: usize) -> Result<rows::TagPage, Error> {
        let prefix = KeyBuilder::new(Space::Tags).repository(repository).build();
        let last = last.map(|last| [&prefix[..], last.as_bytes()].concat());
        Ok(self.rows.list(&prefix, last, limit)?)
    }
    /// Lists up to `limit` moves of a tag, newest first.
    pub fn tag_history(&self, repository: &RepositoryName, tag: &Tag, limit: usize) -> Result<Vec<TagMove>, Error> {
        let mut moves = self.full_tag_history(repository, tag, limit)?;
        while let Some(oldest) = moves.last()
            && self.is_before_removal(repository.as_str(), oldest.revision)?
        {
            moves.pop();
        }
        Ok(moves)
    }
    /// Includes the moves from before the namespace was last removed, which a mirror of its parent may have sent.
    pub fn full_tag_history(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        limit: usize,
    ) -> Result<Vec<TagMove>, Error> {
        let prefix = space::history_prefix(repository, tag);
        let read =
            |(key, value): &Entry| Ok(decode::<TagMoveRow>(key, value)?.into_move(parse_key(key, prefix.len())?));
        self.rows.entries_descending(&prefix, None, limit)?.iter().map(read).collect()
    }
    pub fn manifest(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<rows::Manifest>, Error> {
        Ok(self.rows.manifest(repository, digest)?)
    }

    /// True if the tag or the manifest exists.
    pub fn contains(&self, repository: &RepositoryName, reference: &Reference) -> Result<bool, Error> {
        Ok(match reference {
            Reference::Tag(tag) => self.tag(repository, tag)?.is_some(),
            Reference::Digest(digest) => self.manifest(repository, digest)?.is_some(),
        })
    }
    /// Lists up to `limit` manifest digests after `last`.
    pub fn manifests(
        &self,
        repository: &RepositoryName,
        last: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<Digest>, Error> {
        let prefix = KeyBuilder::new(Space::Manifests).repository(repository).build();
        let last = last.map(|last| space::manifest(repository, last));
        Ok(self.rows.keys(&prefix, last, limit)?)
    }
    /// The exact bytes of a manifest: up to `limits::MANIFEST_BYTES_MAX`.
    pub fn manifest_body(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<Bytes>, Error> {
        Ok(self.rows.body(repository, digest)?.map(|row| row.body))
    }
    pub fn children(&self, repository: &RepositoryName, digest: &Digest) -> Result<Vec<rows::Child>, Error> {
        let children = self.rows.body(repository, digest)?.map(|row| row.children).unwrap_or_default();
        let child = |(digest, ChildKind { manifest, blob, missing })| rows::Child { digest, manifest, blob, missing };
        Ok(children.into_iter().map(child).collect())
    }
    /// Lists up to `limit` manifests in the repository that reference `child`.
    pub fn parents(&self, repository: &RepositoryName, child: &Digest, limit: usize) -> Result<Vec<Digest>, Error> {
        Ok(self.rows.keys(&space::parents_prefix(repository, child), None, limit)?)
    }
    /// The image to which a tag such as `sha256-….sig` attaches its `target`. `None` for the tag of an image.
    pub fn attached_image(&self, name: &RepositoryName, tag: &Tag, target: &Digest) -> Result<Option<Digest>, Error> {
        Ok(crate::apply::attached_tags::attached_image(&self.rows, name, tag, target)?)
    }
    /// True for an index that lists referrers, some of which may have been deleted.
    pub fn is_referrers_list(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        Ok(crate::apply::graph::Graph { state: &self.rows, repository }.is_referrers_list(digest)?)
    }
    /// True for a referrers list with an entry that is deleted or blocked. Other registries and tools refuse it.
    pub fn is_outdated_list(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        for child in self.children(repository, digest)?.iter().filter(|child| child.manifest || child.missing) {
            if self.manifest(repository, &child.digest)?.is_none()
                || self.block_of(repository, &child.digest)?.is_some()
            {
                return self.is_referrers_list(repository, digest);
            }
        }
        Ok(false)
    }
    /// Lists up to `limit` tags that point to a manifest.
    pub fn tags_of(&self, repository: &RepositoryName, digest: &Digest, limit: usize) -> Result<Vec<Tag>, Error> {
        Ok(self.rows.keys(&space::tagged_prefix(repository, digest), None, limit)?)
    }
    /// Iterates over a subject's referrers after `last`, in digest order. Reads lazily, because annotations can be
    /// megabytes.
    pub fn referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
        last: Option<&Digest>,
    ) -> Result<impl Iterator<Item = Result<rows::Referrer, Error>> + use<>, Error> {
        let prefix = space::referrers_prefix(repository, subject);
        let end = prefix_end(&prefix);
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let after = last.map(|last| space::referrer(repository, subject, last));
        let lower = after.as_deref().map_or(Bound::Included(&prefix[..]), Bound::Excluded);
        let entries = self.rows.scan(table::TABLE, (lower, upper))?;
        let skip = prefix.len();
        Ok(entries.map(move |item| {
            let (key, value) = item?;
            let digest = parse_key(&key, skip)?;
            Ok(decode::<ReferrerRow>(&key, &value)?.into_referrer(digest))
        }))
    }
    pub fn blob_entry(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<rows::BlobEntry>, Error> {
        Ok(self.rows.blob_entry(repository, digest)?)
    }

    /// True if the blob is in the repository, and not only named by one of its manifests.
    pub fn contains_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        Ok(self.blob_entry(repository, digest)?.is_some_and(|entry| entry.present))
    }
    /// Lists up to `limit` entries after `last`, including those of blobs that were never pushed.
    pub fn blob_entries(
        &self,
        repository: &RepositoryName,
        last: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<(Digest, rows::BlobEntry)>, Error> {
        let prefix = KeyBuilder::new(Space::BlobEntries).repository(repository).build();
        let last = last.map(|digest| space::blob_entry(repository, digest));
        Ok(self.rows.list(&prefix, last, limit)?)
    }
    pub fn blob(&self, digest: &Digest) -> Result<Option<rows::Blob>, Error> {
        Ok(self.rows.blob(digest)?)
    }
    /// Lists up to `limit` blobs after `last`, in key order.
    pub fn blobs(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<(Digest, rows::Blob)>, Error> {
        Ok(self.rows.blob_rows(last, limit)?)
    }
    /// Lists the blobs whose raw digest starts with `first`, up to 16 per algorithm.
    pub fn blobs_with_digest_prefix(&self, first: &[u8]) -> Result<Vec<Digest>, Error> {
        let mut digests = Vec::new();
        for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
            let prefix = KeyBuilder::new(Space::Blobs).raw(&[algorithm as u8]).raw(first).build();
            for (key, _) in self.rows.entries_with_prefix(&prefix, None, 16)? {
                digests.push(parse_key(&key, 1)?);
            }
        }
        Ok(digests)
    }
    /// Returns one holder for each pair of a replica and a member that can read it.
    pub fn holders(&self, digest: &Digest) -> Result<Vec<rows::Holder>, Error> {
        Ok(self.rows.holders(digest)?)
    }
    /// True unless [`View::holders`] is empty. Reads the shared buckets only if no open store has a replica.
    pub(crate) fn has_holders(&self, digest: &Digest) -> Result<bool, Error> {
        for (store, _) in self.rows.holder_rows(digest)? {
            if self.rows.store(store)?.is_some_and(|store| store.open) {
                return Ok(true);
            }
        }
        Ok(!self.holders(digest)?.is_empty())
    }
    /// True if `member` is the only member that holds the blob.
    pub fn is_only_in(&self, member: MemberId, digest: &Digest) -> Result<bool, Error> {
        let holders = self.holders(digest)?;
        Ok(!holders.is_empty() && holders.iter().all(|holder| holder.member == member))
    }
    /// Returns the id of the blob's replica in a store.
    pub fn replica_in(&self, digest: &Digest, store: StoreId) -> Result<Option<domain::ReplicaId>, Error> {
        Ok(self.rows.holder_row(digest, store)?.map(|row| row.replica))
    }
    /// Lists up to `limit` of a store's replicas after `last`.
    pub fn held_by(
        &self,
        store: StoreId,
        last: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<(Digest, domain::ReplicaId)>, Error> {
        let rows = self.rows.held_rows(store, last, limit)?;
        Ok(rows.into_iter().map(|(digest, HeldRow(replica))| (digest, replica)).collect())
    }
    /// Lists up to `limit` entries of a member's backlog after `last`.
    pub fn wanted(&self, member: MemberId, last: Option<&Digest>, limit: usize) -> Result<Vec<BacklogEntry>, Error> {
        Ok(self.rows.wanted_rows(member, last, limit)?)
    }
    /// True if the blob is in the member's backlog.
    pub fn is_wanted(&self, member: MemberId, digest: &Digest) -> Result<bool, Error> {
        Ok(self.rows.is_wanted(member, digest)?)
    }
    /// Returns the cluster time, in milliseconds, at which the blob entered the member's backlog.
    pub fn wanted_since(&self, member: MemberId, digest: &Digest) -> Result<Option<u64>, Error> {
        Ok(self.rows.wanted(member, digest)?.map(|row| row.since_ms))
    }
    /// Lists up to `limit` replicas that the store must delete.
    pub fn condemned(&self, store: StoreId, limit: usize) -> Result<Vec<rows::CondemnedReplica>, Error> {
        self.condemned_after(store, None, limit)
    }
    /// Lists garbage that has been unreferenced since before cluster time `before_ms`, up to `limit` items of each
    /// kind.
    pub fn gc_candidates(&self, before_ms: u64, limit: usize) -> Result<GcCandidates, Error> {
        let tags_before_ms = match self.rows.deleted_tag_ms_min()? {
            0 => before_ms,
            age_ms => before_ms.min(self.cluster_time_ms()?.saturating_sub(age_ms)),
        };
        Ok(GcCandidates {
            blob_entries: self.list_before(Space::IdleBlobEntries, before_ms, limit)?,
            blobs: self.list_before(Space::IdleBlobs, before_ms, limit)?,
            tags: self.list_before(Space::DeletedTags, tags_before_ms, limit)?,
            manifests: crate::apply::trash::permanent::deleted_before(&self.rows, before_ms, limit)?,
        })
    }
}

/// Candidates for a `CollectGarbage` command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GcCandidates {
    /// Unreferenced blob entries.
    pub blob_entries: Vec<(RepositoryName, Digest)>,
    /// Blobs without entries.
    pub blobs: Vec<Digest>,
    /// Deleted tags whose history has expired. `apply` finds these itself.
    pub tags: Vec<(RepositoryName, Tag)>,
    /// Likewise, the records of permanently deleted manifests.
    pub manifests: Vec<(RepositoryName, Digest)>,
}

impl GcCandidates {
    pub fn is_empty(&self) -> bool {
        self.blob_entries.is_empty() && self.blobs.is_empty() && self.tags.is_empty() && self.manifests.is_empty()
    }
}
