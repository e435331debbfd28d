//! Checks how the DNS server handles a packet. The oracle is an independent decoder for the query and the response (RFC
//! 1035 §4.1, with options from RFC 6891, 7871 and 7873).

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use dns::{
    AddressRange, CookieSigner, DnssecKey, Origin, PrefixMap, ReflectionProtection, Region, Request, Transport, Zone,
    ZoneView,
};
use domain::{RegionId, RegionName};

const APEX: &[u8] = b"\x08registry\x07example\x03com\x00";
const HEADER_BYTES: usize = 12;
const IS_RESPONSE: u16 = 0x8000;
const OPCODE: u16 = 0x7800;
const RCODE: u16 = 0xf;
const FORMERR: u16 = 1;
const A: u16 = 1;
const IN: u16 = 1;
const OPT: u16 = 41;
const SUBNET: u16 = 8;
const COOKIE: u16 = 10;

static VIEW: LazyLock<ZoneView> = LazyLock::new(|| {
    let region = |number: u8, name| Region {
        addresses: vec![IpAddr::from([192, 0, 2, number])],
        name_servers: vec![IpAddr::from([198, 51, 100, number])],
        ..Region::new(RegionId(number.into()), RegionName::parse(name).expect("a name"))
    };
    let zone = Zone {
        name: "registry.example.com".to_owned(),
        ttl_s: 30,
        regions_per_answer: 1,
        serial: 1,
        aliases: vec!["docker-io".to_owned()],
        keys: vec![DnssecKey::generate().0],
        caa_issuers: vec!["ca.example.com".to_owned()],
        txt_records: vec![("long".to_owned(), vec!["text".repeat(200)])],
    };
    let mapped = AddressRange::from_network("10.0.0.0/8".parse().expect("a network"), Origin::Mapped(RegionId(2)));
    ZoneView::new(
        zone,
        vec![region(1, "paris"), region(2, "tokyo")],
        &[Arc::new(PrefixMap::new(&[mapped]))],
        RegionId(1),
    )
    .expect("a zone")
});

/// A question or a resource record. The name is decompressed and keeps its case.
#[derive(Debug, PartialEq, Eq)]
struct Entry {
    name: Vec<u8>,
    kind: u16,
    class: u16,
    /// `ttl` and `data` are empty for a question.
    ttl: Vec<u8>,
    data: Vec<u8>,
}

struct Message {
    flags: u16,
    questions: Vec<Entry>,
    answers: Vec<Entry>,
    additional: Vec<Entry>,
    /// Encoded length.
    bytes: usize,
}

fn read_u16(packet: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes([*packet.get(at)?, *packet.get(at + 1)?]))
}

/// Decodes a name, and returns it with the offset that follows it.
fn read_name(packet: &[u8], mut at: usize) -> Option<(Vec<u8>, usize)> {
    let (mut name, mut end) = (Vec::new(), None);
    while name.len() < 255 {
        match usize::from(*packet.get(at)?) {
            0 => return Some(([&name[..], &[0]].concat(), end.unwrap_or(at + 1))),
            length @ 1..64 => {
                name.extend(packet.get(at..=at + length)?);
                at += length + 1;
            }
            64..192 => return None,
            _ => {
                end.get_or_insert(at + 2);
                at = Some(usize::from(read_u16(packet, at)? & 0x3fff)).filter(|earlier| *earlier < at)?;
            }
        }
    }
    None
}

fn decode(packet: &[u8]) -> Option<Message> {
    let (mut sections, mut at) = (<[Vec<Entry>; 4]>::default(), HEADER_BYTES);
    for (section, entries) in sections.iter_mut().enumerate() {
        for _ in 0..read_u16(packet, 4 + 2 * section)? {
            let (name, end) = read_name(packet, at)?;
            at = if section == 0 { end + 4 } else { end + 10 + usize::from(read_u16(packet, end + 8)?) };
            let [ttl, data] =
                [end + 4..at.min(end + 8), end + 10..at].map(|part| packet.get(part).unwrap_or(&[]).to_vec());
            entries.push(Entry { name, kind: read_u16(packet, end)?, class: read_u16(packet, end + 2)?, ttl, data });
        }
    }
    let ([questions, answers, _, additional], flags) = (sections, read_u16(packet, 2)?);
    (at <= packet.len()).then_some(Message { flags, questions, answers, additional, bytes: at })
}

impl Message {
    fn opt(&self) -> Option<&Entry> {
        self.additional.iter().find(|entry| entry.kind == OPT)
    }
}

/// Codes and values of the options in an OPT record.
fn options(mut data: &[u8]) -> Option<Vec<(u16, &[u8])>> {
    let mut options = Vec::new();
    while !data.is_empty() {
        let end = 4 + usize::from(read_u16(data, 2)?);
        options.push((read_u16(data, 0)?, data.get(4..end)?));
        data = &data[end..];
    }
    Some(options)
}

fn values<'a>(options: &[(u16, &'a [u8])], code: u16) -> Vec<&'a [u8]> {
    options.iter().filter(|(other, _)| *other == code).map(|(_, value)| *value).collect()
}

/// Validates a client subnet option: the address has exactly enough bytes for the prefix, and all later bits are zero.
fn is_subnet(value: &[u8]) -> bool {
    let &[0, family @ 1..=2, source, 0, ref address @ ..] = value else { return false };
    let bits: Vec<bool> = address.iter().flat_map(|byte| (0..8).rev().map(move |bit| byte >> bit & 1 == 1)).collect();
    let fits = source <= if family == 1 { 32 } else { 128 };
    fits && bits.get(source.into()..).is_some_and(|rest| rest.len() < 8 && !rest.contains(&true))
}

/// A query with one question gets FORMERR if and only if its options are invalid. Otherwise its subnet and cookie are
/// echoed.
fn check_options(query: &Message, response: &Message) {
    let ([query_opt], Some(echoed)) = (&query.additional[..], response.opt()) else { return };
    if query_opt.name != [0] || query_opt.ttl[1] != 0 || query.flags & OPCODE != 0 {
        return;
    }
    let is_cookie = |value: &&[u8]| value.len() == 8 || (16..=40).contains(&value.len());
    let valid = options(&query_opt.data).map(|all| [SUBNET, COOKIE].map(|code| values(&all, code)));
    let valid = valid.filter(|[subnets, cookies]| {
        subnets.len() < 2
            && cookies.len() < 2
            && subnets.iter().all(|one| is_subnet(one))
            && cookies.iter().all(is_cookie)
    });
    assert_eq!(response.flags & RCODE == FORMERR, valid.is_none(), "FORMERR if and only if the options are invalid");
    let (echoed, [subnets, cookies]) = (options(&echoed.data).expect("options can be read"), valid.unwrap_or_default());
    let unscoped = |value: &[u8]| [&value[..3], &[0], &value[4..]].concat();
    assert_eq!(Vec::from_iter(values(&echoed, SUBNET).into_iter().map(unscoped)), subnets, "the subnet must be echoed");
    let client_parts = |all: Vec<&[u8]>| Vec::from_iter(all.iter().map(|value| value[..8].to_vec()));
    assert_eq!(client_parts(values(&echoed, COOKIE)), client_parts(cookies), "the client cookie must be echoed");
}

/// Every query must get a well-formed, matching response within the size limit. Other packets must get none.
pub fn check(packet: &[u8]) {
    let protection = ReflectionProtection { cookies: CookieSigner::new(&[7; 32]), rate_limiter: None };
    let client = IpAddr::from([203, 0, 113, 9]);
    let request = Request { packet, client, transport: Transport::Udp, unix_time_s: 1_800_000_000, now_ms: 0 };
    let reply = dns::respond(Some(&VIEW), &request, &protection, Vec::new()).packet;
    let is_query = packet.len() >= HEADER_BYTES && read_u16(packet, 2).is_some_and(|flags| flags & IS_RESPONSE == 0);
    assert_eq!(!reply.is_empty(), is_query, "a packet gets a response if and only if it is a query");
    if !is_query {
        return;
    }
    let response = decode(&reply).expect("the response is well-formed");
    assert_eq!(
        (response.bytes, &reply[..2]),
        (reply.len(), &packet[..2]),
        "the response must have the query's id and no trailing bytes"
    );
    assert_ne!(response.flags & IS_RESPONSE, 0);
    let Some(query) = decode(packet) else {
        return assert!(response.answers.is_empty() && reply.len() <= 512, "a malformed query must get no records");
    };
    assert!(reply.len() <= query.opt().map_or(512, |opt| opt.class.clamp(512, 1232).into()), "{} bytes", reply.len());
    assert_eq!(response.opt().is_some(), query.opt().is_some(), "the response uses EDNS if and only if the query does");
    let [question] = &query.questions[..] else { return assert_eq!(response.answers, []) };
    assert_eq!(response.questions, query.questions);
    check_options(&query, &response);
    assert!(response.answers.iter().all(|record| record.name.eq_ignore_ascii_case(&question.name)));
    if query.flags & OPCODE == 0 && query.opt().is_none() {
        assert_ne!(response.flags & RCODE, FORMERR, "a plain query must be accepted");
        if question.name.eq_ignore_ascii_case(APEX) && (question.kind, question.class) == (A, IN) {
            assert_eq!(response.answers.len(), 1, "the apex must have an address");
        }
    }
}
