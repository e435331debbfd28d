//! Asks other members how well they can serve clients.
//!
//! Silence on the peer port does not show whether this node is cut off or the others are down. So the node then asks
//! `/readyz` on their registry ports.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use admin::Services;
use admin::readiness::{HealthSnapshot, ServiceLevel};
use domain::MemberId;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, future};
use http::{Request, Uri};
use http_body_util::{BodyExt as _, Limited};
use itertools::Itertools as _;
use runtime::clock::{self, Instant};
use serde_json::Value;
use state::{rows, view};
use tls::{Client, Protocol, WebClient};

use crate::config::Config;

pub(super) const INTERVAL: Duration = Duration::from_millis(500);
/// How long the peer port may take before the registry port is asked too.
const PEER_HEAD_START: Duration = Duration::from_millis(200);
/// Spans several rounds, because a load balancer chooses which member answers.
const REPORT_TTL: Duration = Duration::from_secs(4);
const BODY_BYTES_MAX: usize = 64 * 1024;

/// Skips certificate verification, because a node may not have the CA that clients trust. A forged answer can only make
/// a degraded node unready.
static CLIENT: LazyLock<Option<Client>> = LazyLock::new(|| Client::insecure(Protocol::Http1).ok());

/// A member that could take this node's clients.
pub(super) struct Alternative {
    member: rows::Member,
    node: rows::Node,
}

/// Each member's latest level, and when it was received.
#[derive(Default)]
pub(super) struct Reports {
    levels: BTreeMap<MemberId, (ServiceLevel, Instant)>,
    previous_best: ServiceLevel,
}

impl Reports {
    /// Returns the best level that has lasted for two rounds. Nodes notice the start and the end of a shared fault
    /// at slightly different times.
    pub(super) fn record_round(
        &mut self,
        answers: impl IntoIterator<Item = (MemberId, ServiceLevel)>,
        now: Instant,
    ) -> ServiceLevel {
        self.levels.extend(answers.into_iter().map(|(member, level)| (member, (level, now))));
        self.levels.retain(|_, (_, received)| now < *received + REPORT_TTL);
        let best = self.levels.values().map(|(level, _)| *level).max().unwrap_or_default();
        best.min(std::mem::replace(&mut self.previous_best, best))
    }
}

pub(super) fn read_alternatives(
    services: &Services,
    health: &HealthSnapshot,
    in_all_regions: bool,
) -> Vec<Alternative> {
    let mut all = read_members(services, in_all_regions).unwrap_or_default();
    // If no follower can call the leader, all would send their clients to it just before it steps down.
    all.retain(|other| Some(other.node.id) != health.leader_link.leader_that_may_step_down());
    all
}

fn read_members(services: &Services, in_all_regions: bool) -> Result<Vec<Alternative>, view::Error> {
    let view = services.metadata.local_view()?;
    let own = services.metadata.identity().member;
    let mut found = Vec::new();
    for node in view.nodes()?.into_iter().filter(|node| !node.removed && node.member != own) {
        let member = view.member(node.member)?.filter(|row| in_all_regions || row.region == services.metadata.region());
        found.extend(member.map(|member| Alternative { member, node }));
    }
    Ok(found)
}

/// The first answer on any path to `target`. Behind a load balancer, it may come from another member of `all`.
pub(super) async fn query(
    services: &Services,
    config: &Config,
    target: &Alternative,
    all: &[Alternative],
    timeout: Duration,
) -> Option<(MemberId, ServiceLevel)> {
    let over_peer_port = async {
        let status = admin::request_status(services, target.node.id).await.ok()?;
        Some((target.member.id, ServiceLevel::parse(&status.service)?))
    };
    let paths = FuturesUnordered::new();
    paths.push(over_peer_port.boxed());
    // Before the first certificate, the names may not be delegated, and the resolver would remember that.
    let has_certificate = || Some(!services.metadata.local_view().ok()?.certificate().ok()??.chain.is_empty());
    let serves_tls = !config.http.cluster_certificate || has_certificate() == Some(true);
    for url in registry_urls(config, target).into_iter().filter(|url| serves_tls || url.starts_with("http:")) {
        let over_registry_port = async move {
            tokio::time::sleep(PEER_HEAD_START).await;
            let body = fetch_readiness(&url).await?;
            let Alternative { member, .. } = all.iter().find(|other| body["member"] == other.member.name.as_str())?;
            Some((member.id, ServiceLevel::parse(body["service"].as_str()?)?))
        };
        paths.push(over_registry_port.boxed());
    }
    first_answer(paths, clock::now() + timeout).await
}

async fn first_answer<T>(
    mut paths: FuturesUnordered<future::BoxFuture<'_, Option<T>>>,
    deadline: Instant,
) -> Option<T> {
    loop {
        if let Some(answer) = tokio::time::timeout_at(deadline, paths.next()).await.ok()?? {
            return Some(answer);
        }
    }
}

/// The member's URL, the URL that siblings may share, and this node's port on the member's host.
fn registry_urls(config: &Config, target: &Alternative) -> Vec<String> {
    let listen = config.http.listen;
    let scheme = if config.http.certificate.is_some() || config.http.cluster_certificate { "https" } else { "http" };
    let host = target.node.peer_address.rsplit_once(':').filter(|_| !listen.ip().is_loopback());
    let direct = host.map(|(host, _)| format!("{scheme}://{host}:{}", listen.port()));
    let shared = config.http.public_url.as_ref().map(|url| url.0.clone());
    [Some(target.member.public_url.clone()), shared, direct].into_iter().flatten().unique().collect()
}

/// Picks a random address, because a name may have one for each member.
async fn resolve(authority: String) -> Option<SocketAddr> {
    let mut addresses = tls::resolver::lookup_authority(&authority).await.ok()?.into_iter();
    addresses.nth(usize::from(runtime::random::bytes::<1>()[0]).checked_rem(addresses.len())?)
}

/// Uses a new connection and no proxy.
async fn fetch_readiness(url: &str) -> Option<Value> {
    tls::drill::permit_outbound().ok()?;
    let uri: Uri = format!("{}/readyz", url.trim_end_matches('/')).parse().ok()?;
    let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("http") { 80 } else { 443 });
    let address = resolve(format!("{}:{port}", uri.host()?)).await?;
    let request = Request::get(uri).body(String::new()).ok()?;
    let response = WebClient::pinned(CLIENT.clone(), address).send(request).await.ok()?;
    let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await.ok()?;
    serde_json::from_slice(&body.to_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: [(MemberId, ServiceLevel); 1] = [(MemberId(2), ServiceLevel::Full)];

    #[test]
    fn level_rises_after_two_rounds_and_drops_after_one() {
        let mut reports = Reports::default();
        let now = clock::now();
        assert_eq!(reports.record_round(HEALTHY, now), ServiceLevel::None);
        assert_eq!(reports.record_round(HEALTHY, now), ServiceLevel::Full);
        assert_eq!(reports.record_round([(MemberId(2), ServiceLevel::Pulls)], now), ServiceLevel::Pulls);
    }

    #[test]
    fn report_of_a_silent_sibling_expires() {
        let mut reports = Reports::default();
        let start = clock::now();
        reports.record_round(HEALTHY, start);
        assert_eq!(reports.record_round([], start + INTERVAL), ServiceLevel::Full);
        assert_eq!(reports.record_round([], start + REPORT_TTL), ServiceLevel::None);
    }
}
