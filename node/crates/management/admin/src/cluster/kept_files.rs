//! Reports the files that the deletion guard keeps, and confirms a restore so that they may be deleted.

use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use domain::units::format_size;
use domain::{Digest, MemberId, NodeId};
use futures_util::future::join_all;
use health::units;
use proto::admin::HeldBlobs;
use replication::handle::{FileCount, FormerParts, KeptFiles, Obstacle};
use state::rows::{FailureDomains, MemberState};
use state::view::{Error as StateError, View};

use crate::activity::audit::record_action;
use crate::members::nodes_with_members;
use crate::peers::forward_confirmation;
use crate::types::{ConfirmRestoreRequest, ConfirmRestoreResponse, Problem, UnconfirmedStore};
use crate::{Error, ProblemCode, Services};

/// Bounds the work of a status request.
const INHERITED_BLOBS_MAX: usize = 1_000;

fn describe(count: &FileCount) -> String {
    let noun = if count.files == 1 { "file" } else { "files" };
    format!("{} {noun} ({})", count.files, format_size(count.bytes))
}

/// What this node holds for other members.
pub(crate) fn held(services: &Services, kept: &KeptFiles) -> Vec<HeldBlobs> {
    let describe = |(owner, count): &(MemberId, FileCount)| {
        let owner = services.metadata.local_view().ok()?.member(*owner).ok()??.name.to_string();
        let holder = services.metadata.own_member().name.to_string();
        Some(HeldBlobs { holder, owner, blobs: count.files, bytes: count.bytes })
    };
    kept.held.iter().filter_map(describe).collect()
}

pub(crate) fn unfit_warning(services: &Services) -> Option<Problem> {
    let (digest, size) = services.replication.unfit_blob()?;
    let [size, free] = [size, services.blobs.space().headroom()].map(format_size);
    let message = format!("cannot store {digest}: it has {size}, and the disk has {free} outside its reserve");
    Some(ProblemCode::BlobDoesNotFit.with(message))
}

/// One warning for each member that cannot store what this node holds for it. One that can shows a backlog instead.
pub(crate) fn stand_in_warnings(services: &Services, kept: &KeptFiles) -> Result<Vec<Problem>, StateError> {
    let mut warnings = Vec::new();
    if kept.held.is_empty() {
        return Ok(warnings);
    }
    let view = services.metadata.local_view()?;
    let nodes = view.nodes()?;
    let conditions = services.availability.conditions();
    for (owner, count) in &kept.held {
        let Some(name) = view.member(*owner)?.map(|row| row.name) else { continue };
        let obstacle = services.replication.obstacles(&view, count.bytes)?.get(owner).map(Obstacle::to_string);
        let Some(cause) = conditions.write_fault(&nodes, *owner).map(str::to_owned).or(obstacle) else { continue };
        warnings.push(ProblemCode::StandIn.with(format!(
            "holds {} ({}) for {name}; it stands in for {name}, which {cause}",
            units::count(count.files, "blob"),
            units::bytes(count.bytes)
        )));
    }
    Ok(warnings)
}

pub(crate) fn warnings(kept: &KeptFiles) -> Vec<Problem> {
    let deferred = kept.cause.as_ref().map(|cause| {
        ProblemCode::DeletionDeferred.with(format!("the deletion of {} is deferred: {cause}", describe(&kept.deferred)))
    });
    let unconfirmed = kept.is_unconfirmed.then(|| {
        ProblemCode::RestoreUnconfirmed.with(format!(
            "the blob store may be newer than the metadata, so its files are kept, including {} of unknown blobs; if \
             images are missing, restore a newer backup, and otherwise run `cluster-cli recover --confirm`",
            describe(&kept.unknown)
        ))
    });
    deferred.into_iter().chain(unconfirmed).collect()
}

pub(crate) fn watermark_warning(cause: &str) -> Problem {
    ProblemCode::WatermarkStale.with(format!(
        "cannot update WATERMARK in the blob store, so a return to a snapshot may go unnoticed ({cause}); let the node \
         write it, and expire its old versions in a bucket"
    ))
}

/// A lower bound of the blobs and bytes that are still in the parts of former members in a member's bucket. They enter
/// its backlog only page by page, some time after the departure.
pub(crate) fn inherited(view: &View, domains: &FailureDomains, member: MemberId) -> Result<(u64, u64), StateError> {
    let (mut blobs, mut bytes) = (0, 0);
    for store in view.stores()?.into_iter().filter(|store| !store.open && domains.shares_bucket(member, store.member)) {
        if view.member(store.member)?.is_some_and(|owner| owner.state == MemberState::Leaving) {
            for (digest, _) in view.held_by(store.id, None, INHERITED_BLOBS_MAX)? {
                blobs += 1;
                bytes += view.blob(&digest)?.map_or(0, |blob| blob.size);
            }
        }
    }
    Ok((blobs, bytes))
}

pub(crate) fn part_warnings(parts: &FormerParts) -> Vec<Problem> {
    let list = |directories: &[String]| (!directories.is_empty()).then(|| directories.join(" and "));
    let in_use = list(&parts.in_use).map(|list| {
        ProblemCode::BucketPartInUse
            .with(format!("the blobs of a former member are being copied; keep {list} in the bucket"))
    });
    let unused = list(&parts.unused).map(|list| {
        let message =
            format!("the part of a former member is unused; take a new backup, then delete {list} from the bucket");
        ProblemCode::BucketPartUnused.with(message)
    });
    in_use.into_iter().chain(unused).collect()
}

#[boxed]
pub async fn confirm_restore(
    services: &Services,
    origin: Origin,
    request: ConfirmRestoreRequest,
) -> Result<ConfirmRestoreResponse, Error> {
    let ConfirmRestoreRequest { dry_run, nodes } = request;
    let mut members = nodes_with_members(&services.metadata.view(ReadConsistency::Linearizable, None).await?)?;
    members.retain(|(node, _)| nodes.is_empty() || nodes.contains(&node.0));
    let calls = members.into_iter().map(|(node, member)| async move {
        let answer = confirm_at(services, node, dry_run).await;
        let store = answer.unwrap_or_else(|error| UnconfirmedStore { error, ..UnconfirmedStore::default() });
        let region = member.region_name.to_string();
        UnconfirmedStore { node: node.0, region, member: member.name.to_string(), ..store }
    });
    let stores = join_all(calls).await;
    let confirmed: Vec<&str> = stores.iter().filter(|store| store.unconfirmed).map(|store| &*store.member).collect();
    if !dry_run && !confirmed.is_empty() {
        record_action(services, origin, "cluster.confirm-restore", confirmed.join(",")).await;
    }
    Ok(ConfirmRestoreResponse { stores })
}

async fn confirm_at(services: &Services, node: NodeId, dry_run: bool) -> Result<UnconfirmedStore, String> {
    if node != services.metadata.identity().node {
        return forward_confirmation(services, node, dry_run).await;
    }
    let kept = services.replication.confirm_restore(dry_run).await?;
    Ok(UnconfirmedStore {
        unconfirmed: kept.is_unconfirmed,
        unknown_files: kept.unknown.files,
        unknown_bytes: kept.unknown.bytes,
        examples: kept.unknown.examples.iter().map(Digest::to_string).collect(),
        redundant_files: kept.redundant.files,
        redundant_bytes: kept.redundant.bytes,
        ..UnconfirmedStore::default()
    })
}
