//! The addresses that a node may contact on a user's behalf. These rules prevent server-side request forgery (SSRF)
//! through webhooks and remote registries.

use std::net::IpAddr;

use domain::Network;
use domain::network::address_bits;

pub const ALWAYS_ALLOWED_PORTS: [u16; 2] = [443, 8443];

/// Networks that operators cannot allow: "this host", link-local, cloud metadata services, multicast, and IPv6
/// addresses that embed an IPv4 address (RFC 6890).
const ALWAYS_BLOCKED: &[&str] = &[
    "0.0.0.0/8",
    "169.254.0.0/16",
    "100.100.100.200",
    "168.63.129.16",
    "192.0.0.0/24",
    "224.0.0.0/3",
    "::/96",
    "::ffff:0:0:0/96",
    "64:ff9b::/32",
    "2001::/32",
    "2002::/16",
    "fd00:ec2::/32",
    "fd20:ce::254",
    "fe80::/10",
    "ff00::/8",
];
/// Allowed only if the allowlist covers the address. The same applies to all IPv6 addresses outside [`GLOBAL`].
const PRIVATE: &[&str] = &["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "198.18.0.0/15"];
const GLOBAL: &[&str] = &["0.0.0.0/0", "2000::/3"];
/// Allowed only by an allowlist entry that contains nothing but loopback addresses.
const LOOPBACK: &[&str] = &["127.0.0.0/8", "::1"];

fn network_contains(network: Network, address: u128) -> bool {
    (network.parts().0..=network.last()).contains(&address)
}

fn is_in_any(networks: &[&str], address: u128) -> bool {
    networks.iter().any(|text| network_contains(text.parse().expect("built-in networks are valid"), address))
}

pub fn allows_all_networks(allowlist: &[Network]) -> bool {
    allowlist.iter().any(|network| network_contains(*network, 0) && network_contains(*network, u128::MAX))
}

/// True for addresses that no allowlist permits: link-local, multicast, reserved or a cloud metadata service.
pub fn is_always_blocked(address: IpAddr) -> bool {
    !address.to_canonical().is_loopback() && is_in_any(ALWAYS_BLOCKED, address_bits(address))
}

/// True for a public address, and for a private or loopback address on the allowlist.
pub fn is_allowed(address: IpAddr, allowlist: &[Network]) -> bool {
    let bits = address_bits(address);
    let mut listed = allowlist.iter().filter(|network| network_contains(**network, bits));
    if address.to_canonical().is_loopback() {
        listed.any(|network| is_in_any(LOOPBACK, network.parts().0) && is_in_any(LOOPBACK, network.last()))
    } else if is_in_any(ALWAYS_BLOCKED, bits) {
        false
    } else {
        // Security control: webhook-private-address
        (is_in_any(GLOBAL, bits) && !is_in_any(PRIVATE, bits)) || listed.next().is_some()
    }
}
