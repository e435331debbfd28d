//! Zone settings, and the records that are the same for every client.

use std::collections::BTreeMap;
use std::net::IpAddr;

use dns_wire::base::iana::Rtype;
use dns_wire::base::name::ToName as _;
use dns_wire::rdata::dnssec::RtypeBitmapBuilder;
use domain::{Coordinates, RegionId, RegionName};

use crate::dnssec::DnssecKey;
use crate::record_set::{Name, RecordSet, encode_character_strings};

/// TTL of records that rarely change: NS, glue, CAA and DNSKEY.
const LONG_TTL_S: u32 = 3600;
/// Maximum TTL for negative caching (RFC 2308 §5).
const NEGATIVE_TTL_S_MAX: u32 = 30;
/// SOA timers for secondary servers. The record requires them, although the zone has no secondaries.
const REFRESH_S: u32 = 3600;
const RETRY_S: u32 = 600;
const EXPIRE_S: u32 = 604_800;

/// Zone-wide settings.
#[derive(Clone, Debug, Default)]
pub struct Zone {
    /// The zone apex, such as `registry.example.com`.
    pub name: String,
    /// TTL of the registry's A and AAAA records.
    pub ttl_s: u32,
    /// Number of regions in each answer, nearest first.
    pub regions_per_answer: usize,
    /// The SOA serial. Changes whenever these settings change.
    pub serial: u32,
    /// CAs allowed to issue certificates for the zone (RFC 8659). If empty, any CA is allowed.
    pub caa_issuers: Vec<String>,
    /// TXT values by name, relative to the apex. An empty name means the apex.
    pub txt_records: Vec<(String, Vec<String>)>,
    /// Names, relative to the apex, that are CNAMEs of the apex unless they have other records.
    pub aliases: Vec<String>,
    /// The zone is signed if at least one of these keys can sign.
    pub keys: Vec<DnssecKey>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{name}` is not a valid DNS name")]
pub struct InvalidZoneName {
    pub name: String,
}

/// A region's public addresses and routing status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    pub id: RegionId,
    pub name: RegionName,
    /// `None` if the region has no configured location.
    pub location: Option<Coordinates>,
    /// Registry addresses of the members that should get the region's clients.
    pub addresses: Vec<IpAddr>,
    /// Addresses of the DNS listeners of all its members, healthy or not, because they must match the parent zone's
    /// glue. Empty if none serves DNS.
    pub name_servers: Vec<IpAddr>,
    /// True if answers for the apex may send clients to this region.
    pub is_eligible: bool,
    /// This server knows no healthy region and cannot reach this one, which may be healthy all the same.
    pub is_out_of_reach: bool,
    /// The round trips that its members measured to other regions.
    pub round_trips_ms: BTreeMap<RegionId, u32>,
}

impl Region {
    /// An eligible region without addresses or measurements.
    pub fn new(id: RegionId, name: RegionName) -> Region {
        Region {
            id,
            name,
            location: None,
            addresses: Vec::new(),
            name_servers: Vec::new(),
            is_eligible: true,
            is_out_of_reach: false,
            round_trips_ms: BTreeMap::new(),
        }
    }

    /// As measured at either end, because one of them may be down.
    pub(crate) fn round_trip_ms(&self, other: &Region) -> Option<u32> {
        self.round_trips_ms.get(&other.id).into_iter().chain(other.round_trips_ms.get(&self.id)).copied().min()
    }
}

/// All records of a zone except the apex A and AAAA records, which depend on the client.
#[derive(Debug)]
pub(crate) struct ZoneRecords {
    pub(crate) apex: Name,
    pub(crate) name_servers: Vec<Name>,
    /// Empty if the zone is unsigned.
    pub(crate) keys: Vec<DnssecKey>,
    /// Includes empty non-terminals: names that have descendants but no records (RFC 8020).
    names: BTreeMap<Name, Vec<RecordSet>>,
}

fn parse_name(name: &str) -> Option<Name> {
    let has_valid_chars = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'));
    Name::vec_from_str(&name.to_ascii_lowercase()).ok().filter(|name| has_valid_chars && !name.is_root())
}

impl ZoneRecords {
    /// Skips names that exceed the DNS length limit once the apex is appended, since no client could query them.
    pub(crate) fn new(zone: &Zone, regions: &[Region]) -> Result<ZoneRecords, InvalidZoneName> {
        let apex = parse_name(&zone.name).ok_or_else(|| InvalidZoneName { name: zone.name.clone() })?;
        let qualify =
            |name: &str| if name.is_empty() { Some(apex.clone()) } else { parse_name(&format!("{name}.{apex}")) };
        let negative_ttl_s = zone.ttl_s.min(NEGATIVE_TTL_S_MAX);
        let mut records =
            ZoneRecords { apex: apex.clone(), name_servers: Vec::new(), keys: Vec::new(), names: BTreeMap::new() };
        for region in regions {
            if let Some(name) = qualify(&region.name.to_string()) {
                records.add_addresses(&name, zone.ttl_s, &region.addresses);
            }
            if let Some(name) = qualify(&format!("{}.ns", region.name)).filter(|_| !region.name_servers.is_empty()) {
                records.add_addresses(&name, LONG_TTL_S, &region.name_servers);
                records.name_servers.push(name);
            }
        }
        for (name, values) in zone.txt_records.iter().filter_map(|(name, values)| Some((qualify(name)?, values))) {
            let data = values.iter().map(|text| encode_character_strings(text));
            records.add(RecordSet::new(&name, Rtype::TXT, negative_ttl_s, data));
        }
        for name in zone.aliases.iter().filter_map(|name| qualify(name)).filter(|name| *name != apex) {
            if records.get(&name, Rtype::ANY).is_none() {
                records.add(RecordSet::new(&name, Rtype::CNAME, zone.ttl_s, [apex.as_slice().to_vec()]));
            }
        }
        let name_servers = records.name_servers.iter().map(|server| server.as_slice().to_vec());
        records.add(RecordSet::new(&apex, Rtype::NS, LONG_TTL_S, name_servers));
        // CAA record data consists of flags, tag and value (RFC 8659 §4.1).
        let tag = encode_character_strings("issue");
        let issuers = zone.caa_issuers.iter().map(|issuer| [&[0], &tag[..], issuer.as_bytes()].concat());
        records.add(RecordSet::new(&apex, Rtype::CAA, LONG_TTL_S, issuers));
        let contact = qualify("hostmaster");
        let [primary, contact] =
            [records.name_servers.first(), contact.as_ref()].map(|name| name.unwrap_or(&apex).as_slice());
        let numbers = [zone.serial, REFRESH_S, RETRY_S, EXPIRE_S, negative_ttl_s].map(u32::to_be_bytes);
        let soa = [primary, contact, numbers.as_flattened()].concat();
        records.add(RecordSet::new(&apex, Rtype::SOA, negative_ttl_s, [soa]));
        Ok(records)
    }

    /// Adds the DNSKEY records and the NSEC chain (RFC 4034 §4), if any key can sign. `apex_types` lists the address
    /// record types served at the apex.
    pub(crate) fn add_dnssec_records(&mut self, zone: &Zone, apex_types: &[Rtype]) {
        if !zone.keys.iter().any(DnssecKey::can_sign) {
            return;
        }
        self.keys.clone_from(&zone.keys);
        let public_keys = zone.keys.iter().map(|key| key.public().to_vec());
        self.add(RecordSet::new(&self.apex, Rtype::DNSKEY, LONG_TTL_S, public_keys));
        let mut next = &self.apex;
        for (name, sets) in self.names.iter_mut().rev().filter(|(_, sets)| !sets.is_empty()) {
            let extra_types = apex_types.iter().filter(|_| *name == self.apex).chain(&[Rtype::RRSIG, Rtype::NSEC]);
            let mut types = RtypeBitmapBuilder::new_vec();
            for rtype in sets.iter().map(|set| &set.rtype).chain(extra_types) {
                let Ok(()) = types.add(*rtype);
            }
            let data = [next.as_slice(), types.finalize().as_slice()].concat();
            sets.push(RecordSet::new(name, Rtype::NSEC, zone.ttl_s.min(NEGATIVE_TTL_S_MAX), [data]));
            next = name;
        }
    }

    /// Returns the NSEC records showing that `name` lacks a type, or that neither it nor a matching wildcard exists
    /// (RFC 4035 §3.1.3).
    pub(crate) fn denial_of_existence(&self, name: &Name) -> Vec<&RecordSet> {
        let covering = |name: &Name| {
            self.names.range::<Name, _>(..=name).rev().flat_map(|(_, sets)| sets).find(|set| set.rtype == Rtype::NSEC)
        };
        // `*` sorts before every label in this zone, so the NSEC record that covers the closest encloser also covers
        // its wildcard.
        let encloser =
            name.iter_suffixes().map(|ancestor| ancestor.to_name()).find(|ancestor| self.contains_name(ancestor));
        let mut nsec_sets: Vec<_> = encloser.iter().chain([name]).filter_map(covering).collect();
        nsec_sets.dedup_by(|one, other| one.owner == other.owner);
        nsec_sets
    }

    fn add_addresses(&mut self, name: &Name, ttl_s: u32, addresses: &[IpAddr]) {
        for rtype in [Rtype::A, Rtype::AAAA] {
            self.add(RecordSet::from_addresses(name, rtype, ttl_s, &[addresses]));
        }
    }

    fn add(&mut self, set: RecordSet) {
        if set.data.is_empty() {
            return;
        }
        for ancestor in set.owner.iter_suffixes().filter(|ancestor| ancestor.ends_with(&self.apex)) {
            self.names.entry(ancestor.to_name()).or_default();
        }
        self.names.entry(set.owner.clone()).or_default().push(set);
    }

    pub(crate) fn contains_name(&self, name: &Name) -> bool {
        self.names.contains_key(name)
    }

    /// Looks up an RRset. An ANY query returns a single RRset (RFC 8482 §4.1).
    pub(crate) fn get(&self, name: &Name, rtype: Rtype) -> Option<&RecordSet> {
        let sets = self.names.get(name)?;
        match rtype {
            Rtype::ANY => sets.iter().min_by_key(|set| set.rtype),
            _ => sets.iter().find(|set| set.rtype == rtype),
        }
    }
}
