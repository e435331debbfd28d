//! Checks that the names of this node resolve, and that the registry's certificate covers them.

use std::net::IpAddr;
use std::time::Duration;

use admin::types::Finding;
use futures_util::future::join_all;
use http::Uri;
use itertools::Itertools as _;
use runtime::clock::{self, Instant};

use super::findings::Check;
use crate::cluster_cert;
use crate::server::Server;

/// A silent name server costs five seconds.
const SLOW_LOOKUP: Duration = Duration::from_secs(4);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
/// For the check of the name, and the lookups after it.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(15);
const RESOLVER_HINT: &str = "check the name servers in this machine's /etc/resolv.conf";
const NAME_SERVERS_HINT: &str = "check the delegation and port 53 of each member with `cluster-cli dns check`";

/// Also checks the delegation and the other members' ports.
pub(super) async fn check_member(server: &Server, dns_name: Option<&str>) -> Vec<Finding> {
    let Some(services) = server.phase.get().services() else { return check(server, dns_name).await };
    let deadline = clock::now() + TOTAL_TIMEOUT;
    let checked = server.dns_server.check_name(&services).await;
    let is_missing = checked.as_ref().is_some_and(|checked| checked.is_unresolvable)
        || cluster_cert::delegation_problem(&services).is_some();
    let own = check_own(server, dns_name, is_missing, deadline.min(clock::now() + LOOKUP_TIMEOUT)).await;
    [own, checked.map(|checked| checked.report.findings).unwrap_or_default()].concat()
}

/// For a node that is not a member yet. Its records appear when it joins.
pub(super) async fn check(server: &Server, dns_name: Option<&str>) -> Vec<Finding> {
    let is_missing = !server.config().dns.addresses.0.is_empty();
    check_own(server, dns_name, is_missing, clock::now() + LOOKUP_TIMEOUT).await
}

/// `dns_name` is the name that all regions serve. While it `is_missing`, a lookup would make resolvers remember that.
async fn check_own(server: &Server, dns_name: Option<&str>, is_missing: bool, deadline: Instant) -> Vec<Finding> {
    let (config, dns_name) = (server.config(), dns_name.filter(|name| !name.is_empty()));
    let (public_host, peer_host) = (host(&config.public_url()), host(&config.peer_address()));
    let is_in_zone = |host: &str| dns_name.is_some_and(|name| host.ends_with(name));
    let mut lookups = vec![
        ("http.public_url", public_host.as_str(), "create the DNS record, or correct http.public_url"),
        ("peer.address", &peer_host, "create the DNS record, or correct peer.address"),
    ];
    let hint = "check the delegation with `cluster-cli dns check`";
    lookups.extend(dns_name.map(|name| ("the registry's DNS name", name, hint)));
    lookups.retain(|(_, host, _)| !(is_missing && is_in_zone(host)));
    let lookups = lookups.into_iter().map(|(setting, host, hint)| {
        let is_served = is_in_zone(host) && config.dns.listen.is_some();
        let hints = if is_served { [NAME_SERVERS_HINT; 2] } else { [hint, RESOLVER_HINT] };
        resolve(setting, host, hints, deadline)
    });
    let lookups = lookups.collect_vec();
    let is_served = config.public_url().starts_with("https:") && !is_wildcard_address(&public_host);
    let served: Vec<&str> = is_served.then_some(public_host.as_str()).into_iter().chain(dns_name).dedup().collect();
    [vec![check_certificate(server, &served)], join_all(lookups).await].concat()
}

fn host(address: &str) -> String {
    let uri = address.parse::<Uri>().unwrap_or_default();
    uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

fn is_wildcard_address(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

/// The hints are for a name that does not resolve, and for a slow lookup.
async fn resolve(setting: &str, host: &str, [hint, servers_hint]: [&str; 2], deadline: Instant) -> Finding {
    if is_wildcard_address(host) {
        let message = format!("{setting}: other machines cannot connect to {host}");
        return Check::Dns.warning(message, &format!("set {setting} to this machine's name or address"));
    }
    if host.parse::<IpAddr>().is_ok() {
        return Check::Dns.ok(format!("{setting}: {host} needs no lookup"));
    }
    // Other programs do not have this node's last good addresses, so ask the system.
    let started = clock::now();
    match tokio::time::timeout_at(deadline, tokio::net::lookup_host((host, 0))).await {
        Ok(Ok(_)) if started.elapsed() >= SLOW_LOOKUP => {
            let message = format!("{setting}: the lookup of {host} took {} s", started.elapsed().as_secs());
            Check::Dns.warning(message, servers_hint)
        }
        Ok(Ok(addresses)) => {
            let addresses = addresses.map(|address| address.ip()).unique().take(8).join(", ");
            Check::Dns.ok(format!("{setting}: {host} resolves to {addresses}"))
        }
        Ok(Err(_)) => Check::Dns.failed(format!("{setting}: {host} does not resolve"), hint),
        Err(_) => Check::Dns.failed(format!("{setting}: the lookup of {host} timed out"), servers_hint),
    }
}

fn check_certificate(server: &Server, hosts: &[&str]) -> Finding {
    let Some(certificate) = &server.certificate else {
        return Check::Certificate.skipped("the node serves plain HTTP");
    };
    let hint = match (certificate.is_cluster_managed(), server.phase.get().services()) {
        (true, None) => return Check::Certificate.skipped("the node receives the cluster's certificate as a member"),
        (true, Some(services)) if cluster_cert::is_ordered(&services) => {
            "the leader orders it once the name is delegated; see `cluster-cli cert show`"
        }
        (true, Some(_)) => "install a new certificate with `cluster-cli cert set`",
        (false, _) => "replace the files in http.certificate and http.key",
    };
    if let Some(pair) = certificate.current()
        && let missing @ [_, ..] = &hosts.iter().copied().filter(|host| !pair.covers(host)).collect_vec()[..]
    {
        let names = if pair.names().is_empty() { "none".to_owned() } else { pair.names().iter().take(8).join(", ") };
        let message = format!("the registry's certificate does not cover {} (DNS names: {names})", missing.join(", "));
        return Check::Certificate.failed(message, &format!("{hint}, or correct http.public_url"));
    }
    match certificate.expiry_warning() {
        Some(warning) if warning.is_rejected => Check::Certificate.failed(warning.text, hint),
        Some(warning) => Check::Certificate.warning(warning.text, hint),
        None if hosts.is_empty() => Check::Certificate.skipped("http.public_url names no HTTPS host to compare with"),
        None => Check::Certificate.ok(format!("valid for {}", hosts.join(", "))),
    }
}
