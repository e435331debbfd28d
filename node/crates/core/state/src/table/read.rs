//! Typed reads that work on both a snapshot and an uncommitted batch.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use domain::{Digest, MemberId, NodeId, RegionId, RepositoryName, Revision, StoreId, Tag};
use kv::database::{Entry, Snapshot, prefix_end};

use super::cache::CacheRow;
use super::cluster::{BlobTotals, MemberCounters, MemberRow, NodeRow, StoreRow};
use super::content::{BodyRow, HeldRow, HolderRow, WantedRow};
use super::identity::named;
use super::placement::BlobPlacementRow;
use super::retention::AgeRow;
use super::shared_bucket::{Buckets, SharedBucketRow};
use super::space::{self, KeyBuilder, KeyPart, Space};
use super::{Error, TABLE};
use crate::codec::{DecodeError, Reader, Row, UNKNOWN_VERSION};
use crate::level::FORMAT_LEVEL;
use crate::rows::{
    BacklogEntry, Blob, BlobEntry, Decommission, FailureDomains, Holder, Manifest, MemberDomain, MemberState, Meta,
    NamespaceRemoval, Placement, PlacementMove, Policy, ReplicaAccess, Repository, TagRow, region_started_by,
};

/// The key order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

/// Read access to the state. Implementors provide `value` and `entries`, and the typed getters build on those.
pub(crate) trait ReadState {
    /// Returns the raw value of a key.
    fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error>;

    /// Returns up to `limit` raw entries within the bounds.
    fn entries(
        &self,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Entry>, Error>;

    /// Reads and decodes a row.
    fn row<R: Row>(&self, key: &[u8]) -> Result<Option<R>, Error> {
        self.value(key)?.map(|value| decode(key, &value)).transpose()
    }

    fn contains_key(&self, key: &[u8]) -> Result<bool, Error> {
        Ok(self.value(key)?.is_some())
    }

    /// True if any key starts with `prefix`.
    fn contains_prefix(&self, prefix: &[u8]) -> Result<bool, Error> {
        Ok(!self.entries_with_prefix(prefix, None, 1)?.is_empty())
    }

    fn has_rows(&self, space: Space) -> Result<bool, Error> {
        self.contains_prefix(&space::root(space))
    }

    /// Returns up to `limit` entries that start with `prefix`. Resumes after the full key `last`, if given.
    fn entries_with_prefix(&self, prefix: &[u8], last: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, Error> {
        let end = prefix_end(prefix);
        let lower = last.map_or(Bound::Included(prefix), Bound::Excluded);
        self.entries(lower, end.as_deref().map_or(Bound::Unbounded, Bound::Excluded), Direction::Ascending, limit)
    }

    /// Returns up to `limit` entries that start with `prefix`, in descending order from below the full key `before`.
    fn entries_descending(&self, prefix: &[u8], before: Option<Vec<u8>>, limit: usize) -> Result<Vec<Entry>, Error> {
        let end = before.or_else(|| prefix_end(prefix));
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.entries(Bound::Included(prefix), upper, Direction::Descending, limit)
    }

    /// Like `entries_with_prefix`, but decodes each row and the part of its key after `prefix`.
    fn list<K: KeyPart, R: Row>(&self, prefix: &[u8], last: Option<Vec<u8>>, max: usize) -> Result<Vec<(K, R)>, Error> {
        decode_entries(&self.entries_with_prefix(prefix, last.as_deref(), max)?, prefix.len())
    }

    /// Like `list`, without the rows.
    fn keys<K: KeyPart>(&self, prefix: &[u8], last: Option<Vec<u8>>, limit: usize) -> Result<Vec<K>, Error> {
        let entries = self.entries_with_prefix(prefix, last.as_deref(), limit)?;
        entries.iter().map(|(key, _)| parse_key(key, prefix.len())).collect()
    }

    /// Decodes a whole key space, in key order.
    fn all<K: KeyPart, R: Row>(&self, space: Space) -> Result<Vec<(K, R)>, Error> {
        self.list(&space::root(space), None, usize::MAX)
    }

    /// Returns the longest prefix of `name` that has a row under `key`, and that row.
    fn nearest<R: Row>(&self, name: &str, key: fn(&str) -> Vec<u8>) -> Result<Option<(String, R)>, Error> {
        for prefix in Policy::prefixes(name) {
            if let Some(row) = self.row(&key(prefix))? {
                return Ok(Some((prefix.to_owned(), row)));
            }
        }
        Ok(None)
    }

    /// The rows of the prefixes that are nested in `prefix`, sorted.
    fn nested<R: Row>(&self, prefix: &str, key: fn(&str) -> Vec<u8>) -> Result<Vec<(String, R)>, Error> {
        let start = key(&Policy::start_of_nested(prefix));
        decode_entries(&self.entries_with_prefix(&start, Some(start.as_slice()), usize::MAX)?, 1)
    }

    /// The rows of `prefix`, of its parents and of the prefixes that are nested in it, sorted.
    fn related<R: Row>(&self, prefix: &str, key: fn(&str) -> Vec<u8>) -> Result<Vec<(String, R)>, Error> {
        let mut rows: Vec<(String, R)> = Vec::new();
        for above in Policy::prefixes(prefix) {
            rows.extend(self.row::<R>(&key(above))?.map(|row| (above.to_owned(), row)));
        }
        rows.reverse();
        rows.extend(self.nested::<R>(prefix, key)?);
        Ok(rows)
    }

    /// Like `nearest`, but falls back to the empty prefix and the default row.
    fn effective<R: Row + Default>(&self, name: &str, key: fn(&str) -> Vec<u8>) -> Result<(String, R), Error> {
        Ok(self.nearest(name, key)?.unwrap_or_default())
    }

    fn meta(&self) -> Result<Option<Meta>, Error> {
        let key = space::root(Space::Meta);
        let Some(value) = self.value(&key)? else { return Ok(None) };
        decode(&key, &value).map(Some).map_err(|error| release_mismatch(&value).unwrap_or(error))
    }

    fn repository(&self, name: &RepositoryName) -> Result<Option<Repository>, Error> {
        self.row(&space::repository(name))
    }

    fn manifest(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<Manifest>, Error> {
        self.row(&space::manifest(repository, digest))
    }

    fn body(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<BodyRow>, Error> {
        self.row(&space::body(repository, digest))
    }

    /// Returns the tags that point to a manifest.
    fn tags_of(&self, repository: &RepositoryName, digest: &Digest) -> Result<Vec<Tag>, Error> {
        self.keys(&space::tagged_prefix(repository, digest), None, usize::MAX)
    }

    fn tag(&self, repository: &RepositoryName, tag: &Tag) -> Result<Option<TagRow>, Error> {
        self.row(&space::tag(repository, tag))
    }

    fn blob_entry(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<BlobEntry>, Error> {
        self.row(&space::blob_entry(repository, digest))
    }

    fn blob(&self, digest: &Digest) -> Result<Option<Blob>, Error> {
        self.row(&space::blob(digest))
    }

    fn member(&self, member: MemberId) -> Result<Option<MemberRow>, Error> {
        self.row(&space::member(member))
    }

    fn member_counters(&self, member: MemberId) -> Result<MemberCounters, Error> {
        Ok(self.row(&space::member_counters(member))?.unwrap_or_default())
    }

    fn decommission(&self, member: MemberId) -> Result<Option<Decommission>, Error> {
        self.row(&space::decommission(member))
    }

    /// Returns the decommission in progress. There is at most one.
    fn active_decommission(&self) -> Result<Option<(MemberId, Decommission)>, Error> {
        Ok(self.list(&space::root(Space::Decommissions), None, 1)?.pop())
    }

    fn node(&self, node: NodeId) -> Result<Option<NodeRow>, Error> {
        self.row(&space::node(node))
    }

    fn store(&self, store: StoreId) -> Result<Option<StoreRow>, Error> {
        self.row(&space::store(store))
    }

    fn store_counters(&self, store: StoreId) -> Result<BlobTotals, Error> {
        Ok(self.row(&space::store_counters(store))?.unwrap_or_default())
    }

    fn totals(&self) -> Result<BlobTotals, Error> {
        Ok(self.row(&space::root(Space::Totals))?.unwrap_or_default())
    }

    fn holder_row(&self, digest: &Digest, store: StoreId) -> Result<Option<HolderRow>, Error> {
        self.row(&space::holder(digest, store))
    }

    fn is_wanted(&self, member: MemberId, digest: &Digest) -> Result<bool, Error> {
        self.contains_key(&space::wanted(member, digest))
    }

    fn wanted(&self, member: MemberId, digest: &Digest) -> Result<Option<WantedRow>, Error> {
        self.row(&space::wanted(member, digest))
    }

    /// Returns all members, sorted by id.
    fn members(&self) -> Result<Vec<(MemberId, MemberRow)>, Error> {
        self.all(Space::Members)
    }

    /// Returns a region's members, sorted by id. It is empty for an unknown region.
    fn members_of(&self, region: RegionId) -> Result<Vec<(MemberId, MemberRow)>, Error> {
        let mut members = self.members()?;
        members.retain(|(id, row)| row.region(*id) == region);
        Ok(members)
    }

    /// Returns the other members of a member's region that have not been removed, sorted by id.
    fn siblings(&self, member: MemberId) -> Result<Vec<(MemberId, MemberRow)>, Error> {
        let mut members = self.members_of(self.region_of(member)?)?;
        members.retain(|(id, row)| *id != member && row.state != MemberState::Leaving);
        Ok(members)
    }

    /// An unknown member counts as a region of its own.
    fn region_of(&self, member: MemberId) -> Result<RegionId, Error> {
        Ok(self.member(member)?.map_or(region_started_by(member), |row| row.region(member)))
    }

    /// Returns all nodes, including removed ones, sorted by id.
    fn nodes(&self) -> Result<Vec<(NodeId, NodeRow)>, Error> {
        self.all(Space::Nodes)
    }

    /// Returns all stores, including lost ones, sorted by id.
    fn stores(&self) -> Result<Vec<(StoreId, StoreRow)>, Error> {
        self.all(Space::Stores)
    }

    /// Returns a blob's holder rows, including those of closed stores.
    fn holder_rows(&self, digest: &Digest) -> Result<Vec<(StoreId, HolderRow)>, Error> {
        self.list(&space::holders_prefix(digest), None, usize::MAX)
    }

    fn buckets(&self) -> Result<Buckets, Error> {
        let rows = self.all(Space::SharedBuckets)?;
        Ok(Buckets(rows.into_iter().map(|(store, SharedBucketRow(bucket))| (store, bucket)).collect()))
    }

    fn failure_domains(&self) -> Result<FailureDomains, Error> {
        let buckets = self.buckets()?;
        let mut stores = self.stores()?;
        // Sort open stores last, so that they override a member's lost stores.
        stores.sort_by_key(|(_, row)| row.open);
        let leaving = self.active_decommission()?.map(|(member, _)| member);
        let mut domains = BTreeMap::new();
        for (id, row) in self.members()? {
            let store = stores.iter().rfind(|(_, store)| store.member == id);
            let domain = MemberDomain {
                region: row.region(id),
                zone: row.zone(),
                bucket: store.and_then(|(store, _)| buckets.bucket_of(*store)),
                is_ready: row.state == MemberState::Ready,
                is_rebuilding: row.state != MemberState::Ready && self.contains_key(&space::rebuilding(id))?,
                is_staying: row.state != MemberState::Leaving && Some(id) != leaving,
                is_witness: self.is_witness(id)?,
            };
            domains.insert(id, domain);
        }
        Ok(FailureDomains(domains))
    }

    /// Returns the members that can read a blob, from their own open store or from a shared bucket.
    fn holders(&self, digest: &Digest) -> Result<Vec<Holder>, Error> {
        let (buckets, mut holders) = (self.buckets()?, Vec::new());
        for (store, HolderRow { replica, since_ms }) in self.holder_rows(digest)? {
            let Some(owner) = self.store(store)? else { continue };
            let holder =
                |StoreRow { member, node, .. }, access| Holder { store, member, node, access, replica, since_ms };
            if owner.open {
                holders.push(holder(owner, ReplicaAccess::Local));
            }
            for other in buckets.other_stores(store) {
                if let Some(other) = self.store(other)?.filter(|other| other.open && other.member != owner.member) {
                    holders
                        .push(holder(other, if owner.open { ReplicaAccess::Shared } else { ReplicaAccess::Orphaned }));
                }
            }
        }
        Ok(holders)
    }

    /// Returns a page of a store's replicas after `last`.
    fn held_rows(&self, store: StoreId, last: Option<&Digest>, limit: usize) -> Result<Vec<(Digest, HeldRow)>, Error> {
        self.list(&space::held_prefix(store), last.map(|digest| space::held(store, digest)), limit)
    }

    /// Returns a page of a member's backlog after `last`.
    fn wanted_rows(&self, member: MemberId, last: Option<&Digest>, limit: usize) -> Result<Vec<BacklogEntry>, Error> {
        let rows = self.list(&space::wanted_prefix(member), last.map(|digest| space::wanted(member, digest)), limit)?;
        let entry = |(digest, WantedRow { size, since_ms })| BacklogEntry { digest, size, since_ms };
        Ok(rows.into_iter().map(entry).collect())
    }

    /// Returns a page of blobs that starts at `first`, inclusive.
    fn blob_rows_from(&self, first: Option<&Digest>, limit: usize) -> Result<Vec<(Digest, Blob)>, Error> {
        let prefix = space::root(Space::Blobs);
        let lower = first.map_or_else(|| prefix.clone(), space::blob);
        let end = prefix_end(&prefix);
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        decode_entries(&self.entries(Bound::Included(&lower), upper, Direction::Ascending, limit)?, 1)
    }

    /// Returns a page of blobs after `last`.
    fn blob_rows(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<(Digest, Blob)>, Error> {
        self.list(&space::root(Space::Blobs), last.map(space::blob), limit)
    }

    fn caches(&self) -> Result<Vec<(String, CacheRow)>, Error> {
        self.all(Space::Caches)
    }

    /// Returns the cache prefix that covers a name, even if its upstream was removed.
    fn cache_of(&self, name: &str) -> Result<Option<(String, CacheRow)>, Error> {
        Ok(self.nearest(name, |prefix| named(Space::Caches, prefix))?.filter(|(prefix, _)| !prefix.is_empty()))
    }

    fn active_cache_of(&self, name: &str) -> Result<Option<(String, CacheRow)>, Error> {
        Ok(self.cache_of(name)?.filter(|(_, row)| row.upstream.is_some()))
    }

    /// The removed namespace that covers a name. Of several, this is the one with the shortest trash period.
    fn namespace_removal(&self, name: &str) -> Result<Option<(String, NamespaceRemoval)>, Error> {
        let mut found: Vec<(String, NamespaceRemoval)> = Vec::new();
        for prefix in Policy::prefixes(name).filter(|prefix| !prefix.is_empty()) {
            let row: Option<NamespaceRemoval> = self.row(&named(Space::NamespaceRemovals, prefix))?;
            found.extend(row.map(|row| (prefix.to_owned(), row)));
        }
        Ok(found.into_iter().min_by_key(|(_, removal)| removal.trash_ms))
    }

    fn is_level_active(&self, level: u32) -> Result<bool, Error> {
        Ok(self.meta()?.is_some_and(|meta| meta.format_level >= level))
    }

    fn effective_placement(&self, name: &str) -> Result<(String, Placement), Error> {
        self.effective(name, space::placement)
    }

    /// Returns the placement change in progress.
    fn placement_move(&self) -> Result<Option<PlacementMove>, Error> {
        self.row(&space::root(Space::PlacementMove))
    }

    /// Returns an entry's placement. During a move, this is the old placement until the cursor reaches the entry.
    fn placement_of_entry(&self, repository: &RepositoryName, digest: &Digest) -> Result<Placement, Error> {
        let (prefix, placement) = self.effective_placement(repository.as_str())?;
        if let Some(PlacementMove { prefix: moving_prefix, before, last }) = self.placement_move()?
            && moving_prefix == prefix
            && last.is_none_or(|(name, last)| space::blob_entry(repository, digest) > space::blob_entry(&name, &last))
        {
            return Ok(before);
        }
        Ok(placement)
    }

    /// Returns all placements, sorted by prefix.
    fn placements(&self) -> Result<Vec<(String, Placement)>, Error> {
        self.all(Space::Placements)
    }

    fn is_witness(&self, member: MemberId) -> Result<bool, Error> {
        self.contains_key(&space::witness(member))
    }

    fn is_paused(&self, member: MemberId) -> Result<bool, Error> {
        self.contains_key(&space::paused(member))
    }

    /// Returns the regions that the placements of a blob's entries list, or `None` if all regions store it.
    fn listed_regions(&self, digest: &Digest) -> Result<Option<BTreeSet<RegionId>>, Error> {
        let entry_counts: Option<BlobPlacementRow> = self.row(&space::blob_placement(digest))?;
        Ok(match entry_counts {
            // Any entry without a region list targets all regions.
            Some(entry_counts)
                if self.blob(digest)?.is_none_or(|blob| blob.references <= entry_counts.blob_entries) =>
            {
                Some(entry_counts.regions.into_keys().collect())
            }
            Some(_) | None => None,
        })
    }

    /// Returns the members that should store a blob.
    fn target_members(&self, digest: &Digest) -> Result<TargetMembers, Error> {
        let witnesses = self.keys(&space::root(Space::Witnesses), None, usize::MAX)?;
        let Some(regions) = self.listed_regions(digest)? else { return Ok(TargetMembers { listed: None, witnesses }) };
        let listed = self.members()?.into_iter().filter(|(id, row)| regions.contains(&row.region(*id)));
        Ok(TargetMembers { listed: Some(listed.map(|(id, _)| id).collect()), witnesses })
    }

    /// Returns the newest revision that is known to be at least `age_ms` old.
    fn revision_older_than(&self, now_ms: u64, age_ms: u64) -> Result<Revision, Error> {
        Ok(self.tick_older_than(now_ms, age_ms)?.map_or(Revision(0), |tick| tick.index))
    }

    /// Returns the newest age sample that is at least `age_ms` old.
    fn tick_older_than(&self, now_ms: u64, age_ms: u64) -> Result<Option<AgeRow>, Error> {
        let Some(cutoff_ms) = now_ms.checked_sub(age_ms) else { return Ok(None) };
        // There are only a few hundred samples.
        for (key, value) in self.entries_descending(&space::root(Space::Ages), None, usize::MAX)? {
            let tick: AgeRow = decode(&key, &value)?;
            if tick.time_ms <= cutoff_ms {
                return Ok(Some(tick));
            }
        }
        Ok(None)
    }

    /// Returns the next repository after `last` that equals `prefix` or is under it. The empty prefix matches all
    /// repositories.
    fn next_repository_under(&self, prefix: &str, last: Option<&str>) -> Result<Option<RepositoryName>, Error> {
        self.next_under(Space::Repositories, prefix, last)
    }

    /// Like `next_repository_under`, for any space whose keys are repository names.
    fn next_under(&self, space: Space, prefix: &str, last: Option<&str>) -> Result<Option<RepositoryName>, Error> {
        if last.is_none()
            && let Ok(exact) = RepositoryName::parse(prefix)
            && self.contains_key(&KeyBuilder::new(space).repository(&exact).build())?
        {
            return Ok(Some(exact));
        }
        // Skip names such as `team-b`, which sort between `team` and `team/`.
        let below = Policy::start_of_nested(prefix);
        let after = last.filter(|last| *last > below.as_str()).unwrap_or(&below);
        // Names in keys end with 0x00, so this skips `after` but not the names that extend it.
        let after = KeyBuilder::new(space).raw(after.as_bytes()).raw(&[0]).build();
        let next = self.keys::<RepositoryName>(&space::root(space), Some(after), 1)?.pop();
        Ok(next.filter(|next| next.as_str().starts_with(&below)))
    }
}

/// The members that should store a blob.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TargetMembers {
    /// `None` means all members.
    listed: Option<BTreeSet<MemberId>>,
    /// Always excluded, because they are in no placement.
    witnesses: Vec<MemberId>,
}

impl TargetMembers {
    pub(crate) fn includes(&self, member: MemberId) -> bool {
        self.listed.as_ref().is_none_or(|listed| listed.contains(&member)) && !self.witnesses.contains(&member)
    }

    pub(crate) fn is_all_members(&self) -> bool {
        self.listed.is_none() && self.witnesses.is_empty()
    }
}

/// Returns a function that converts a decode error and adds the key space of `key`.
pub(crate) fn row_error(key: &[u8]) -> impl Fn(DecodeError) -> Error + use<> {
    let space = key.first().copied().unwrap_or(0);
    move |error| {
        if error == UNKNOWN_VERSION {
            Error::UnknownVersion { space }
        } else {
            Error::Corrupt { space, detail: error.0 }
        }
    }
}

/// The error for a meta row that cannot be decoded because another release wrote it.
fn release_mismatch(meta: &[u8]) -> Option<Error> {
    /// The level follows the version, the cluster id and the incarnation.
    const LEVEL_OFFSET: usize = 21;
    const LEGACY_BYTES: usize = 85;
    match Reader(meta.get(LEVEL_OFFSET..).filter(|_| meta[0] == Meta::VERSION)?).u32().ok()? {
        1 if meta.len() == LEGACY_BYTES => Some(Error::NotMigrated),
        active => (active > FORMAT_LEVEL).then_some(Error::UnsupportedLevel { active }),
    }
}

pub(crate) fn decode<R: Row>(key: &[u8], value: &[u8]) -> Result<R, Error> {
    R::decode(value).map_err(row_error(key))
}

/// Parses the key after its first `skip` bytes.
pub(crate) fn parse_key<K: KeyPart>(key: &[u8], skip: usize) -> Result<K, Error> {
    let rest = key.get(skip..).ok_or(DecodeError("key is truncated"));
    rest.and_then(|mut rest| K::parse(&mut rest)).map_err(row_error(key))
}

pub(crate) fn decode_entries<K: KeyPart, R: Row>(entries: &[Entry], skip: usize) -> Result<Vec<(K, R)>, Error> {
    entries.iter().map(|(key, value)| Ok((parse_key(key, skip)?, decode(key, value)?))).collect()
}

impl ReadState for Snapshot {
    fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.get(TABLE, key)?)
    }

    fn entries(
        &self,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Entry>, Error> {
        let scan = self.scan(TABLE, (lower, upper))?;
        let entries: Result<_, _> = match direction {
            Direction::Ascending => scan.take(limit).collect(),
            Direction::Descending => scan.rev().take(limit).collect(),
        };
        Ok(entries?)
    }
}
