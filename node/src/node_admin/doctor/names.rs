//! Checks that the names of this node resolve, and that the registry's certificate covers them.

use std::net::IpAddr;
use std::time::Duration;

use admin::types::Finding;
use futures_util::future::join_all;
use http::Uri;
use itertools::Itertools as _;

use super::findings::Check;
use crate::server::Server;

/// A silent name server costs five seconds.
const SLOW_LOOKUP: Duration = Duration::from_secs(4);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);

/// `dns_name` is the name that all regions serve.
pub(super) async fn check(server: &Server, dns_name: Option<&str>) -> Vec<Finding> {
    let (config, dns_name) = (server.config(), dns_name.filter(|name| !name.is_empty()));
    let (public_host, peer_host) = (host(&config.public_url()), host(&config.peer_address()));
    // A node's records appear when it joins. An earlier lookup would make resolvers remember that they are missing.
    let is_joining = server.phase.get().services().is_none() && !config.dns.addresses.0.is_empty();
    let is_pending = |host: &str| is_joining && dns_name.is_some_and(|name| host.ends_with(name));
    let mut lookups = vec![
        ("http.public_url", public_host.as_str(), "create the DNS record, or correct http.public_url"),
        ("peer.address", &peer_host, "create the DNS record, or correct peer.address"),
    ];
    let hint = "check the delegation with `cluster-cli dns check`";
    lookups.extend(dns_name.map(|name| ("the registry's DNS name", name, hint)));
    lookups.retain(|(_, host, _)| !is_pending(host));
    let lookups = lookups.into_iter().map(|(setting, host, hint)| resolve(setting, host, hint)).collect_vec();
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

async fn resolve(setting: &str, host: &str, hint: &str) -> Finding {
    if is_wildcard_address(host) {
        let message = format!("{setting}: other machines cannot connect to {host}");
        return Check::Dns.warning(message, &format!("set {setting} to this machine's name or address"));
    }
    if host.parse::<IpAddr>().is_ok() {
        return Check::Dns.ok(format!("{setting}: {host} needs no lookup"));
    }
    // Other programs do not have this node's last good addresses, so ask the system.
    let started = runtime::clock::now();
    let servers_hint = "check the name servers in this machine's /etc/resolv.conf";
    match tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((host, 0))).await {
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
