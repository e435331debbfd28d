//! Health checks of other regions. Each node reports its own health and its view of the others, and then its registry
//! is probed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use admin::phase::Services;
use consensus::ChannelClass;
use dns::ProbeStatus;
use domain::{NodeId, RegionId};
use futures_util::future::join_all;
use proto::admin::admin_client::AdminClient;
use proto::admin::{LookAroundRequest, LookAroundResponse};
use tokio::time::timeout;

use super::eligibility::Cause;
use super::probe;
use super::round_trips::{Report, Reports};

const HEALTH_RPC_TIMEOUT: Duration = Duration::from_millis(1500);
/// Allows for four round trips to the other side of the world.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A round-trip report is at most half a megabyte.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);

/// The results of one round of health checks.
pub(super) struct HealthResults {
    /// As observed by this node.
    pub(super) local: BTreeMap<RegionId, ProbeStatus>,
    /// Combined from all reachable nodes that run health checks.
    pub(super) combined: BTreeMap<RegionId, ProbeStatus>,
    /// As observed by this node, counting a region as healthy if it serves pulls.
    pub(super) pulls: BTreeMap<RegionId, ProbeStatus>,
    /// Why each region that is not healthy in `combined` failed.
    pub(super) causes: BTreeMap<RegionId, Cause>,
}

/// A node to check.
struct Target {
    node: NodeId,
    region: RegionId,
    /// The addresses advertised for the node's region.
    addresses: Vec<IpAddr>,
    name: Option<String>,
    /// The public URL that the node had when it joined.
    url: String,
}

struct NodeHealth {
    failure: Option<Cause>,
    serves_pulls: bool,
    /// The regions that the node considers unhealthy. `None` if it runs no health checks.
    unhealthy: Option<Vec<u32>>,
}

fn targets(services: &Services) -> Result<Vec<Target>, state::view::Error> {
    let (view, local_node) = (services.metadata.local_view()?, services.metadata.identity().node);
    let (mut targets, name) = (Vec::new(), view.dns_zone()?.map(|zone| zone.settings.name));
    for node in view.nodes()?.into_iter().filter(|node| !node.removed && node.id != local_node) {
        let Some(region) = view.region(node.region)? else { continue };
        let (addresses, name) = (view.dns_region(region.id)?.registry, name.clone());
        targets.push(Target { node: node.id, region: region.id, addresses, name, url: region.public_url });
    }
    Ok(targets)
}

pub(crate) async fn query_node(
    services: &Services,
    node: NodeId,
    request: LookAroundRequest,
    time_limit: Duration,
) -> Option<LookAroundResponse> {
    let channel = services.metadata.channel(node, ChannelClass::Forward)?;
    let mut client = AdminClient::new(channel);
    let result = timeout(time_limit, client.look_around(request)).await;
    result.ok()?.ok().map(tonic::Response::into_inner)
}

async fn check_node(services: &Services, Target { node, addresses, name, url, .. }: &Target) -> NodeHealth {
    let Some(response) = query_node(services, *node, LookAroundRequest::default(), HEALTH_RPC_TIMEOUT).await else {
        return NodeHealth { failure: Some(Cause::Unreachable), serves_pulls: false, unhealthy: None };
    };
    // Scheme and port may have changed since the node joined. Older releases do not report the current URL.
    let url = if response.public_url.is_empty() { url } else { &response.public_url };
    let serves_pulls = (response.is_well || response.serves_pulls)
        && probe::is_reachable(url, name.as_deref(), addresses, PROBE_TIMEOUT).await;
    let failure = diagnose(&response, serves_pulls);
    NodeHealth { failure, serves_pulls, unhealthy: response.looks.then_some(response.unwell) }
}

fn diagnose(response: &LookAroundResponse, has_passed_probe: bool) -> Option<Cause> {
    match response {
        LookAroundResponse { is_leaving: true, .. } => Some(Cause::Draining),
        LookAroundResponse { is_well: true, .. } => (!has_passed_probe).then_some(Cause::ProbeFailed),
        LookAroundResponse { serves_pulls: true, .. } => Some(Cause::NoPushes),
        LookAroundResponse { .. } => Some(Cause::NoPulls),
    }
}

pub(super) fn status_of(failure: Option<Cause>) -> ProbeStatus {
    if failure == Some(Cause::Draining) { ProbeStatus::Draining } else { health_from(failure.is_none()) }
}

fn health_from(is_healthy: bool) -> ProbeStatus {
    if is_healthy { ProbeStatus::Healthy } else { ProbeStatus::Unhealthy }
}

/// Runs one round of health checks. `failure` and `serves_pulls` describe this node.
pub(super) async fn check_regions(services: &Services, failure: Option<Cause>, serves_pulls: bool) -> HealthResults {
    let local_region = services.metadata.identity().region;
    let targets = targets(services).unwrap_or_default();
    let results = join_all(targets.iter().map(|target| check_node(services, target))).await;
    let mut failures = BTreeMap::from([(local_region, failure)]);
    let mut pulls = BTreeMap::from([(local_region, serves_pulls)]);
    for (target, NodeHealth { failure, serves_pulls, .. }) in targets.iter().zip(&results) {
        *pulls.entry(target.region).or_default() |= serves_pulls;
        // During a replacement a region has two nodes. The new one is unhealthy until it takes over, so prefer the
        // other.
        let current = failures.entry(target.region).or_insert(*failure);
        *current = if status_of(*current) == ProbeStatus::Unhealthy { *failure } else { *current };
    }
    let local: BTreeMap<_, _> = failures.iter().map(|(region, failure)| (*region, status_of(*failure))).collect();
    let combined = local.iter().map(|(region, health)| {
        let others = targets.iter().zip(&results).filter(|(target, _)| target.region != *region);
        let reports = others.filter_map(|(_, result)| result.unhealthy.as_ref());
        let reported = reports.map(|unhealthy| health_from(!unhealthy.contains(&region.0)));
        // A node's report that it is unhealthy is final, but only other nodes can confirm that it is reachable.
        let all: Vec<ProbeStatus> = if *region == local_region && *health != ProbeStatus::Healthy {
            vec![*health]
        } else {
            reported.chain([*health]).collect()
        };
        (*region, ProbeStatus::combine(&all))
    });
    let pulls = pulls.into_iter().map(|(region, serves)| (region, health_from(serves))).collect();
    let combined: BTreeMap<_, _> = combined.collect();
    let failed = combined.iter().filter(|(_, health)| **health != ProbeStatus::Healthy);
    let causes = failed.map(|(region, _)| (*region, failures[region].unwrap_or(Cause::ReportedByOthers))).collect();
    HealthResults { local, combined, pulls, causes }
}

/// Fetches changed round-trip reports from other regions, and returns whether there were any. This is separate from the
/// health checks, so that a large report cannot time one out. An unreachable region keeps its report, so it regains its
/// clients when it returns.
pub(super) async fn fetch_reports(services: &Services, reports: &Reports) -> bool {
    let (current, local_region) = (reports.all(), services.metadata.identity().region);
    let Ok(mut targets) = targets(services) else { return false };
    targets.retain(|target| target.region != local_region);
    let is_gone = |region| region != local_region && targets.iter().all(|target| target.region != region);
    current.keys().filter(|region| is_gone(**region)).for_each(|region| reports.set(*region, None));
    let fetched = targets.into_iter().map(|Target { node, region, .. }| {
        let known_version = current.get(&region).map_or(0, |report| report.version);
        let request = LookAroundRequest { round_trips_unless: Some(known_version) };
        async move {
            let reported = query_node(services, node, request, REPORT_TIMEOUT).await?.round_trips?;
            let times = reported.times.iter().filter_map(|time| Some((time.network.parse().ok()?, time.ms))).collect();
            reports.set(region, (reported.version != 0).then_some(Report { version: reported.version, times }));
            Some(())
        }
    });
    join_all(fetched).await.iter().any(Option::is_some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_check_has_one_cause() {
        let pull_only = LookAroundResponse { serves_pulls: true, ..LookAroundResponse::default() };
        let healthy = LookAroundResponse { is_well: true, ..pull_only.clone() };
        assert_eq!(diagnose(&healthy, true), None);
        assert_eq!(diagnose(&healthy, false), Some(Cause::ProbeFailed));
        assert_eq!(diagnose(&pull_only, true), Some(Cause::NoPushes));
        assert_eq!(diagnose(&LookAroundResponse::default(), false), Some(Cause::NoPulls));
        let draining = LookAroundResponse { is_leaving: true, ..pull_only };
        assert_eq!(status_of(diagnose(&draining, true)), ProbeStatus::Draining);
    }
}
