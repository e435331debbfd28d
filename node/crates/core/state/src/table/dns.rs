//! Row encodings for the DNS zone.

use std::net::IpAddr;

use domain::RegionId;

use crate::codec::{DecodeError, Field, Reader, Writer, impl_row};
use crate::rows::{DnsKey, DnsMember, DnsZone, ZoneSettings};

impl_row!(DnsZone { settings, changed });
impl_row!(ZoneSettings { name, ttl_s, regions_per_answer, issuers });

/// Writes the IP version (4 or 6), then the octets.
impl Field for IpAddr {
    fn write_field(&self, writer: &mut Writer) {
        match self {
            IpAddr::V4(address) => {
                writer.u8(4);
                writer.raw(&address.octets());
            }
            IpAddr::V6(address) => {
                writer.u8(6);
                writer.raw(&address.octets());
            }
        }
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            4 => Ok(reader.array::<4>()?.into()),
            6 => Ok(reader.array::<16>()?.into()),
            _ => Err(DecodeError("unknown address family")),
        }
    }
}

impl_row!(DnsMember { registry, servers });

/// The region that a network's clients are routed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NetworkRow(pub(crate) RegionId);

impl_row!(NetworkRow(_));

/// The TXT records of one name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TxtRow(pub(crate) Vec<String>);

impl_row!(TxtRow(_));

/// In lower case, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FormerNamesRow(pub(crate) Vec<String>);

impl_row!(FormerNamesRow(_));

/// The DNSSEC keys, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeysRow(pub(crate) Vec<DnsKey>);

impl_row!(KeysRow(_));
impl_row!(DnsKey { tag, public, sealed });
