//! DNS commands (format level 8 and later).

use std::net::IpAddr;

use domain::{MemberId, Network, RegionId};

pub use crate::rows::{DnsKey, ZoneSettings};

/// A change to the DNS zone that the nodes serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsChange {
    /// Sets the zone. A name that it replaces becomes a former name. `None` stops serving DNS.
    SetZone(Option<ZoneSettings>),
    /// Stops serving a former name.
    RemoveFormerName(String),
    /// Sets a member's public URL, as reported by its node.
    SetPublicUrl { member: MemberId, url: String },
    /// Sets a member's public addresses, as reported by its node.
    SetAddresses {
        member: MemberId,
        /// Addresses of the member's registry.
        registry: Vec<IpAddr>,
        /// Addresses of the member's name server. Empty if it has no DNS listener.
        servers: Vec<IpAddr>,
    },
    /// Routes clients in these networks to `region`. `None` restores routing by proximity.
    MapNetworks { networks: Vec<Network>, region: Option<RegionId> },
    /// Replaces the TXT records of a name. An empty list deletes them.
    SetTxt {
        /// Relative to the zone, and empty for the apex.
        name: String,
        records: Vec<String>,
    },
    /// Adds a DNSSEC signing key.
    AddKey(DnsKey),
    /// Removes the DNSSEC key with this key tag.
    RemoveKey { tag: u32 },
    /// Reseals a DNSSEC key with a newer cluster key. Does nothing if the key has been removed or resealed in the
    /// meantime.
    ResealKey {
        /// The sealed private key that the proposer read.
        before: Vec<u8>,
        /// The same private key, sealed with the new cluster key.
        sealed: Vec<u8>,
    },
}
