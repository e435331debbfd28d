//! Recomputes the indexes and counters of the trash from its entries.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, RepositoryName};

use super::Rows;
use crate::rows::{Blob, BlobEntry, Policy, TrashUsage};
use crate::table::read::ReadState;
use crate::table::space::Space;
use crate::table::team::{DeletedBlobRow, TeamTrash, TrashCounters};
use crate::table::trash::{
    CountRow, DeletedManifest, EntryRow, Index, Item, TrashJob, TrashedManifest, blob_key, deleted_key, image_job_key,
    unlinked_key,
};

pub(super) fn check(rows: &Rows<'_>) {
    let mut manifests: BTreeMap<(RepositoryName, Digest), TrashedManifest> = rows.map(Space::TrashManifests);
    check_team_trash(rows, &manifests);
    let exists = |(name, digest): &(RepositoryName, Digest)| {
        rows.0.manifest(name, digest).unwrap().is_some()
            || rows.0.contains_key(&Item::manifest(digest).key(name)).unwrap()
    };
    let mut blob_entries = BTreeMap::<(RepositoryName, Digest), CountRow>::new();
    let (mut indexes, mut totals) = (BTreeSet::new(), BTreeMap::<RepositoryName, TrashUsage>::new());
    for ((name, item), entry) in rows.map::<(RepositoryName, Item), EntryRow>(Space::TrashEntries) {
        indexes.extend(item.index_keys(&name, &entry.deletion));
        let usage = totals.entry(name.clone()).or_default();
        if let Some(tag) = &item.tag {
            let target = rows.0.tag(&name, tag).unwrap().map(|row| row.digest);
            assert_ne!(target, Some(item.digest), "{name}:{tag} is both live and trashed");
            assert!(exists(&(name, item.digest)), "trashed tag {tag} has no manifest");
            usage.tags += 1;
            continue;
        }
        assert_eq!(rows.0.manifest(&name, &item.digest).unwrap(), None, "a manifest is both live and trashed");
        let trashed = manifests.remove(&(name.clone(), item.digest)).expect("a trashed manifest has a body");
        indexes.extend(trashed.index_keys(&name, &item.digest));
        usage.manifests += 1;
        usage.bytes += trashed.row.size;
        trashed.blobs.iter().for_each(|blob| blob_entries.entry((name.clone(), *blob)).or_default().0 += 1);
    }
    assert!(manifests.is_empty(), "trashed bodies without entries: {:?}", manifests.keys());
    assert_eq!(rows.map::<_, CountRow>(Space::TrashBlobEntries), blob_entries, "trash entries");
    let mut blobs = BTreeMap::<Digest, CountRow>::new();
    for (name, digest) in blob_entries.into_keys() {
        indexes.extend(Some(unlinked_key(&name, &digest)).filter(|key| rows.0.contains_key(key).unwrap()));
        totals.entry(name).or_default().bytes += rows.0.blob(&digest).unwrap().expect("a trashed blob exists").size;
        blobs.entry(digest).or_default().0 += 1;
    }
    for (digest, count) in blobs {
        assert_eq!(rows.0.row(&blob_key(&digest)).unwrap(), Some(count), "trash entries of {digest}");
        indexes.insert(blob_key(&digest));
    }
    let deleted =
        rows.0.list::<(RepositoryName, Digest), DeletedManifest>(&Index::Deleted.key().build(), None, usize::MAX);
    for (key, row) in deleted.unwrap() {
        assert!(!exists(&key), "a permanently deleted manifest is live or trashed");
        indexes.extend([deleted_key(&key.0, &key.1), row.time_key(&key.0, &key.1)]);
    }
    let jobs = rows.map::<RepositoryName, TrashJob>(Space::TrashJobs);
    indexes.extend(jobs.values().filter(|job| job.is_for_image()).map(|job| image_job_key(&job.repository)));
    let stored = rows.in_space(Space::TrashIndexes).into_iter().map(|(key, _)| key);
    assert_eq!(BTreeSet::from_iter(stored.filter(|key| key[1] != Index::FinishedJobs as u8)), indexes, "trash indexes");
    let mut stored: BTreeMap<RepositoryName, TrashUsage> = rows.map(Space::TrashUsage);
    stored.values_mut().for_each(|usage| usage.repository_deleted = None);
    assert_eq!(stored, totals, "trash usage");
    assert!(rows.keys(Space::ImagePulls).iter().all(exists), "pull counts outlive their manifest");
    for (name, item) in rows.keys::<(RepositoryName, Item)>(Space::TrashUndo) {
        assert!(rows.0.contains_key(&item.key(&name)).unwrap(), "an undo row outlives its trash entry");
    }
    let is_listed = |name: &RepositoryName| rows.0.repository(name).unwrap().is_some();
    for name in rows.keys(Space::RepositoryPulls) {
        assert!(is_listed(&name) || totals.contains_key(&name), "pull counts outlive the repository {name}");
    }
    for space in [Space::Tags, Space::Manifests, Space::BlobEntries] {
        assert!(rows.keys(space).iter().all(is_listed), "{space:?} rows outlive their repository");
    }
}

fn check_team_trash(rows: &Rows<'_>, manifests: &BTreeMap<(RepositoryName, Digest), TrashedManifest>) {
    let mut counts = BTreeMap::<Vec<u8>, u64>::new();
    let mut markers = 0;
    for ((name, digest), trashed) in manifests {
        let includes = |counters: &TrashCounters| rows.0.contains_key(&counters.manifests.key(name, digest)).unwrap();
        let Some(counters) = TrashCounters::ALL.into_iter().find(includes) else { continue };
        markers += 1;
        let mut bytes = trashed.row.size;
        for blob in &trashed.blobs {
            let count = counts.entry(counters.blobs.key(name, blob)).or_default();
            *count += 1;
            if *count == 1 && !rows.0.blob_entry(name, blob).unwrap().is_some_and(|entry| entry.present) {
                bytes += rows.0.blob(blob).unwrap().expect("a trashed blob exists").size;
            }
        }
        for prefix in Policy::prefixes(name.as_str()).filter(|_| bytes > 0) {
            *counts.entry(counters.bytes.prefix_key(prefix)).or_default() += bytes;
        }
    }
    let blob_entries: BTreeMap<(RepositoryName, Digest), BlobEntry> = rows.map(Space::BlobEntries);
    for ((name, digest), _) in blob_entries.iter().filter(|(_, entry)| entry.is_hidden()) {
        markers += 1;
        let row = rows.0.row::<CountRow>(&TeamTrash::HiddenBlobEntries.key(name, digest)).unwrap();
        let CountRow(size) = row.expect("a hidden entry has a size");
        for prefix in Policy::prefixes(name.as_str()).filter(|_| size > 0) {
            *counts.entry(TeamTrash::HiddenBytes.prefix_key(prefix)).or_default() += size;
        }
    }
    let is_indexed = |(name, digest): &&(RepositoryName, Digest)| {
        rows.0.contains_key(&TeamTrash::HiddenIn.blob_key(digest).repository(name).build()).unwrap()
    };
    markers += blob_entries.iter().filter(|(key, entry)| entry.is_hidden() && is_indexed(key)).count();
    let blobs: BTreeMap<Digest, Blob> = rows.map(Space::Blobs);
    for (digest, blob) in blobs.iter().filter(|(_, blob)| blob.references == 0) {
        let row = rows.0.row(&TeamTrash::DeletedBlobs.blob_key(digest).build()).unwrap();
        let Some(DeletedBlobRow { owner }) = row else { continue };
        markers += 1;
        for prefix in Policy::prefixes(owner.as_str()).filter(|_| blob.size > 0) {
            *counts.entry(TeamTrash::DeletedBytes.prefix_key(prefix)).or_default() += blob.size;
        }
    }
    assert_eq!(rows.in_space(Space::TeamTrash).len(), markers + counts.len(), "rows of the team trash");
    for (key, count) in counts {
        assert_eq!(rows.0.row(&key).unwrap(), Some(CountRow(count)), "team trash at {key:?}");
    }
}
