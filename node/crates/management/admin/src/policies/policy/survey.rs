//! Counts the blobs that each region stores, has to fetch and has to drop. A region stores a blob if any member does.

use std::collections::BTreeMap;
use std::time::Duration;

use boxed::boxed;
use domain::{Digest, Durability, MemberId, RegionId, RepositoryName};
use runtime::clock::{self, Instant};
use serde::{Deserialize, Serialize};
use state::rows::{Placement, Region};
use state::view::{Error as StateError, View};

use super::model::parse_placement;
use crate::paging::decode_cursor;
use crate::parse::{parse_durability, parse_repository};
use crate::types::{PreviewPolicyRequest, PreviewPolicyResponse, RegionPreview};
use crate::{Error, Services};

/// Time budget of one request.
const BATCH_DURATION: Duration = Duration::from_secs(1);
/// Blob entries read per state view.
const PAGE_SIZE: usize = 500;
/// Maximum number of images listed per response.
const LISTED_MAX: usize = 20;

/// A repository, and how it would be stored.
pub(crate) struct Storage {
    pub(crate) repository: RepositoryName,
    pub(crate) placement: Placement,
    pub(crate) durability: Durability,
}

/// Where a dry run resumes. Opaque to the client.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Cursor {
    /// The repository being scanned.
    repository: Option<String>,
    /// The last entry counted. `None` moves on to the next repository.
    after: Option<String>,
}

/// The repositories to scan, and the proposed policy.
struct Scope {
    prefix: String,
    /// Also scan the repositories under `prefix`.
    below: bool,
    placement: Option<Placement>,
    durability: Option<Durability>,
}

impl Scope {
    /// A longer prefix keeps the values that it sets itself.
    fn storage(&self, view: &View, repository: &RepositoryName) -> Result<Storage, StateError> {
        let (source, placement) = view.placement(repository)?;
        let mut durability = self.durability;
        for below in policy::ancestors(repository.as_str()).take_while(|below| *below != self.prefix) {
            if view.own_settings(below)?.durability {
                durability = None;
            }
        }
        Ok(Storage {
            repository: repository.clone(),
            placement: self.placement.clone().filter(|_| source.len() <= self.prefix.len()).unwrap_or(placement),
            durability: durability.unwrap_or(view.policy(repository)?.1.durability),
        })
    }
}

#[boxed]
pub async fn dry_run(services: &Services, request: PreviewPolicyRequest) -> Result<PreviewPolicyResponse, Error> {
    let PreviewPolicyRequest { prefix, below, placement: requested, durability, after } = request;
    if !prefix.is_empty() || !below {
        parse_repository(&prefix)?;
    }
    let view = services.metadata.local_view()?;
    let placement = requested.map(|requested| parse_placement(&view, &requested.regions)).transpose()?;
    drop(view);
    let durability = durability.as_deref().map(parse_durability).transpose()?;
    let scope = Scope { prefix, below, placement, durability };
    let cursor = decode_cursor(&after)?;
    let (metadata, deadline) = (services.metadata.clone(), clock::now() + BATCH_DURATION);
    Ok(runtime::spawn_blocking(move || scan_batch(|| metadata.local_view(), &scope, cursor, deadline)).await??)
}

/// Scans from the cursor until the deadline, and always at least one page. The response's `next` is empty when the scan
/// is complete.
fn scan_batch(
    read: impl Fn() -> Result<View, StateError>,
    scope: &Scope,
    mut cursor: Cursor,
    deadline: Instant,
) -> Result<PreviewPolicyResponse, StateError> {
    let mut totals = ScanTotals::default();
    // A repository without blobs has a placement too.
    if let (false, Ok(repository)) = (scope.below, RepositoryName::parse(&scope.prefix)) {
        let view = read()?;
        let placement = scope.storage(&view, &repository)?.placement;
        for region in view.regions()? {
            totals.regions.entry(region.id).or_default().keeps = placement.includes(region.id) && !region.is_witness();
        }
    }
    loop {
        // Open a new view for each page, because a long-lived view pins pages of the state file.
        let view = read()?;
        totals.response.revision = view.revision().0;
        let resumed = cursor.repository.as_deref().filter(|_| cursor.after.is_some());
        let repository = match resumed.map(RepositoryName::parse) {
            Some(resumed) => resumed.ok(),
            None => view
                .next_repository_under(&scope.prefix, cursor.repository.as_deref())?
                .filter(|next| scope.below || next.as_str() == scope.prefix),
        };
        let Some(repository) = repository else { return Ok(totals.finish(&view.regions()?)) };
        let after = cursor.after.as_deref().and_then(|after| Digest::parse(after).ok());
        totals.response.repositories += u64::from(after.is_none());
        let page = view.blob_entries(&repository, after.as_ref(), PAGE_SIZE)?;
        let storage = scope.storage(&view, &repository)?;
        for (digest, _) in page.iter().filter(|(_, entry)| entry.present) {
            totals.add_blob(&view, digest, &[&storage])?;
        }
        let last = page.last().filter(|_| page.len() == PAGE_SIZE).map(|(digest, _)| digest.to_string());
        cursor = Cursor { repository: Some(repository.to_string()), after: last };
        if clock::now() >= deadline {
            totals.response.next = serde_json::to_vec(&cursor).unwrap_or_default().into();
            return Ok(totals.finish(&view.regions()?));
        }
    }
}

#[derive(Default)]
pub(crate) struct ScanTotals {
    response: PreviewPolicyResponse,
    regions: BTreeMap<RegionId, RegionPreview>,
}

impl ScanTotals {
    pub(crate) fn finish(mut self, regions: &[Region]) -> PreviewPolicyResponse {
        let with_name = |region: &Region| {
            let totals = self.regions.remove(&region.id).unwrap_or_default();
            RegionPreview { region: region.name.to_string(), ..totals }
        };
        self.response.regions = regions.iter().map(with_name).collect();
        self.response
    }

    /// Counts a blob once, for all of its entries that change. The first decides whether it is under-replicated.
    pub(crate) fn add_blob(
        &mut self,
        view: &View,
        digest: &Digest,
        blob_entries: &[&Storage],
    ) -> Result<(), StateError> {
        let Some(blob) = view.blob(digest)? else { return Ok(()) };
        let Some(Storage { repository, placement, durability }) = blob_entries.first() else { return Ok(()) };
        let assigned = view
            .targets_with_placements(digest, blob_entries.iter().map(|entry| (&entry.repository, &entry.placement)))?;
        let holders: Vec<MemberId> = view.holders(digest)?.iter().map(|holder| holder.member).collect();
        self.response.blobs += 1;
        self.response.bytes += blob.size;
        for region in view.regions()? {
            let totals = self.regions.entry(region.id).or_default();
            let is_assigned = assigned.contains(&region.id);
            let holds = region.members.iter().any(|member| holders.contains(&member.id));
            totals.keeps |= placement.includes(region.id) && !region.is_witness();
            let (blobs, bytes) = match (is_assigned, holds) {
                (true, false) => (&mut totals.copy_blobs, &mut totals.copy_bytes),
                (false, true) => (&mut totals.drop_blobs, &mut totals.drop_bytes),
                (true, true) => (&mut totals.held_blobs, &mut totals.held_bytes),
                (false, false) => continue,
            };
            *blobs += 1;
            *bytes += blob.size;
        }
        if !view.failure_domains()?.for_blobs(*durability, placement, None).is_met(holders) {
            self.response.below_blobs += 1;
            self.response.below_bytes += blob.size;
            self.list_images(view, repository, digest)?;
        }
        Ok(())
    }

    /// Lists images that contain an under-replicated blob.
    fn list_images(&mut self, view: &View, repository: &RepositoryName, digest: &Digest) -> Result<(), StateError> {
        let below = &mut self.response.below;
        for manifest in view.parents(repository, digest, 2)? {
            let tag = view.tags_of(repository, &manifest, 1)?.pop();
            let name = tag.map_or_else(|| format!("{repository}@{manifest}"), |tag| format!("{repository}:{tag}"));
            if below.len() < LISTED_MAX && !below.contains(&name) {
                below.push(name);
            }
        }
        Ok(())
    }
}
