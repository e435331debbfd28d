//! The DNS zone that the nodes serve.

use std::net::IpAddr;

use domain::Revision;

/// The operator's settings for the zone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ZoneSettings {
    /// The zone apex, such as `registry.example.com`.
    pub name: String,
    /// TTL of address records.
    pub ttl_s: u32,
    /// Number of regions in each response.
    pub regions_per_answer: u32,
    /// CAs that may issue certificates for the name (CAA). Empty allows any CA.
    pub issuers: Vec<String>,
}

/// The zone's settings and version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsZone {
    pub settings: ZoneSettings,
    /// Revision of the last change to any record.
    pub changed: Revision,
}

/// A DNSSEC signing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsKey {
    /// The key tag, which operators use to identify the key.
    pub tag: u32,
    /// RDATA of the DNSKEY record.
    pub public: Vec<u8>,
    /// The private key, sealed with a cluster key.
    pub sealed: Vec<u8>,
}

/// A member's public addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DnsMember {
    /// Addresses of the registry.
    pub registry: Vec<IpAddr>,
    /// Addresses of the name server.
    pub servers: Vec<IpAddr>,
}
