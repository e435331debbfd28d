//! Checks the state's invariants by recomputing its indexes and counters from the rows.

mod regions;
mod remote;
mod scan;
mod team;
mod trash;

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, MemberId, ReplicaId, RepositoryName, Revision, StoreId, Tag};
use kv::database::{Entry, Snapshot};

use crate::codec::Row;
use crate::rows::{
    Blob, BlobEntry, Decommission, Holder, Manifest, MemberState, Policy, QuotaRow, ReplicaAccess, Repository, TagRow,
    Usage,
};
use crate::table::TABLE;
use crate::table::cluster::{BlobTotals, DeferredBlobsRow};
use crate::table::content::{BodyRow, ChildKind, DeletedTagRow, HeldRow, HolderRow, TagMoveRow, WantedRow};
use crate::table::events::{EventsRow, event_log};
use crate::table::placement::BlobPlacementRow;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::{ReadState, decode};
use crate::table::space::{KeyPart, Space, root};
use crate::view::{Freshness, View};

type RepositoryCounts<T> = BTreeMap<(RepositoryName, T), u64>;

struct Rows<'a>(&'a Snapshot);

impl Rows<'_> {
    fn in_space(&self, space: Space) -> Vec<Entry> {
        self.0.scan_prefix(TABLE, &root(space)).unwrap().collect::<Result<_, _>>().unwrap()
    }

    fn map<K: KeyPart + Ord, R: Row>(&self, space: Space) -> BTreeMap<K, R> {
        self.0.all(space).unwrap().into_iter().collect()
    }

    fn keys<K: KeyPart + Ord>(&self, space: Space) -> BTreeSet<K> {
        self.0.keys(&root(space), None, usize::MAX).unwrap().into_iter().collect()
    }
}

/// Panics on the first violated invariant.
///
/// Set `store_reopened` if a lost store has been reopened. Until its member's backfill passes a blob, that member may
/// both hold and want the blob, and other members may not want it yet.
pub(crate) fn check(snapshot: Snapshot, store_reopened: bool) {
    let rows = Rows(&snapshot);
    check_blob_entries(&rows);
    check_manifests(&rows);
    check_tags(&rows);
    check_replicas(&rows);
    check_backlogs(&rows, store_reopened);
    check_decommissions(&rows);
    check_placements(&rows);
    check_quotas(&rows);
    check_untagged(&rows);
    check_events(&rows);
    regions::check(&rows);
    trash::check(&rows);
    remote::check(&rows);
    team::check(&rows);
    scan::check(&rows);
    super::gates::check_invariants(&snapshot);
    super::blocks::check_invariants(&snapshot);
    super::digest_index::check_invariants(&snapshot);
    let view = View::new(snapshot, Revision(0), Freshness::Local);
    assert_eq!(view.state_hash().unwrap(), view.recompute_hash().unwrap(), "stored and recomputed state hashes differ");
}

/// The event log has no holes, and pending tags refer to existing members and tags.
fn check_events(rows: &Rows<'_>) {
    let log = event_log(rows.0).unwrap();
    let mut count = log.written - log.retained;
    for (revision, row) in rows.map::<u64, EventsRow>(Space::Events) {
        assert!(revision > log.dropped.revision.0, "an evicted event is still stored");
        assert_eq!(row.earlier, count, "count of earlier events");
        count += row.events.len() as u64;
    }
    assert_eq!(count, log.written, "total event count");
    for (member, repository, tag) in rows.keys::<(MemberId, RepositoryName, Tag)>(Space::PendingTags) {
        let exists = rows.0.member(member).unwrap().is_some() && rows.0.tag(&repository, &tag).unwrap().is_some();
        assert!(exists, "pending tag {repository}:{tag} in region {member} is dangling");
    }
}

fn all_blob_entries(rows: &Rows<'_>) -> BTreeMap<(RepositoryName, Digest), BlobEntry> {
    rows.map(Space::BlobEntries)
}

/// The references to blobs that clients cannot see.
fn hidden_entries(rows: &Rows<'_>) -> Vec<(RepositoryName, Digest)> {
    [Space::TrashBlobEntries, Space::ScanBlobEntries].into_iter().flat_map(|space| rows.keys(space)).collect()
}

fn all_blobs(rows: &Rows<'_>) -> BTreeMap<Digest, Blob> {
    rows.map(Space::Blobs)
}

fn check_blob_entries(rows: &Rows<'_>) {
    let (blob_entries, blobs) = (all_blob_entries(rows), all_blobs(rows));
    let mut references: RepositoryCounts<Digest> = BTreeMap::new();
    for ((repository, child, _), kind) in rows.map::<(_, _, Digest), ChildKind>(Space::Children) {
        if kind.blob {
            *references.entry((repository, child)).or_default() += 1;
        }
    }
    let mut present: BTreeMap<Digest, u64> = BTreeMap::new();
    let mut idle = BTreeSet::new();
    for ((repository, digest), entry) in &blob_entries {
        let count = references.remove(&(repository.clone(), *digest)).unwrap_or(0);
        assert_eq!(entry.references, count, "references of entry {repository} {digest}");
        assert!(
            !entry.is_hidden() || rows.0.is_level_active(crate::level::NAMESPACES_LEVEL).unwrap(),
            "entry {repository} {digest} is neither present nor referenced"
        );
        assert_eq!(
            entry.unreferenced_since_ms.is_some(),
            entry.references == 0,
            "idle timestamp of entry {repository} {digest}"
        );
        if let Some(since) = entry.unreferenced_since_ms {
            idle.insert((since, repository.clone(), *digest));
        }
        if entry.present {
            assert!(blobs.contains_key(digest), "entry {repository} {digest} without a blob");
            *present.entry(*digest).or_default() += 1;
        }
    }
    for (_, digest) in hidden_entries(rows) {
        *present.entry(digest).or_default() += 1;
    }
    assert!(references.is_empty(), "children without entries: {references:?}");
    assert_eq!(rows.keys(Space::IdleBlobEntries), idle, "index of idle entries");

    let mut idle = BTreeSet::new();
    let mut totals = BlobTotals::default();
    for (digest, blob) in &blobs {
        assert_eq!(blob.references, present.get(digest).copied().unwrap_or(0), "references of blob {digest}");
        assert_eq!(blob.unreferenced_since_ms.is_some(), blob.references == 0, "idle timestamp of blob {digest}");
        if let Some(since) = blob.unreferenced_since_ms {
            idle.insert((since, *digest));
        }
        totals.add(blob.size);
    }
    assert_eq!(rows.keys(Space::IdleBlobs), idle, "index of idle blobs");
    assert_eq!(rows.0.totals().unwrap(), totals, "totals");
}

fn check_manifests(rows: &Rows<'_>) {
    let manifests: BTreeMap<(RepositoryName, Digest), Manifest> = rows.map(Space::Manifests);
    let mut bodies: BTreeMap<(RepositoryName, Digest), BodyRow> = rows.map(Space::Bodies);
    let mut children = BTreeMap::new();
    let mut referrers = BTreeSet::new();
    for ((repository, digest), row) in &manifests {
        let body = bodies.remove(&(repository.clone(), *digest)).expect("a manifest has a body");
        assert_eq!(row.size, body.body.len() as u64, "size of {repository} {digest}");
        for (child, kind) in &body.children {
            children.insert((repository.clone(), *child, *digest), *kind);
        }
        if let Some(subject) = row.subject {
            referrers.insert((repository.clone(), subject, *digest));
        }
    }
    assert!(bodies.is_empty(), "bodies without manifests: {:?}", bodies.keys());
    assert_eq!(
        rows.map::<_, ChildKind>(Space::Children),
        children,
        "child rows differ from the manifests' child lists"
    );
    assert_eq!(rows.keys(Space::Referrers), referrers, "referrers");
    let blob_entries = all_blob_entries(rows);
    for (name, row) in rows.map::<RepositoryName, Repository>(Space::Repositories) {
        let count = |names: Vec<&RepositoryName>| names.into_iter().filter(|other| **other == name).count() as u64;
        assert_eq!(row.manifests, count(manifests.keys().map(|(name, _)| name).collect()), "manifests of {name}");
        assert_eq!(row.blob_entries, count(blob_entries.keys().map(|(name, _)| name).collect()), "entries of {name}");
    }
}

fn check_tags(rows: &Rows<'_>) {
    let tags: BTreeMap<(RepositoryName, Tag), TagRow> = rows.map(Space::Tags);
    let expected: BTreeSet<_> = tags.iter().map(|((name, tag), row)| (name.clone(), row.digest, tag.clone())).collect();
    assert_eq!(rows.keys(Space::Tagged), expected, "the tag index differs from the tags");
    let mut counts: BTreeMap<&RepositoryName, u64> = BTreeMap::new();
    for ((name, tag), row) in &tags {
        *counts.entry(name).or_default() += 1;
        assert!(rows.0.manifest(name, &row.digest).unwrap().is_some(), "tag {name}:{tag} points to a missing manifest");
        let history = rows.0.entries_descending(&crate::table::space::history_prefix(name, tag), None, 1).unwrap();
        let (key, value) = history.first().expect("the last move of a tag is in its history");
        let last: TagMoveRow = decode(key, value).unwrap();
        let is_restored = rows.0.contains_key(&crate::table::undo::restored_key(name, &row.digest)).unwrap();
        assert!(is_restored || key.ends_with(&row.revision.0.to_be_bytes()), "revision of {name}:{tag}");
        assert_eq!(last.digest, Some(row.digest), "last move of {name}:{tag}");
    }
    // Every deleted tag that has a history must be indexed for garbage collection.
    let mut last: BTreeMap<Vec<u8>, (u64, TagMoveRow)> = BTreeMap::new();
    for (key, value) in rows.in_space(Space::TagHistory) {
        let (tag, revision) = key.split_at(key.len() - 8);
        let revision = u64::from_be_bytes(revision.try_into().unwrap());
        last.insert(tag[1..tag.len() - 1].to_vec(), (revision, decode(&key, &value).unwrap()));
    }
    let deleted: BTreeSet<(Vec<u8>, u64)> = rows
        .in_space(Space::DeletedTags)
        .iter()
        .map(|(key, value)| (key[9..].to_vec(), decode::<DeletedTagRow>(key, value).unwrap().0.0))
        .collect();
    for (tag, (revision, row)) in last {
        let name = String::from_utf8_lossy(&tag).into_owned();
        assert!(
            row.digest.is_some() || deleted.contains(&(tag, revision)),
            "the history of {name} would never be pruned"
        );
    }
    for (name, row) in rows.map::<RepositoryName, Repository>(Space::Repositories) {
        assert_eq!(row.tags, counts.get(&name).copied().unwrap_or(0), "tags of {name}");
    }
}

fn check_replicas(rows: &Rows<'_>) {
    let blobs = all_blobs(rows);
    let holders: BTreeMap<(Digest, StoreId), ReplicaId> =
        rows.map(Space::Holders).into_iter().map(|(key, HolderRow { replica, .. })| (key, replica)).collect();
    let held: BTreeMap<(Digest, StoreId), ReplicaId> =
        rows.map(Space::Held).into_iter().map(|((store, digest), HeldRow(id))| ((digest, store), id)).collect();
    assert_eq!(holders, held, "holder rows differ from their inverse index");
    let mut store_totals: BTreeMap<StoreId, BlobTotals> = BTreeMap::new();
    for (digest, store) in holders.keys() {
        let blob = blobs.get(digest).unwrap_or_else(|| panic!("holder of {digest}, which does not exist"));
        assert!(rows.0.store(*store).unwrap().is_some(), "holder in store {store}, which does not exist");
        store_totals.entry(*store).or_default().add(blob.size);
    }
    for (store, row) in rows.0.stores().unwrap() {
        if row.open {
            let totals = store_totals.get(&store).copied().unwrap_or_default();
            assert_eq!(rows.0.store_counters(store).unwrap(), totals, "counters of store {store}");
        }
    }
    for (store, digest) in rows.keys::<(StoreId, Digest)>(Space::Surplus) {
        assert!(holders.contains_key(&(digest, store)), "store {store} does not hold its surplus replica of {digest}");
    }
    for (store, digest, replica) in rows.keys::<(StoreId, Digest, ReplicaId)>(Space::Condemned) {
        assert_ne!(holders.get(&(digest, store)), Some(&replica), "replica {replica} is both held and condemned");
    }
}

/// A blob's target members match its entries, and only target members want it.
fn check_placements(rows: &Rows<'_>) {
    let mut expected: BTreeMap<Digest, BlobPlacementRow> = BTreeMap::new();
    let present = all_blob_entries(rows).into_iter().filter(|(_, entry)| entry.present).map(|(key, _)| key);
    for (repository, digest) in present.chain(hidden_entries(rows)) {
        expected.entry(digest).or_default().add(&rows.0.placement_of_entry(&repository, &digest).unwrap());
    }
    let entry_counts: BTreeMap<Digest, BlobPlacementRow> = rows.map(Space::BlobPlacements);
    for (digest, blob) in all_blobs(rows).iter().filter(|(_, blob)| blob.references > 0) {
        let expected = expected.remove(digest).filter(|entry_counts| entry_counts.blob_entries > 0);
        assert_eq!(
            entry_counts.get(digest),
            expected.as_ref(),
            "placement of {digest}, with {} entries",
            blob.references
        );
    }
    for (member, digest) in rows.keys::<(MemberId, Digest)>(Space::Wanted) {
        assert!(
            rows.0.target_members(&digest).unwrap().includes(member)
                || regions::may_predate_merge(rows, member, &digest),
            "region {member} wants {digest} but is not a target"
        );
    }
}

/// Each quota's usage matches the content that its scan has covered.
fn check_quotas(rows: &Rows<'_>) {
    let quotas: BTreeMap<String, QuotaRow> = rows.map(Space::Quotas);
    let (blob_entries, blobs) = (all_blob_entries(rows), all_blobs(rows));
    let counts_all = rows.0.meta().unwrap().is_some_and(|meta| meta.format_level >= crate::level::SAFEGUARDS_LEVEL);
    for (prefix, row) in quotas {
        let mut used = Usage::default();
        let is_below = |name: &RepositoryName| {
            Policy::prefixes(name.as_str()).any(|other| other == prefix)
                && !rows.0.is_exempt_from(&prefix, name.as_str()).unwrap()
        };
        for (name, counters) in rows.map::<RepositoryName, Repository>(Space::Repositories) {
            if is_below(&name) && row.has_counted(&name, None) {
                used.manifests += counters.manifests;
                used.tags += counters.tags;
                used.repositories += u64::from(counts_all && counters.manifests + counters.blob_entries > 0);
            }
        }
        for ((name, digest), manifest) in rows.map::<(RepositoryName, Digest), Manifest>(Space::Manifests) {
            if counts_all && is_below(&name) && row.has_counted(&name, Some(&digest)) {
                used.bytes += manifest.size;
            }
        }
        for ((name, digest), _) in blob_entries.iter().filter(|(_, entry)| entry.present) {
            if is_below(name) && row.has_counted(name, Some(digest)) {
                used.bytes += blobs[digest].size;
            }
        }
        assert_eq!(row.used, used, "usage of quota `{prefix}`, counted up to {:?}", row.cursor);
    }
}

/// Retention rows are deleted with their manifest.
fn check_untagged(rows: &Rows<'_>) {
    for space in [Space::Untagged, Space::Pulls, Space::ManifestRenewals, Space::Restored] {
        for (name, digest) in rows.keys::<(RepositoryName, Digest)>(space) {
            assert!(
                rows.0.manifest(&name, &digest).unwrap().is_some(),
                "{space:?} row for deleted manifest {name} {digest}"
            );
        }
    }
}

/// The leaving member holds no last replica before the cursor, except for the deferred blobs. Replicas in unreachable
/// members do not count.
fn check_decommissions(rows: &Rows<'_>) {
    let decommissions: BTreeMap<MemberId, Decommission> = rows.map(Space::Decommissions);
    assert!(decommissions.len() <= 1, "more than one decommission: {decommissions:?}");
    let deferred = rows.0.row::<DeferredBlobsRow>(&root(Space::DeferredBlobs)).unwrap().unwrap_or_default().0;
    assert!(deferred.is_empty() || !decommissions.is_empty(), "deferred blobs have outlived their decommission");
    for (member, decommission) in decommissions {
        let row = rows.0.member(member).unwrap().expect("the decommissioned region exists");
        assert_ne!(row.state, MemberState::Leaving, "region {member} is already removed");
        let is_scanned =
            |digest: &Digest| decommission.next.is_some_and(|next| *digest < next) && !deferred.contains(digest);
        for (digest, _) in all_blobs(rows).iter().filter(|(digest, blob)| is_scanned(digest) && blob.references > 0) {
            let holders = rows.0.holders(digest).unwrap();
            let here = holders.iter().any(|holder| holder.is_local_to(member));
            let counts = |other: &MemberId| *other != member && !decommission.unreachable.contains(other);
            let elsewhere = holders.iter().any(|holder| counts(&holder.member));
            assert!(!here || elsewhere, "leaving region {member} holds the last replica of {digest}");
        }
    }
}

fn check_backlogs(rows: &Rows<'_>, store_reopened: bool) {
    let blobs = all_blobs(rows);
    let mut wanted: BTreeMap<MemberId, BTreeMap<Digest, u64>> = BTreeMap::new();
    for ((member, digest), WantedRow { size, .. }) in rows.map::<(MemberId, Digest), _>(Space::Wanted) {
        assert_eq!(blobs.get(&digest).map(|blob| blob.size), Some(size), "wanted {digest} does not exist");
        wanted.entry(member).or_default().insert(digest, size);
    }
    // True if the member's backfill has passed the blob.
    let is_scanned = |member: MemberId, digest: &Digest| match rows.0.member(member).unwrap().map(|row| row.state) {
        Some(MemberState::Ready) => true,
        Some(MemberState::Backfilling) => {
            rows.0.member_counters(member).unwrap().cursor.is_some_and(|cursor| *digest <= cursor)
        }
        Some(MemberState::Joining | MemberState::Leaving) | None => false,
    };
    for (member, row) in rows.0.members().unwrap() {
        let wanted = wanted.remove(&member).unwrap_or_default();
        let counters = rows.0.member_counters(member).unwrap();
        let totals = BlobTotals { blobs: wanted.len() as u64, bytes: wanted.values().sum() };
        assert_eq!(counters.wanted, totals, "backlog of region {member}");
        let holders = |digest: &Digest| rows.0.holders(digest).unwrap();
        let holds = |digest: &Digest| holders(digest).iter().any(|holder| holder.is_local_to(member));
        for digest in wanted.keys().filter(|digest| !store_reopened || is_scanned(member, digest)) {
            assert!(!holds(digest), "region {member} wants {digest}, which it holds");
        }
        // Orphaned replicas are excluded, because the member must fetch those to take them over.
        let is_in_shared_bucket = |holder: &Holder| holder.member == member && holder.access == ReplicaAccess::Shared;
        for digest in wanted.keys().filter(|digest| !store_reopened && is_scanned(member, digest)) {
            assert!(
                !holders(digest).iter().any(is_in_shared_bucket),
                "region {member} wants {digest}, which is already in its bucket"
            );
        }
        let mut remaining = BlobTotals::default();
        for (digest, blob) in &blobs {
            if counters.cursor.is_none_or(|cursor| *digest > cursor) && !wanted.contains_key(digest) && !holds(digest) {
                remaining.add(blob.size);
            }
        }
        if row.state == MemberState::Backfilling {
            // The counter never drops to 0 before the scan ends, so it can be one too high.
            let one_more = BlobTotals { blobs: remaining.blobs + 1, ..remaining };
            let is_consistent = [remaining, one_more].contains(&counters.remaining);
            assert!(is_consistent, "blobs beyond the cursor of region {member}: {counters:?}, recounted {remaining:?}");
        }
        // Replicas of a reopened store enter other backlogs only when their own member's backfill passes them.
        let is_fetchable = |digest: &Digest| {
            let is_new = |holder: &Holder| store_reopened || holder.access == ReplicaAccess::Orphaned;
            holders(digest).iter().any(|holder| !is_new(holder) || is_scanned(holder.member, digest))
        };
        let reads = |digest: &Digest| holders(digest).iter().any(|holder| holder.member == member);
        let is_missing = |digest: &&Digest| {
            rows.0.target_members(digest).unwrap().includes(member)
                && is_scanned(member, digest)
                && !wanted.contains_key(digest)
                && !reads(digest)
                && is_fetchable(digest)
                && !regions::may_predate_merge(rows, member, digest)
        };
        assert_eq!(
            blobs.keys().find(is_missing),
            None,
            "region {member} ({}) neither holds nor wants a blob",
            row.state
        );
    }
    assert!(wanted.is_empty(), "backlogs of deleted regions: {wanted:?}");
}
