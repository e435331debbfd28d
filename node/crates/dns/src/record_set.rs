//! Records of one name and type (an RRset, RFC 2181 §5), encoded once for all answers that have them.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use dns_wire::base::iana::{Class, Rtype};

use crate::key::{ALGORITHM, Key};

/// An absolute name. Compared without regard to case, and ordered as in RFC 4034 §6.1.
pub(crate) type Name = dns_wire::base::name::Name<Vec<u8>>;

/// Longest string within a TXT record (RFC 1035 §3.3). Unit: bytes.
const STRING_BYTES_MAX: usize = 255;
/// Signatures are made anew each day. They hold from the day before, for clocks differ, and for a week after. Unit: seconds.
const DAY_S: u32 = 86_400;
const VALID_S: u32 = 8 * DAY_S;

/// The data of RRSIG records.
type Signatures = Arc<[Vec<u8>]>;

/// Records of one name and type.
#[derive(Debug)]
pub(crate) struct RecordSet {
    /// In lower case.
    pub(crate) owner: Name,
    pub(crate) rtype: Rtype,
    /// Unit: seconds.
    pub(crate) ttl_s: u32,
    /// The data of each record, none twice; names in there are in lower case and not compressed.
    pub(crate) data: Vec<Vec<u8>>,
    /// With the beginning of the day on which they were made.
    signed: Mutex<Option<(u32, Signatures)>>,
}

impl RecordSet {
    pub(crate) fn new(owner: &Name, rtype: Rtype, ttl_s: u32, all: impl IntoIterator<Item = Vec<u8>>) -> RecordSet {
        let mut data = Vec::new();
        for one in all {
            if !data.contains(&one) {
                data.push(one);
            }
        }
        RecordSet { owner: owner.clone(), rtype, ttl_s, data, signed: Mutex::default() }
    }

    /// A signature by each key that signs. They are kept, so that no number of questions makes a node sign more.
    pub(crate) fn signatures(&self, apex: &Name, keys: &[Key], wall_s: u32) -> Signatures {
        let today = wall_s - wall_s % DAY_S;
        let mut signed = self.signed.lock().unwrap_or_else(PoisonError::into_inner);
        signed.take_if(|(day, _)| *day != today);
        let sign = || (today, keys.iter().filter_map(|key| self.sign(apex, key, today)).collect());
        Arc::clone(&signed.get_or_insert_with(sign).1)
    }

    /// RFC 4034 §3.1.
    fn sign(&self, apex: &Name, key: &Key, today: u32) -> Option<Vec<u8>> {
        let (rtype, ttl) = (self.rtype.to_int().to_be_bytes(), self.ttl_s.to_be_bytes());
        let labels = u8::try_from(self.owner.label_count() - 1).ok()?;
        let [until, from] = [today.wrapping_add(VALID_S), today.wrapping_sub(DAY_S)].map(u32::to_be_bytes);
        let head =
            [&rtype[..], &[ALGORITHM, labels], &ttl, &until, &from, &key.tag().to_be_bytes(), apex.as_slice()].concat();
        let (mut message, mut sorted) = (head.clone(), self.data.clone());
        sorted.sort_unstable();
        for data in sorted {
            let [class, length] = [Class::IN.to_int(), u16::try_from(data.len()).ok()?].map(u16::to_be_bytes);
            message.extend([self.owner.as_slice(), &rtype, &class, &ttl, &length, &data].concat());
        }
        Some([&head, key.sign(&message)?.as_ref()].concat())
    }

    /// Those of the addresses that are of the type, A or AAAA.
    pub(crate) fn addresses(owner: &Name, rtype: Rtype, ttl_s: u32, addresses: &[IpAddr]) -> RecordSet {
        let data = addresses.iter().filter(|address| type_of(address) == rtype).map(|address| match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        });
        RecordSet::new(owner, rtype, ttl_s, data)
    }
}

/// The type of the record that holds an address.
pub(crate) fn type_of(address: &IpAddr) -> Rtype {
    if address.is_ipv4() { Rtype::A } else { Rtype::AAAA }
}

/// A text as one or more strings, each behind its length.
pub(crate) fn strings(text: &str) -> Vec<u8> {
    if text.is_empty() {
        return vec![0];
    }
    let string = |part: &[u8]| [&[u8::try_from(part.len()).expect("a part is that short")], part].concat();
    text.as_bytes().chunks(STRING_BYTES_MAX).flat_map(string).collect()
}
