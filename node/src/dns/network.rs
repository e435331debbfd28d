//! Looks at the other regions: each node is asked how it is, and what it sees, and the door of its registry is tried.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use consensus::ChannelClass;
use dns::Seen;
use domain::{NodeId, RegionId};
use futures_util::future::join_all;
use proto::admin::admin_client::AdminClient;
use proto::admin::{LookAroundRequest, LookAroundResponse};
use tokio::time::timeout;

use super::probe;
use super::round_trips::{Report, Reports};
use crate::phase::Rooms;

/// How long a node may take to answer.
const LOOK_MAX: Duration = Duration::from_millis(1500);
/// And its registry after that: up to four round trips, half way round the earth.
const PROBE_MAX: Duration = Duration::from_secs(2);
/// How long a node may take to send its round trips, half a megabyte at most.
const REPORT_MAX: Duration = Duration::from_secs(20);

/// What was seen.
pub(super) struct Looks {
    /// By this node.
    pub(super) own: BTreeMap<RegionId, Seen>,
    /// By all nodes that can be heard and that look.
    pub(super) together: BTreeMap<RegionId, Seen>,
    /// By this node, if pulls are enough.
    pub(super) pulls: BTreeMap<RegionId, Seen>,
}

/// A node as it is looked at.
struct Target {
    node: NodeId,
    region: RegionId,
    /// Where clients are sent, under which name.
    addresses: Vec<IpAddr>,
    name: Option<String>,
    /// Its public URL when it joined.
    url: String,
}

/// What was seen of a node.
struct Look {
    seen: Seen,
    serves_pulls: bool,
    /// The regions that it finds unwell, if that counts.
    unwell: Option<Vec<u32>>,
}

fn targets(rooms: &Rooms) -> Result<Vec<Target>, state::view::Error> {
    let (view, own) = (rooms.metadata.local()?, rooms.metadata.identity().node);
    let (mut targets, name) = (Vec::new(), view.dns_zone()?.map(|zone| zone.served.name));
    for node in view.nodes()?.into_iter().filter(|node| !node.removed && node.id != own) {
        let Some(region) = view.region(node.region)? else { continue };
        let (addresses, name) = (view.dns_region(region.id)?.registry, name.clone());
        targets.push(Target { node: node.id, region: region.id, addresses, name, url: region.public_url });
    }
    Ok(targets)
}

async fn ask(rooms: &Rooms, node: NodeId, request: LookAroundRequest, within: Duration) -> Option<LookAroundResponse> {
    let channel = rooms.metadata.channel(node, ChannelClass::Forward)?;
    let mut client = AdminClient::new(channel);
    let asked = timeout(within, client.look_around(request)).await;
    asked.ok()?.ok().map(tonic::Response::into_inner)
}

async fn look_at(rooms: &Rooms, Target { node, addresses, name, url, .. }: &Target) -> Look {
    let said = ask(rooms, *node, LookAroundRequest::default(), LOOK_MAX).await.unwrap_or_default();
    // Scheme and port may have changed since it joined; older releases do not say so.
    let url = if said.public_url.is_empty() { url } else { &said.public_url };
    let serves_pulls =
        (said.is_well || said.serves_pulls) && probe::answers(url, name.as_deref(), addresses, PROBE_MAX).await;
    let seen = if said.is_leaving { Seen::Leaving } else { seen_if(said.is_well && serves_pulls) };
    Look { seen, serves_pulls, unwell: said.looks.then_some(said.unwell) }
}

fn seen_if(is_well: bool) -> Seen {
    if is_well { Seen::Well } else { Seen::Unwell }
}

/// Looks once. `itself` and `serves_pulls` say how this node is.
pub(super) async fn look(rooms: &Rooms, itself: Seen, serves_pulls: bool) -> Looks {
    let here = rooms.metadata.identity().region;
    let targets = targets(rooms).unwrap_or_default();
    let looked = join_all(targets.iter().map(|target| look_at(rooms, target))).await;
    let mut own = BTreeMap::from([(here, itself)]);
    let mut pulls = BTreeMap::from([(here, serves_pulls)]);
    for (target, Look { seen, serves_pulls, .. }) in targets.iter().zip(&looked) {
        *pulls.entry(target.region).or_default() |= serves_pulls;
        // A node that takes the place of another one is not well before it has.
        let known = own.entry(target.region).or_insert(*seen);
        *known = if *known == Seen::Unwell { *seen } else { *known };
    }
    let together = own.iter().map(|(region, seen)| {
        let others = targets.iter().zip(&looked).filter(|(target, _)| target.region != *region);
        let told = others
            .filter_map(|(_, look)| look.unwell.as_ref())
            .map(|unwell| if unwell.contains(&region.0) { Seen::Unwell } else { Seen::Well });
        // A region knows best that it is not well, but only others know whether it can be reached.
        let all: Vec<Seen> =
            if *region == here && *seen != Seen::Well { vec![*seen] } else { told.chain([*seen]).collect() };
        (*region, Seen::together(&all))
    });
    let pulls = pulls.into_iter().map(|(region, serves)| (region, seen_if(serves))).collect();
    Looks { together: together.collect(), own, pulls }
}

/// Fetches what other regions measured since they were asked last; whether there was something. Apart from the looks, so that
/// a long report makes nobody seem unwell. A region that is silent keeps its report, and so gets its clients back.
pub(super) async fn fetch_reports(rooms: &Rooms, reports: &Reports) -> bool {
    let (known, here) = (reports.all(), rooms.metadata.identity().region);
    let Ok(mut targets) = targets(rooms) else { return false };
    targets.retain(|target| target.region != here);
    let gone = known.keys().filter(|region| **region != here && targets.iter().all(|target| target.region != **region));
    gone.for_each(|region| reports.set(*region, None));
    let fetched = targets.into_iter().map(|Target { node, region, .. }| {
        let round_trips_unless = Some(known.get(&region).map_or(0, |report| report.version));
        async move {
            let told = ask(rooms, node, LookAroundRequest { round_trips_unless }, REPORT_MAX).await?.round_trips?;
            let times = told.times.iter().filter_map(|time| Some((time.network.parse().ok()?, time.ms))).collect();
            reports.set(region, (told.version != 0).then_some(Report { version: told.version, times }));
            Some(())
        }
    });
    join_all(fetched).await.iter().any(Option::is_some)
}
