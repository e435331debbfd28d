//! Decides which targets are published for which cloud region.
//!
//! Health and cordons are not inputs. A template outlives both, and the provider's checks of `/readyz` follow them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use domain::Coordinates;
use itertools::Itertools as _;
use proto::admin::{DnsName, ShowDnsResponse};

use super::args::{Provider, RoutingArgs};
use super::cloud_regions;
use super::target::{Target, Url};
use crate::Failure;
use crate::value_parsers::coordinates;

/// Not `?for=push`, with which a lost quorum would fail every region.
pub(super) const HEALTH_PATH: &str = "/readyz";
const DEFAULT_TTL_S: u32 = 30;
/// Route 53 allows this many weighted records of one name.
const TARGETS_MAX: usize = 100;

/// What the cluster knows about a region.
#[derive(Clone, Debug, Default)]
pub(super) struct Region {
    pub(super) name: String,
    pub(super) addresses: Vec<IpAddr>,
    /// One for each member. For one that is unreachable, the URL that it joined with.
    pub(super) public_urls: Vec<String>,
    pub(super) location: Option<Coordinates>,
    pub(super) is_witness: bool,
    pub(super) is_leaving: bool,
    /// At least one member did not respond.
    pub(super) is_unreachable: bool,
}

/// One health-checked target.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) region: String,
    pub(super) target: Target,
    pub(super) cloud_region: &'static str,
}

#[derive(Debug)]
pub(super) struct Plan {
    /// Its host is a hostname.
    pub(super) url: Url,
    pub(super) ttl_s: u32,
    /// Sorted by region and target.
    pub(super) routes: Vec<Route>,
    pub(super) warnings: Vec<String>,
}

impl Plan {
    pub(super) fn new(
        provider: Provider,
        options: &RoutingArgs,
        dns: &ShowDnsResponse,
        regions: &[Region],
    ) -> Result<Plan, Failure> {
        let mut warnings = Vec::new();
        let regions = select_regions(options, regions, &mut warnings)?;
        let url = registry_url(options, dns, &regions)?;
        let (mut routes, mut problems) = (Vec::new(), Vec::new());
        for region in regions {
            match (targets(options, region, &url, &mut warnings), locate(provider, options, region)) {
                (Ok(targets), Ok(cloud_region)) => routes.extend(targets.into_iter().map(|target| Route {
                    region: region.name.clone(),
                    target,
                    cloud_region,
                })),
                (targets, location) => problems.extend(targets.err().into_iter().chain(location.err())),
            }
        }
        if !problems.is_empty() {
            let hint = "add these options, or omit a region with --exclude REGION";
            return Err(Failure::usage("cannot route clients to every region", hint).with_details(problems));
        }
        let ttl_s = options.ttl_s.unwrap_or(dns.name.as_ref().map_or(DEFAULT_TTL_S, |zone| zone.ttl_s));
        let mut plan = Plan { url, ttl_s, routes, warnings };
        plan.check_targets()?;
        plan.check_record_types(provider, options.zone.as_deref())?;
        plan.add_warnings(provider, dns);
        Ok(plan)
    }

    /// Groups the routes by record type and cloud region. Providers accept only one entry for each such pair.
    pub(super) fn pools(&self) -> BTreeMap<(&'static str, &'static str), Vec<&Route>> {
        let mut pools = BTreeMap::<_, Vec<_>>::new();
        for route in &self.routes {
            pools.entry((route.target.record_type(), route.cloud_region)).or_default().push(route);
        }
        pools
    }

    /// A name for cloud resources, of at most 63 characters, that differs between registries.
    pub(super) fn resource_name(&self) -> String {
        let name = self.url.host.to_string();
        format!("longshore-{:.40}-{}", name.replace('.', "-"), short_hash(&name))
    }

    fn regions_with(&self, record_type: &str) -> BTreeSet<&str> {
        let routes = self.routes.iter().filter(|route| route.target.record_type() == record_type);
        routes.map(|route| route.region.as_str()).collect()
    }

    fn check_targets(&self) -> Result<(), Failure> {
        if self.routes.len() > TARGETS_MAX {
            let message = format!("cannot export {} addresses: the limit is {TARGETS_MAX}", self.routes.len());
            return Err(Failure::usage(message, "choose fewer with --address REGION=HOST"));
        }
        let mut owners = BTreeMap::new();
        for Route { region, target, .. } in &self.routes {
            if let Some(other) = owners.insert(target, region) {
                let message = format!("cannot check {other} and {region} separately: both have the address {target}");
                return Err(Failure::usage(message, "give each region its own address with --address REGION=HOST"));
            }
        }
        Ok(())
    }

    fn check_record_types(&self, provider: Provider, zone: Option<&str>) -> Result<(), Failure> {
        let name = self.url.host.to_string();
        if let Some(zone) = zone.filter(|zone| name != *zone && !name.ends_with(&format!(".{zone}"))) {
            return Err(Failure::usage(format!("{name} is not in the zone {zone}"), "correct --zone or --url"));
        }
        let named = self.regions_with("CNAME");
        let reason = if named.is_empty() {
            return Ok(());
        } else if provider == Provider::Google {
            "Google Cloud DNS checks the health of IP addresses only"
        } else if zone.map_or(name.split('.').count() <= 2, |zone| zone == name) {
            "a zone apex cannot have a CNAME record"
        } else if self.routes.iter().any(|route| matches!(route.target, Target::Address(_))) {
            "one name cannot have both CNAME and address records"
        } else {
            return Ok(());
        };
        let flags = named.iter().map(|region| format!("--address {region}=IP")).join(" ");
        let message = format!("cannot route to {} by hostname: {reason}", named.iter().join(", "));
        Err(Failure::usage(message, format!("use IP addresses: {flags}")))
    }

    fn add_warnings(&mut self, provider: Provider, dns: &ShowDnsResponse) {
        let mut warnings = Vec::new();
        for (family, record_type, other_type) in [("IPv4", "A", "AAAA"), ("IPv6", "AAAA", "A")] {
            let present = self.regions_with(record_type);
            if !present.is_empty() {
                for region in self.regions_with(other_type).difference(&present) {
                    warnings.push(format!("{region} has no {family} address, so {family} clients never use it"));
                }
            }
        }
        for ((record_type, cloud_region), routes) in self.pools() {
            if provider == Provider::Google && routes.len() > 1 {
                warnings.push(format!(
                    "{cloud_region} has several {record_type} records, which Cloud DNS refuses in a zone with DNSSEC"
                ));
            }
        }
        if !(dns.mappings.is_empty() && dns.texts.is_empty() && dns.name.iter().all(|zone| zone.issuers.is_empty())) {
            warnings.push("the cluster's network mappings, TXT and CAA records are not exported".to_owned());
        }
        self.warnings.extend(warnings);
    }
}

/// Keeps identifiers distinct after characters that a provider forbids have been removed.
pub(super) fn short_hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex().chars().take(12).collect()
}

fn select_regions<'a>(
    options: &RoutingArgs,
    regions: &'a [Region],
    warnings: &mut Vec<String>,
) -> Result<Vec<&'a Region>, Failure> {
    let named = options.addresses.iter().map(|(name, _)| name).chain(options.locations.iter().map(|(name, _)| name));
    for name in named.chain(&options.excluded) {
        if regions.iter().all(|region| region.name != name.as_str()) {
            let known = regions.iter().map(|region| &region.name).join(", ");
            return Err(Failure::usage(format!("region {name} not found"), format!("use one of: {known}")));
        }
    }
    let mut selected = Vec::new();
    for region in regions.iter().filter(|region| options.excluded.iter().all(|name| name.as_str() != region.name)) {
        if region.is_witness || region.is_leaving {
            let reason = if region.is_witness { "a witness" } else { "being decommissioned" };
            warnings.push(format!("{} gets no record, because it is {reason}", region.name));
        } else {
            selected.push(region);
        }
    }
    if selected.is_empty() {
        let message = "no region to export: all are excluded, witnesses or being decommissioned";
        return Err(Failure::usage(message, "remove an --exclude option"));
    }
    selected.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(selected)
}

fn registry_url(options: &RoutingArgs, dns: &ShowDnsResponse, regions: &[&Region]) -> Result<Url, Failure> {
    let unknown = |reason: &str| {
        let hint = "pass the URL that clients use, such as --url https://registry.example.com";
        Failure::usage(format!("cannot determine the registry's URL: {reason}"), hint)
    };
    let url = match (&options.url, &dns.name) {
        (Some(url), _) => url.clone(),
        (None, None) => return Err(unknown("no DNS name is configured")),
        (None, Some(DnsName { name, .. })) => {
            let host = Target::parse(name).map_err(|_| unknown(&format!("{name} is not a valid hostname")))?;
            let urls = regions.iter().flat_map(|region| &region.public_urls);
            let listener = |url: &String| Url::parse(url).ok().map(|url| (url.is_https, url.port));
            let Ok(Some((is_https, port))) = urls.map(listener).all_equal_value() else {
                return Err(unknown("the scheme or port of http.public_url differs between regions"));
            };
            Url { is_https, host, port }
        }
    };
    match url.host {
        Target::Address(address) => Err(unknown(&format!("{address} is not a hostname"))),
        Target::Hostname(_) => Ok(url),
    }
}

fn targets(
    options: &RoutingArgs,
    region: &Region,
    url: &Url,
    warnings: &mut Vec<String>,
) -> Result<BTreeSet<Target>, String> {
    let name = &region.name;
    let given = options.addresses.iter().filter(|(region, _)| region.as_str() == name);
    let mut targets: BTreeSet<_> = given.map(|(_, target)| target.clone()).collect();
    if targets.is_empty() {
        targets.extend(region.addresses.iter().map(|address| Target::Address(address.to_canonical())));
    }
    if targets.is_empty() {
        for public_url in region.public_urls.iter().unique() {
            let Ok(own) = Url::parse(public_url) else { continue };
            if (own.is_https, own.port) != (url.is_https, url.port) {
                warnings.push(format!("{name} is at {public_url}, but is checked at the scheme and port of --url"));
            }
            targets.insert(own.host);
        }
        if region.is_unreachable {
            let subject = if region.public_urls.len() > 1 { format!("a member of {name}") } else { name.clone() };
            warnings.push(format!("{subject} is unreachable, so the http.public_url that it joined with is used"));
        }
    }
    // A record that points to its own name is a loop.
    targets.remove(&url.host);
    let (public, private): (BTreeSet<_>, BTreeSet<_>) = targets.into_iter().partition(Target::is_public);
    let reason = match private.is_empty() {
        true => "no address of its own".to_owned(),
        false => format!("health checks from the internet cannot reach {}", private.iter().join(", ")),
    };
    if public.is_empty() {
        return Err(format!("{name}: {reason}; pass a public address with --address {name}=HOST"));
    }
    if !private.is_empty() {
        warnings.push(format!("{name}: {reason}; only its public addresses are exported"));
    }
    Ok(public)
}

fn locate(provider: Provider, options: &RoutingArgs, region: &Region) -> Result<&'static str, String> {
    let name = &region.name;
    let by_name = |text: &str| cloud_regions::names(provider).find(|known| *known == text);
    let Some((_, given)) = options.locations.iter().find(|(region, _)| region.as_str() == name) else {
        let nearest = region.location.and_then(|location| cloud_regions::nearest(provider, location));
        let missing = || format!("{name}: no location; pass --location {name}=LATITUDE,LONGITUDE");
        return nearest.or_else(|| by_name(name)).ok_or_else(missing);
    };
    by_name(given).or_else(|| cloud_regions::nearest(provider, coordinates(given).ok()?)).ok_or_else(|| {
        let known = cloud_regions::names(provider).join(", ");
        format!("{name}: unknown location `{given:.64}`; use LATITUDE,LONGITUDE or one of: {known}")
    })
}
