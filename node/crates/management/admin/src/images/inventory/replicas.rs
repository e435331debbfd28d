//! Reports how much of an image each region stores.

use std::collections::BTreeSet;

use domain::units::format_size;
use domain::{Digest, MemberId};
use health::images::ImageState;
use proto::admin::ImageRegion;
use state::rows::{Holder, MemberState, Node, Region};
use state::view::{Error, View};

use super::query::pull_totals;
use super::tree::{Reader, Tree};
use crate::local::availability::conditions::Conditions;
use crate::local::availability::content::Checker;
use crate::visibility::Visibility;

/// Returns the regions, and the number of blobs that none of them has.
pub(super) fn by_region(
    reader: &mut Reader<'_>,
    checker: &mut Checker<'_>,
    visibility: &Visibility,
    root: Digest,
    tree: &Tree,
) -> Result<(Vec<ImageRegion>, u64), Error> {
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
    let has_served = |region| pulls.of(region).last_used_ms() > 0;
    let regions = view.regions()?.into_iter().filter(|region| !region.is_witness() || has_served(region.id));
    for region in regions.filter(|region| region.state() != MemberState::Leaving) {
        let is_placed = placement.includes(region.id) && !region.is_witness();
        let member = best_member(checker.conditions, &nodes, &region, &holders);
        let (mut is_complete, mut row) = (true, ImageRegion::default());
        for ((digest, blob), holders) in tree.blobs.iter().zip(&holders) {
            let layer = u64::from(layers.contains(digest));
            row.layers += layer;
            // A replica outside the placement would reveal that another repository has the same blob.
            if (is_placed || visibility.is_all()) && holders.iter().any(|holder| Some(holder.member) == member) {
                row.held_layers += layer;
                row.held_bytes += blob.bytes;
            } else if is_placed && (image.is_broken() || !holders.is_empty()) {
                row.remaining_bytes += blob.bytes;
                is_complete = false;
            }
        }
        let held =
            format!("{} of {} {}", row.held_layers, row.layers, if row.layers == 1 { "layer" } else { "layers" });
        let remaining = format_size(row.remaining_bytes);
        let (state, summary) = if !is_placed {
            let pulls = if is_strict { "pulls are redirected" } else { "fetched on demand" };
            ("not_placed", format!("not placed here; {pulls}"))
        } else if lost > 0 {
            ("lost", format!("unavailable; {held}, {remaining} missing"))
        } else if is_complete || image == ImageState::Unavailable {
            let state = match image {
                ImageState::Available => "complete",
                ImageState::PartlyCached => "partial",
                ImageState::Sparse | ImageState::MissingLayers => "missing_layers",
                ImageState::Unavailable => "unavailable",
            };
            let fault = checker.conditions.region_fault(&nodes, &region).filter(|_| !image.is_broken());
            (state, fault.map_or_else(|| image.label().to_lowercase(), |fault| format!("stored; the region {fault}")))
        } else {
            (if is_paused(view, &region)? { "paused" } else { "replicating" }, format!("{held}, {remaining} to go"))
        };
        let pulls = Some(pull_totals(pulls.of(region.id)));
        rows.push(ImageRegion { region: region.name.to_string(), state: state.to_owned(), summary, pulls, ..row });
    }
    Ok((rows, lost))
}

/// The member that has most of the image, among those that serve if any does. `holders` has an entry for each blob.
fn best_member(conditions: &Conditions, nodes: &[Node], region: &Region, holders: &[Vec<Holder>]) -> Option<MemberId> {
    let held = |id: MemberId| holders.iter().filter(|blob| blob.iter().any(|holder| holder.member == id)).count();
    region.current_members().map(|member| member.id).max_by_key(|id| (conditions.is_serving(nodes, *id), held(*id)))
}

fn is_paused(view: &View, region: &Region) -> Result<bool, Error> {
    region.current_members().try_fold(true, |are_all, member| Ok(are_all && view.is_paused(member.id)?))
}
