//! Admin operation that reports how much of an image each region holds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use boxed::boxed;
use consensus::ReadConsistency;
use domain::{Digest, MemberId, Reference, RepositoryName};
use futures_util::future::join_all;
use state::rows::Child;
use state::view::{Error as StateError, View};

use crate::availability_watch::poll_peers;
use crate::error::{Error, ErrorKind, Step};
use crate::local::availability::conditions::Conditions;
use crate::local::availability::content::Checker;
use crate::members::nodes_of;
use crate::parse::parse_repository;
use crate::phase::Services;
use crate::types::{ImageInRegion, ImageStatusRequest, ImageStatusResponse};

/// Bounds the traversal of one image. An index of 4,096 manifests can reference millions of blobs.
const REFERENCES_MAX: usize = 200_000;

/// The manifests and blobs reachable from a root manifest.
#[derive(Default)]
struct ImageTree {
    manifests: BTreeSet<Digest>,
    blobs: BTreeSet<Digest>,
}

#[boxed]
pub async fn status(services: &Services, request: ImageStatusRequest) -> Result<ImageStatusResponse, Error> {
    let ImageStatusRequest { repository, reference } = request;
    let repository = parse_repository(&repository)?;
    let reference = Reference::parse(&reference)
        .map_err(|error| Error::invalid(error, "use REPOSITORY:TAG or REPOSITORY@DIGEST"))?;
    poll_peers(services).await?;
    let conditions = services.availability.conditions();
    let view = services.metadata.view(ReadConsistency::Pull, None).await?;
    let nodes = view.nodes()?;
    let regions = view.regions()?;
    let reading = runtime::spawn_blocking(move || read_status(&view, &conditions, &repository, &reference));
    let (mut response, blobs) = reading.await??;
    let mut queries = Vec::new();
    for (status, region) in response.regions.iter_mut().zip(&regions) {
        if status.keeps {
            continue;
        }
        let counts: Vec<_> =
            nodes_of(&nodes, region).map(|node| services.replication.count_cached(node.id, &blobs)).collect();
        queries.push(async move { status.cached_blobs = join_all(counts).await.into_iter().flatten().max() });
    }
    join_all(queries).await;
    Ok(response)
}

/// Also returns the image's blobs.
fn read_status(
    view: &View,
    conditions: &Conditions,
    repository: &RepositoryName,
    reference: &Reference,
) -> Result<(ImageStatusResponse, Vec<Digest>), Error> {
    let digest = match reference {
        Reference::Tag(tag) => view.tag(repository, tag)?.map(|row| row.digest),
        Reference::Digest(digest) => view.manifest(repository, digest)?.map(|_| *digest),
    };
    let Some(digest) = digest else {
        let message = format!("there is no image `{}` in repository `{repository}`", reference);
        let hint = Step::Tags.by("see the tags with `cluster-cli tags list REPOSITORY`");
        return Err(Error::new(ErrorKind::NotFound, message, hint));
    };
    let Some(tree) = collect_tree(view, repository, digest)? else {
        let message = format!("the image references more than {REFERENCES_MAX} manifests and blobs");
        return Err(Error::new(ErrorKind::OutOfRange, message, "query one of its child manifests by digest"));
    };
    Ok((count_replicas(view, conditions, repository, digest, &tree)?, Vec::from_iter(tree.blobs)))
}

/// Collects everything that `root` references, recursively. Returns `None` above `REFERENCES_MAX`.
fn collect_tree(view: &View, repository: &RepositoryName, root: Digest) -> Result<Option<ImageTree>, StateError> {
    let mut tree = ImageTree { manifests: [root].into(), blobs: BTreeSet::new() };
    let mut pending = vec![root];
    while let Some(manifest) = pending.pop() {
        for Child { digest, manifest, blob, missing } in view.children(repository, &manifest)? {
            // A missing child may have arrived since. Until then it needs no replica, even if it is stored elsewhere.
            if blob && view.is_linked(repository, &digest)? {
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

#[derive(Clone, Copy, Default)]
struct MemberTotals {
    blobs: u64,
    bytes: u64,
    /// Cluster time at which the last blob arrived.
    last_ms: u64,
    /// Blobs that the placement does not assign to the member's region.
    unassigned: u64,
}

fn count_replicas(
    view: &View,
    conditions: &Conditions,
    name: &RepositoryName,
    digest: Digest,
    tree: &ImageTree,
) -> Result<ImageStatusResponse, StateError> {
    let state = Checker::new(view, conditions, name)?.image(digest)?;
    let mut response = ImageStatusResponse {
        availability: state.code().to_owned(),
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
        if holders.is_empty() && !state.is_broken() {
            // The blob is fetched again on demand, like one that was never cached.
            response.blobs -= 1;
            response.partial = true;
            continue;
        }
        response.bytes += blob.size;
        response.lost_blobs += u64::from(holders.is_empty());
        let holders = conditions.intact(digest, &holders);
        for (member, held) in &mut held {
            let held_since =
                holders.iter().filter(|holder| holder.member == *member).map(|holder| holder.since_ms).min();
            if let Some(since_ms) = held_since {
                held.blobs += 1;
                held.bytes += blob.size;
                held.last_ms = held.last_ms.max(since_ms);
            }
            held.unassigned += u64::from(!view.is_target(*member, digest)?);
        }
    }
    let now_ms = view.cluster_time_ms()?;
    let (_, placement) = view.placement(name)?;
    let (_, policy) = view.policy(name)?;
    let requirement = view.failure_domains()?.for_blobs(policy.durability, &placement, None);
    // Clients compare this with a number of regions.
    response.copies_needed = if requirement.is_within_region() { 1 } else { requirement.need() };
    let resident = view.resident_regions(name.as_str())?;
    let nodes = view.nodes()?;
    let statuses = regions.iter().map(|region| {
        let totals = region.current_members().filter_map(|member| Some((member.id, *held.get(&member.id)?)));
        let best = totals.max_by_key(|(id, own)| (conditions.is_serving(&nodes, *id), own.blobs, Reverse(own.last_ms)));
        let MemberTotals { blobs, bytes, last_ms, unassigned } = best.map(|(_, own)| own).unwrap_or_default();
        ImageInRegion {
            region: region.name.to_string(),
            keeps: unassigned == 0 && !region.is_witness(),
            held_blobs: blobs,
            held_bytes: bytes,
            cached_blobs: None,
            excluded: resident.as_ref().is_some_and(|resident| !resident.contains(&region.id)),
            offline: conditions.region_fault(&nodes, region).is_some(),
            complete_ms: (blobs == response.blobs && !state.is_broken()).then(|| now_ms.saturating_sub(last_ms)),
        }
    });
    response.regions = statuses.collect();
    Ok(response)
}
