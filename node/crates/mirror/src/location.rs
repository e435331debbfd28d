//! Decides which node runs a mirror.

use domain::{NodeId, RegionId};
use state::access::covers;
use state::level::SAFETY_LEVEL;
use state::rows::{Placement, PushMirror};
use state::view::ownership::{Assignment, Failover, keeps_bound_work};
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
    Ok(regions.find(|region| region.name.as_str() == via && keeps_bound_work(region)).map(|row| row.id))
}

pub(crate) fn warnings(context: &Context, view: &View, prefix: &str, via: &str) -> Result<Vec<String>, Error> {
    let zones = view.zones()?;
    context.registry.residency().job_warnings(&zones_of(view, &zones, prefix)?, via_region(view, via)?)
}

/// The node that should own the mirror, if that is this node or if this node decides.
///
/// Within a placement the leader decides, because nodes that disagree about which regions are down would take the
/// claim from each other. Below `SAFETY_LEVEL`, a leader may run a release that takes every claim for itself.
pub(crate) fn owner(context: &Context, row: &PushMirror) -> Result<Option<NodeId>, Error> {
    let view = &context.reads.local_view()?;
    let own = context.reads.identity();
    let is_leader = context.reads.quorum().is_leader;
    let via = via_region(view, &Settings::of(row).via)?;
    let zones = context.reads.zones()?;
    let zones = zones_of(view, &zones, &row.prefix)?;
    if context.reads.format_level() < SAFETY_LEVEL || zones.iter().all(|zone| zone.placement == Placement::Everywhere) {
        return Ok(Assignment::bound_or_leader(via).rank(own.region, is_leader).map(|_| own.node));
    }
    if !is_leader {
        let may_run = job_regions(&zones, &[own.region], via).contains(&own.region);
        return Ok(row.claim.owner.filter(|owner| *owner == own.node && may_run));
    }
    let regions = context.registry.residency().job_regions(&zones, via)?;
    let mut nodes = view.nodes()?;
    nodes.retain(|node| !node.removed);
    let current = nodes.iter().find(|node| Some(node.id) == row.claim.owner).map(|node| node.region);
    let assignment = Assignment { bound: via, eligible: Some(&regions), default: current, failover: Failover::Never };
    nodes.retain(|node| assignment.rank(node.region, node.id == own.node).is_some());
    Ok(nodes.iter().map(|node| node.id).min_by_key(|node| Some(*node) != row.claim.owner))
}
