//! What a packet asks for. Read strictly where a lax reading would make others keep a wrong answer.

use dns_wire::base::iana::{Opcode, OptRcode, OptionCode, Rtype};
use dns_wire::base::message::Message;
use dns_wire::base::name::ParsedName;
use dns_wire::base::opt::{OptRecord, UnknownOptData};
use dns_wire::base::question::Question;

/// Smallest and largest answer over UDP: what every resolver takes (RFC 1035 §4.2.1), and what no link breaks up (DNS flag day
/// 2020). Unit: bytes.
const UDP_BYTES: (u16, u16) = (512, 1232);

/// By what a packet came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Over {
    /// A datagram: its sender may be somebody else.
    Udp,
    /// A connection.
    Tcp,
}

/// A client's network, as its resolver tells (RFC 7871 §6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Subnet {
    /// 1 for IPv4, 2 for IPv6.
    pub(crate) family: u16,
    /// Length of the prefix that is told. Unit: bits.
    pub(crate) source: u8,
    /// First address of that network, as a number.
    pub(crate) first: u128,
    /// Its bytes as they came.
    pub(crate) bytes: [u8; 16],
}

/// A cookie (RFC 7873).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cookie {
    pub(crate) client: [u8; 8],
    /// What a server of ours gave before, if it may be one of them.
    pub(crate) server: Option<[u8; 16]>,
}

/// What extends a question (RFC 6891).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extended {
    pub(crate) version: u8,
    pub(crate) dnssec_ok: bool,
    /// Largest answer that is taken over UDP. Unit: bytes.
    pub(crate) size: u16,
    pub(crate) subnet: Option<Subnet>,
    pub(crate) cookie: Option<Cookie>,
    /// An option is malformed: none of them counts.
    pub(crate) is_malformed: bool,
}

/// A part of a packet cannot be read.
struct Malformed;

/// A question, and what came with it.
pub(crate) struct Asked<'a> {
    /// None where there is not exactly one.
    pub(crate) question: Option<Question<ParsedName<&'a [u8]>>>,
    pub(crate) extended: Option<Extended>,
    /// Why it is not looked up.
    pub(crate) error: Option<OptRcode>,
}

impl Extended {
    /// Largest answer over UDP. Unit: bytes.
    pub(crate) fn limit(extended: Option<&Extended>) -> usize {
        let (least, most) = UDP_BYTES;
        extended.map_or(least, |extended| extended.size.clamp(least, most)).into()
    }
}

/// The size of the largest datagram that is taken, as told in every answer.
pub(crate) const SIZE: u16 = UDP_BYTES.1;

/// Reads a packet; none for one that gets no answer: a fragment, or a response, which could begin a dialogue of two servers.
///
/// What can be read of a wrong one is kept. An error without the question is dropped by resolvers, and one without an OPT record
/// tells them that the server knows no EDNS (RFC 6891 §7).
pub(crate) fn read(packet: &[u8]) -> Option<Asked<'_>> {
    let message = Message::from_octets(packet).ok().filter(|message| !message.header().qr())?;
    let question = message.sole_question().ok();
    let mut extended = None;
    let is_whole = extension(&message, &mut extended).is_ok();
    let Extended { version, cookie, is_malformed, .. } = extended.unwrap_or_default();
    // One question (RFC 9619), or none from a client that only wants a cookie (RFC 7873 §5.4).
    let is_asked = question.is_some() || message.header_counts().qdcount() == 0 && cookie.is_some();
    let error = if version > 0 {
        Some(OptRcode::BADVERS)
    } else if message.header().opcode() != Opcode::QUERY {
        Some(OptRcode::NOTIMP)
    } else {
        (!is_whole || is_malformed || !is_asked).then_some(OptRcode::FORMERR)
    };
    Some(Asked { question, extended, error })
}

/// Looks for the OPT record.
fn extension(message: &Message<&[u8]>, found: &mut Option<Extended>) -> Result<(), Malformed> {
    for record in message.additional().map_err(|_| Malformed)? {
        let record = record.map_err(|_| Malformed)?;
        if record.rtype() != Rtype::OPT {
            continue;
        }
        // RFC 6891 §6.1.3.
        let [_, version, flags, _] = record.ttl().as_secs().to_be_bytes();
        let bare =
            Extended { version, dnssec_ok: flags & 0x80 != 0, size: record.class().to_int(), ..Extended::default() };
        let opt = record.to_record().ok().flatten().map(OptRecord::from_record);
        // The options of another version are not known.
        let whole = opt.filter(|_| version == 0).and_then(|opt| options(&opt, bare).ok());
        // RFC 6891 §6.1.1: a second one is an error.
        if found.replace(whole.unwrap_or(Extended { is_malformed: true, ..bare })).is_some()
            || !record.owner().is_root()
        {
            return Err(Malformed);
        }
    }
    Ok(())
}

fn options(opt: &OptRecord<&[u8]>, mut extended: Extended) -> Result<Extended, Malformed> {
    for option in opt.opt().iter::<UnknownOptData<&[u8]>>() {
        let option = option.map_err(|_| Malformed)?;
        let twice = match option.code() {
            OptionCode::CLIENT_SUBNET => extended.subnet.replace(subnet(option.as_slice())?).is_some(),
            OptionCode::COOKIE => extended.cookie.replace(cookie(option.as_slice())?).is_some(),
            _ => false,
        };
        if twice {
            return Err(Malformed);
        }
    }
    Ok(extended)
}

/// RFC 7871 §7.1.2: whatever does not have exactly the bytes and bits that belong to its length is an error.
fn subnet(raw: &[u8]) -> Result<Subnet, Malformed> {
    let (head, address) = raw.split_first_chunk::<4>().ok_or(Malformed)?;
    let [high, low, source, scope] = *head;
    let family = u16::from_be_bytes([high, low]);
    let width = match family {
        1 => 32,
        2 => 128,
        _ => return Err(Malformed),
    };
    if scope != 0 || source > width || address.len() != usize::from(source).div_ceil(8) {
        return Err(Malformed);
    }
    let mut bytes = [0; 16];
    bytes[..address.len()].copy_from_slice(address);
    let number = u128::from_be_bytes(bytes);
    if number.checked_shl(source.into()).unwrap_or(0) != 0 {
        return Err(Malformed);
    }
    let first = if family == 1 { 0xffff_0000_0000 | number >> 96 } else { number };
    Ok(Subnet { family, source, first, bytes })
}

/// RFC 7873 §5.2.2.
fn cookie(raw: &[u8]) -> Result<Cookie, Malformed> {
    match (raw.split_first_chunk::<8>(), raw.len()) {
        (Some((client, server)), 8 | 16..=40) => Ok(Cookie { client: *client, server: server.try_into().ok() }),
        _ => Err(Malformed),
    }
}
