//! Records of one name and type (an RRset, RFC 2181 §5), encoded once for all answers that have them.

use std::net::IpAddr;

use dns_wire::base::iana::Rtype;

/// An absolute name. Compared without regard to case, and ordered as in RFC 4034 §6.1.
pub(crate) type Name = dns_wire::base::name::Name<Vec<u8>>;

/// Longest string within a TXT record (RFC 1035 §3.3). Unit: bytes.
const STRING_BYTES_MAX: usize = 255;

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
}

impl RecordSet {
    pub(crate) fn new(owner: &Name, rtype: Rtype, ttl_s: u32, all: impl IntoIterator<Item = Vec<u8>>) -> RecordSet {
        let mut data = Vec::new();
        for one in all {
            if !data.contains(&one) {
                data.push(one);
            }
        }
        RecordSet { owner: owner.clone(), rtype, ttl_s, data }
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
