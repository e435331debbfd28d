//! A minimal DNS client over UDP and TCP. Errors are messages for the operator.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use boxed::boxed;
use dns_wire::base::iana::{Rcode, Rtype};
use dns_wire::base::message::Section;
use dns_wire::base::message_builder::QuestionBuilder;
use dns_wire::base::{Message, MessageBuilder, Name, ParsedName};
use dns_wire::rdata::{A, Aaaa, Cname, Ds, Ns, Rrsig, Soa};
use domain::digest::encode_hex;
use domain::text::describe_io_error;
use itertools::Itertools as _;
use ring::rand::{SystemRandom, generate};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::record::Record;

/// Covers the entire exchange, including UDP retransmissions.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
const RETRANSMIT_INTERVAL: Duration = Duration::from_secs(2);
/// The UDP payload size advertised through EDNS.
const UDP_PAYLOAD_BYTES: u16 = 1232;

/// A name server's address and the options for querying it.
#[derive(Clone, Copy, Debug)]
pub struct NameServer {
    pub address: SocketAddr,
    pub over_tcp: bool,
    /// Sets the RD flag, for queries to a recursive resolver.
    pub recursion_desired: bool,
}

/// A parsed DNS response.
#[derive(Debug, Default)]
pub struct Response {
    pub(crate) is_authoritative: bool,
    /// The response code is NXDOMAIN.
    pub(crate) is_name_missing: bool,
    /// Records from all sections, with names and data in lower case. SOA data is reduced to the serial, and RRSIG data
    /// to the key tag. Types that no check needs are left out.
    pub(crate) records: Vec<Record>,
    /// The addresses in the answer section, including those behind a CNAME.
    pub(crate) addresses: Vec<IpAddr>,
}

impl Response {
    /// Returns the sorted data of all records with this name and type.
    pub fn data(&self, name: &str, rtype: Rtype) -> Vec<String> {
        let matching = self.records.iter().filter(|record| record.name == name && record.kind == rtype.to_string());
        matching.map(|record| record.data.clone()).sorted().collect()
    }

    /// The A and AAAA records of a host.
    pub(crate) fn glue<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a Record> {
        let addresses = self.records.iter().filter(|record| matches!(record.kind.as_str(), "A" | "AAAA"));
        addresses.filter(move |record| record.name == host.trim_end_matches('.'))
    }
}

pub fn parse_name(name: &str) -> Result<Name<Vec<u8>>, String> {
    Name::vec_from_str(name).map_err(|_| format!("`{name}` is not a valid DNS name"))
}

/// Starts a message with one question and a random id.
pub fn new_message(name: &str, rtype: Rtype) -> Result<QuestionBuilder<Vec<u8>>, String> {
    let [high, low, ..]: [u8; 4] = generate(&SystemRandom::new()).expect("the system RNG is available").expose();
    let mut message = MessageBuilder::new_vec().question();
    message.header_mut().set_id(u16::from_be_bytes([high, low]));
    message.push((parse_name(name)?, rtype)).expect("one question fits in a message");
    Ok(message)
}

impl NameServer {
    pub fn authoritative(address: SocketAddr) -> NameServer {
        NameServer { address, over_tcp: false, recursion_desired: false }
    }

    pub(crate) fn resolver(address: SocketAddr) -> NameServer {
        NameServer { recursion_desired: true, ..NameServer::authoritative(address) }
    }

    /// Sends a query, with `client` as the EDNS Client Subnet if given. NXDOMAIN is not an error.
    #[boxed]
    pub async fn query(self, name: &str, rtype: Rtype, client: Option<IpAddr>) -> Result<Response, String> {
        let mut message = new_message(name, rtype)?.additional();
        message.header_mut().set_rd(self.recursion_desired);
        let written = message.opt(|opt| {
            opt.set_udp_payload_size(UDP_PAYLOAD_BYTES);
            opt.set_dnssec_ok(true);
            client.map_or(Ok(()), |client| opt.client_subnet(if client.is_ipv4() { 32 } else { 128 }, 0, client))
        });
        written.expect("the OPT record fits in the message");
        let mut response = self.send(message.as_slice()).await?;
        if response.header().tc() {
            response = NameServer { over_tcp: true, ..self }.send(message.as_slice()).await?;
        }
        match response.header().rcode() {
            Rcode::NOERROR | Rcode::NXDOMAIN => {
                parse_response(&response).ok_or_else(|| "malformed response".to_owned())
            }
            code => Err(format!("the server returned {code}")),
        }
    }

    #[boxed]
    pub async fn send(self, packet: &[u8]) -> Result<Message<Vec<u8>>, String> {
        let exchange = async {
            if self.over_tcp { send_tcp(self.address, packet).await } else { send_udp(self.address, packet).await }
        };
        let reply = timeout(RESPONSE_TIMEOUT, exchange).await.map_err(|_| "timed out waiting for a response")?;
        match Message::from_octets(reply.map_err(|error| describe_io_error(&error))?) {
            Ok(response) if response.header().qr() && response.as_slice()[..2] == packet[..2] => Ok(response),
            _ => Err("the reply is not a valid response to the query".to_owned()),
        }
    }
}

async fn send_tcp(server: SocketAddr, packet: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(packet.len()).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&length.to_be_bytes(), packet].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

async fn send_udp(server: SocketAddr, packet: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    let mut response = vec![0; UDP_PAYLOAD_BYTES.into()];
    loop {
        socket.send(packet).await?;
        if let Ok(length) = timeout(RETRANSMIT_INTERVAL, socket.recv(&mut response)).await {
            response.truncate(length?);
            return Ok(response);
        }
    }
}

fn parse_response(message: &Message<Vec<u8>>) -> Option<Response> {
    let mut records = Vec::new();
    let mut addresses = Vec::new();
    for record in message.iter() {
        let (record, section) = record.ok()?;
        let data = match record.rtype() {
            Rtype::A => record.to_record::<A>().ok()??.data().to_string(),
            Rtype::AAAA => record.to_record::<Aaaa>().ok()??.data().to_string(),
            Rtype::NS => record.to_record::<Ns<ParsedName<_>>>().ok()??.data().to_string().to_ascii_lowercase(),
            Rtype::CNAME => record.to_record::<Cname<ParsedName<_>>>().ok()??.data().to_string().to_ascii_lowercase(),
            Rtype::SOA => record.to_record::<Soa<ParsedName<_>>>().ok()??.data().serial().to_string(),
            Rtype::RRSIG => record.to_record::<Rrsig<_, ParsedName<_>>>().ok()??.data().key_tag().to_string(),
            Rtype::DS => {
                let ds = record.to_record::<Ds<_>>().ok()??.into_data();
                let [algorithm, digest_type] = [ds.algorithm().to_int(), ds.digest_type().to_int()];
                format!("{} {algorithm} {digest_type} {}", ds.key_tag(), encode_hex(ds.digest()))
            }
            _ => continue,
        };
        if section == Section::Answer {
            addresses.extend(data.parse::<IpAddr>());
        }
        let name = record.owner().to_string().to_ascii_lowercase();
        records.push(Record { name, ttl_s: record.ttl().as_secs(), kind: record.rtype().to_string(), data });
    }
    let is_name_missing = message.header().rcode() == Rcode::NXDOMAIN;
    Some(Response { is_authoritative: message.header().aa(), is_name_missing, records, addresses })
}
