//! Arguments of `dns`, which manages GeoDNS for the registry's hostname.

use std::net::IpAddr;

use clap::{Args, Subcommand};
use domain::{Network, RegionName};

use super::check::DnsCheck;
use super::export::DnsExport;
use super::push::DnsPush;
use crate::value_parsers::{duration_ms, region_name};
use crate::{CommonArgs, Endpoints};

#[derive(Debug, Subcommand)]
pub(crate) enum DnsCommand {
    /// Set the hostname that the nodes serve DNS for
    Set(DnsSet),
    /// Stop serving DNS for the registry's hostname
    Stop {
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Stop answering for a former hostname
    RemoveName {
        /// Former hostname, as shown by `dns show`
        name: String,
        /// Remove it even if nodes still use it, or if the current name does not work
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Show the DNS settings and which regions receive clients
    Show(CommonArgs),
    /// Explain how the region for a client IP address is chosen
    #[command(after_help = "\
Example:
  cluster-cli dns explain 192.0.2.7

If the client's resolver does not send EDNS Client Subnet, routing uses the resolver's address. Pass that one.")]
    Explain {
        /// IP address of a client or its resolver
        #[arg(value_name = "ADDRESS")]
        client: IpAddr,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Route clients in the given networks to a specific region
    #[command(after_help = "\
Example:
  cluster-cli dns map tokyo 10.81.0.0/16 2001:db8:81::/48

The longest matching prefix wins. While the mapped region is unhealthy, its clients go to the region nearest to it.")]
    Map {
        /// Region to route the clients to
        #[arg(value_name = "REGION", value_parser = region_name)]
        region: RegionName,
        /// Client networks in CIDR notation
        #[arg(value_name = "NETWORK", required = true)]
        networks: Vec<Network>,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Remove network mappings, so that their clients use the nearest region again
    Unmap {
        /// Networks, exactly as given to `dns map`
        #[arg(value_name = "NETWORK", required = true)]
        networks: Vec<Network>,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Set or delete TXT records in the registry's zone
    #[command(after_help = "\
Examples:
  cluster-cli dns txt _acme-challenge gfj9Xq…      publish an ACME DNS-01 challenge
  cluster-cli dns txt _acme-challenge              delete the record
  cluster-cli dns txt @ 'site-verification=…'      set a record on the registry's hostname")]
    Txt {
        /// Record name relative to the registry's hostname, or @ for the hostname itself
        name: String,
        /// TXT values, which replace the existing ones. Omit to delete the records
        #[arg(value_name = "TEXT")]
        texts: Vec<String>,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Print the delegation records to add to the parent zone
    Delegation(CommonArgs),
    /// Generate a DNSSEC signing key. Adding a second key starts a rollover
    CreateKey(Endpoints),
    /// Permanently delete a DNSSEC signing key
    RemoveKey {
        /// Key tag, as shown by `dns show`
        tag: u32,
        /// Confirm that the key's DS record has been absent from the parent zone for at least that record's TTL
        #[arg(long)]
        ds_withdrawn: bool,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Print the DNSSEC DS records to add to the parent zone
    Ds(CommonArgs),
    /// Check the parent zone, every name server and every registry port from this machine
    Check(DnsCheck),
    /// Print records for an external DNS service, optionally with nearest-region routing and health checks
    Export(DnsExport),
    /// Publish the addresses of healthy regions to an external DNS server (RFC 2136)
    Push(DnsPush),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli dns set registry.example.com
  cluster-cli dns set registry.example.com --ttl 30s --caa letsencrypt.org

Settings that you omit are unchanged. The nodes answer for a replaced name until `cluster-cli dns remove-name`.
Only nodes with dns.listen configured serve DNS. `cluster-cli dns delegation` prints the records for the parent zone.")]
pub(crate) struct DnsSet {
    /// Hostname of the registry
    pub(crate) name: String,
    /// TTL of address records. Resolvers may keep sending clients to a failed region for this long. At first: 5s
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    pub(crate) ttl: Option<u64>,
    /// Number of regions in each DNS response, nearest first. Clients rarely try more than one. At first: 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=8))]
    pub(crate) regions_per_answer: Option<u32>,
    /// CA allowed to issue certificates for the hostname, published as a CAA record (repeatable). "" allows any
    #[arg(long = "caa", value_name = "DOMAIN")]
    pub(crate) issuers: Vec<String>,
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
}
