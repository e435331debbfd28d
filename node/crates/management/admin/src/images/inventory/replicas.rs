//! Reports how much of an image each region stores.

use std::collections::BTreeSet;

use domain::units::format_size;
use domain::{Digest, MemberId};
use futures_util::future::join_all;
use health::images::{ImageState, transfer_estimate};
use proto::admin::ImageRegion;
use state::rows::{Holder, MemberState, Node, Region};
use state::view::Error;

use super::query::pull_totals;
use super::tree::{Reader, Tree};
use crate::images::transfer::TransferQuery;
use crate::local::availability::conditions::Conditions;
use crate::local::availability::content::Checker;
use crate::{Services, Visibility};

pub(super) struct Replicas {
    pub(super) regions: Vec<ImageRegion>,
    /// One for each region.
    pub(super) transfers: Vec<TransferQuery>,
    /// The number of blobs that no region has.
    pub(super) lost_blobs: u64,
}

pub(super) fn by_region(
    reader: &mut Reader<'_>,
    checker: &mut Checker<'_>,
    visibility: &Visibility,
    root: Digest,
    tree: &Tree,
) -> Result<Replicas, Error> {
    let Reader { view, repository, .. } = *reader;
    let mut layers = BTreeSet::new();
    for manifest in tree.manifests.keys() {
        layers.extend(reader.document(manifest)?.layers.iter().filter_map(|layer| layer.digest()));
    }
    let holders = tree.blobs.keys().map(|digest| view.holders(digest)).collect::<Result<Vec<_>, _>>()?;
    let image = checker.image(root)?;
    let lost = holders.iter().filter(|holders| holders.is_empty() && image == ImageState::Unavailable).count() as u64;
    let holders = tree.blobs.keys().zip(&holders).map(|(digest, holders)| checker.conditions.intact(digest, holders));
    let holders: Vec<_> = holders.collect();
    let ((_, placement), pulls) = (view.placement(repository)?, view.image_pulls(repository, &root)?);
    let is_strict = view.resident_regions(repository.as_str())?.is_some();
    let nodes = view.nodes()?;
    let mut rows = Vec::new();
    let mut transfers = Vec::new();
    let has_served = |region| pulls.of(region).last_used_ms() > 0;
    let regions = view.regions()?.into_iter().filter(|region| !region.is_witness() || has_served(region.id));
    for region in regions.filter(|region| region.state() != MemberState::Leaving) {
        let is_placed = placement.includes(region.id) && !region.is_witness();
        let member = best_member(checker.conditions, &nodes, &region, &holders);
        let mut row = ImageRegion::default();
        let mut missing = Vec::new();
        for ((digest, blob), holders) in tree.blobs.iter().zip(&holders) {
            let layer = u64::from(layers.contains(digest));
            row.layers += layer;
            // A replica outside the placement would reveal that another repository has the same blob.
            if (is_placed || visibility.is_all()) && holders.iter().any(|holder| Some(holder.member) == member) {
                row.held_layers += layer;
                row.held_bytes += blob.bytes;
            } else if is_placed && (image.is_broken() || !holders.is_empty() || checker.conditions.is_restoring()) {
                row.remaining_bytes += blob.bytes;
                missing.push((*digest, blob.bytes));
            }
        }
        let mut transfer = TransferQuery::default();
        let (state, summary) = if !is_placed {
            let pulls = if is_strict { "pulls are redirected" } else { "fetched on demand" };
            ("not_placed", format!("not placed here; {pulls}"))
        } else if lost > 0 {
            ("lost", format!("unavailable; {}, {} missing", held_layers(&row), format_size(row.remaining_bytes)))
        } else if missing.is_empty() || image == ImageState::Unavailable {
            let state = match image {
                ImageState::Available => "complete",
                ImageState::PartlyCached => "partial",
                ImageState::Sparse | ImageState::MissingLayers => "missing_layers",
                ImageState::Unavailable => "unavailable",
            };
            let fault = checker.conditions.region_fault(&nodes, &region).filter(|_| !image.is_broken());
            (state, fault.map_or_else(|| image.label().to_lowercase(), |fault| format!("stored; the region {fault}")))
        } else {
            transfer = TransferQuery::new(view, checker.conditions, &region, row.held_bytes, missing)?;
            (if transfer.is_paused { "paused" } else { "replicating" }, progress_summary(&row))
        };
        let pulls = Some(pull_totals(pulls.of(region.id)));
        rows.push(ImageRegion { region: region.name.to_string(), state: state.to_owned(), summary, pulls, ..row });
        transfers.push(transfer);
    }
    Ok(Replicas { regions: rows, transfers, lost_blobs: lost })
}

/// Adds the running transfers of the regions that are still replicating.
pub(super) async fn add_transfers(services: &Services, regions: &mut [ImageRegion], queries: &[TransferQuery]) {
    let transfers = join_all(queries.iter().map(|query| query.run(services))).await;
    for (region, transfer) in regions.iter_mut().zip(transfers).filter(|(_, transfer)| transfer.is_some()) {
        region.transfer = transfer;
        region.summary = progress_summary(region);
    }
}

fn held_layers(row: &ImageRegion) -> String {
    format!("{} of {} {}", row.held_layers, row.layers, if row.layers == 1 { "layer" } else { "layers" })
}

fn progress_summary(row: &ImageRegion) -> String {
    match row.transfer.map_or(row.remaining_bytes, |transfer| transfer.remaining_bytes) {
        0 => "received, but not confirmed yet".to_owned(),
        rest => format!("{}, {} to go{}", held_layers(row), format_size(rest), transfer_estimate(row.transfer)),
    }
}

/// The member that has most of the image, among those that serve if any does. `holders` has an entry for each blob.
fn best_member(conditions: &Conditions, nodes: &[Node], region: &Region, holders: &[Vec<Holder>]) -> Option<MemberId> {
    let held = |id: MemberId| holders.iter().filter(|blob| blob.iter().any(|holder| holder.member == id)).count();
    region.current_members().map(|member| member.id).max_by_key(|id| (conditions.is_serving(nodes, *id), held(*id)))
}

#[cfg(test)]
mod tests {
    use proto::admin::ImageTransfer;

    use super::*;

    #[test]
    fn fully_received_image_awaits_its_confirmation() {
        let row = ImageRegion { remaining_bytes: 9, transfer: Some(ImageTransfer::default()), ..Default::default() };
        assert_eq!(progress_summary(&row), "received, but not confirmed yet");
    }
}
