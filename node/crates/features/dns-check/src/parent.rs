//! Asks the parent zone's own servers about the registry's name.
//!
//! A resolver remembers for many minutes that a name does not exist, and may then deny every name below it too (RFC
//! 8020). So the resolver is asked only about names that are known to exist.

use std::net::{IpAddr, SocketAddr};

use boxed::boxed;
use dns_wire::base::iana::Rtype;
use futures_util::future::{join_all, select_ok};

use crate::client::{NameServer, Response};
use crate::probe::has_route;
use crate::record::Record;

/// A top-level domain has up to 13 servers. A delegation can have one for each region, and a few stale ones.
const SERVERS_MAX: usize = 64;
/// Only a wildcard answers for this label.
const UNUSED_LABEL: &str = "longshore-wildcard-check";

/// What one server of the parent zone says about the registry's name.
#[derive(Clone, Debug, Default)]
pub struct Referral {
    /// The NS records of the name, and the addresses of their targets.
    pub records: Vec<Record>,
    /// The data of the name's DS records.
    pub ds: Vec<String>,
    /// The addresses of the name itself, if other servers than the cluster's may answer for it.
    pub addresses: Vec<IpAddr>,
    /// The parent zone gives that answer for every name.
    pub is_wildcard: bool,
}

/// The resolvers in `/etc/resolv.conf`.
pub fn system_resolvers() -> Vec<SocketAddr> {
    let settings = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let address = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok();
    settings.lines().filter_map(address).map(|address| SocketAddr::new(address, 53)).collect()
}

/// True for the zone itself and for the names below it. Both must be in lower case.
pub fn is_within(host: &str, zone: &str) -> bool {
    host.trim_end_matches('.').strip_suffix(zone).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// The first response of any of the servers.
async fn ask_any(servers: Vec<NameServer>, name: &str, rtype: Rtype) -> Result<Response, String> {
    if servers.is_empty() {
        return Err("no resolver found in /etc/resolv.conf".to_owned());
    }
    let queries = servers.into_iter().map(|server| {
        Box::pin(async move {
            server.query(name, rtype, None).await.map_err(|reason| format!("{}: {reason}", server.address))
        })
    });
    Ok(select_ok(queries).await?.0)
}

async fn resolve(resolvers: &[SocketAddr], name: &str, rtype: Rtype) -> Result<Response, String> {
    let resolvers = resolvers.iter().copied().map(NameServer::resolver).collect();
    ask_any(resolvers, name, rtype).await.map_err(|reason| format!("resolver {reason}"))
}

/// Makes the resolvers query the zone's name servers. The name must be delegated, or they would cache its absence.
#[boxed]
pub async fn probe_through_resolvers(resolvers: &[SocketAddr], name: &str) -> Result<(), String> {
    resolve(resolvers, name, Rtype::SOA).await.map(drop)
}

async fn addresses_of(resolvers: &[SocketAddr], host: &str) -> Result<Vec<IpAddr>, String> {
    let host = host.trim_end_matches('.');
    let mut addresses = resolve(resolvers, host, Rtype::A).await?.addresses;
    // In a signed zone, the proof that a host has no AAAA record also denies the names that sort after it (RFC 8198).
    if !addresses.iter().any(|address| has_route(SocketAddr::new(*address, 53))) {
        addresses.extend(resolve(resolvers, host, Rtype::AAAA).await.unwrap_or_default().addresses);
    }
    Ok(addresses)
}

/// One address for each name server of `zone` that this machine has a route to. Empty if `zone` is no zone.
async fn servers_of(resolvers: &[SocketAddr], zone: &str) -> Result<Vec<SocketAddr>, String> {
    let hosts = resolve(resolvers, zone, Rtype::NS).await?.data(zone, Rtype::NS);
    let found =
        join_all(hosts.iter().take(SERVERS_MAX).map(|host| addresses_of(resolvers, host)).collect::<Vec<_>>()).await;
    let usable = |all: Vec<IpAddr>| all.into_iter().map(|ip| SocketAddr::new(ip, 53)).find(|it| has_route(*it));
    let servers: Vec<SocketAddr> = found.into_iter().flatten().filter_map(usable).collect();
    if servers.is_empty() && !hosts.is_empty() {
        return Err(format!("no name server of {zone} has an address that this machine can reach"));
    }
    Ok(servers)
}

/// Finds the closest zone above `name`, and returns one address for each of its name servers. The parent of a private
/// name may be known only to the resolver.
#[boxed]
pub async fn find_parents(name: &str, resolvers: &[SocketAddr], is_private: bool) -> Result<Vec<SocketAddr>, String> {
    let mut ancestors = name.rmatch_indices('.').map(|(at, _)| &name[at + 1..]);
    let top_level = ancestors.next().ok_or("the name has no parent zone")?;
    let mut found = Ok(Vec::new());
    for zone in ancestors {
        if let Ok(parents @ [_, ..]) = found.as_deref()
            && !is_private
        {
            let parents = parents.iter().copied().map(NameServer::authoritative).collect();
            let is_no_zone =
                |response: Response| response.is_authoritative && response.data(zone, Rtype::NS).is_empty();
            if ask_any(parents, zone, Rtype::NS).await.is_ok_and(is_no_zone) {
                continue;
            }
        }
        match servers_of(resolvers, zone).await {
            Ok(servers) if servers.is_empty() => {}
            closer => found = closer,
        }
    }
    let mut servers = found?;
    if servers.is_empty() {
        servers = servers_of(resolvers, top_level).await?;
    }
    if servers.is_empty() { Err("the name has no parent zone".to_owned()) } else { Ok(servers) }
}

#[boxed]
pub async fn ask_parent(parent: SocketAddr, name: &str, resolvers: &[SocketAddr]) -> Result<Referral, String> {
    let server = NameServer::authoritative(parent);
    let mut response = server.query(name, Rtype::NS, None).await?;
    if response.is_name_missing {
        return Ok(Referral::default());
    }
    let hosts = response.data(name, Rtype::NS);
    if hosts.is_empty() && !response.is_authoritative {
        return Err("the server is not authoritative".to_owned());
    }
    let (inside, outside): (Vec<&String>, Vec<&String>) = hosts.iter().partition(|host| is_within(host, name));
    if inside.iter().any(|host| response.glue(host).next().is_none()) {
        // A server may omit glue to fit a UDP response.
        response = NameServer { over_tcp: true, ..server }.query(name, Rtype::NS, None).await.unwrap_or(response);
    }
    let mut records: Vec<Record> = hosts.iter().map(|host| Record::new(name, 0, "NS", host)).collect();
    records.extend(inside.iter().flat_map(|host| response.glue(host)).cloned());
    let found = join_all(
        outside.iter().take(SERVERS_MAX).map(|host| host_addresses(server, resolvers, host)).collect::<Vec<_>>(),
    )
    .await;
    if inside.is_empty() && found.iter().all(Result::is_err) {
        found.first().cloned().transpose()?;
    }
    for (host, addresses) in outside.iter().zip(found) {
        let record = |address: &IpAddr| Record::address(host.trim_end_matches('.'), 0, &address.to_string());
        records.extend(addresses.unwrap_or_default().iter().map(record));
    }
    let ds = server.query(name, Rtype::DS, None).await?.data(name, Rtype::DS);
    let mut referral = Referral { records, ds, ..Referral::default() };
    if hosts.is_empty() {
        let own = answer_for(server, name).await?;
        // Glue alone makes the name exist, but without records of its own.
        if own == Answer::default() {
            return Ok(referral);
        }
        let (_, above) = name.split_once('.').unwrap_or_default();
        let (addresses, alias) = answer_for(server, &format!("{UNUSED_LABEL}.{above}")).await?;
        if alias == own.1 && own.0.iter().all(|address| addresses.contains(address)) {
            return Ok(Referral { addresses: own.0, is_wildcard: true, ..referral });
        }
    }
    if inside.is_empty() {
        referral.addresses = addresses_of(resolvers, name).await.unwrap_or_default();
    }
    Ok(referral)
}

/// The addresses and the CNAME of a name.
type Answer = (Vec<IpAddr>, Vec<String>);

async fn answer_for(server: NameServer, name: &str) -> Result<Answer, String> {
    let response = server.query(name, Rtype::A, None).await?;
    let alias = response.data(name, Rtype::CNAME);
    Ok((response.addresses, alias))
}

/// The addresses of a name server. The `parent` is asked first, because its record for that host may not exist yet.
async fn host_addresses(parent: NameServer, resolvers: &[SocketAddr], host: &str) -> Result<Vec<IpAddr>, String> {
    let host = host.trim_end_matches('.');
    match tokio::join!(parent.query(host, Rtype::A, None), parent.query(host, Rtype::AAAA, None)) {
        (Ok(ipv4), Ok(ipv6)) if ipv4.is_authoritative => Ok([ipv4.addresses, ipv6.addresses].concat()),
        _ => addresses_of(resolvers, host).await,
    }
}
