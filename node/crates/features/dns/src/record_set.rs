//! RRsets (RFC 2181 §5) and their DNSSEC signatures. Record data is encoded once and reused across responses.

use std::net::IpAddr;
use std::sync::Arc;

use dns_wire::base::iana::{Class, Rtype};
use itertools::Itertools as _;
use parking_lot::Mutex;

use crate::dnssec::{ALGORITHM, DnssecKey};

/// A fully qualified name. Comparison is case-insensitive and uses the canonical order of RFC 4034 §6.1.
pub(crate) type Name = dns_wire::base::name::Name<Vec<u8>>;

/// Maximum length of one string in a TXT record (RFC 1035 §3.3).
const STRING_BYTES_MAX: usize = 255;
/// Signatures are renewed daily. They are valid from the previous day, to allow for clock skew, until a week after the
/// day of signing.
const DAY_S: u32 = 86_400;
const SIGNATURE_VALIDITY_S: u32 = 8 * DAY_S;

/// RRSIG record data, one entry per signing key.
type Signatures = Arc<[Vec<u8>]>;

/// All records with the same name and type.
#[derive(Debug)]
pub(crate) struct RecordSet {
    /// Always lowercase.
    pub(crate) owner: Name,
    pub(crate) rtype: Rtype,
    pub(crate) ttl_s: u32,
    /// The data of each record, without duplicates. Embedded names are lowercase and uncompressed.
    pub(crate) data: Vec<Vec<u8>>,
    /// The number of leading records that take turns in being first.
    rotating: usize,
    /// The signatures, keyed by the Unix time at the start of the day they were created.
    signature_cache: Mutex<Option<(u32, Signatures)>>,
}

impl RecordSet {
    pub(crate) fn new(owner: &Name, rtype: Rtype, ttl_s: u32, records: impl IntoIterator<Item = Vec<u8>>) -> RecordSet {
        let data = records.into_iter().unique().collect();
        RecordSet { owner: owner.clone(), rtype, ttl_s, data, rotating: 0, signature_cache: Mutex::default() }
    }

    /// The records in the order for one response. Most clients connect to the first address, and some resolvers keep
    /// the order, so a fixed one would leave the other members idle. Signatures do not depend on the order.
    pub(crate) fn rotated(&self, turn: usize) -> impl Iterator<Item = &Vec<u8>> {
        let (rotating, fixed) = self.data.split_at(self.rotating);
        let (last, first) = rotating.split_at(turn.checked_rem(rotating.len()).unwrap_or(0));
        first.iter().chain(last).chain(fixed)
    }

    /// Returns one signature per key that can sign. They are cached for the day, so a query flood causes no extra
    /// signing.
    pub(crate) fn signatures(&self, apex: &Name, keys: &[DnssecKey], unix_time_s: u32) -> Signatures {
        let today = unix_time_s - unix_time_s % DAY_S;
        let mut cache = self.signature_cache.lock();
        cache.take_if(|(day, _)| *day != today);
        let sign = || (today, keys.iter().filter_map(|key| self.sign(apex, key, today)).collect());
        Arc::clone(&cache.get_or_insert_with(sign).1)
    }

    /// Builds the RRSIG record data (RFC 4034 §3.1).
    fn sign(&self, apex: &Name, key: &DnssecKey, today: u32) -> Option<Vec<u8>> {
        let (rtype, ttl) = (self.rtype.to_int().to_be_bytes(), self.ttl_s.to_be_bytes());
        let labels = u8::try_from(self.owner.label_count() - 1).ok()?;
        let [expiration, inception] =
            [today.wrapping_add(SIGNATURE_VALIDITY_S), today.wrapping_sub(DAY_S)].map(u32::to_be_bytes);
        let tag = key.tag().to_be_bytes();
        let header = [&rtype[..], &[ALGORITHM, labels], &ttl, &expiration, &inception, &tag, apex.as_slice()].concat();
        let mut message = header.clone();
        for data in self.data.iter().sorted() {
            let [class, length] = [Class::IN.to_int(), u16::try_from(data.len()).ok()?].map(u16::to_be_bytes);
            message.extend([self.owner.as_slice(), &rtype, &class, &ttl, &length, data].concat());
        }
        Some([&header, key.sign(&message)?.as_ref()].concat())
    }

    /// Builds an A or AAAA set from the addresses of regions, best first. Skips addresses of the other family. Only
    /// those of the first region rotate, so that they stay ahead of the others.
    pub(crate) fn from_addresses(owner: &Name, rtype: Rtype, ttl_s: u32, regions: &[&[IpAddr]]) -> RecordSet {
        let has_family = |address: &&IpAddr| address_rtype(address) == rtype;
        let data = regions.iter().copied().flatten().filter(has_family).map(|address| match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        });
        let rotating = regions.first().map_or(0, |first| first.iter().filter(has_family).unique().count());
        RecordSet { rotating, ..RecordSet::new(owner, rtype, ttl_s, data) }
    }
}

pub(crate) fn address_rtype(address: &IpAddr) -> Rtype {
    if address.is_ipv4() { Rtype::A } else { Rtype::AAAA }
}

/// Encodes `text` as one or more length-prefixed DNS character strings.
pub(crate) fn encode_character_strings(text: &str) -> Vec<u8> {
    if text.is_empty() {
        return vec![0];
    }
    let string = |part: &[u8]| [&[u8::try_from(part.len()).expect("a chunk has at most 255 bytes")], part].concat();
    text.as_bytes().chunks(STRING_BYTES_MAX).flat_map(string).collect()
}
