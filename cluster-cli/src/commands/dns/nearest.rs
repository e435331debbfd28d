//! `dns export --provider`: prints a template that makes a DNS provider route clients to the nearest ready region.

pub(super) mod args;
mod cloud_regions;
mod google;
mod plan;
mod route53;
mod target;
#[cfg(test)]
mod tests;

use domain::Coordinates;
use proto::admin::{
    ClusterStatusRequest, ClusterStatusResponse, RegionMember, RegionState, RegionStatus, ShowDnsResponse,
};

use self::args::{Provider, RoutingArgs};
use self::plan::{Plan, Region};
use super::rpc::{all_addresses, dns_status};
use crate::output::{errln, warn};
use crate::{Client, CommonArgs, Failure, READ};

pub(super) async fn run(provider: Provider, options: &RoutingArgs, common: &CommonArgs) -> Result<(), Failure> {
    let CommonArgs { endpoints, output } = common;
    let cluster = endpoints.call(READ, &ClusterStatusRequest {}, Client::cluster_status).await?;
    let dns = dns_status(endpoints, None).await?;
    let plan = Plan::new(provider, options, &dns, &regions(&cluster, &dns))?;
    let (template, next) = match provider {
        Provider::Route53 => (route53::template(&plan), route53::apply_hint(&plan)),
        Provider::Google => (google::module(&plan), google::APPLY_HINT.to_owned()),
    };
    output.print(&template, |_| format!("{template:#}\n"))?;
    for route in &plan.routes {
        errln!("{}: {} serves clients near {}", route.region, route.target, route.cloud_region);
    }
    if !cluster.writes_ok {
        errln!("warning: the queried node has no quorum, so its list of regions may be out of date");
    }
    warn(&plan.warnings);
    errln!("{next}");
    Ok(())
}

fn regions(cluster: &ClusterStatusResponse, dns: &ShowDnsResponse) -> Vec<Region> {
    let region = |row: &RegionStatus| {
        let nodes = cluster.members.iter().filter(|node| node.region == row.id);
        let addresses = dns.regions.iter().filter(|entry| entry.region == row.name).flat_map(all_addresses);
        let location = row.place.as_ref().map(|place| Coordinates {
            latitude_micros: place.latitude_micros,
            longitude_micros: place.longitude_micros,
        });
        Region {
            name: row.name.clone(),
            addresses: addresses.filter_map(|address| address.parse().ok()).collect(),
            public_urls: public_urls(cluster, row),
            // The metadata stores a missing location as 0,0.
            location: location.filter(|location| *location != Coordinates::default()),
            is_witness: row.witness,
            is_leaving: row.state() == RegionState::Leaving,
            is_unreachable: nodes.filter_map(|node| node.status.as_ref()).count() < row.members.len(),
        }
    };
    cluster.regions.iter().map(region).collect()
}

/// The URL that each member reports, or else the one that it joined with.
fn public_urls(cluster: &ClusterStatusResponse, region: &RegionStatus) -> Vec<String> {
    let url = |member: &RegionMember| {
        let mut own = cluster.members.iter().filter(|node| node.member == member.id);
        own.find_map(|node| node.status.as_ref()).map_or(&member.registry_url, |status| &status.registry_url).clone()
    };
    region.members.iter().map(url).collect()
}
