//! Health checks of other members. Each node reports its own health and its view of the others, and then its registry
//! is probed.

use std::time::Duration;

use admin::Services;
use consensus::ChannelClass;
use domain::{MemberId, NodeId, RegionId};
use futures_util::future::join_all;
use proto::admin::{AdminClient, LookAroundRequest, LookAroundResponse};
use state::view::Error;
use tokio::time::timeout;

use super::DnsServer;
use super::eligibility::Cause;
use super::health::Observation;
use super::round_trips::{Report, Reports};
use super::status::{MemberStatus, read_regions};

const HEALTH_RPC_TIMEOUT: Duration = Duration::from_millis(1500);
/// Allows for four round trips to the other side of the world.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A round-trip report is at most half a megabyte.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);

/// A node to check.
struct Target {
    node: NodeId,
    region: RegionId,
    member: MemberStatus,
}

/// The nodes of the cluster.
#[derive(Default)]
struct Targets {
    /// The registry's DNS name.
    name: Option<String>,
    /// `None` until the state has this node's member.
    local: Option<Target>,
    peers: Vec<Target>,
}

impl Targets {
    fn read(services: &Services) -> Result<Targets, Error> {
        let view = services.metadata.local_view()?;
        let identity = services.metadata.identity();
        let regions = read_regions(&view)?;
        let target = |node: NodeId, id: MemberId| {
            regions.iter().find_map(|region| {
                let member = region.members.iter().find(|member| member.id == id)?.clone();
                Some(Target { node, region: region.id, member })
            })
        };
        let peers = view.nodes()?.into_iter().filter(|node| !node.removed && node.id != identity.node);
        Ok(Targets {
            name: view.dns_zone()?.map(|zone| zone.settings.name),
            local: target(identity.node, identity.member),
            peers: peers.filter_map(|node| target(node.id, node.member)).collect(),
        })
    }
}

pub(crate) async fn query_node(
    services: &Services,
    node: NodeId,
    request: LookAroundRequest,
    time_limit: Duration,
) -> Option<LookAroundResponse> {
    let channel = services.metadata.channel(node, ChannelClass::Forward)?;
    let client = AdminClient::new(channel);
    let result = timeout(time_limit, client.look_around(request)).await;
    result.ok()?.ok()
}

/// Takes the news about resolvers from a member's response.
fn learn(server: &DnsServer, member: MemberId, region: RegionId, response: &LookAroundResponse) {
    let truncated = response.truncated_resolvers.iter().map(|network| (network, None));
    let measured = response.measured_resolvers.iter().map(|time| (&time.network, Some(time.ms)));
    let news: Vec<_> =
        truncated.chain(measured).filter_map(|(network, ms)| Some((network.parse().ok()?, ms))).collect();
    server.0.resolvers.learn(&news, server.now_ms());
    let multi_network = response.multi_network_resolvers.iter();
    let multi_network: Vec<_> = multi_network.filter_map(|time| Some((time.network.parse().ok()?, time.ms))).collect();
    server.0.resolvers.learn_multi_network(region, &multi_network, server.now_ms());
    if server.reports().add_news(member, &news) {
        server.0.view_outdated.notify_one();
    }
}

async fn check_node(server: &DnsServer, services: &Services, target: &Target, name: Option<&str>) -> Observation {
    let Target { node, region, member } = target;
    let addresses = &member.addresses.registry;
    let probes = &server.0.probes;
    let unreachable = Observation {
        member: member.id,
        region: *region,
        is_candidate: member.exclusion.is_none(),
        failure: Some(Cause::Unreachable),
        serves_pulls: false,
        unhealthy: None,
    };
    // A node without a quorum may be the one that is cut off, so it also asks as a client would.
    let is_cut_off = !services.metadata.quorum().has_quorum && !addresses.is_empty();
    let passes = |path: &'static str, is_needed: bool| async move {
        is_needed && probes.is_reachable(&member.public_url, name, path, addresses, HEALTH_RPC_TIMEOUT).await
    };
    // This node then serves no pulls itself, so a member that serves only those is the better answer.
    let sees_current_node = services.checks.search.borrow().is_some_and(|search| search.has_found);
    let response = query_node(services, *node, LookAroundRequest::default(), HEALTH_RPC_TIMEOUT);
    let takes_pushes = passes("/readyz?for=push", is_cut_off);
    let response = match tokio::join!(response, takes_pushes, passes("/readyz", is_cut_off && sees_current_node)) {
        (Some(response), ..) => response,
        (None, true, _) => return Observation { failure: None, serves_pulls: true, ..unreachable },
        (None, false, true) => {
            return Observation { failure: Some(Cause::NoPushes), serves_pulls: true, ..unreachable };
        }
        (None, false, false) => return unreachable,
    };
    learn(server, member.id, *region, &response);
    // Scheme and port may have changed since the node joined.
    let url = &response.public_url;
    let serves_pulls = (response.is_well || response.serves_pulls)
        && probes.is_reachable(url, name, "/healthz", addresses, PROBE_TIMEOUT).await;
    let failure = diagnose(&response, serves_pulls);
    Observation { failure, serves_pulls, unhealthy: response.looks.then_some(response.unwell), ..unreachable }
}

fn diagnose(response: &LookAroundResponse, has_passed_probe: bool) -> Option<Cause> {
    match response {
        LookAroundResponse { is_leaving: true, .. } => Some(Cause::Draining),
        LookAroundResponse { is_well: true, .. } => (!has_passed_probe).then_some(Cause::ProbeFailed),
        LookAroundResponse { serves_pulls: true, .. } => Some(Cause::NoPushes),
        LookAroundResponse { .. } => Some(Cause::NoPulls),
    }
}

/// Runs one round of health checks. Returns the results for this node and for its peers.
pub(super) async fn check_nodes(server: &DnsServer, services: &Services) -> (Observation, Vec<Observation>) {
    let Targets { name, local, peers } = Targets::read(services).unwrap_or_default();
    let local = Observation {
        member: services.metadata.identity().member,
        region: services.metadata.region(),
        is_candidate: local.is_some_and(|local| local.member.exclusion.is_none()),
        failure: server.local_failure(),
        serves_pulls: server.serves_pulls(),
        unhealthy: None,
    };
    let peers = join_all(peers.iter().map(|target| check_node(server, services, target, name.as_deref()))).await;
    (local, peers)
}

/// Fetches changed round-trip reports from other members, and returns whether there were any. This is separate from the
/// health checks, so that a large report cannot time one out. An unreachable member keeps its report, so its region
/// regains its clients when it returns.
pub(super) async fn fetch_reports(services: &Services, reports: &Reports) -> bool {
    let current = reports.all();
    let local_member = services.metadata.identity().member;
    let Ok(Targets { mut peers, .. }) = Targets::read(services) else { return false };
    peers.retain(|target| target.member.id != local_member);
    let is_gone = |member: MemberId| member != local_member && peers.iter().all(|target| target.member.id != member);
    current.keys().filter(|member| is_gone(**member)).for_each(|member| reports.set(*member, None));
    let fetched = peers.into_iter().map(|Target { node, member, .. }| {
        let member = member.id;
        let previous = current.get(&member).cloned().unwrap_or_default();
        let restarted_member = (previous.version == 0).then_some(local_member.0);
        let request = LookAroundRequest { round_trips_unless: Some(previous.version), restarted_member };
        async move {
            let reported = query_node(services, node, request, REPORT_TIMEOUT).await?.round_trips?;
            let [times, returned] = [reported.times, reported.returned]
                .map(|times| times.iter().filter_map(|time| Some((time.network.parse().ok()?, time.ms))).collect());
            reports.restore(local_member, returned);
            let regions = reported.regions.into_iter().map(|(region, ms)| (RegionId(region), ms)).collect();
            let report = Report { version: reported.version, times, regions, lapsed: None };
            reports.set(member, Some(report.following(&previous, runtime::clock::now())));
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
        assert_eq!(diagnose(&draining, true), Some(Cause::Draining));
    }
}
