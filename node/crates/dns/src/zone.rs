//! The names of the zone, and their records that are the same for everybody.

use std::collections::BTreeMap;
use std::net::IpAddr;

use dns_wire::base::iana::Rtype;
use dns_wire::base::name::ToName as _;
use dns_wire::rdata::dnssec::RtypeBitmapBuilder;
use domain::{Place, RegionId, RegionName};

use crate::key::Key;
use crate::record_set::{Name, RecordSet, strings};

/// How long resolvers keep what hardly ever changes: name servers, and who may sign certificates. Unit: seconds.
const LASTING_S: u32 = 3600;
/// Longest time for which resolvers remember that something is not there (RFC 2308 §5). Unit: seconds.
const ABSENT_S_MAX: u32 = 30;
/// Timers of the SOA record for secondary servers, of which there are none. Unit: seconds.
const REFRESH_S: u32 = 3600;
const RETRY_S: u32 = 600;
const EXPIRE_S: u32 = 604_800;

/// What is said of the name as a whole.
#[derive(Clone, Debug, Default)]
pub struct Zone {
    /// The name, such as `registry.example.com`.
    pub name: String,
    /// How long resolvers keep an address. Unit: seconds.
    pub ttl_s: u32,
    /// How many regions one answer names, the nearest first.
    pub regions_per_answer: usize,
    /// Changes with whatever stands here.
    pub serial: u32,
    /// Authorities that may sign certificates for the name (RFC 8659); any when there is none.
    pub issuers: Vec<String>,
    /// Texts, by names relative to this one. The empty name is the name itself.
    pub texts: Vec<(String, Vec<String>)>,
    /// Keys of DNSSEC. The zone is signed if one of them signs.
    pub keys: Vec<Key>,
}

/// Why there is no view.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{name}` is no name that DNS can have")]
pub struct BadZone {
    /// What was given.
    pub name: String,
}

/// A region as clients reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    /// Id.
    pub id: RegionId,
    /// Name.
    pub name: RegionName,
    /// None where nobody said where it stands.
    pub place: Option<Place>,
    /// Of its registry.
    pub addresses: Vec<IpAddr>,
    /// Of its name server; none when it has no such door.
    pub servers: Vec<IpAddr>,
    /// Clients are to be sent there.
    pub fit: bool,
}

/// The records of a zone, but for the addresses of its apex.
#[derive(Debug)]
pub(crate) struct Records {
    pub(crate) apex: Name,
    /// Names of the name servers.
    pub(crate) servers: Vec<Name>,
    /// None where it is not signed.
    pub(crate) keys: Vec<Key>,
    /// A name that only has names below it is there without records (RFC 8020).
    names: BTreeMap<Name, Vec<RecordSet>>,
}

fn parse(name: &str) -> Option<Name> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'));
    Name::vec_from_str(&name.to_ascii_lowercase()).ok().filter(|name| is_plain && !name.is_root())
}

impl Records {
    /// A name that is too long below the zone's is left out: nobody can ask for it.
    pub(crate) fn new(zone: &Zone, regions: &[Region]) -> Result<Records, BadZone> {
        let apex = parse(&zone.name).ok_or_else(|| BadZone { name: zone.name.clone() })?;
        let below = |name: &str| if name.is_empty() { Some(apex.clone()) } else { parse(&format!("{name}.{apex}")) };
        let absent_s = zone.ttl_s.min(ABSENT_S_MAX);
        let mut records = Records { apex: apex.clone(), servers: Vec::new(), keys: Vec::new(), names: BTreeMap::new() };
        for region in regions {
            if let Some(name) = below(&region.name.to_string()) {
                records.add_addresses(&name, zone.ttl_s, &region.addresses);
            }
            if let Some(name) = below(&format!("{}.ns", region.name)).filter(|_| !region.servers.is_empty()) {
                records.add_addresses(&name, LASTING_S, &region.servers);
                records.servers.push(name);
            }
        }
        for (name, texts) in zone.texts.iter().filter_map(|(name, texts)| Some((below(name)?, texts))) {
            records.add(RecordSet::new(&name, Rtype::TXT, absent_s, texts.iter().map(|text| strings(text))));
        }
        let servers = records.servers.iter().map(|server| server.as_slice().to_vec());
        records.add(RecordSet::new(&apex, Rtype::NS, LASTING_S, servers));
        // RFC 8659 §4.1: flags, tag, value.
        let issuers = zone.issuers.iter().map(|issuer| [&[0], &strings("issue")[..], issuer.as_bytes()].concat());
        records.add(RecordSet::new(&apex, Rtype::CAA, LASTING_S, issuers));
        let contact = below("hostmaster");
        let [primary, contact] =
            [records.servers.first(), contact.as_ref()].map(|name| name.unwrap_or(&apex).as_slice());
        let numbers = [zone.serial, REFRESH_S, RETRY_S, EXPIRE_S, absent_s].map(u32::to_be_bytes);
        let soa = [primary, contact, numbers.as_flattened()].concat();
        records.add(RecordSet::new(&apex, Rtype::SOA, absent_s, [soa]));
        Ok(records)
    }

    /// Publishes the keys, and links the names by NSEC records (RFC 4034 §4). `chosen` are the types of the apex's addresses.
    pub(crate) fn secure(&mut self, zone: &Zone, chosen: &[Rtype]) {
        if !zone.keys.iter().any(Key::signs) {
            return;
        }
        self.keys.clone_from(&zone.keys);
        self.add(RecordSet::new(
            &self.apex,
            Rtype::DNSKEY,
            LASTING_S,
            zone.keys.iter().map(|key| key.public().to_vec()),
        ));
        let mut next = &self.apex;
        for (name, sets) in self.names.iter_mut().rev().filter(|(_, sets)| !sets.is_empty()) {
            let more = chosen.iter().filter(|_| *name == self.apex).chain(&[Rtype::RRSIG, Rtype::NSEC]);
            let mut types = RtypeBitmapBuilder::new_vec();
            for rtype in sets.iter().map(|set| &set.rtype).chain(more) {
                let Ok(()) = types.add(*rtype);
            }
            let data = [next.as_slice(), types.finalize().as_slice()].concat();
            sets.push(RecordSet::new(name, Rtype::NSEC, zone.ttl_s.min(ABSENT_S_MAX), [data]));
            next = name;
        }
    }

    /// The NSEC records that prove what a name lacks, or that neither it nor a wildcard for it exists (RFC 4035 §3.1.3).
    pub(crate) fn denial(&self, name: &Name) -> Vec<&RecordSet> {
        let covering = |name: &Name| {
            self.names.range::<Name, _>(..=name).rev().flat_map(|(_, sets)| sets).find(|set| set.rtype == Rtype::NSEC)
        };
        // `*` sorts before every label of ours: what covers the closest encloser covers its wildcard.
        let encloser = name.iter_suffixes().map(|above| above.to_name()).find(|above| self.has(above));
        let mut proof: Vec<_> = encloser.iter().chain([name]).filter_map(covering).collect();
        proof.dedup_by(|one, other| one.owner == other.owner);
        proof
    }

    fn add_addresses(&mut self, name: &Name, ttl_s: u32, addresses: &[IpAddr]) {
        for rtype in [Rtype::A, Rtype::AAAA] {
            self.add(RecordSet::addresses(name, rtype, ttl_s, addresses));
        }
    }

    fn add(&mut self, set: RecordSet) {
        if set.data.is_empty() {
            return;
        }
        for above in set.owner.iter_suffixes().filter(|above| above.ends_with(&self.apex)) {
            self.names.entry(above.to_name()).or_default();
        }
        self.names.entry(set.owner.clone()).or_default().push(set);
    }

    /// Whether a name exists.
    pub(crate) fn has(&self, name: &Name) -> bool {
        self.names.contains_key(name)
    }

    /// The records of a name and type; for ANY those of one type (RFC 8482 §4.1).
    pub(crate) fn get(&self, name: &Name, rtype: Rtype) -> Option<&RecordSet> {
        let sets = self.names.get(name)?;
        match rtype {
            Rtype::ANY => sets.iter().min_by_key(|set| set.rtype),
            _ => sets.iter().find(|set| set.rtype == rtype),
        }
    }
}
