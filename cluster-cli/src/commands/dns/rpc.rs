//! Admin API calls for GeoDNS.

use std::net::IpAddr;

use itertools::Itertools as _;
use proto::admin::set_dns_request::Change;
use proto::admin::{DnsRegion, SetDnsRequest, ShowDnsRequest, ShowDnsResponse};

use crate::output::Json;
use crate::{Client, Endpoints, Failure, READ, WRITE};

/// The regions that DNS responses include.
pub(crate) fn healthy_regions(status: &ShowDnsResponse) -> impl Iterator<Item = &DnsRegion> {
    status.regions.iter().filter(|region| region.is_answered)
}

/// The registry addresses of every member of the region, healthy or not.
pub(crate) fn all_addresses(region: &DnsRegion) -> impl Iterator<Item = &String> {
    region.addresses.iter().chain(region.members.iter().flat_map(|member| &member.addresses)).unique()
}

pub(crate) fn status_json(status: &ShowDnsResponse) -> Json {
    let zone = status.name.clone().unwrap_or_default();
    Json::of(status).flatten(&zone).with("name", status.name.as_ref().map(|zone| &zone.name)).omit_if_null(&["why"])
}

/// Returns the DNS status. With `client`, also explains the routing for that address.
pub(crate) async fn dns_status(endpoints: &Endpoints, client: Option<IpAddr>) -> Result<ShowDnsResponse, Failure> {
    let client = client.map(|client| client.to_string()).unwrap_or_default();
    endpoints.call(READ, &ShowDnsRequest { client, current: false }, Client::show_dns).await
}

/// Returns the DNS status from the first node that has current health information about the regions.
pub(crate) async fn current_dns_status(endpoints: &Endpoints) -> Result<ShowDnsResponse, Failure> {
    endpoints.call(READ, &ShowDnsRequest { client: String::new(), current: true }, Client::show_dns).await
}

/// Returns the revision of the change.
pub(crate) async fn change_dns(endpoints: &Endpoints, change: Change) -> Result<u64, Failure> {
    let request = SetDnsRequest { change: Some(change) };
    Ok(endpoints.call(WRITE, &request, Client::set_dns).await?.revision)
}
