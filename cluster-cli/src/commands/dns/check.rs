//! `dns check`: runs the checks of the registry's name from this machine. Unlike `status`, it reports every difference
//! from the cluster's DNS configuration.

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use dns_check::{Delegation, NameServer, Server, Zone};
use dns_wire::base::iana::Rtype;
use futures_util::future::join_all;
use proto::admin::ShowDnsResponse;
use serde::Serialize;

use super::rpc::{all_addresses, current_dns_status, dns_status, healthy_regions};
use super::{configured_zone, delegation_records};
use crate::output::warn;
use crate::value_parsers::name_server;
use crate::{CommonArgs, Endpoints, Failure};

#[derive(Args, Clone, Debug)]
pub(crate) struct DnsCheck {
    /// Name server of the parent zone (repeatable). Default: look them up through the resolver
    #[arg(long = "parent", value_name = "ADDRESS", value_parser = name_server)]
    pub(crate) parents: Vec<SocketAddr>,
    /// Resolver used to find the parent zone's name servers if --parent is omitted. Default: those in
    /// /etc/resolv.conf
    #[arg(long, value_name = "ADDRESS", value_parser = name_server)]
    pub(crate) resolver: Option<SocketAddr>,
    /// DNS port of the nodes
    #[arg(long, value_name = "PORT", default_value_t = 53)]
    pub(crate) port: u16,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// The problems found on one server. The server passed if there are none.
#[derive(Debug, Serialize)]
struct ServerReport {
    server: String,
    problems: Vec<String>,
}

impl ServerReport {
    fn new(server: String, result: Result<Vec<String>, String>) -> ServerReport {
        ServerReport { server, problems: result.unwrap_or_else(|problem| vec![problem]) }
    }
}

/// The expected DNS data, read from the cluster.
struct ExpectedZone {
    zone: Zone,
    status: ShowDnsResponse,
    /// One sample client address per static mapping, with the regions it should be routed to.
    mapped_clients: Vec<(IpAddr, Vec<String>)>,
}

pub(crate) async fn run(options: DnsCheck, own: Option<IpAddr>) -> Result<(), Failure> {
    let DnsCheck { parents, resolver, port, common: CommonArgs { endpoints, output } } = options;
    let expected = &ExpectedZone::fetch(&endpoints).await?;
    let name = &expected.zone.name;
    let resolvers = &resolver.map_or_else(dns_check::system_resolvers, |resolver| vec![resolver]);
    let parents = if parents.is_empty() {
        dns_check::find_parents(name, resolvers, expected.zone.is_private()).await
    } else {
        Ok(parents)
    };
    let parent = |address| async move {
        ServerReport::new(format!("parent zone at {address}"), expected.check_parent(address, resolvers).await)
    };
    let mut reports = match parents {
        Ok(parents) => join_all(parents.into_iter().map(parent)).await,
        Err(reason) => {
            vec![ServerReport::new("parent zone".to_owned(), Err(format!("{reason}; specify a server with --parent")))]
        }
    };
    warn(&own.map(|own| format!("{own} is not checked, because NAT may keep this machine from reaching itself there")));
    let mut nodes = Vec::new();
    for region in &expected.status.regions {
        for server in &region.servers {
            let Ok(address) = server.parse().map(|ip| SocketAddr::new(ip, port)) else { continue };
            if Some(address.ip()) == own {
                continue;
            }
            let member = region.members.iter().find(|member| member.servers.contains(server));
            let name = member.map_or(&region.region, |member| &member.member);
            nodes.extend([("UDP", false), ("TCP", true)].map(|(transport, over_tcp)| async move {
                let result = expected.check_node(NameServer { address, over_tcp, recursion_desired: false }).await;
                ServerReport::new(format!("{name} at {address} over {transport}"), result)
            }));
        }
    }
    let (nodes, registries) = tokio::join!(join_all(nodes), check_registries(&expected.status, own));
    reports.extend(nodes.into_iter().chain(registries));
    warn(&expected.status.warnings);
    let line = |ServerReport { server, problems }: &ServerReport| {
        format!("{server}: {}\n", if problems.is_empty() { "ok".to_owned() } else { problems.join("\n  ") })
    };
    output.print(&reports, |_| reports.iter().map(line).collect())?;
    if reports.iter().all(|report| report.problems.is_empty()) {
        return Ok(());
    }
    let hint = "compare the parent zone with `cluster-cli dns delegation` and `cluster-cli dns ds`, and open the ports \
                that do not answer";
    Err(Failure::failed(format!("DNS check failed for {name}"), hint))
}

/// Connects to each registry address that this machine has a route to, except its `own`.
async fn check_registries(status: &ShowDnsResponse, own: Option<IpAddr>) -> Vec<ServerReport> {
    let mut checks = Vec::new();
    for member in status.regions.iter().flat_map(|region| &region.members) {
        let Ok(port @ 1..) = u16::try_from(member.port) else { continue };
        let addresses = member.addresses.iter().flat_map(|address| address.parse()).map(|ip| SocketAddr::new(ip, port));
        checks.extend(addresses.filter(|address| Some(address.ip()) != own && dns_check::has_route(*address)).map(
            |address| async move {
                let result = dns_check::probe_registry(address).await.map(|()| Vec::new());
                ServerReport::new(format!("registry of {} at {address}", member.member), result)
            },
        ));
    }
    join_all(checks).await
}

impl ExpectedZone {
    async fn fetch(endpoints: &Endpoints) -> Result<ExpectedZone, Failure> {
        let status = current_dns_status(endpoints).await?;
        let mut mapped_clients = Vec::new();
        for client in
            status.mappings.iter().filter_map(|mapping| mapping.networks.first()?.split('/').next()?.parse().ok())
        {
            let routing = dns_status(endpoints, Some(client)).await?.why.filter(|routing| routing.rule == "mapping");
            mapped_clients.extend(routing.map(|routing| (client, routing.answered)));
        }
        delegation_records(&status)?;
        let mut zone = Zone { name: configured_zone(&status)?.name, ..Zone::default() };
        zone.ds = status.keys.iter().filter(|key| key.signs).map(|key| key.ds.clone()).collect();
        for region in &status.regions {
            let server = |address| Server { region: region.region.clone(), address, is_required: true };
            zone.servers.extend(region.servers.iter().flat_map(|address| address.parse()).map(server));
            zone.addresses.extend(all_addresses(region).flat_map(|address| address.parse::<IpAddr>()));
        }
        Ok(ExpectedZone { zone, status, mapped_clients })
    }

    async fn check_parent(&self, address: SocketAddr, resolvers: &[SocketAddr]) -> Result<Vec<String>, String> {
        let referral = dns_check::ask_parent(address, &self.zone.name, resolvers).await?;
        let assessment = self.zone.assess(&referral);
        let mut problems: Vec<String> = assessment.faults.into_iter().map(|fault| fault.message).collect();
        if assessment.delegation == Delegation::External {
            problems.push("another DNS service answers for the name".to_owned());
        } else if referral.ds.is_empty() && !self.status.keys.is_empty() {
            problems.push("no DS record: resolvers do not validate the DNSSEC signatures".to_owned());
        }
        Ok(problems)
    }

    async fn check_node(&self, server: NameServer) -> Result<Vec<String>, String> {
        let ExpectedZone { zone: Zone { name, .. }, status, .. } = self;
        let soa = dns_check::probe_name_server(server, name).await?;
        let mut problems = Vec::new();
        // Every change to the cluster's DNS data changes the serial, so this detects a stale server.
        let (serial, expected) = (soa.data(name, Rtype::SOA).concat(), status.changed & u64::from(u32::MAX));
        if serial != expected.to_string() {
            problems.push(format!("SOA serial is {serial}, expected {expected}"));
        }
        let unused_keys = status.keys.iter().filter(|key| !soa.data(name, Rtype::RRSIG).contains(&key.tag.to_string()));
        problems.extend(unused_keys.map(|key| format!("no signature from DNSSEC key {}", key.tag)));
        let mut healthy: Vec<_> = healthy_regions(status).map(|region| region.region.clone()).collect();
        if healthy.is_empty() {
            // For example before the first certificate. Any region is then better than none.
            healthy.extend(status.regions.iter().map(|region| region.region.clone()));
        }
        for (client, regions) in
            self.mapped_clients.iter().map(|(client, regions)| (Some(*client), regions)).chain([(None, &healthy)])
        {
            let mut addresses = Vec::new();
            for rtype in [Rtype::A, Rtype::AAAA] {
                addresses.extend(server.query(name, rtype, client).await?.data(name, rtype));
            }
            let expected = status.regions.iter().filter(|region| regions.contains(&region.region));
            let is_expected = |address: &String| expected.clone().flat_map(all_addresses).any(|known| known == address);
            if addresses.is_empty() || !addresses.iter().all(is_expected) {
                let client = client.map_or("this machine".to_owned(), |client| client.to_string());
                let addresses = if addresses.is_empty() { "no address".to_owned() } else { addresses.join(", ") };
                let regions = regions.join(" or ");
                problems.push(format!("routes {client} to {addresses}, expected an address of {regions}"));
            }
        }
        Ok(problems)
    }
}

#[cfg(test)]
mod tests;
