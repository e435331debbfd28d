//! Looks at the other regions: each node is asked how it is, and what it sees, and the door of its registry is tried.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use consensus::ChannelClass;
use dns::Seen;
use domain::{NodeId, RegionId};
use futures_util::future::join_all;
use proto::admin::admin_client::AdminClient;
use proto::admin::{LookAroundRequest, LookAroundResponse};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::round_trips::{Report, Reports};
use crate::phase::Rooms;

/// How long a node may take to answer, and its registry to take a connection.
const LOOK_MAX: Duration = Duration::from_millis(1500);
/// How long it may take to send its round trips, half a megabyte at most.
const REPORT_MAX: Duration = Duration::from_secs(20);

/// What was seen.
pub(super) struct Looks {
    /// By this node.
    pub(super) own: BTreeMap<RegionId, Seen>,
    /// By all nodes that can be heard and that look.
    pub(super) together: BTreeMap<RegionId, Seen>,
}

/// A node as it is looked at.
struct Target {
    node: NodeId,
    region: RegionId,
    /// Of its registry's door.
    registry: Option<SocketAddr>,
}

/// The port of a registry's URL.
fn port(url: &str) -> Option<u16> {
    let (scheme, rest) = url.split_once("://")?;
    let bracket = rest.rfind(']').unwrap_or(0);
    match rest[bracket..].rsplit_once(':') {
        Some((_, port)) => port.parse().ok(),
        None => Some(if scheme == "http" { 80 } else { 443 }),
    }
}

fn targets(rooms: &Rooms) -> Result<Vec<Target>, state::view::Error> {
    let (view, own) = (rooms.metadata.local()?, rooms.metadata.identity().node);
    let mut targets = Vec::new();
    for node in view.nodes()?.into_iter().filter(|node| !node.removed && node.id != own) {
        let Some(region) = view.region(node.region)? else { continue };
        let address = view.dns_region(region.id)?.registry.first().copied();
        let registry = address.zip(port(&region.public_url)).map(SocketAddr::from);
        targets.push(Target { node: node.id, region: region.id, registry });
    }
    Ok(targets)
}

async fn ask(rooms: &Rooms, node: NodeId, request: LookAroundRequest, within: Duration) -> Option<LookAroundResponse> {
    let channel = rooms.metadata.channel(node, ChannelClass::Forward)?;
    let mut client = AdminClient::new(channel);
    let asked = timeout(within, client.look_around(request)).await;
    asked.ok()?.ok().map(tonic::Response::into_inner)
}

/// How a node is, and what it says of others if that counts.
async fn look_at(rooms: &Rooms, target: &Target) -> (Seen, Option<Vec<u32>>) {
    let connects = async {
        match target.registry {
            Some(address) => matches!(timeout(LOOK_MAX, TcpStream::connect(address)).await, Ok(Ok(_))),
            None => true,
        }
    };
    let (said, is_reached) = tokio::join!(ask(rooms, target.node, LookAroundRequest::default(), LOOK_MAX), connects);
    let seen = match &said {
        Some(said) if said.is_leaving => Seen::Leaving,
        Some(said) if said.is_well && is_reached => Seen::Well,
        Some(_) | None => Seen::Unwell,
    };
    (seen, said.filter(|said| said.looks).map(|said| said.unwell))
}

/// Looks once. `itself` is how this node is.
pub(super) async fn look(rooms: &Rooms, itself: Seen) -> Looks {
    let here = rooms.metadata.identity().region;
    let targets = targets(rooms).unwrap_or_default();
    let looked = join_all(targets.iter().map(|target| look_at(rooms, target))).await;
    let mut own = BTreeMap::from([(here, itself)]);
    for (target, (seen, _)) in targets.iter().zip(&looked) {
        // A node that takes the place of another one is not well before it has.
        let known = own.entry(target.region).or_insert(*seen);
        *known = if *known == Seen::Unwell { *seen } else { *known };
    }
    let together = own.iter().map(|(region, seen)| {
        let others = targets.iter().zip(&looked).filter(|(target, _)| target.region != *region);
        let told = others
            .filter_map(|(_, (_, unwell))| unwell.as_ref())
            .map(|unwell| if unwell.contains(&region.0) { Seen::Unwell } else { Seen::Well });
        // A region knows best that it is not well, but only others know whether it can be reached.
        let all: Vec<Seen> =
            if *region == here && *seen != Seen::Well { vec![*seen] } else { told.chain([*seen]).collect() };
        (*region, Seen::together(&all))
    });
    Looks { together: together.collect(), own }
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

#[cfg(test)]
mod tests {
    use super::port;

    #[test]
    fn a_url_has_a_port_also_where_it_names_none() {
        for (url, expected) in [
            ("https://registry.example.com", Some(443)),
            ("http://registry.example.com", Some(80)),
            ("https://registry.example.com:8443", Some(8443)),
            ("https://[2001:db8::1]", Some(443)),
            ("http://[2001:db8::1]:5000", Some(5000)),
            ("registry.example.com", None),
        ] {
            assert_eq!(port(url), expected, "{url}");
        }
    }
}
