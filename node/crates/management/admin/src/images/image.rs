//! Admin operation that reports how much of an image each region holds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use boxed::boxed;
use consensus::ReadConsistency;
use domain::{Digest, MemberId, Reference, RepositoryName};
use futures_util::future::join_all;
use state::rows::Child;
use state::view::{Error as StateError, View};

use super::marks::BlockMark;
use super::transfer::TransferQuery;
use crate::error::{Error, ErrorKind, Step};
use crate::local::availability::conditions::Conditions;
use crate::local::availability::content::Checker;
use crate::members::nodes_of;
use crate::parse::resolve_reference;
use crate::peers::poll_peers;
use crate::runner::{Context, Operation};
use crate::types::{ImageInRegion, ImageStatusRequest, ImageStatusResponse};

/// Bounds the traversal of one image. An index of 4,096 manifests can reference millions of blobs.
const REFERENCES_MAX: usize = 200_000;

/// The manifests and blobs reachable from a root manifest.
#[derive(Default)]
struct ImageTree {
    manifests: BTreeSet<Digest>,
    blobs: BTreeSet<Digest>,
}

/// The status according to the metadata, and what to ask the regions.
struct StoredStatus {
    response: ImageStatusResponse,
    blobs: Vec<Digest>,
    /// One for each region.
    transfers: Vec<TransferQuery>,
    pushed_at_ms: u64,
}

#[boxed]
pub async fn status(context: &Context, request: ImageStatusRequest) -> Result<ImageStatusResponse, Error> {
    let ImageStatusRequest { repository, reference } = request;
    let services = context.services();
    let repository = context.visible_repository(&repository)?;
    let reference = Reference::parse(&reference)
        .map_err(|error| Error::invalid(error, "use REPOSITORY:TAG or REPOSITORY@DIGEST"))?;
    if context.may(Operation::ImageStatus) {
        poll_peers(services).await?;
    }
    let conditions = services.availability.conditions();
    let view = services.metadata.view(ReadConsistency::Pull, None).await?;
    context.refreshed()?.visible_repository(repository.as_str())?;
    let (_, placement) = view.placement(&repository)?;
    let nodes = view.nodes()?;
    let regions = view.regions()?;
    let reading = runtime::spawn_blocking(move || read_status(&view, &conditions, &repository, &reference));
    let StoredStatus { mut response, blobs, transfers, pushed_at_ms } = reading.await??;
    let is_tenant = !context.visibility().is_all();
    // A replica that is older than the image, or outside its placement, reveals that another repository has the blob.
    let age_ms_max = if is_tenant { runtime::clock::wall_ms().saturating_sub(pushed_at_ms) } else { u64::MAX };
    let mut queries = Vec::new();
    for ((status, region), transfer) in response.regions.iter_mut().zip(&regions).zip(&transfers) {
        status.complete_ms = status.complete_ms.map(|age_ms| age_ms.min(age_ms_max));
        if is_tenant && (region.is_witness() || !placement.includes(region.id)) {
            let ImageInRegion { region, excluded, offline, .. } = std::mem::take(status);
            *status = ImageInRegion { region, excluded, offline, ..ImageInRegion::default() };
            continue;
        }
        let caches = nodes_of(&nodes, region).filter(|_| !status.keeps);
        let counts: Vec<_> = caches.map(|node| services.replication.count_cached(node.id, &blobs)).collect();
        queries.push(async move {
            status.cached_blobs = join_all(counts).await.into_iter().flatten().max();
            status.transfer = transfer.run(services).await;
        });
    }
    join_all(queries).await;
    Ok(response)
}

fn read_status(
    view: &View,
    conditions: &Conditions,
    repository: &RepositoryName,
    reference: &Reference,
) -> Result<StoredStatus, Error> {
    let Some(digest) = resolve_reference(view, repository, reference)? else {
        let hint = Step::Tags.by("see the tags with `cluster-cli tags list REPOSITORY`");
        return Err(Error::unknown_image(repository, reference, hint));
    };
    let Some(tree) = collect_tree(view, repository, digest)? else {
        let message = format!("the image references more than {REFERENCES_MAX} manifests and blobs");
        return Err(Error::new(ErrorKind::OutOfRange, message, "query one of its child manifests by digest"));
    };
    Ok(count_replicas(view, conditions, repository, digest, tree)?)
}

/// Collects everything that `root` references, recursively. Returns `None` above `REFERENCES_MAX`.
fn collect_tree(view: &View, repository: &RepositoryName, root: Digest) -> Result<Option<ImageTree>, StateError> {
    let mut tree = ImageTree { manifests: [root].into(), blobs: BTreeSet::new() };
    let mut pending = vec![root];
    while let Some(manifest) = pending.pop() {
        for Child { digest, manifest, blob, missing } in view.children(repository, &manifest)? {
            // A missing child may have arrived since. Until then it needs no replica, even if it is stored elsewhere.
            if blob && view.contains_blob(repository, &digest)? {
                tree.blobs.insert(digest);
            }
            if (manifest || missing) && view.manifest(repository, &digest)?.is_some() && tree.manifests.insert(digest) {
                pending.push(digest);
            }
        }
        if tree.blobs.len() + tree.manifests.len() > REFERENCES_MAX {
            return Ok(None);
        }
    }
    Ok(Some(tree))
}

#[derive(Default)]
struct MemberTotals {
    blobs: u64,
    bytes: u64,
    /// Cluster time at which the last blob arrived.
    last_ms: u64,
    /// Blobs that the placement does not assign to the member's region.
    unassigned: u64,
    /// The blobs that the member lacks, with their sizes.
    missing: Vec<(Digest, u64)>,
}

impl MemberTotals {
    fn add(&mut self, digest: Digest, size: u64, held_since_ms: Option<u64>) {
        let Some(since_ms) = held_since_ms else { return self.missing.push((digest, size)) };
        self.blobs += 1;
        self.bytes += size;
        self.last_ms = self.last_ms.max(since_ms);
    }
}

fn count_replicas(
    view: &View,
    conditions: &Conditions,
    name: &RepositoryName,
    digest: Digest,
    tree: ImageTree,
) -> Result<StoredStatus, StateError> {
    let state = Checker::new(view, conditions, name)?.image(digest)?;
    let block = BlockMark::of(view, name, digest)?;
    let mut response = ImageStatusResponse {
        blocked: block.reason,
        partly_blocked: block.is_partial,
        availability: state.to_string(),
        revision: view.revision().0,
        digest: digest.to_string(),
        blobs: tree.blobs.len() as u64,
        partial: view.is_partly_fetched(name, &digest)?,
        ..ImageStatusResponse::default()
    };
    let regions = view.regions()?;
    let members = regions.iter().flat_map(|region| &region.members);
    let mut held: BTreeMap<MemberId, MemberTotals> = members.map(|row| (row.id, MemberTotals::default())).collect();
    for digest in &tree.blobs {
        let Some(blob) = view.blob(digest)? else { continue };
        let holders = view.holders(digest)?;
        if holders.is_empty() && !state.is_broken() && !conditions.is_restoring() {
            // The blob is fetched again on demand, like one that was never cached.
            response.blobs -= 1;
            response.partial = true;
            continue;
        }
        response.bytes += blob.size;
        response.lost_blobs += u64::from(holders.is_empty() && !conditions.is_restoring());
        let holders = conditions.intact(digest, &holders);
        for (member, held) in &mut held {
            let own = holders.iter().filter(|holder| holder.member == *member);
            held.add(*digest, blob.size, own.map(|holder| holder.since_ms).min());
            held.unassigned += u64::from(!view.is_target(*member, digest)?);
        }
    }
    let now_ms = view.cluster_time_ms()?;
    let (_, placement) = view.placement(name)?;
    let (_, policy) = view.policy(name)?;
    let domains = view.failure_domains()?;
    let requirement = if view.allows_stand_ins(name.as_str())? {
        domains.with_stand_ins(policy.durability, &placement, None, &|_| false)
    } else {
        domains.for_blobs(policy.durability, &placement, None)
    };
    // Clients compare this with a number of regions.
    response.copies_needed = if requirement.is_within_region() { 1 } else { requirement.need() };
    let resident = view.resident_regions(name.as_str())?;
    let nodes = view.nodes()?;
    let mut transfers = Vec::new();
    for region in &regions {
        let totals = region.current_members().filter_map(|member| Some((member.id, held.remove(&member.id)?)));
        let best = totals.max_by_key(|(id, own)| (conditions.is_serving(&nodes, *id), own.blobs, Reverse(own.last_ms)));
        let MemberTotals { blobs, bytes, last_ms, unassigned, missing } = best.map(|(_, own)| own).unwrap_or_default();
        let keeps = unassigned == 0 && !region.is_witness();
        let is_replicating = keeps && !missing.is_empty() && !state.is_broken();
        let transfer = is_replicating.then(|| TransferQuery::new(view, conditions, region, bytes, missing));
        transfers.push(transfer.transpose()?.unwrap_or_default());
        response.regions.push(ImageInRegion {
            region: region.name.to_string(),
            keeps,
            held_blobs: blobs,
            held_bytes: bytes,
            cached_blobs: None,
            excluded: resident.as_ref().is_some_and(|resident| !resident.contains(&region.id)),
            offline: conditions.region_fault(&nodes, region).is_some(),
            complete_ms: (blobs == response.blobs && !state.is_broken()).then(|| now_ms.saturating_sub(last_ms)),
            transfer: None,
        });
    }
    let pushed_at_ms = view.manifest(name, &digest)?.map_or(0, |row| row.pushed_at_ms);
    Ok(StoredStatus { response, blobs: Vec::from_iter(tree.blobs), transfers, pushed_at_ms })
}
