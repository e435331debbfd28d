//! `dns set`, `dns stop` and `dns remove-name`, and the guards that keep other commands from ending the name.

use health::cluster::{MemberEntry, RegionState};
use health::name::{CERTIFICATE, DELEGATION, Outcome};
use itertools::Itertools as _;
use policy::RiskKind;
use proto::admin::set_dns_request::Change;
use proto::admin::{DnsName, ShowDnsResponse};

use super::args::DnsSet;
use super::rpc::{change_dns, dns_status};
use crate::client::consent;
use crate::cluster::Cluster;
use crate::output::{outln, units};
use crate::{Endpoints, Failure};

/// The TTL is short, because it is how long the clients of a failed region keep failing.
pub(in crate::commands) fn new_zone(name: &str) -> DnsName {
    DnsName { name: name.to_owned(), ttl_s: 5, regions_per_answer: 1, issuers: Vec::new() }
}

/// The registry's name and its former names.
pub(in crate::commands) fn served_names(status: &ShowDnsResponse) -> impl Iterator<Item = &String> {
    status.name.iter().map(|zone| &zone.name).chain(&status.former_names)
}

pub(super) async fn set(options: DnsSet) -> Result<(), Failure> {
    let DnsSet { name, ttl, regions_per_answer, issuers, endpoints } = options;
    let name = name.trim_end_matches('.').to_owned();
    if name.is_empty() {
        return Err(Failure::usage("the domain name is empty", "specify a name such as registry.example.com"));
    }
    let old = dns_status(&endpoints, None).await?.name;
    if let Some(DnsName { name: current, .. }) = old.as_ref().filter(|old| !old.name.eq_ignore_ascii_case(&name)) {
        consent::obtain(
            &[RiskKind::LocksOut.of(format!("this changes the registry's name from {current} to {name}"))],
        )?;
    }
    let mut zone = old.map_or_else(|| new_zone(&name), |old| DnsName { name: name.clone(), ..old });
    zone.ttl_s = ttl.map_or(zone.ttl_s, |ms| u32::try_from(ms / 1000).unwrap_or(u32::MAX));
    zone.regions_per_answer = regions_per_answer.unwrap_or(zone.regions_per_answer);
    if !issuers.is_empty() {
        zone.issuers = issuers.into_iter().filter(|issuer| !issuer.is_empty()).collect();
    }
    let revision = change_dns(&endpoints, Change::Name(zone)).await?;
    outln!("DNS enabled for {name} at revision {}", units::thousands(revision));
    let status = dns_status(&endpoints, None).await?;
    for former in &status.former_names {
        outln!("{former} is still served, until you run `cluster-cli dns remove-name {former}`");
    }
    if status.regions.iter().all(|region| region.servers.is_empty()) {
        outln!("no node has a DNS listener yet: set dns.listen and dns.addresses on the nodes and restart them");
    } else {
        outln!("run `cluster-cli dns delegation` to print the records for the parent zone");
    }
    Ok(())
}

pub(super) async fn stop(endpoints: Endpoints) -> Result<(), Failure> {
    let names = served_names(&dns_status(&endpoints, None).await?).join(", ");
    if !names.is_empty() {
        consent::obtain(&[RiskKind::LocksOut.of(format!("the nodes stop answering for {names}"))])?;
    }
    // An empty name turns DNS off.
    let revision = change_dns(&endpoints, Change::Name(DnsName::default())).await?;
    outln!("DNS disabled at revision {}; its TTL, CAA and regions per answer are reset", units::thousands(revision));
    Ok(())
}

pub(super) async fn remove(name: String, force: bool, endpoints: Endpoints) -> Result<(), Failure> {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let status = dns_status(&endpoints, None).await?;
    if !served_names(&status).any(|served| served.eq_ignore_ascii_case(&name)) {
        return Err(Failure::failed(format!("{name} is not a former name"), "run `cluster-cli dns show` to list them"));
    }
    if status.former_names.contains(&name) && !force {
        let obstacles = removal_obstacles(&endpoints.cluster().await?, &status, &name);
        if !obstacles.is_empty() {
            let hint = "correct that first, as docs/operating/dns.md describes, or add --force";
            return Err(Failure::refused(format!("{name} is still needed"), hint).with_details(obstacles));
        }
    }
    let revision = change_dns(&endpoints, Change::RemoveName(name.clone())).await?;
    outln!("{name} removed at revision {}; delete its records from the parent zone", units::thousands(revision));
    Ok(())
}

fn removal_obstacles(cluster: &Cluster, status: &ShowDnsResponse, name: &str) -> Vec<String> {
    let ends_with_name = |address: &str| {
        let host = address.parse::<http::Uri>().unwrap_or_default().host().unwrap_or_default().to_ascii_lowercase();
        let enclosing = served_names(status).filter(|zone| dns_check::is_within(&host, &zone.to_ascii_lowercase()));
        enclosing.max_by_key(|zone| zone.len()).is_some_and(|zone| zone == name)
    };
    let mut obstacles = Vec::new();
    for member in cluster.members().filter_map(|entry| entry.member) {
        let keys = [("http.public_url", &member.registry_url), ("peer.address", &member.peer_address)];
        let in_use = keys.into_iter().filter(|(_, address)| ends_with_name(address));
        obstacles.extend(in_use.map(|(key, address)| format!("{}: {key} is {address}", member.name)));
    }
    // These findings are about the current name, which clients must use from now on.
    let checks = health::name::checks(cluster).into_iter().filter(|check| check.result == Outcome::Failed);
    let failures = checks.filter(|check| [DELEGATION, CERTIFICATE].contains(&check.check.as_str()));
    obstacles.into_iter().chain(failures.map(|check| check.message).unique()).collect()
}

/// Fails if the parent zone lists no working name server besides those that are about to leave.
pub(in crate::commands) fn check_leave(
    cluster: &Cluster,
    is_leaving: impl Fn(MemberEntry<'_>) -> bool,
) -> Result<(), Failure> {
    let mut delegated = health::name::delegated_members(cluster);
    delegated.retain(|entry| entry.node().is_some() && entry.member.is_some_and(|it| it.state != RegionState::Leaving));
    if delegated.is_empty() || !delegated.iter().all(|entry| is_leaving(*entry)) {
        return Ok(());
    }
    let names = delegated.iter().map(|entry| entry.name).join(", ");
    Err(Failure::refused(
        format!("the registry's name would stop resolving, because only {names} is delegated and working"),
        "start the other name servers, or add their records from `cluster-cli dns delegation` to the parent zone",
    ))
}
