//! Converts DNS commands to and from protobuf.

use std::net::IpAddr;

use bytes::Bytes;
use domain::{MemberId, Network, RegionId};
use proto::log::{self, dns::Kind};

use super::Error;
use super::fields::invalid_field;
use crate::command::{DnsChange, DnsKey, ZoneSettings};

pub(super) fn dns(value: &DnsChange) -> log::Dns {
    let kind = match value {
        DnsChange::SetZone(settings) => {
            let ZoneSettings { name, ttl_s, regions_per_answer, issuers } = settings.clone().unwrap_or_default();
            Kind::Serve(log::DnsServe { name, ttl_s, regions_per_answer, issuers })
        }
        DnsChange::RemoveFormerName(name) => Kind::RemoveFormerName(name.clone()),
        DnsChange::SetPublicUrl { member, url } => {
            Kind::PublicUrl(log::DnsPublicUrl { member: member.0, url: url.clone() })
        }
        DnsChange::SetAddresses { member, registry, servers } => {
            let addresses = |items: &[IpAddr]| items.iter().map(address).collect();
            let (registry, servers) = (addresses(registry), addresses(servers));
            Kind::Reach(log::DnsReach { region: member.0, registry, servers })
        }
        DnsChange::MapNetworks { networks, region } => {
            let networks = networks.iter().map(network).collect();
            Kind::Map(log::DnsMap { networks, region: region.map(|region| region.0) })
        }
        DnsChange::SetTxt { name, records } => Kind::Text(log::DnsText { name: name.clone(), texts: records.clone() }),
        DnsChange::AddKey(DnsKey { tag, public, sealed }) => {
            Kind::AddKey(log::DnsKey { tag: *tag, public: public.clone().into(), sealed: sealed.clone().into() })
        }
        DnsChange::RemoveKey { tag } => Kind::RemoveKey(*tag),
        DnsChange::ResealKey { before, sealed } => {
            Kind::ResealKey(log::DnsResealKey { before: before.clone().into(), sealed: sealed.clone().into() })
        }
    };
    log::Dns { kind: Some(kind) }
}

fn address(address: &IpAddr) -> Bytes {
    match address {
        IpAddr::V4(address) => address.octets().to_vec().into(),
        IpAddr::V6(address) => address.octets().to_vec().into(),
    }
}

fn read_address(raw: &Bytes) -> Result<IpAddr, Error> {
    let ipv4 = <[u8; 4]>::try_from(&raw[..]).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(&raw[..]).map(IpAddr::from)).map_err(|_| invalid_field("address"))
}

pub(super) fn network(network: &Network) -> Bytes {
    let (first, length) = network.parts();
    [&first.to_be_bytes()[..], &[length]].concat().into()
}

pub(super) fn read_network(raw: &Bytes) -> Result<Network, Error> {
    let read = || {
        let (first, rest) = raw.split_first_chunk::<16>()?;
        let [length] = rest else { return None };
        Network::from_parts(u128::from_be_bytes(*first), *length)
    };
    read().ok_or_else(|| invalid_field("network"))
}

pub(super) fn read_dns(log::Dns { kind }: log::Dns) -> Result<DnsChange, Error> {
    // Protobuf skips unknown fields, so a variant from a newer release decodes as `None`.
    Ok(match kind.ok_or(Error::NewerRelease)? {
        Kind::Serve(log::DnsServe { name, ttl_s, regions_per_answer, issuers }) => {
            let has_zone = !name.is_empty();
            DnsChange::SetZone(has_zone.then_some(ZoneSettings { name, ttl_s, regions_per_answer, issuers }))
        }
        Kind::RemoveFormerName(name) => DnsChange::RemoveFormerName(name),
        Kind::PublicUrl(log::DnsPublicUrl { member, url }) => DnsChange::SetPublicUrl { member: MemberId(member), url },
        Kind::Reach(log::DnsReach { region, registry, servers }) => {
            let addresses = |items: &[Bytes]| items.iter().map(read_address).collect::<Result<Vec<_>, _>>();
            DnsChange::SetAddresses {
                member: MemberId(region),
                registry: addresses(&registry)?,
                servers: addresses(&servers)?,
            }
        }
        Kind::Map(log::DnsMap { networks, region }) => DnsChange::MapNetworks {
            networks: networks.iter().map(read_network).collect::<Result<_, _>>()?,
            region: region.map(RegionId),
        },
        Kind::Text(log::DnsText { name, texts: records }) => DnsChange::SetTxt { name, records },
        Kind::AddKey(log::DnsKey { tag, public, sealed }) => {
            DnsChange::AddKey(DnsKey { tag, public: public.into(), sealed: sealed.into() })
        }
        Kind::RemoveKey(tag) => DnsChange::RemoveKey { tag },
        Kind::ResealKey(log::DnsResealKey { before, sealed }) => {
            DnsChange::ResealKey { before: before.into(), sealed: sealed.into() }
        }
    })
}
