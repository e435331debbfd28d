//! Keeps the set of manifests and blobs that break an image.
//!
//! Pushes, deletions and replica reports cost a few reads each, through the journal. Two paged scans do the rest. The
//! scan of all blobs runs when a store stops being readable, unless another store has every blob. The scan of all
//! references runs at startup and after blobs became unreadable, because no index maps blobs to repositories. It also
//! runs when a strict placement has no working region left.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::mem::take;
use std::sync::Arc;

use domain::{Digest, RepositoryName, Revision, StoreId};
use state::ContentKey;
use state::rows::{Child, ImportPhase, Policy};
use state::view::{Content, Error, View};

use super::conditions::Conditions;
use super::content::{Checker, Fault, blob_fault};
use super::report::{Findings, Report};

/// Rows that each scan reads per step.
const PAGE_SIZE: usize = if cfg!(test) { 8 } else { 50_000 };
/// For each kind of fault, so that many of one kind cannot hide another.
const PARTS_MAX: usize = if cfg!(test) { 16 } else { 10_000 };
/// With this many unreadable blobs, the scan of references checks every blob instead.
const UNREADABLE_MAX: usize = if cfg!(test) { 16 } else { 100_000 };

type Parts = BTreeMap<RepositoryName, BTreeSet<Digest>>;

#[derive(Default)]
struct BlobScan {
    last: Option<Digest>,
}

#[derive(Default)]
struct ReferenceScan {
    last: Option<(RepositoryName, Child)>,
    unreadable: HashSet<Digest>,
}

#[derive(Default)]
pub(crate) struct Tracker {
    /// The inputs of the last step.
    revision: Revision,
    conditions: Arc<Conditions>,
    readable_stores: BTreeSet<StoreId>,
    open_stores: BTreeSet<StoreId>,
    exemptions: BTreeSet<String>,
    /// By the prefix of each zone: whether it is cut off.
    zones: BTreeMap<String, bool>,
    /// A running scan always finishes before the next starts, so that a flapping node cannot starve it.
    blob_scan: Option<BlobScan>,
    next_blob_scan: Option<BlobScan>,
    reference_scan: Option<ReferenceScan>,
    next_reference_scan: Option<ReferenceScan>,
    faulty: Parts,
    /// The kinds of fault of which some parts were dropped.
    overflowed: BTreeSet<Fault>,
}

impl Tracker {
    /// Does a bounded amount of work. `changes` are the journal's keys, or `None` if some were missed. Returns `None`
    /// if the last report still holds. After an error, the next call must pass no changes.
    pub(crate) fn step(
        &mut self,
        view: &View,
        conditions: Arc<Conditions>,
        changes: Option<Vec<ContentKey>>,
    ) -> Result<Option<Report>, Error> {
        if changes.is_none() {
            self.scan_everything();
        }
        if !self.is_scanning() && view.revision() == self.revision && conditions == self.conditions {
            return Ok(None);
        }
        self.revision = view.revision();
        self.follow_cluster(view, conditions)?;
        self.follow_zones(view)?;
        let mut candidates = self.faulty.clone();
        self.follow_changes(view, changes.unwrap_or_default(), &mut candidates)?;
        self.scan_blobs(view)?;
        self.scan_references(view, &mut candidates)?;
        let mut report = self.check(view, candidates)?.into_report(view, &self.conditions)?;
        report.status.is_checking = self.is_scanning();
        Ok(Some(report))
    }

    fn is_scanning(&self) -> bool {
        self.blob_scan.is_some()
            || self.next_blob_scan.is_some()
            || self.reference_scan.is_some()
            || self.next_reference_scan.is_some()
    }

    fn scan_everything(&mut self) {
        self.next_blob_scan.get_or_insert_default();
        self.next_reference_scan.get_or_insert_default();
    }

    fn follow_cluster(&mut self, view: &View, conditions: Arc<Conditions>) -> Result<(), Error> {
        let before = std::mem::replace(&mut self.conditions, Arc::clone(&conditions));
        let mut stores = view.stores()?;
        stores.retain(|store| store.open);
        let open_stores = stores.iter().map(|store| store.id).collect();
        stores.retain(|store| {
            let node = conditions.of(store.node);
            node.read_fault.is_none() && !node.has_unlisted_damage
        });
        let readable_stores = stores.iter().map(|store| store.id).collect();
        if !self.readable_stores.is_subset(&readable_stores) || !self.open_stores.is_subset(&open_stores) {
            self.next_blob_scan.get_or_insert_default();
        }
        self.readable_stores = readable_stores;
        self.open_stores = open_stores;
        let exemptions = exemptions(view)?;
        if !self.exemptions.is_subset(&exemptions) || before.is_restoring() && !conditions.is_restoring() {
            self.scan_everything();
        }
        self.exemptions = exemptions;
        // The scan of blobs passes over a damaged replica, because its store is readable.
        let is_scan_starting = self.blob_scan.is_none() && self.next_blob_scan.is_some();
        for (node, condition) in &conditions.0 {
            for replica in &condition.damaged {
                if is_scan_starting || !before.of(*node).damaged.contains(replica) {
                    self.check_blob(view, replica.0)?;
                }
            }
        }
        Ok(())
    }

    fn follow_zones(&mut self, view: &View) -> Result<(), Error> {
        let mut zones = BTreeMap::new();
        for zone in view.zones()?.under("") {
            zones.insert(zone.prefix.clone(), zone.is_strict && self.conditions.is_cut_off(view, &zone.prefix)?);
        }
        if zones != self.zones && zones.values().any(|is_cut_off| *is_cut_off) {
            self.next_reference_scan.get_or_insert_default();
        }
        self.zones = zones;
        Ok(())
    }

    fn follow_changes(&mut self, view: &View, changes: Vec<ContentKey>, candidates: &mut Parts) -> Result<(), Error> {
        let mut blobs = BTreeSet::new();
        for key in BTreeSet::from_iter(changes) {
            if let Some(digest) = key.replicated_blob() {
                blobs.insert(digest);
                continue;
            }
            let (repository, content) = view.content(&key)?;
            let digests = match content {
                Content::BlobEntry(digest, _) | Content::Manifest(digest, None) => vec![digest],
                Content::Manifest(digest, Some(_)) => {
                    view.children(&repository, &digest)?.iter().map(|child| child.digest).collect()
                }
                Content::Repository { .. } | Content::Tag(..) => continue,
            };
            candidates.entry(repository).or_default().extend(digests);
        }
        blobs.into_iter().try_for_each(|digest| self.check_blob(view, digest))
    }

    /// Queues an unreadable blob for the next scan of references.
    fn check_blob(&mut self, view: &View, digest: Digest) -> Result<(), Error> {
        if !self.is_queue_full()
            && blob_fault(view, &self.conditions, &digest)?.is_some()
            && view.blob(&digest)?.is_some_and(|blob| blob.references > 0)
        {
            self.next_reference_scan.get_or_insert_default().unreadable.insert(digest);
        }
        Ok(())
    }

    fn is_queue_full(&self) -> bool {
        self.next_reference_scan.as_ref().is_some_and(|scan| scan.unreadable.len() >= UNREADABLE_MAX)
    }

    fn scan_blobs(&mut self, view: &View) -> Result<(), Error> {
        let Some(scan) = self.blob_scan.take().or_else(|| self.next_blob_scan.take()) else { return Ok(()) };
        for store in &self.readable_stores {
            if view.has_every_blob(*store)? {
                return Ok(());
            }
        }
        let (outside, last) = view.blobs_outside(&self.readable_stores, scan.last.as_ref(), PAGE_SIZE)?;
        outside.into_iter().try_for_each(|digest| self.check_blob(view, digest))?;
        self.blob_scan = (last.is_some() && !self.is_queue_full()).then_some(BlobScan { last });
        Ok(())
    }

    fn scan_references(&mut self, view: &View, candidates: &mut Parts) -> Result<(), Error> {
        let scan = self.reference_scan.take().or_else(|| self.next_reference_scan.take());
        let Some(ReferenceScan { last, unreadable }) = scan else { return Ok(()) };
        let page = view.distinct_children(last.as_ref(), PAGE_SIZE)?;
        let last = page.get(PAGE_SIZE - 1).cloned();
        let should_check_all = unreadable.len() >= UNREADABLE_MAX;
        for (repository, child) in page {
            // A referenced blob cannot be deleted, so only these two kinds of child can be absent. If the first
            // reference is of neither kind, the repository has the blob, whatever the other references say.
            let may_be_absent = child.manifest || child.missing;
            let is_cut_off = Policy::prefixes(repository.as_str()).find_map(|zone| self.zones.get(zone)) == Some(&true);
            if may_be_absent || should_check_all || is_cut_off || unreadable.contains(&child.digest) {
                candidates.entry(repository).or_default().insert(child.digest);
            }
        }
        self.reference_scan = last.is_some().then_some(ReferenceScan { last, unreadable });
        Ok(())
    }

    /// Keeps the candidates that break a manifest.
    fn check(&mut self, view: &View, candidates: Parts) -> Result<Findings, Error> {
        let mut findings = Findings::default();
        let mut counts = BTreeMap::<Fault, usize>::new();
        self.faulty.clear();
        for (repository, digests) in candidates {
            let mut checker = Checker::new(view, &self.conditions, &repository)?;
            let mut found = BTreeMap::<Fault, (Vec<Digest>, BTreeSet<Digest>)>::new();
            for digest in digests {
                let Some((fault, manifests)) = checker.breakage(digest)? else { continue };
                let count = counts.entry(fault).or_default();
                if *count == PARTS_MAX {
                    self.overflowed.insert(fault);
                    continue;
                }
                *count += 1;
                self.faulty.entry(repository.clone()).or_default().insert(digest);
                let (parts, broken) = found.entry(fault).or_default();
                parts.push(digest);
                broken.extend(manifests);
            }
            found.into_iter().try_for_each(|(fault, found)| findings.add(view, &repository, fault, found))?;
        }
        findings.is_truncated |= !self.overflowed.is_empty();
        for fault in take(&mut self.overflowed) {
            if counts.get(&fault).is_some_and(|count| *count > PARTS_MAX / 2) {
                self.overflowed.insert(fault);
            } else {
                // Repairs have made room for the parts that were dropped.
                self.scan_everything();
            }
        }
        Ok(findings)
    }
}

/// Describes the settings under which content may be absent. When one ends, content that it covered can be a fault.
fn exemptions(view: &View) -> Result<BTreeSet<String>, Error> {
    let mut exemptions = BTreeSet::from_iter(view.upstreams()?.iter().map(|row| format!("cache {}", row.prefix)));
    let cutovers = view.imports()?.into_iter().filter(|job| job.phase == ImportPhase::Cutover);
    exemptions.extend(cutovers.map(|job| format!("cut-over {}", job.name)));
    let (sparse, strict): (Vec<_>, Vec<_>) = view.policies()?.into_iter().partition(|(_, policy)| policy.sparse);
    let mut exceptions = BTreeMap::from_iter(sparse.iter().map(|(prefix, _)| (prefix.as_str(), Vec::new())));
    for (prefix, _) in &strict {
        if let Some(parent) = Policy::prefixes(prefix).find(|parent| exceptions.contains_key(parent)) {
            exceptions.entry(parent).or_default().push(prefix);
        }
    }
    exemptions.extend(exceptions.iter().map(|(prefix, strict)| format!("sparse {prefix} except {strict:?}")));
    Ok(exemptions)
}
