//! Recomputes the indexes, counters and blob references of scanning from its rows.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, RepositoryName, Revision};

use super::Rows;
use crate::apply::scan::images::initial_scan;
use crate::rows::{
    ImageScan, PackageSet, ScanCounts, ScanException, ScanJob, ScanJobId, ScanJobKind, ScanLease, ScanStatus,
};
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::scan::{self, Index, ReadScans as _};
use crate::table::space::{Space, root};
use crate::table::trash::{CountRow, Item};

type ByDigest<T> = BTreeMap<(RepositoryName, Digest), T>;

pub(super) fn check(rows: &Rows<'_>) {
    let images: ByDigest<ImageScan> = rows.map(Space::ImageScans);
    let sets: ByDigest<PackageSet> = rows.map(Space::PackageSets);
    check_images(rows, &images);
    check_references(rows, &images, &sets);
    check_counts(rows, &images, &sets);
    check_jobs(rows, &images, &sets);
    let exceptions = rows.in_space(Space::ScanExceptions).len() as u64;
    assert_eq!(rows.0.scan_totals().unwrap().exceptions, exceptions, "number of exceptions");
}

fn stored_keys(rows: &Rows<'_>, space: Space) -> BTreeSet<Vec<u8>> {
    rows.in_space(space).into_iter().map(|(key, _)| key).collect()
}

/// A row lasts as long as its image. Without a running backfill, the live images under scanning have one.
fn check_images(rows: &Rows<'_>, images: &ByDigest<ImageScan>) {
    for ((name, digest), row) in images {
        let is_live = rows.0.manifest(name, digest).unwrap().is_some();
        let is_trashed = rows.0.contains_key(&Item::manifest(digest).key(name)).unwrap();
        assert_eq!((is_live, is_trashed), (!row.is_trashed, row.is_trashed), "scan of {name} {digest}");
        assert!(row.status != ScanStatus::Scanned || row.documents.is_some(), "{name} {digest} has no documents");
    }
    if !rows.in_space(Space::ScanBackfills).is_empty() {
        return;
    }
    for key @ (name, digest) in &rows.keys::<(RepositoryName, Digest)>(Space::Manifests) {
        let is_scanning = rows.0.is_scanning(name.as_str()).unwrap();
        let needs_row = is_scanning && initial_scan(rows.0, name, digest).unwrap().is_some();
        assert_eq!(images.contains_key(key), needs_row, "whether {name} {digest} has a scan row");
    }
}

fn check_references(rows: &Rows<'_>, images: &ByDigest<ImageScan>, sets: &ByDigest<PackageSet>) {
    let mut blob_entries = ByDigest::<CountRow>::new();
    let mut add_entry =
        |name: &RepositoryName, blob: Digest| blob_entries.entry((name.clone(), blob)).or_default().0 += 1;
    let mut indexes = BTreeSet::new();
    let mut members = ByDigest::<u64>::new();
    for ((name, digest), row) in images {
        indexes.insert(Index::ImageRepositories.key().digest(digest).repository(name).build());
        let Some(documents) = row.documents else { continue };
        add_entry(name, documents.sbom);
        add_entry(name, documents.packages);
        indexes.insert(scan::set_images_prefix(name, &documents.packages).digest(digest).build());
        *members.entry((name.clone(), documents.packages)).or_default() += u64::from(!row.is_trashed);
    }
    for ((name, packages), set) in sets {
        indexes.insert(Index::SetRepositories.key().digest(packages).repository(name).build());
        add_entry(name, set.findings.document);
        let live = rows.0.set_images(name, packages, usize::MAX).unwrap();
        assert_eq!(live.len() as u64, set.images, "live images in the index of {name} {packages}");
    }
    for artifact in rows.0.scan_database().unwrap().active.iter().flat_map(|active| active.artifacts()) {
        add_entry(&artifact.repository, artifact.layer);
    }
    let stored_members: ByDigest<u64> = sets.iter().map(|(key, set)| (key.clone(), set.images)).collect();
    assert_eq!(stored_members, members, "images of package sets");
    assert!(
        blob_entries.keys().all(|(_, blob)| rows.0.blob(blob).unwrap().is_some()),
        "a scan document does not exist"
    );
    assert_eq!(rows.map::<_, CountRow>(Space::ScanBlobEntries), blob_entries, "scan entries");
    for (key, value) in rows.in_space(Space::ScanExceptions) {
        let until_ms = decode::<ScanException>(&key, &value).unwrap().until_ms;
        let has_expired = !rows.0.contains_key(&scan::due_key(until_ms, &key)).unwrap();
        indexes.insert(scan::due_key(if has_expired { until_ms + ScanException::KEPT_MS } else { until_ms }, &key));
    }
    assert_eq!(stored_keys(rows, Space::ScanIndexes), indexes, "scan indexes");
}

fn check_counts(rows: &Rows<'_>, images: &ByDigest<ImageScan>, sets: &ByDigest<PackageSet>) {
    let mut expected = BTreeMap::<Vec<u8>, ScanCounts>::new();
    for ((name, _), row) in images.iter().filter(|(_, row)| !row.is_trashed) {
        let worst =
            row.documents.and_then(|documents| sets[&(name.clone(), documents.packages)].findings.counts.worst());
        for key in [root(Space::ScanCounts), scan::repository_key(Space::ScanCounts, name)] {
            let counts = expected.entry(key).or_default();
            counts.statuses[row.status as usize] += 1;
            if let Some(worst) = worst {
                counts.worst[worst as usize] += 1;
            }
        }
    }
    for (key, value) in rows.in_space(Space::ScanCounts) {
        let stored = ScanCounts { changed: Revision(0), ..decode(&key, &value).unwrap() };
        assert_eq!(stored, expected.remove(&key).unwrap_or_default(), "scan counters");
    }
    assert!(expected.is_empty(), "missing scan counters: {expected:?}");
    for name in rows.keys::<RepositoryName>(Space::AnnouncedAdvisories) {
        let has_counts = rows.0.contains_key(&scan::repository_key(Space::ScanCounts, &name)).unwrap();
        assert!(has_counts, "the announced advisories of {name} would never be deleted");
    }
}

/// Every job has something to scan, and no pending image lacks a job.
fn check_jobs(rows: &Rows<'_>, images: &ByDigest<ImageScan>, sets: &ByDigest<PackageSet>) {
    let jobs: BTreeMap<ScanJobId, ScanJob> = rows.map(Space::ScanJobs);
    let mut counts = [0; 2];
    for job in jobs.keys() {
        let key = (job.repository.clone(), job.digest);
        let has_subject = match job.kind {
            ScanJobKind::Catalog => images.get(&key).is_some_and(|row| !row.is_trashed),
            ScanJobKind::Match => sets.get(&key).is_some_and(|set| set.images > 0),
        };
        assert!(has_subject, "{job:?} has nothing to scan");
        counts[job.kind as usize] += 1;
    }
    assert_eq!(rows.0.scan_totals().unwrap().jobs, counts, "number of scan jobs");
    let queue = BTreeSet::from_iter(jobs.iter().map(|(job, row)| scan::queue_key(job, row)));
    assert_eq!(stored_keys(rows, Space::ScanQueue), queue, "scan queue");
    for ((name, digest), _) in images.iter().filter(|(_, row)| row.status == ScanStatus::Pending && !row.is_trashed) {
        let job = ScanJobId { kind: ScanJobKind::Catalog, digest: *digest, repository: name.clone() };
        assert!(jobs.contains_key(&job), "{job:?} is missing");
    }
    for (key, value) in rows.in_space(Space::ScanLeases) {
        let lease: ScanLease = decode(&key, &value).unwrap();
        let job_key = [key.as_slice(), lease.repository.as_str().as_bytes(), &[0]].concat();
        assert!(jobs.contains_key(&parse_key::<ScanJobId>(&job_key, 1).unwrap()), "{lease:?} has outlived its job");
    }
}
