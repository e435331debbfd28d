//! Finds the blobs that would be lost if members left. A member may hold millions of replicas, so the scan runs in
//! time-limited batches that each return a cursor.

use std::collections::BTreeSet;
use std::time::Duration;

use domain::{Digest, MemberId, RepositoryName, StoreId};
use runtime::clock::{self, Instant};
use serde::{Deserialize, Serialize};
use state::rows::{MemberState, ReplicaAccess};
use state::view::{Error as StateError, View};

use crate::types::{LeaveResponse, SoleReplica};

pub(crate) const BATCH_DURATION: Duration = Duration::from_secs(1);
/// Maximum number of sole replicas, and of repositories, listed per batch.
const EXAMPLES_MAX: usize = 20;
/// Rows read per state view.
const PAGE_SIZE: usize = 1000;

/// Where a scan resumes. Opaque to the client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// Sole replicas were found, so the scan must also find the repositories that contain them.
    found: bool,
    at: ScanPosition,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum ScanPosition {
    /// Resume after a replica in `store`, or at the start of the first store with this id or a higher one.
    Copies { store: [u8; 16], after: Option<String> },
    /// Resume after an entry of `repository`, or after the whole repository.
    BlobEntries { repository: Option<String>, after: Option<String> },
}

impl Default for ScanPosition {
    fn default() -> Self {
        ScanPosition::Copies { store: [0; 16], after: None }
    }
}

/// Selects the blobs that the leaving members provide and no other member confirms.
pub(crate) type FindSoleReplicas<'a> = &'a dyn Fn(Vec<Digest>) -> Result<BTreeSet<Digest>, StateError>;

/// The members to scan, and the unreachable or unhealthy members whose replicas do not count.
pub(crate) struct Scope<'a> {
    pub(crate) members: &'a [MemberId],
    pub(crate) unreachable: &'a [MemberId],
    pub(crate) find_sole_replicas: FindSoleReplicas<'a>,
}

impl Scope<'_> {
    /// True if the scan has already seen the blob in the store of a sibling. It visits stores by id.
    fn is_counted_before(&self, view: &View, digest: &Digest, store: StoreId) -> Result<bool, StateError> {
        if self.members.len() < 2 {
            return Ok(false);
        }
        Ok(view.holders(digest)?.iter().any(|holder| {
            holder.access == ReplicaAccess::Local && holder.store.0 < store.0 && self.members.contains(&holder.member)
        }))
    }

    /// True if a repository needs the blob, and no other member would fetch it.
    fn is_stranded(&self, view: &View, digest: &Digest) -> Result<bool, StateError> {
        for row in view.members()? {
            let is_other = !self.members.contains(&row.id) && !self.unreachable.contains(&row.id);
            let is_fetching = matches!(row.state, MemberState::Ready | MemberState::Backfilling);
            if is_other && is_fetching && view.is_target(row.id, digest)? {
                return Ok(false);
            }
        }
        Ok(view.blob(digest)?.is_some_and(|blob| blob.references > 0))
    }
}

/// Scans from the cursor until the deadline, and always at least one page. The response's `next` is empty when the scan
/// is complete.
pub(crate) fn scan_batch(
    read: impl Fn() -> Result<View, StateError>,
    scope: &Scope<'_>,
    mut cursor: Cursor,
    deadline: Instant,
) -> Result<LeaveResponse, StateError> {
    let mut totals = ScanTotals::default();
    loop {
        // Open a new view for each page, because a long-lived view pins pages of the state file.
        let view = read()?;
        let next = match cursor.at {
            ScanPosition::Copies { store, after } => totals.scan_replicas(&view, scope, cursor.found, store, after)?,
            ScanPosition::BlobEntries { repository, after } => {
                totals.scan_blob_entries(&view, scope, repository, after)?
            }
        };
        totals.response.revision = view.revision().0;
        cursor = match next {
            Some(next) if clock::now() < deadline => next,
            next => return Ok(totals.finish(next.as_ref())),
        };
    }
}

#[derive(Default)]
struct ScanTotals {
    response: LeaveResponse,
    /// The largest sole replicas.
    examples: BTreeSet<(u64, String)>,
}

fn parse<T, E: std::fmt::Display>(parsed: Result<T, E>) -> Result<T, StateError> {
    parsed.map_err(|error| StateError { detail: format!("invalid scan cursor: {error}") })
}

impl ScanTotals {
    fn finish(mut self, next: Option<&Cursor>) -> LeaveResponse {
        let examples = self.examples.into_iter().rev();
        self.response.examples = examples.map(|(bytes, digest)| SoleReplica { digest, bytes }).collect();
        self.response.next = next.and_then(|next| serde_json::to_vec(next).ok()).unwrap_or_default().into();
        self.response
    }

    /// Scans one page of replicas, and returns the next cursor.
    fn scan_replicas(
        &mut self,
        view: &View,
        scope: &Scope<'_>,
        found: bool,
        from: [u8; 16],
        after: Option<String>,
    ) -> Result<Option<Cursor>, StateError> {
        let stores = view.stores()?.into_iter().filter(|store| store.open && scope.members.contains(&store.member));
        let mut stores: Vec<StoreId> = stores.map(|store| store.id).filter(|store| store.0 >= from).collect();
        stores.sort_unstable_by_key(|store| store.0);
        let blob_entries = ScanPosition::BlobEntries { repository: None, after: None };
        let Some(store) = stores.first() else { return Ok(found.then_some(Cursor { found, at: blob_entries })) };
        // If the cursor's store has been closed, start the next store from its beginning.
        let after = after.filter(|_| store.0 == from).map(|after| parse(Digest::parse(&after))).transpose()?;
        let page = view.held_by(*store, after.as_ref(), PAGE_SIZE)?;
        let mut digests = Vec::new();
        for (digest, _copy) in &page {
            digests.extend((!scope.is_counted_before(view, digest, *store)?).then_some(*digest));
        }
        let sole = (scope.find_sole_replicas)(digests.clone())?;
        for digest in &digests {
            let size = view.blob(digest)?.map_or(0, |blob| blob.size);
            self.response.copies += 1;
            self.response.bytes += size;
            if sole.contains(digest) {
                self.response.stranded += u64::from(scope.is_stranded(view, digest)?);
                self.response.last_copies += 1;
                self.response.last_copy_bytes += size;
                self.examples.insert((size, digest.to_string()));
                if self.examples.len() > EXAMPLES_MAX {
                    self.examples.pop_first();
                }
            }
        }
        let found = found || self.response.last_copies > 0;
        let at = match (page.last(), stores.get(1)) {
            (Some((last, _)), _) if page.len() == PAGE_SIZE => {
                ScanPosition::Copies { store: store.0, after: Some(last.to_string()) }
            }
            (_, Some(next)) => ScanPosition::Copies { store: next.0, after: None },
            (_, None) if found => blob_entries,
            (_, None) => return Ok(None),
        };
        Ok(Some(Cursor { found, at }))
    }

    /// Scans about one page of blob entries, and returns the next cursor.
    fn scan_blob_entries(
        &mut self,
        view: &View,
        scope: &Scope<'_>,
        last: Option<String>,
        after: Option<String>,
    ) -> Result<Option<Cursor>, StateError> {
        let mut pending = view.repositories(last.as_deref(), PAGE_SIZE)?;
        let is_last_page = pending.len() < PAGE_SIZE;
        let mut after = after.map(|after| parse(Digest::parse(&after))).transpose()?;
        if let (Some(_), Some(resumed)) = (after, &last) {
            pending.insert(0, parse(RepositoryName::parse(resumed))?);
        }
        let next = |repository: &RepositoryName, after: Option<Digest>| {
            let (repository, after) = (Some(repository.to_string()), after.map(|after| after.to_string()));
            Ok(Some(Cursor { found: true, at: ScanPosition::BlobEntries { repository, after } }))
        };
        let mut rows = 0;
        let mut pages = Vec::new();
        for repository in &pending {
            let page = view.blob_entries(repository, after.take().as_ref(), PAGE_SIZE)?;
            rows += page.len() + 1;
            pages.push((repository, page));
            if rows >= PAGE_SIZE {
                break;
            }
        }
        let stored = pages.iter().flat_map(|(_, page)| page).map(|(digest, _)| *digest);
        let sole = (scope.find_sole_replicas)(stored.collect())?;
        for (repository, page) in &pages {
            if page.iter().any(|(digest, entry)| entry.present && sole.contains(digest)) {
                self.response.repositories_total += 1;
                if self.response.repositories.len() < EXAMPLES_MAX {
                    self.response.repositories.push(repository.to_string());
                }
            } else if let Some((end, _)) = page.last().filter(|_| page.len() == PAGE_SIZE) {
                return next(repository, Some(*end));
            }
        }
        match pages.last() {
            Some((end, _)) if !is_last_page || rows >= PAGE_SIZE => next(end, None),
            Some(_) | None => Ok(None),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
