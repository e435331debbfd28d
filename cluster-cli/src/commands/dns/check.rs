//! `dns check`: queries the parent zone and every name server, and compares their responses with the cluster's DNS
//! configuration.

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use dns_wire::base::iana::Rtype;
use futures_util::future::join_all;
use serde::Serialize;

use super::client::{NameServer, Response, name_server};
use super::rpc::{DnsStatus, all_addresses, current_dns_status, dns_status};
use super::{Record, delegation_records, zone_name};
use crate::output::{outln, print_json, warn};
use crate::{Endpoints, Failure, Output};

#[derive(Args, Clone, Debug)]
pub(crate) struct DnsCheck {
    /// Name server of the parent zone (repeatable). Default: look them up through the resolver
    #[arg(long = "parent", value_name = "ADDRESS", value_parser = name_server)]
    pub(crate) parents: Vec<SocketAddr>,
    /// Resolver used to find the parent zone's name servers if --parent is omitted. Default: the first in
    /// /etc/resolv.conf
    #[arg(long, value_name = "ADDRESS", value_parser = name_server)]
    pub(crate) resolver: Option<SocketAddr>,
    /// DNS port of the nodes
    #[arg(long, value_name = "PORT", default_value_t = 53)]
    pub(crate) port: u16,
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
    #[command(flatten)]
    pub(crate) output: Output,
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
    name: String,
    status: DnsStatus,
    delegation: Vec<Record>,
    /// One sample client address per static mapping, with the regions it should be routed to.
    mapped_clients: Vec<(IpAddr, Vec<String>)>,
}

pub(crate) async fn run(DnsCheck { parents, resolver, port, endpoints, output }: DnsCheck) -> Result<(), Failure> {
    let expected = &ExpectedZone::fetch(&endpoints).await?;
    let parents = if parents.is_empty() { find_parents(&expected.name, resolver).await } else { Ok(parents) };
    let parent = |address| async move {
        ServerReport::new(format!("parent zone at {address}"), expected.check_parent(address).await)
    };
    let mut reports = match parents {
        Ok(parents) => join_all(parents.into_iter().map(parent)).await,
        Err(reason) => {
            vec![ServerReport::new("parent zone".to_owned(), Err(format!("{reason}; specify a server with --parent")))]
        }
    };
    let mut nodes = Vec::new();
    for region in &expected.status.regions {
        for server in &region.servers {
            let Ok(address) = server.parse().map(|ip| SocketAddr::new(ip, port)) else { continue };
            let member = region.members.iter().find(|member| member.servers.contains(server));
            let name = member.map_or(&region.region, |member| &member.member);
            nodes.extend([("UDP", false), ("TCP", true)].map(|(transport, over_tcp)| async move {
                let result = expected.check_node(NameServer { address, over_tcp, recursion_desired: false }).await;
                ServerReport::new(format!("{name} at {address} over {transport}"), result)
            }));
        }
    }
    reports.extend(join_all(nodes).await);
    warn(&expected.status.warnings);
    if output.json {
        print_json(&reports)?;
    } else {
        for ServerReport { server, problems } in &reports {
            outln!("{server}: {}", if problems.is_empty() { "ok".to_owned() } else { problems.join("\n  ") });
        }
    }
    if reports.iter().all(|report| report.problems.is_empty()) {
        return Ok(());
    }
    let hint = "compare the parent zone with `cluster-cli dns delegation` and `cluster-cli dns ds`, then retry";
    Err(Failure::failed(format!("DNS check failed for {}", expected.name), hint))
}

/// Finds the closest parent zone of `name` and returns one address for each of its name servers.
async fn find_parents(name: &str, resolver: Option<SocketAddr>) -> Result<Vec<SocketAddr>, String> {
    let system_resolver = || {
        let settings = std::fs::read_to_string("/etc/resolv.conf").ok()?;
        settings
            .lines()
            .find_map(|line| Some(SocketAddr::new(line.strip_prefix("nameserver")?.trim().parse().ok()?, 53)))
    };
    let address = resolver.or_else(system_resolver).ok_or("no resolver found in /etc/resolv.conf")?;
    let resolve = async |name: &str, rtype| {
        let response = NameServer { address, over_tcp: false, recursion_desired: true }.query(name, rtype, None).await;
        response.map(|response| response.data(name, rtype)).map_err(|reason| format!("resolver {address}: {reason}"))
    };
    for parent_zone in name.match_indices('.').map(|(at, _)| &name[at + 1..]) {
        let mut servers = Vec::new();
        for server in resolve(parent_zone, Rtype::NS).await? {
            let server = server.trim_end_matches('.');
            let addresses = [resolve(server, Rtype::A).await?, resolve(server, Rtype::AAAA).await?].concat();
            let first = addresses.first().and_then(|address| address.parse().ok());
            servers.push(SocketAddr::new(first.ok_or_else(|| format!("{server} has no address"))?, 53));
        }
        if !servers.is_empty() {
            return Ok(servers);
        }
    }
    Err("no name servers found".to_owned())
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
        Ok(ExpectedZone { name: zone_name(&status)?, delegation: delegation_records(&status)?, status, mapped_clients })
    }

    async fn check_parent(&self, address: SocketAddr) -> Result<Vec<String>, String> {
        // Use TCP, because a server may omit glue records to fit a UDP response.
        let server = NameServer { address, over_tcp: true, recursion_desired: false };
        let mut problems = diff_referral(&self.delegation, &server.query(&self.name, Rtype::NS, None).await?);
        let published = server.query(&self.name, Rtype::DS, None).await?.data(&self.name, Rtype::DS);
        if published.is_empty() && !self.status.keys.is_empty() {
            problems.push("no DS record: resolvers do not validate the DNSSEC signatures".to_owned());
        } else if !published.is_empty() && !self.status.keys.iter().any(|key| key.signs && published.contains(&key.ds))
        {
            problems.push("no DS record matches `cluster-cli dns ds`: validating resolvers will fail".to_owned());
        }
        Ok(problems)
    }

    async fn check_node(&self, server: NameServer) -> Result<Vec<String>, String> {
        let ExpectedZone { name, status, .. } = self;
        let soa = server.query(name, Rtype::SOA, None).await?;
        if !soa.is_authoritative {
            return Err("the server is not authoritative".to_owned());
        }
        let mut problems = Vec::new();
        // Every change to the cluster's DNS data changes the serial, so this detects a stale server.
        let (serial, expected) = (soa.data(name, Rtype::SOA).concat(), status.changed & u64::from(u32::MAX));
        if serial != expected.to_string() {
            problems.push(format!("SOA serial is {serial}, expected {expected}"));
        }
        let unused_keys = status.keys.iter().filter(|key| !soa.data(name, Rtype::RRSIG).contains(&key.tag.to_string()));
        problems.extend(unused_keys.map(|key| format!("no signature from DNSSEC key {}", key.tag)));
        let healthy: Vec<_> = status.healthy_regions().map(|region| region.region.clone()).collect();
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

/// Describes the NS and glue records that are missing or unexpected in a referral.
fn diff_referral(delegation: &[Record], referral: &Response) -> Vec<String> {
    let lines = |records: &[Record]| -> Vec<String> {
        let relevant = records.iter().filter(|record| matches!(record.kind.as_str(), "NS" | "A" | "AAAA"));
        relevant.map(|Record { name, kind, data, .. }| format!("{name}. {kind} {data}")).collect()
    };
    let (expected, actual) = (lines(delegation), lines(&referral.records));
    let missing = expected.iter().filter(|line| !actual.contains(line)).map(|line| format!("missing record {line}"));
    missing
        .chain(actual.iter().filter(|line| !expected.contains(line)).map(|line| format!("unexpected record {line}")))
        .collect()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn diff_reports_stale_glue_and_ignores_ttl() {
        let delegation = delegation_records(&super::super::tests::test_status()).unwrap();
        let mut referral = Response { records: delegation.clone(), ..Response::default() };
        referral.records[0].ttl_s = 172_800;
        referral.records[2].data = "192.0.2.54".to_owned();
        let expected = [
            "missing record paris.ns.registry.example.com. A 192.0.2.53",
            "unexpected record paris.ns.registry.example.com. A 192.0.2.54",
        ];
        assert_eq!(diff_referral(&delegation, &referral), expected);
    }
}
