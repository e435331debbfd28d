//! IPv4 and IPv6 CIDR blocks.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::Ipv6Net;

/// Prefix length of IPv4-mapped IPv6 addresses (RFC 4291 §2.5.5.2).
const MAPPED_BITS: u8 = 96;

/// A CIDR block, such as `192.0.2.0/24`. IPv4 blocks are stored as IPv4-mapped IPv6 blocks, so both families share one
/// ordering.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Network(Ipv6Net);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a CIDR block such as 192.0.2.0/24 or 2001:db8::/32{}", hint(.suggestion))]
pub struct Error {
    pub text: String,
    /// The enclosing block, if the input had host bits set.
    pub suggestion: Option<Network>,
}

fn hint(suggestion: &Option<Network>) -> String {
    suggestion.map(|suggestion| format!(": did you mean {suggestion}?")).unwrap_or_default()
}

/// Converts an address to an integer with the same ordering as [`Network`].
pub fn address_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

impl Network {
    /// The block with prefix `length` that contains `address`. `None` if the prefix is too long for the address family.
    pub fn containing(address: IpAddr, length: u8) -> Option<Network> {
        let length = if address.is_ipv4() { length.checked_add(MAPPED_BITS)? } else { length };
        Some(Network(Ipv6Net::new(address_bits(address).into(), length).ok()?.trunc()))
    }

    /// The inverse of [`Network::parts`]. `None` if the parts are not a valid block.
    pub fn from_parts(first: u128, length: u8) -> Option<Network> {
        Ipv6Net::new(first.into(), length).ok().filter(|block| *block == block.trunc()).map(Network)
    }

    /// The first address as an integer, and the IPv6 prefix length.
    pub fn parts(self) -> (u128, u8) {
        (self.0.addr().to_bits(), self.0.prefix_len())
    }

    /// The last address as an integer.
    pub fn last(self) -> u128 {
        self.0.broadcast().to_bits()
    }
}

impl FromStr for Network {
    type Err = Error;

    /// Parses `192.0.2.0/24`. An address without a prefix length is a single-address block.
    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = |suggestion| Error { text: text.chars().take(100).collect(), suggestion };
        let (address, length) = match text.split_once('/') {
            Some((address, length)) => (address, Some(length)),
            None => (text, None),
        };
        // The parser of `ipnet` would accept `010.0.0.0`, which other programs read as octal.
        let address: IpAddr = address.parse().map_err(|_| invalid(None))?;
        let length = match length {
            Some(length) if length.bytes().all(|byte| byte.is_ascii_digit()) => {
                length.parse().map_err(|_| invalid(None))?
            }
            Some(_) => return Err(invalid(None)),
            None if address.is_ipv4() => 32,
            None => 128,
        };
        let block = Network::containing(address, length).ok_or_else(|| invalid(None))?;
        if block.0.addr().to_bits() == address_bits(address) { Ok(block) } else { Err(invalid(Some(block))) }
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.addr().to_ipv4_mapped().zip(self.0.prefix_len().checked_sub(MAPPED_BITS)) {
            Some((first, length)) => write!(f, "{first}/{length}"),
            None => write!(f, "{}", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trips() {
        for text in ["192.0.2.0/24", "0.0.0.0/0", "255.255.255.255/32", "2001:db8::/32", "::/0", "2001:db8::1/128"] {
            assert_eq!(text.parse::<Network>().unwrap().to_string(), text);
        }
        assert_eq!("192.0.2.7".parse::<Network>().unwrap().to_string(), "192.0.2.7/32");
        for text in [
            "",
            "/24",
            "192.0.2.0/33",
            "192.0.2.0/+24",
            "2001:db8::/129",
            "192.0.2/24",
            "010.0.0.0/8",
            "10.0.0.0/200",
            "example.com/24",
        ] {
            assert!(text.parse::<Network>().is_err(), "{text}");
        }
    }

    #[test]
    fn error_suggests_enclosing_block() {
        let error = "192.0.2.7/24".parse::<Network>().unwrap_err();
        assert!(error.to_string().ends_with("did you mean 192.0.2.0/24?"), "{error}");
    }

    #[test]
    fn rejects_invalid_parts() {
        let (first, length) = "192.0.2.0/24".parse::<Network>().unwrap().parts();
        assert_eq!(Network::from_parts(first, length).unwrap().to_string(), "192.0.2.0/24");
        assert!(Network::from_parts(first + 1, length).is_none() && Network::from_parts(0, 129).is_none());
    }
}
