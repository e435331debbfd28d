//! Admin API calls for GeoDNS.

use proto::admin::set_dns_request::Change;
use proto::admin::{
    DnsKey as WireKey, DnsMapping as WireMapping, DnsName as WireName, DnsRegion as WireRegion,
    DnsTexts as WireTxtRecords, DnsWay as WireCandidate, DnsWhy as WireExplanation, SetDnsRequest, ShowDnsRequest,
    ShowDnsResponse,
};
use serde::Serialize;

use crate::client::{Client, Endpoints, READ, WRITE};
use crate::failure::Failure;

/// DNS settings and routing state, as reported by one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct DnsStatus {
    /// Region of the reporting node.
    pub(crate) answered_by: String,
    /// That node's DNS listen address. Empty if it does not serve DNS.
    pub(crate) listen: String,
    /// The registry's hostname. `None` if no hostname is set.
    pub(crate) name: Option<String>,
    pub(crate) ttl_s: u32,
    pub(crate) regions_per_answer: u32,
    pub(crate) issuers: Vec<String>,
    /// Revision of the last change.
    pub(crate) changed: u64,
    pub(crate) regions: Vec<DnsRegionStatus>,
    pub(crate) mappings: Vec<NetworkMapping>,
    pub(crate) texts: Vec<TxtRecords>,
    /// Oldest first.
    pub(crate) keys: Vec<DnssecKey>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<RoutingExplanation>,
}

impl DnsStatus {
    /// The regions that DNS responses include.
    pub(crate) fn healthy_regions(&self) -> impl Iterator<Item = &DnsRegionStatus> {
        self.regions.iter().filter(|region| region.is_answered)
    }
}

/// A region's addresses, and whether DNS responses include them.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct DnsRegionStatus {
    pub(crate) region: String,
    pub(crate) addresses: Vec<String>,
    pub(crate) servers: Vec<String>,
    pub(crate) is_answered: bool,
    /// The reason why the region is excluded from DNS responses.
    pub(crate) obstacle: String,
}

/// Client networks that are routed to a specific region.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct NetworkMapping {
    pub(crate) region: String,
    pub(crate) networks: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct DnssecKey {
    pub(crate) tag: u32,
    /// RDATA of the key's DS record.
    pub(crate) ds: String,
    /// Whether the node can decrypt the private key and sign with it.
    pub(crate) signs: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct TxtRecords {
    pub(crate) name: String,
    pub(crate) texts: Vec<String>,
}

/// Explains which regions a client address is routed to.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct RoutingExplanation {
    /// All clients in this network get the same DNS response.
    pub(crate) network: String,
    /// The deciding rule: `mapping`, `measured`, `country` or `nothing`.
    pub(crate) rule: String,
    /// Candidate regions, best first.
    pub(crate) ways: Vec<RouteCandidate>,
    pub(crate) answered: Vec<String>,
}

/// Distance and latency from a client to a region.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct RouteCandidate {
    pub(crate) region: String,
    pub(crate) kilometres: Option<f64>,
    pub(crate) round_trip_ms: Option<u32>,
}

fn explanation_from_wire(WireExplanation { network, rule, ways, answered }: WireExplanation) -> RoutingExplanation {
    let candidate =
        |WireCandidate { region, kilometres, round_trip_ms }| RouteCandidate { region, kilometres, round_trip_ms };
    RoutingExplanation { network, rule, ways: ways.into_iter().map(candidate).collect(), answered }
}

fn status_from_wire(response: ShowDnsResponse) -> DnsStatus {
    let ShowDnsResponse { answered_by, listen, name, changed, regions, mappings, texts, keys, why: explanation } =
        response;
    let has_hostname = name.is_some();
    let WireName { name, ttl_s, regions_per_answer, issuers } = name.unwrap_or_default();
    let region = |WireRegion { region, addresses, servers, is_answered, obstacle }| DnsRegionStatus {
        region,
        addresses,
        servers,
        is_answered,
        obstacle,
    };
    let mapping = |WireMapping { networks, region }| NetworkMapping { region, networks };
    DnsStatus {
        answered_by,
        listen,
        name: has_hostname.then_some(name),
        ttl_s,
        regions_per_answer,
        issuers,
        changed,
        regions: regions.into_iter().map(region).collect(),
        mappings: mappings.into_iter().map(mapping).collect(),
        texts: texts.into_iter().map(|WireTxtRecords { name, texts }| TxtRecords { name, texts }).collect(),
        keys: keys.into_iter().map(|WireKey { tag, ds, signs }| DnssecKey { tag, ds, signs }).collect(),
        why: explanation.map(explanation_from_wire),
    }
}

/// Returns the DNS status. With `client`, also explains the routing for that address.
pub(crate) async fn dns_status(endpoints: &Endpoints, client: Option<std::net::IpAddr>) -> Result<DnsStatus, Failure> {
    let client = client.map(|client| client.to_string()).unwrap_or_default();
    show_dns(endpoints, ShowDnsRequest { client, current: false }).await
}

/// Returns the DNS status from the first node that has current health information about the regions.
pub(crate) async fn current_dns_status(endpoints: &Endpoints) -> Result<DnsStatus, Failure> {
    show_dns(endpoints, ShowDnsRequest { client: String::new(), current: true }).await
}

async fn show_dns(endpoints: &Endpoints, request: ShowDnsRequest) -> Result<DnsStatus, Failure> {
    Ok(status_from_wire(endpoints.call(READ, &request, Client::show_dns).await?))
}

/// Returns the revision of the change.
pub(crate) async fn change_dns(endpoints: &Endpoints, change: Change) -> Result<u64, Failure> {
    let request = SetDnsRequest { change: Some(change) };
    Ok(endpoints.call(WRITE, &request, Client::set_dns).await?.revision)
}
