//! Parses DNS queries. Parsing is strict wherever leniency could make a resolver cache a wrong answer.

use dns_wire::base::iana::{Opcode, OptRcode, OptionCode, Rtype};
use dns_wire::base::message::Message;
use dns_wire::base::name::ParsedName;
use dns_wire::base::opt::{OptRecord, UnknownOptData};
use dns_wire::base::question::Question;

/// Lower and upper bound of the UDP response size limit. Every resolver accepts 512 bytes (RFC 1035 §4.2.1), and 1232
/// bytes avoids IP fragmentation (DNS Flag Day 2020).
const UDP_PAYLOAD_BOUNDS: (u16, u16) = (512, 1232);

/// The transport that a query arrived on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// The source address may be spoofed.
    Udp,
    /// The handshake has verified the source address.
    Tcp,
}

/// The EDNS Client Subnet option: the client's network, as reported by its resolver (RFC 7871 §6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientSubnet {
    /// 1 for IPv4, 2 for IPv6.
    pub(crate) family: u16,
    /// The source prefix length in bits.
    pub(crate) prefix_len: u8,
    /// The network's first address as an integer. IPv4 addresses are mapped into IPv6.
    pub(crate) first_address: u128,
    /// The address bytes as received, padded with zeros.
    pub(crate) bytes: [u8; 16],
}

/// A DNS cookie (RFC 7873).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cookie {
    pub(crate) client: [u8; 8],
    /// The server cookie, if it has the length that this cluster issues. Not yet verified.
    pub(crate) server: Option<[u8; 16]>,
}

/// The EDNS parameters from a query's OPT record (RFC 6891).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Edns {
    pub(crate) version: u8,
    pub(crate) dnssec_ok: bool,
    /// The largest UDP response that the resolver accepts, in bytes.
    pub(crate) udp_payload_size: u16,
    pub(crate) subnet: Option<ClientSubnet>,
    pub(crate) cookie: Option<Cookie>,
    /// True if any option is malformed. All options are then ignored.
    pub(crate) is_malformed: bool,
}

/// Part of the packet could not be parsed.
struct ParseError;

/// A parsed query, which may be invalid.
pub(crate) struct Query<'a> {
    /// `None` unless the packet has exactly one question.
    pub(crate) question: Option<Question<ParsedName<&'a [u8]>>>,
    pub(crate) edns: Option<Edns>,
    /// The response code to return instead of looking up the question.
    pub(crate) error: Option<OptRcode>,
}

impl Edns {
    /// Maximum size of the UDP response in bytes.
    pub(crate) fn udp_size_limit(edns: Option<&Edns>) -> usize {
        let (min, max) = UDP_PAYLOAD_BOUNDS;
        edns.map_or(min, |edns| edns.udp_payload_size.clamp(min, max)).into()
    }
}

/// The UDP payload size that this server advertises in EDNS responses.
pub(crate) const ADVERTISED_UDP_BYTES: u16 = UDP_PAYLOAD_BOUNDS.1;

/// Parses a packet. Returns `None` if it must be ignored: it is shorter than a header, or is itself a response.
/// Replying to a response could start a loop between two servers.
///
/// The readable parts of an invalid query are kept for the error response. Resolvers drop an error that omits the
/// question, and take a missing OPT record to mean that the server does not support EDNS (RFC 6891 §7).
pub(crate) fn parse(packet: &[u8]) -> Option<Query<'_>> {
    let message = Message::from_octets(packet).ok().filter(|message| !message.header().qr())?;
    let question = message.sole_question().ok();
    let mut edns = None;
    let is_well_formed = parse_edns(&message, &mut edns).is_ok();
    let Edns { version, cookie, is_malformed, .. } = edns.unwrap_or_default();
    // A query has exactly one question (RFC 9619), or none if the client only wants a cookie (RFC 7873 §5.4).
    let has_valid_question_count = question.is_some() || message.header_counts().qdcount() == 0 && cookie.is_some();
    let error = if version > 0 {
        Some(OptRcode::BADVERS)
    } else if message.header().opcode() != Opcode::QUERY {
        Some(OptRcode::NOTIMP)
    } else {
        (!is_well_formed || is_malformed || !has_valid_question_count).then_some(OptRcode::FORMERR)
    };
    Some(Query { question, edns, error })
}

/// Parses the OPT record, if any, into `edns`. The value is kept even if this function returns an error.
fn parse_edns(message: &Message<&[u8]>, edns: &mut Option<Edns>) -> Result<(), ParseError> {
    for record in message.additional().map_err(|_| ParseError)? {
        let record = record.map_err(|_| ParseError)?;
        if record.rtype() != Rtype::OPT {
            continue;
        }
        // The TTL field holds the EDNS version and flags (RFC 6891 §6.1.3).
        let [_, version, flags, _] = record.ttl().as_secs().to_be_bytes();
        let (dnssec_ok, udp_payload_size) = (flags & 0x80 != 0, record.class().to_int());
        let without_options = Edns { version, dnssec_ok, udp_payload_size, ..Edns::default() };
        let opt = record.to_record().ok().flatten().map(OptRecord::from_record);
        // Options are only defined for EDNS version 0.
        let with_options = opt.filter(|_| version == 0).and_then(|opt| parse_options(&opt, without_options).ok());
        // A second OPT record is an error (RFC 6891 §6.1.1).
        if edns.replace(with_options.unwrap_or(Edns { is_malformed: true, ..without_options })).is_some()
            || !record.owner().is_root()
        {
            return Err(ParseError);
        }
    }
    Ok(())
}

fn parse_options(opt: &OptRecord<&[u8]>, mut edns: Edns) -> Result<Edns, ParseError> {
    for option in opt.opt().iter::<UnknownOptData<&[u8]>>() {
        let option = option.map_err(|_| ParseError)?;
        let is_duplicate = match option.code() {
            OptionCode::CLIENT_SUBNET => edns.subnet.replace(parse_client_subnet(option.as_slice())?).is_some(),
            OptionCode::COOKIE => edns.cookie.replace(parse_cookie(option.as_slice())?).is_some(),
            _ => false,
        };
        if is_duplicate {
            return Err(ParseError);
        }
    }
    Ok(edns)
}

/// Rejects an address whose length does not match the prefix, or that has bits set beyond the prefix (RFC 7871 §7.1.2).
fn parse_client_subnet(raw: &[u8]) -> Result<ClientSubnet, ParseError> {
    let (head, address) = raw.split_first_chunk::<4>().ok_or(ParseError)?;
    let [high, low, prefix_len, scope] = *head;
    let family = u16::from_be_bytes([high, low]);
    let width = match family {
        1 => 32,
        2 => 128,
        _ => return Err(ParseError),
    };
    if scope != 0 || prefix_len > width || address.len() != usize::from(prefix_len).div_ceil(8) {
        return Err(ParseError);
    }
    let mut bytes = [0; 16];
    bytes[..address.len()].copy_from_slice(address);
    let number = u128::from_be_bytes(bytes);
    if number.checked_shl(prefix_len.into()).unwrap_or(0) != 0 {
        return Err(ParseError);
    }
    let first_address = if family == 1 { 0xffff_0000_0000 | number >> 96 } else { number };
    Ok(ClientSubnet { family, prefix_len, first_address, bytes })
}

/// Accepts an 8-byte client cookie, optionally followed by a server cookie of 8 to 32 bytes (RFC 7873 §5.2.2).
fn parse_cookie(raw: &[u8]) -> Result<Cookie, ParseError> {
    match (raw.split_first_chunk::<8>(), raw.len()) {
        (Some((client, server)), 8 | 16..=40) => Ok(Cookie { client: *client, server: server.try_into().ok() }),
        _ => Err(ParseError),
    }
}
