//! DNS records in zone file syntax, and those that delegate the registry's name.

use itertools::Itertools as _;

/// TTL of the NS, glue and DS records in the parent zone.
pub const DELEGATION_TTL_S: u32 = 3600;

/// A DNS resource record, with its data in zone file syntax.
#[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, derive_more::Display)]
#[display("{name}. {ttl_s} IN {kind} {data}")]
pub struct Record {
    pub name: String,
    pub ttl_s: u32,
    #[serde(rename = "type")]
    pub kind: String,
    pub data: String,
}

impl Record {
    pub fn new(name: &str, ttl_s: u32, kind: &str, data: &str) -> Record {
        Record { name: name.to_owned(), ttl_s, kind: kind.to_owned(), data: data.to_owned() }
    }

    pub fn address(name: &str, ttl_s: u32, address: &str) -> Record {
        Record::new(name, ttl_s, if address.contains(':') { "AAAA" } else { "A" }, address)
    }

    /// The record without its TTL, which the parent zone may choose freely.
    pub(crate) fn describe(&self) -> String {
        format!("{}. {} {}", self.name, self.kind, self.data)
    }
}

/// The NS and glue records for pairs of a region and an address of its name server. Glue is required because the name
/// servers are inside the delegated zone.
pub fn delegation_records(name: &str, servers: &[(&str, String)]) -> Vec<Record> {
    let host = |region: &str| format!("{region}.ns.{name}");
    let hosts = servers.iter().map(|(region, _)| Record::new(name, DELEGATION_TTL_S, "NS", &(host(region) + ".")));
    let glue = servers.iter().map(|(region, address)| Record::address(&host(region), DELEGATION_TTL_S, address));
    hosts.chain(glue).unique().collect()
}
