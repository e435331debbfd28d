//! Admin API calls for GeoDNS.

use itertools::Itertools as _;
use proto::admin::set_dns_request::Change;
use proto::admin::{
    DnsKey, DnsMapping, DnsName, DnsRegion, DnsTexts, DnsWhy, SetDnsRequest, ShowDnsRequest, ShowDnsResponse,
};
use serde::Serialize;

use crate::{Client, Endpoints, Failure, READ, WRITE};

/// DNS settings and routing state, as reported by one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct DnsStatus {
    /// Region of the reporting node.
    pub(crate) answered_by: String,
    /// That node's DNS listen address. Empty if it does not serve DNS.
    pub(crate) listen: String,
    /// The registry's hostname. `None` if no hostname is set.
    pub(crate) name: Option<String>,
    /// Earlier names that are still served, oldest first.
    pub(crate) former_names: Vec<String>,
    pub(crate) ttl_s: u32,
    pub(crate) regions_per_answer: u32,
    pub(crate) issuers: Vec<String>,
    /// Revision of the last change.
    pub(crate) changed: u64,
    pub(crate) regions: Vec<DnsRegion>,
    pub(crate) mappings: Vec<DnsMapping>,
    pub(crate) texts: Vec<DnsTexts>,
    /// Oldest first.
    pub(crate) keys: Vec<DnsKey>,
    pub(crate) warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<DnsWhy>,
}

impl DnsStatus {
    /// The regions that DNS responses include.
    pub(crate) fn healthy_regions(&self) -> impl Iterator<Item = &DnsRegion> {
        self.regions.iter().filter(|region| region.is_answered)
    }
}

/// The registry addresses of every member of the region, healthy or not.
pub(crate) fn all_addresses(region: &DnsRegion) -> impl Iterator<Item = &String> {
    region.addresses.iter().chain(region.members.iter().flat_map(|member| &member.addresses)).unique()
}

fn status_from_wire(response: ShowDnsResponse) -> DnsStatus {
    let ShowDnsResponse {
        answered_by,
        listen,
        name,
        changed,
        regions,
        mappings,
        texts,
        keys,
        why,
        warnings,
        former_names,
    } = response;
    let has_hostname = name.is_some();
    let DnsName { name, ttl_s, regions_per_answer, issuers } = name.unwrap_or_default();
    let name = has_hostname.then_some(name);
    DnsStatus {
        answered_by,
        listen,
        name,
        former_names,
        ttl_s,
        regions_per_answer,
        issuers,
        changed,
        regions,
        mappings,
        texts,
        keys,
        warnings,
        why,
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
