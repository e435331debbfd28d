//! Asks the parent zone, and connects to the other members.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dns_check::findings::{DNS_PORT, Member, Parent, Probe, Subject, Survey};
use dns_check::{NameServer, Zone};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use runtime::clock;

use super::QuerySources;

const PARENT_TIMEOUT: Duration = Duration::from_secs(10);
/// A node that has just learned the zone needs a round of health checks before it answers.
const SECOND_TRY_DELAY: Duration = Duration::from_secs(2);
/// A query that is more recent shows that this node's own name server can be reached.
const QUERY_AGE_MAX: Duration = Duration::from_mins(1);

pub(super) async fn run(subject: &Subject, queries: &Mutex<QuerySources>) -> Survey {
    let resolvers = runtime::spawn_blocking(dns_check::system_resolvers).await.unwrap_or_default();
    queries.lock().resolvers = resolvers.iter().map(SocketAddr::ip).collect();
    let name = &subject.zones[0].name;
    let others = || subject.members.iter().filter(|member| member.id != subject.local);
    let name_servers = others().filter(|_| subject.has_public_dns_port());
    let servers: Vec<_> = name_servers.flat_map(|member| name_server_probes(member, name)).collect();
    let registries: Vec<_> = others().flat_map(registry_probes).collect();
    let (parents, servers, registries) = tokio::join!(
        join_all(subject.zones.iter().map(|zone| ask_parents(subject, zone, &resolvers))),
        join_all(servers),
        join_all(registries),
    );
    let mut survey = Survey { parents, servers, registries, ..Survey::default() };
    let has_recent_query = || queries.lock().last_at.is_some_and(|at| at.elapsed() < QUERY_AGE_MAX);
    // A firewall does not stop this node's own queries, and NAT may not return them.
    if let Some(zone) = survey.zone_that_needs_this_node(subject).filter(|_| !has_recent_query()) {
        let failure = dns_check::probe_through_resolvers(&resolvers, &zone.name).await.err();
        survey.own_failure = failure.filter(|_| !has_recent_query());
    }
    survey.is_queried = has_recent_query();
    let mut queries = queries.lock();
    queries.was_delegated |= !survey.parents[0].delegated().is_empty();
    Survey { is_forwarded: queries.has_resolver_queried && !queries.was_delegated, ..survey }
}

async fn ask_parents(subject: &Subject, zone: &Zone, resolvers: &[SocketAddr]) -> Parent {
    if let Some(reason) = subject.reason_not_to_ask(zone) {
        return Parent::NotNeeded(reason);
    }
    let deadline = clock::now() + PARENT_TIMEOUT;
    let found = tokio::time::timeout_at(deadline, dns_check::find_parents(&zone.name, resolvers, zone.is_private()));
    let parents = match found.await.unwrap_or_else(|_| Err("the resolver is too slow".to_owned())) {
        Ok(parents) => parents,
        Err(reason) => return Parent::NotFound(reason),
    };
    let ask =
        async |parent| tokio::time::timeout_at(deadline, dns_check::ask_parent(parent, &zone.name, resolvers)).await;
    let referrals = join_all(parents.into_iter().map(ask)).await.into_iter().flatten().flatten();
    Parent::from_answers(referrals.map(|referral| zone.assess(&referral)))
}

fn routable(addresses: &[IpAddr], port: u16) -> impl Iterator<Item = SocketAddr> {
    addresses.iter().map(move |address| SocketAddr::new(*address, port)).filter(|it| dns_check::has_route(*it))
}

fn name_server_probes<'a>(member: &'a Member, name: &'a str) -> Vec<BoxFuture<'a, Probe>> {
    let probe = move |address, over_tcp| async move {
        let server = NameServer { over_tcp, ..NameServer::authoritative(address) };
        let second_try = clock::now() + SECOND_TRY_DELAY;
        let mut result = dns_check::probe_name_server(server, name).await;
        if result.is_err() && clock::now() < second_try {
            tokio::time::sleep_until(second_try).await;
            result = dns_check::probe_name_server(server, name).await;
        }
        Probe { member: member.id, address, over_tcp, failure: result.err() }
    };
    let addresses = routable(&member.servers, DNS_PORT);
    addresses.flat_map(|address| [probe(address, false).boxed(), probe(address, true).boxed()]).collect()
}

fn registry_probes(member: &Member) -> Vec<BoxFuture<'_, Probe>> {
    let Some(port) = member.port.filter(|_| !member.is_withdrawn) else { return Vec::new() };
    let probe = move |address| async move {
        let failure = dns_check::probe_registry(address).await.err();
        Probe { member: member.id, address, over_tcp: true, failure }
    };
    routable(&member.registry, port).map(|address| probe(address).boxed()).collect()
}
