//! The name that the nodes answer for.

use std::net::IpAddr;

use domain::Revision;

/// What is said of the name as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Served {
    /// The name, such as `registry.example.com`.
    pub name: String,
    /// How long resolvers keep an address. Unit: seconds.
    pub ttl_s: u32,
    /// How many regions one answer names.
    pub regions_per_answer: u32,
    /// Authorities that may sign certificates for it; any when there is none.
    pub issuers: Vec<String>,
}

/// The name, and since when all that belongs to it stands as it does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsZone {
    /// What is said of it.
    pub served: Served,
    /// Revision of the last change of anything that is answered.
    pub changed: Revision,
}

/// A key of DNSSEC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsKey {
    /// Its key tag, by which operators name it.
    pub tag: u32,
    /// The data of its DNSKEY record.
    pub public: Vec<u8>,
    /// Its private part, sealed with a key of the cluster.
    pub sealed: Vec<u8>,
}

/// Where clients reach a region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DnsRegion {
    /// Its registry.
    pub registry: Vec<IpAddr>,
    /// Its name server.
    pub servers: Vec<IpAddr>,
}
