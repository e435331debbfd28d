//! Admin operations for the DNS zone, and the health check RPC between nodes.

use std::net::IpAddr;

use admin::parse::resolve_region;
use admin::types::set_dns_request::Change;
use admin::types::{
    DnsCandidate, DnsKey, DnsMapping, DnsMember, DnsName, DnsNewKey, DnsRegion, DnsRoundTrip, DnsRoundTrips,
    DnsRouting, DnsTxtRecords, HealthProbeRequest, HealthProbeResponse, SetDnsRequest, SetDnsResponse, ShowDnsRequest,
    ShowDnsResponse,
};
use admin::{Error, ErrorKind, Services};
use consensus::Origin;
use dns::{ProbeStatus, RoutingDecision};
use domain::{Network, RegionId};
use itertools::{Either, Itertools as _};
use state::command::{Command, DnsChange, ZoneSettings};

use crate::dns::{DnsServer, Exclusion, MemberStatus, RegionStatus, ZoneStatus, keys, public_port};

/// Reports this node's health and the members that it considers unhealthy.
pub(crate) fn report_health(
    server: &DnsServer,
    public_url: String,
    request: &HealthProbeRequest,
) -> HealthProbeResponse {
    let health = server.local_health();
    let (measured_resolvers, truncated_resolvers) =
        server.resolvers().news().into_iter().partition_map(|news| match news {
            (network, Some(ms)) => Either::Left(DnsRoundTrip { network: network.to_string(), ms }),
            (network, None) => Either::Right(network.to_string()),
        });
    let multi_network = server.resolvers().multi_network_news().into_iter();
    HealthProbeResponse {
        multi_network_resolvers: multi_network.map(|(it, ms)| DnsRoundTrip { network: it.to_string(), ms }).collect(),
        measured_resolvers,
        truncated_resolvers,
        revision: server.revision().0,
        is_well: health == ProbeStatus::Healthy,
        is_leaving: health == ProbeStatus::Draining,
        unwell: server.unhealthy_members().into_iter().map(|member| member.0).collect(),
        looks: server.runs_health_checks(),
        serves_pulls: server.serves_pulls(),
        public_url,
        round_trips: request.round_trips_unless.and_then(|known| round_trips(server, known, request.restarted_member)),
    }
}

fn round_trips(server: &DnsServer, known_version: u64, restarted: Option<u32>) -> Option<DnsRoundTrips> {
    let report = server.own_report();
    let version = report.as_ref().map_or(0, |report| report.version);
    let times = report.iter().flat_map(|report| &report.times);
    let to_wire = |(network, ms): (&Network, &u32)| DnsRoundTrip { network: network.to_string(), ms: *ms };
    let earlier = restarted.and_then(|member| server.reports().all().remove(&domain::MemberId(member)));
    let returned = earlier.iter().flat_map(|report| report.all_times(runtime::clock::now())).map(to_wire).collect();
    let regions = report.iter().flat_map(|report| &report.regions).map(|(region, ms)| (region.0, *ms)).collect();
    (version != known_version).then(|| DnsRoundTrips {
        version,
        times: times.map(to_wire).collect(),
        regions,
        returned,
    })
}

fn parse_change(services: &Services, change: Change) -> Result<DnsChange, Error> {
    Ok(match change {
        Change::Name(DnsName { name, .. }) if name.is_empty() => DnsChange::SetZone(None),
        Change::Name(DnsName { name, ttl_s, regions_per_answer, issuers }) => {
            DnsChange::SetZone(Some(ZoneSettings { name, ttl_s, regions_per_answer, issuers }))
        }
        Change::Mapping(DnsMapping { networks, region }) => {
            let parse = |text: &String| text.parse::<Network>();
            let parsed = networks.iter().map(parse).collect::<Result<Vec<_>, _>>();
            let networks = parsed.map_err(|error| Error::invalid(error, "use CIDR notation, such as 192.0.2.0/24"))?;
            let region = (!region.is_empty()).then(|| resolve_region(services, &region)).transpose()?;
            DnsChange::MapNetworks { networks, region }
        }
        Change::Texts(DnsTxtRecords { name, texts: records }) => DnsChange::SetTxt { name, records },
        Change::AddKey(DnsNewKey {}) => {
            let hint = "retry, unless the cluster was created with peer.insecure and so has no such key";
            let message = "this node has no cluster key to encrypt the DNSSEC key with";
            let no_key = || Error::new(ErrorKind::FailedPrecondition, message, hint);
            DnsChange::AddKey(keys::generate(services)?.ok_or_else(no_key)?)
        }
        Change::RemoveKey(tag) => DnsChange::RemoveKey { tag },
        Change::RemoveName(name) => DnsChange::RemoveFormerName(name),
    })
}

fn check_names(services: &Services, change: &DnsChange) -> Result<(), Error> {
    let DnsChange::RemoveFormerName(name) = change else { return Ok(()) };
    let names = services.metadata.local_view()?.dns_names()?;
    if names.first().is_some_and(|current| current.eq_ignore_ascii_case(name)) {
        let hint = "set another name with `cluster-cli dns set` first, or use `cluster-cli dns stop`";
        return Err(Error::new(ErrorKind::FailedPrecondition, format!("{name} is the registry's name"), hint));
    }
    Ok(())
}

pub(crate) async fn set(services: &Services, origin: Origin, request: SetDnsRequest) -> Result<SetDnsResponse, Error> {
    let requested = request
        .change
        .ok_or_else(|| Error::invalid("the request contains no change", "see `cluster-cli dns --help`"))?;
    let change = parse_change(services, requested)?;
    check_names(services, &change)?;
    Ok(SetDnsResponse { revision: services.execute(origin, Command::Dns(change)).await? })
}

/// Describes the zone that this node serves. Given a client address, also explains how that client is routed.
pub(crate) fn show(
    server: &DnsServer,
    services: &Services,
    request: &ShowDnsRequest,
) -> Result<ShowDnsResponse, Error> {
    if request.current && !(server.has_health_results() && services.metadata.quorum().has_quorum) {
        let hint = "use a node that has quorum and has dns.addresses configured";
        return Err(Error::new(ErrorKind::Unavailable, "this node cannot determine which regions are healthy", hint));
    }
    let ZoneStatus { zone, regions } = server.zone_status(services)?;
    let find = |id: RegionId| regions.iter().find(|region| region.id == id);
    let name_of = |id: RegionId| find(id).map_or_else(|| id.to_string(), |region| region.name.to_string());
    let view = server.view();
    let routing = match request.client.as_str() {
        "" => None,
        client => {
            let client: IpAddr = client.parse().map_err(|_| {
                Error::invalid(format!("`{client}` is not an IP address"), "use an address such as 192.0.2.7")
            })?;
            let view = view.as_ref().ok_or_else(|| {
                let hint = "set a name with `cluster-cli dns set`, and use a node that has dns.listen configured";
                Error::new(ErrorKind::FailedPrecondition, "this node does not serve DNS", hint)
            })?;
            Some(explain(view.explain(client), name_of, |id| server.reports().round_trip_ms(find(id)?, client)))
        }
    };
    let state = services.metadata.local_view()?;
    let mut mappings = state.dns_networks()?;
    // A mapping ends with its region.
    mappings.retain(|(_, region)| find(*region).is_some());
    let stored = state.dns_txt_records()?;
    let key = |key: &dns::DnssecKey| DnsKey {
        tag: key.tag().into(),
        ds: zone.as_ref().and_then(|zone| key.ds_record(&zone.settings.name)).unwrap_or_default(),
        signs: key.can_sign(),
    };
    Ok(ShowDnsResponse {
        keys: keys::open(services)?.iter().map(key).collect(),
        answered_by: services.metadata.region_name().to_string(),
        listen: server.listen().map(|address| address.to_string()).unwrap_or_default(),
        changed: zone.as_ref().map_or(0, |zone| zone.changed.0),
        name: zone.map(|zone| {
            let ZoneSettings { name, ttl_s, regions_per_answer, issuers } = zone.settings;
            DnsName { name, ttl_s, regions_per_answer, issuers }
        }),
        regions: regions.iter().map(describe_region).collect(),
        mappings: by_region(mappings, name_of),
        texts: stored.into_iter().map(|(name, texts)| DnsTxtRecords { name, texts }).collect(),
        why: routing,
        former_names: state.dns_names()?.into_iter().skip(1).collect(),
        warnings: server.warnings(services, &regions).into_iter().map(|warning| warning.message).collect(),
    })
}

fn describe_region(region: &RegionStatus) -> DnsRegion {
    let texts = |addresses: &[IpAddr]| -> Vec<String> { addresses.iter().map(ToString::to_string).collect() };
    let obstacle = |exclusion: Option<Exclusion>| exclusion.map_or("", Exclusion::description).to_owned();
    let describe_member = |member: &MemberStatus| DnsMember {
        member: member.name.to_string(),
        addresses: texts(&member.addresses.registry),
        servers: texts(&member.addresses.servers),
        is_answered: member.exclusion.is_none(),
        obstacle: obstacle(member.exclusion),
        port: public_port(&member.public_url).unwrap_or(0).into(),
    };
    DnsRegion {
        region: region.name.to_string(),
        addresses: texts(&region.registry_addresses()),
        servers: texts(&region.name_servers()),
        is_answered: region.exclusion().is_none(),
        obstacle: obstacle(region.exclusion()),
        members: region.members.iter().map(describe_member).collect(),
    }
}

/// Groups the networks into one mapping per region.
fn by_region(networks: Vec<(Network, RegionId)>, name_of: impl Fn(RegionId) -> String) -> Vec<DnsMapping> {
    let mut mappings: Vec<DnsMapping> = Vec::new();
    for (network, region) in networks {
        let (network, region) = (network.to_string(), name_of(region));
        match mappings.iter_mut().find(|mapping| mapping.region == region) {
            Some(mapping) => mapping.networks.push(network),
            None => mappings.push(DnsMapping { networks: vec![network], region }),
        }
    }
    mappings
}

fn explain(
    routing: RoutingDecision,
    name_of: impl Fn(RegionId) -> String,
    time_to: impl Fn(RegionId) -> Option<u32>,
) -> DnsRouting {
    let RoutingDecision { network, origin, regions, selected } = routing;
    let rule = match origin {
        dns::Origin::Unknown => "nothing",
        dns::Origin::Mapped(_) => "mapping",
        dns::Origin::Measured(_) => "measured",
        dns::Origin::Country(_) => "country",
    };
    let route = |(id, kilometres)| DnsCandidate { region: name_of(id), kilometres, round_trip_ms: time_to(id) };
    DnsRouting {
        network: network.to_string(),
        rule: rule.to_owned(),
        ways: regions.into_iter().map(route).collect(),
        answered: selected.into_iter().map(&name_of).collect(),
    }
}
