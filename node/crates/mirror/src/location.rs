//! Decides which node runs a mirror.

use domain::{NodeId, RegionId};
use state::access::covers;
use state::level::SAFETY_LEVEL;
use state::rows::{Node, Placement, PushMirror, RegionState};
use state::view::{Error, View, Zone, Zones, job_regions};

use crate::context::Context;
use crate::settings::Settings;

/// A mirror leaves out the caches below its prefix.
fn zones_of<'a>(view: &View, zones: &'a Zones, prefix: &str) -> Result<Vec<&'a Zone>, Error> {
    let mut caches = view.upstreams()?;
    caches.retain(|cache| !covers(&cache.prefix, prefix));
    let mut zones = zones.under(prefix);
    zones.retain(|zone| !caches.iter().any(|cache| covers(&cache.prefix, &zone.prefix)));
    Ok(zones)
}

fn via_region(view: &View, via: &str) -> Result<Option<RegionId>, Error> {
    let mut regions = view.regions()?.into_iter();
    Ok(regions.find(|region| region.name.as_str() == via && region.state != RegionState::Leaving).map(|row| row.id))
}

pub(crate) fn warnings(context: &Context, view: &View, prefix: &str, via: &str) -> Result<Vec<String>, Error> {
    let zones = view.zones()?;
    context.registry.residency().job_warnings(&zones_of(view, &zones, prefix)?, via_region(view, via)?)
}

/// The node that should own the mirror, if that is this node or if this node decides.
///
/// Within a placement the leader decides, because nodes that disagree about which regions are down would take the
/// claim from each other. Below `SAFETY_LEVEL`, a leader may run a release that takes every claim for itself.
pub(crate) fn owner(context: &Context, view: &View, row: &PushMirror) -> Result<Option<NodeId>, Error> {
    let own = context.reads.identity();
    let is_leader = context.reads.quorum().is_leader;
    let via = via_region(view, &Settings::of(row).via)?;
    let zones = context.reads.zones()?;
    let zones = zones_of(view, &zones, &row.prefix)?;
    if context.reads.format_level() < SAFETY_LEVEL || zones.iter().all(|zone| zone.placement == Placement::Everywhere) {
        return Ok(via.map_or(is_leader, |region| region == own.region).then_some(own.node));
    }
    if !is_leader {
        let may_run = job_regions(&zones, &[own.region], via).contains(&own.region);
        return Ok(row.claim.owner.filter(|owner| *owner == own.node && may_run));
    }
    let mut regions = context.registry.residency().job_regions(&zones, via)?;
    if regions.first().copied() == via {
        // A mirror waits for its `--via` region.
        regions.truncate(1);
    }
    let nodes = view.nodes()?.into_iter().filter(|node| !node.removed && regions.contains(&node.region));
    Ok(nodes.min_by_key(|node: &Node| (Some(node.id) != row.claim.owner, node.region)).map(|node| node.id))
}
