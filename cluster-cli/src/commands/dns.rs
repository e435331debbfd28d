//! `dns`: configures and inspects the built-in GeoDNS server for the registry's domain name.

pub(crate) mod args;
mod check;
mod export;
pub(super) mod name;
mod nearest;
mod push;
pub(super) mod rpc;

use std::net::IpAddr;

use dns_check::DELEGATION_TTL_S;
pub(super) use dns_check::Record;
use domain::text::escape;
use domain::{Network, RegionName};
use proto::admin::set_dns_request::Change;
use proto::admin::{DnsMapping, DnsMember, DnsName, DnsNewKey, DnsRegion, DnsTexts, DnsWay, DnsWhy, ShowDnsResponse};

use self::args::DnsCommand;
use self::rpc::{change_dns, dns_status, status_json};
use crate::output::{Cell, Style, outln, table, units};
use crate::{CommonArgs, Endpoints, Failure, Output};

/// `own_address` is the public address of this machine, if its node is behind NAT.
pub(crate) async fn run(command: DnsCommand, own_address: Option<IpAddr>) -> Result<(), Failure> {
    match command {
        DnsCommand::Set(options) => name::set(options).await,
        DnsCommand::Stop { endpoints } => name::stop(endpoints).await,
        DnsCommand::RemoveName { name, force, endpoints } => name::remove(name, force, endpoints).await,
        DnsCommand::Show(options) => show(options).await,
        DnsCommand::Explain { client, common } => explain_routing(client, common).await,
        DnsCommand::Map { region, networks, endpoints } => map(&endpoints, &networks, Some(region)).await,
        DnsCommand::Unmap { networks, endpoints } => map(&endpoints, &networks, None).await,
        DnsCommand::Txt { name, texts, endpoints } => set_txt_records(name, texts, endpoints).await,
        DnsCommand::Delegation(options) => delegation(options).await,
        DnsCommand::CreateKey(options) => add_key(options).await,
        DnsCommand::RemoveKey { tag, ds_withdrawn, endpoints } => remove_key(tag, ds_withdrawn, endpoints).await,
        DnsCommand::Ds(options) => ds(options).await,
        DnsCommand::Check(options) => check::run(options, own_address).await,
        DnsCommand::Export(options) => export::run(options).await,
        DnsCommand::Push(options) => push::run(options).await,
    }
}

async fn show(options: CommonArgs) -> Result<(), Failure> {
    let status = dns_status(&options.endpoints, None).await?;
    options.output.print(&status_json(&status), |colour| render_status(&status, colour))
}

async fn explain_routing(client: IpAddr, common: CommonArgs) -> Result<(), Failure> {
    let status = dns_status(&common.endpoints, Some(client)).await?;
    let routing = status.why.clone().unwrap_or_default();
    common.output.print(&routing, |colour| render_routing(&client.to_string(), &status, &routing, colour))
}

/// Routes `networks` to `region`, or removes their mapping.
async fn map(endpoints: &Endpoints, networks: &[Network], region: Option<RegionName>) -> Result<(), Failure> {
    let count = units::count(networks.len() as u64, "network");
    let networks = networks.iter().map(ToString::to_string).collect();
    // An empty region removes the mappings.
    let mapping = DnsMapping { networks, region: region.as_ref().map(ToString::to_string).unwrap_or_default() };
    let revision = units::thousands(change_dns(endpoints, Change::Mapping(mapping)).await?);
    match region {
        Some(region) => outln!("{count} mapped to {region} at revision {revision}"),
        None => outln!("{count} unmapped at revision {revision}; those clients are now routed to the nearest region"),
    }
    Ok(())
}

async fn set_txt_records(name: String, texts: Vec<String>, endpoints: Endpoints) -> Result<(), Failure> {
    let count = units::count(texts.len() as u64, "TXT record");
    let relative = if name == "@" { String::new() } else { name.clone() };
    let revision = change_dns(&endpoints, Change::Texts(DnsTexts { name: relative, texts })).await?;
    outln!("{name} has {count} as of revision {}", units::thousands(revision));
    Ok(())
}

async fn delegation(options: CommonArgs) -> Result<(), Failure> {
    let status = dns_status(&options.endpoints, None).await?;
    let records = delegation_records(&status)?;
    print_records(&records, options.output)
}

async fn add_key(endpoints: Endpoints) -> Result<(), Failure> {
    let revision = change_dns(&endpoints, Change::AddKey(DnsNewKey {})).await?;
    outln!("DNSSEC signing key added at revision {}", units::thousands(revision));
    outln!(
        "wait an hour for cached responses to expire, then add the output of `cluster-cli dns ds` to the parent zone"
    );
    Ok(())
}

async fn remove_key(tag: u32, ds_withdrawn: bool, endpoints: Endpoints) -> Result<(), Failure> {
    if dns_status(&endpoints, None).await?.keys.iter().all(|key| key.tag != tag) {
        let hint = "run `cluster-cli dns show` to list the keys";
        return Err(Failure::failed(format!("DNSSEC key {tag} not found"), hint));
    }
    if !ds_withdrawn {
        let hint = "remove its DS record from the parent zone, wait for that record's TTL, then add --ds-withdrawn";
        return Err(Failure::refused(
            "removing this key would break DNSSEC validation for resolvers that trust no other key",
            hint,
        ));
    }
    let revision = change_dns(&endpoints, Change::RemoveKey(tag)).await?;
    outln!("DNSSEC key {tag} removed at revision {}", units::thousands(revision));
    Ok(())
}

async fn ds(options: CommonArgs) -> Result<(), Failure> {
    let status = dns_status(&options.endpoints, None).await?;
    let name = configured_zone(&status)?.name;
    let active = status.keys.iter().filter(|key| key.signs);
    let records: Vec<_> = active.map(|key| Record::new(&name, DELEGATION_TTL_S, "DS", &key.ds)).collect();
    if records.is_empty() {
        return Err(Failure::unavailable("no DNSSEC signing key is active", "run `cluster-cli dns create-key`"));
    }
    print_records(&records, options.output)
}

/// Returns the settings of the registry's domain name, with the name in lower case.
fn configured_zone(status: &ShowDnsResponse) -> Result<DnsName, Failure> {
    let not_configured = || Failure::unavailable("no DNS name is configured", "run `cluster-cli dns set NAME`");
    let mut zone = status.name.clone().ok_or_else(not_configured)?;
    zone.name.make_ascii_lowercase();
    Ok(zone)
}

fn print_records(records: &[Record], output: Output) -> Result<(), Failure> {
    output.print(&records, |_| records.iter().map(|record| format!("{record}\n")).collect())
}

/// Returns the NS and glue records for the parent zone.
fn delegation_records(status: &ShowDnsResponse) -> Result<Vec<Record>, Failure> {
    let name = configured_zone(status)?.name;
    let mut servers = Vec::new();
    for DnsRegion { region, servers: addresses, .. } in &status.regions {
        servers.extend(addresses.iter().map(|address| (region.as_str(), address.clone())));
    }
    if servers.is_empty() {
        return Err(Failure::unavailable("no node has a DNS listener", "set dns.listen on the nodes and restart them"));
    }
    Ok(dns_check::delegation_records(&name, &servers))
}

/// What the parent zone needs: the delegation or, if no node serves DNS, the addresses of the registry.
pub(super) fn parent_records(status: &ShowDnsResponse) -> Result<Vec<Record>, Failure> {
    let DnsName { name, ttl_s, .. } = configured_zone(status)?;
    let mut addresses = Vec::new();
    for region in &status.regions {
        for owner in [name.clone(), format!("{}.{name}", region.region)] {
            addresses.extend(rpc::all_addresses(region).map(|address| Record::address(&owner, ttl_s, address)));
        }
    }
    Ok(delegation_records(status).unwrap_or(addresses))
}

fn render_status(status: &ShowDnsResponse, colour: bool) -> String {
    let ShowDnsResponse { answered_by, listen, name: zone, changed, .. } = status;
    let mut page = match zone {
        Some(DnsName { name, ttl_s, regions_per_answer, .. }) => {
            let region_count = units::count(u64::from(*regions_per_answer), "region");
            let revision = units::thousands(*changed);
            format!("{name}: {region_count} per answer, TTL {ttl_s} s, as of revision {revision}\n")
        }
        None => "no DNS name is configured; run `cluster-cli dns set NAME`\n".to_owned(),
    };
    page +=
        &table::render(&["REGION", "REGISTRY", "NAME SERVER", "STATE"], status.regions.iter().flat_map(rows), colour);
    for former in &status.former_names {
        page += &format!(
            "the former name {former} is still served; end that with `cluster-cli dns remove-name {former}`\n"
        );
    }
    for mapping in &status.mappings {
        page += &format!("clients in {} are routed to {}\n", mapping.networks.join(" "), mapping.region);
    }
    for txt_records in &status.texts {
        let owner = if txt_records.name.is_empty() { "@" } else { &txt_records.name };
        page += &format!("TXT records for {owner}: {}\n", escape(&txt_records.texts.join(" · ")));
    }
    for key in &status.keys {
        let state = if key.signs { "is active" } else { "is inactive: this node cannot decrypt it" };
        page += &format!("DNSSEC key {} {state}\n", key.tag);
    }
    if let Some(DnsName { issuers, .. }) = zone.as_ref().filter(|zone| !zone.issuers.is_empty()) {
        page += &format!("allowed CAs (CAA): {}\n", escape(&issuers.join(", ")));
    }
    page.extend(status.warnings.iter().map(|warning| format!("warning: {}\n", escape(warning))));
    if listen.is_empty() {
        page += &format!("the queried node in {answered_by} does not serve DNS: dns.listen is not set\n");
    }
    page
}

/// The row of a region, followed by those of its members if they have names of their own.
fn rows(region: &DnsRegion) -> Vec<Vec<Cell>> {
    let row = |name: String, addresses: &[String], servers: &[String], obstacle: Option<&String>| -> Vec<Cell> {
        let join_or_dash = |all: &[String]| if all.is_empty() { units::DASH.to_owned() } else { all.join(" ") };
        let state = match obstacle {
            None => Cell::styled("in rotation", Style::Good),
            Some(obstacle) => Cell::styled(obstacle, Style::Warn),
        };
        vec![name.into(), join_or_dash(addresses).into(), join_or_dash(servers).into(), state]
    };
    let obstacle = (!region.is_answered).then_some(&region.obstacle);
    let mut rows = vec![row(region.region.clone(), &region.addresses, &region.servers, obstacle)];
    if region.members.iter().any(|member| member.member != region.region) {
        for DnsMember { member, addresses, servers, is_answered, obstacle, .. } in &region.members {
            rows.push(row(format!("  {member}"), addresses, servers, (!is_answered).then_some(obstacle)));
        }
    }
    rows
}

fn render_routing(client: &str, status: &ShowDnsResponse, routing: &DnsWhy, colour: bool) -> String {
    let DnsWhy { network, rule, ways: routes, answered: selected } = routing;
    let reason = match rule.as_str() {
        "mapping" => "a static mapping matches",
        "measured" => "lowest measured latency",
        "country" => "nearest to the client's country",
        _ => "the client's location is unknown, so each name server returns its own region",
    };
    let mut page = format!("{client} is routed to {}: {reason}\n", selected.join(", "));
    page += &format!("this applies to all clients in {network} that query the name server in {}\n", status.answered_by);
    let row = |route: &DnsWay| {
        let region_status = status.regions.iter().find(|region| region.region == route.region);
        let state = match region_status {
            Some(region) if !region.is_answered => Cell::styled(region.obstacle.clone(), Style::Warn),
            _ if selected.contains(&route.region) => Cell::styled("selected", Style::Good),
            _ => units::DASH.into(),
        };
        let distance = route.kilometres.map_or(units::DASH.to_owned(), |distance| format!("{distance:.0} km"));
        let latency = route.round_trip_ms.map_or(units::DASH.to_owned(), |ms| format!("{ms} ms"));
        vec![route.region.clone().into(), Cell::number(distance), Cell::number(latency), state]
    };
    page + &table::render(&["REGION", "DISTANCE", "ROUND TRIP", "STATE"], routes.iter().map(row), colour)
}

#[cfg(test)]
mod tests {

    use super::*;

    pub(super) fn test_status() -> ShowDnsResponse {
        let region = |name: &str, server: &str, obstacle: &str| DnsRegion {
            region: name.to_owned(),
            addresses: vec!["192.0.2.1".to_owned()],
            servers: if server.is_empty() { Vec::new() } else { vec![server.to_owned()] },
            is_answered: obstacle.is_empty(),
            obstacle: obstacle.to_owned(),
            members: Vec::new(),
        };
        ShowDnsResponse {
            answered_by: "paris".to_owned(),
            name: Some(DnsName { name: "registry.example.com".to_owned(), ..DnsName::default() }),
            regions: vec![
                region("paris", "192.0.2.53", ""),
                region("tokyo", "2001:db8::53", "cordoned"),
                region("oslo", "", ""),
            ],
            ..ShowDnsResponse::default()
        }
    }

    #[test]
    fn delegation_has_ns_and_glue_records() {
        let lines: Vec<String> = delegation_records(&test_status())
            .unwrap()
            .into_iter()
            .map(|Record { name, kind, data, .. }| format!("{name} {kind} {data}"))
            .collect();
        let expected = [
            "registry.example.com NS paris.ns.registry.example.com.",
            "registry.example.com NS tokyo.ns.registry.example.com.",
            "paris.ns.registry.example.com A 192.0.2.53",
            "tokyo.ns.registry.example.com AAAA 2001:db8::53",
        ];
        assert_eq!(lines, expected);
        assert!(delegation_records(&ShowDnsResponse { name: None, ..test_status() }).is_err());
        assert!(delegation_records(&ShowDnsResponse { regions: Vec::new(), ..test_status() }).is_err());
    }

    #[test]
    fn status_shows_why_region_is_excluded() {
        let page = render_status(&test_status(), false);
        assert!(page.contains("tokyo   192.0.2.1  2001:db8::53  cordoned"), "{page}");
        assert!(page.contains("the queried node in paris does not serve DNS"), "{page}");
    }

    #[test]
    fn status_shows_why_a_member_is_excluded() {
        let mut status = test_status();
        let addresses = vec!["192.0.2.2".to_owned()];
        let member =
            DnsMember { member: "paris-2".into(), addresses, obstacle: "cordoned".into(), ..Default::default() };
        status.regions[0].members.push(member);
        let page = render_status(&status, false);
        assert!(page.contains("in rotation\n    paris-2  192.0.2.2  –             cordoned\n"), "{page}");
        assert_eq!(Vec::from_iter(rpc::all_addresses(&status.regions[0])), ["192.0.2.1", "192.0.2.2"]);
    }
}
