//! Decides which node runs a mirror.

use domain::NodeId;
use events::assignment::{Assigner, is_worker, sole_member};
use state::access::covers;
use state::rows::{Placement, PushMirror, Region};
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

fn via_region(view: &View, via: &str) -> Result<Option<Region>, Error> {
    let mut regions = view.regions()?.into_iter();
    Ok(regions.find(|region| region.name.as_str() == via && keeps_bound_work(region)))
}

pub(crate) fn warnings(context: &Context, view: &View, prefix: &str, via: &str) -> Result<Vec<String>, Error> {
    let zones = view.zones()?;
    let via = via_region(view, via)?.map(|region| region.id);
    context.registry.residency().job_warnings(&zones_of(view, &zones, prefix)?, via)
}

/// The node that should own the mirror, if that is this node or if this node decides.
///
/// Within a placement and between siblings the leader decides, because nodes that disagree about which are down would
/// take the claim from each other.
pub(crate) fn owner(context: &Context, assigner: &mut Assigner, row: &PushMirror) -> Result<Option<NodeId>, Error> {
    let view = &context.reads.local_view()?;
    let own = context.reads.identity();
    let is_leader = context.reads.quorum().is_leader;
    let via = via_region(view, &Settings::of(row).via)?;
    let zones = context.reads.zones()?;
    let zones = zones_of(view, &zones, &row.prefix)?;
    if zones.iter().all(|zone| zone.placement == Placement::Everywhere) {
        return Ok(match &via {
            Some(via) if is_leader && sole_member(via).is_none() => {
                assigner.choose(via, &view.nodes()?, row.claim.owner)
            }
            Some(via) => is_worker(via, row.claim.owner, own.member, own.node).then_some(own.node),
            None => is_leader.then_some(own.node),
        });
    }
    let via = via.map(|region| region.id);
    if !is_leader {
        let own_region = context.reads.region();
        let may_run = job_regions(&zones, &[own_region], via).contains(&own_region);
        return Ok(row.claim.owner.filter(|owner| *owner == own.node && may_run));
    }
    let eligible = context.registry.residency().job_regions(&zones, via)?;
    let nodes = view.nodes()?;
    let current = nodes.iter().find(|node| Some(node.id) == row.claim.owner && !node.removed);
    let default = current.map(|node| view.region_of(node.member)).transpose()?;
    let assignment = Assignment { bound: via, eligible: Some(&eligible), default, failover: Failover::Never };
    let region = view.regions()?.into_iter().find(|region| assignment.rank(region.id, false).is_some());
    Ok(region.and_then(|region| assigner.choose(&region, &nodes, row.claim.owner)))
}
