//! A minimal DNS client for querying a node's name server.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dns_wire::base::iana::{OptionCode, Rcode, Rtype};
use dns_wire::base::message::Message;
use dns_wire::base::message_builder::MessageBuilder;
use dns_wire::base::name::Name;
use dns_wire::dep::octseq::OctetsBuilder as _;
use dns_wire::rdata::AllRecordData;
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// Long enough for a busy machine.
const QUERY_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordType {
    A,
    Ns,
    Txt,
}

impl RecordType {
    fn to_rtype(self) -> Rtype {
        match self {
            RecordType::A => Rtype::A,
            RecordType::Ns => Rtype::NS,
            RecordType::Txt => Rtype::TXT,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsResponse {
    /// `NOERROR`, `NXDOMAIN` and so on.
    pub code: String,
    /// The data of each answer record in zone file format, including signatures.
    pub records: Vec<String>,
}

fn encode_query(name: &str, kind: RecordType, client: Option<IpAddr>) -> Vec<u8> {
    let mut message = MessageBuilder::new_vec().question();
    message.header_mut().set_id(7);
    message.push((Name::vec_from_str(name).expect("a name"), kind.to_rtype())).expect("the question fits");
    let mut message = message.additional();
    let written = message.opt(|opt| {
        opt.set_udp_payload_size(1232);
        opt.set_dnssec_ok(true);
        // EDNS Client Subnet (RFC 7871) with the client's /24.
        if let Some(IpAddr::V4(client)) = client {
            let [a, b, c, _] = client.octets();
            opt.push_raw_option(OptionCode::CLIENT_SUBNET, 7, |to| to.append_slice(&[0, 1, 24, 0, a, b, c]))?;
        }
        Ok(())
    });
    written.expect("the OPT record fits");
    message.finish()
}

fn decode_response(packet: &[u8]) -> Result<DnsResponse, String> {
    let message = Message::from_octets(packet).map_err(|error| error.to_string())?;
    let records = message.answer().map_err(|error| error.to_string())?.limit_to::<AllRecordData<_, _>>();
    let records = records.map(|record| record.map(|record| record.data().to_string()));
    let code = match message.header().rcode() {
        Rcode::NOERROR => "NOERROR".to_owned(),
        code => code.to_string(),
    };
    Ok(DnsResponse { code, records: records.collect::<Result<_, _>>().map_err(|error| error.to_string())? })
}

/// Connects without binding first, so that the socket gets the one local address that leads to `server`.
fn connect_udp(server: SocketAddr) -> std::io::Result<UdpSocket> {
    let family = if server.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
    connect(&socket, &server)?;
    UdpSocket::from_std(socket.into())
}

/// Queries over UDP. Sends `client` as the client subnet, if given.
pub async fn query_udp(
    server: SocketAddr,
    name: &str,
    kind: RecordType,
    client: Option<IpAddr>,
) -> Result<DnsResponse, String> {
    let exchange = async {
        let socket = connect_udp(server)?;
        socket.send(&encode_query(name, kind, client)).await?;
        let mut packet = vec![0; 1232];
        let length = socket.recv(&mut packet).await?;
        packet.truncate(length);
        Ok::<_, std::io::Error>(packet)
    };
    let packet = timeout(QUERY_TIMEOUT, exchange).await.map_err(|_| "DNS query timed out".to_owned())?;
    decode_response(&packet.map_err(|error| error.to_string())?)
}

pub async fn query_tcp(server: SocketAddr, name: &str, kind: RecordType) -> Result<DnsResponse, String> {
    let exchange = async {
        let mut stream = TcpStream::connect(server).await?;
        let request = encode_query(name, kind, None);
        stream.write_u16(u16::try_from(request.len()).unwrap_or(u16::MAX)).await?;
        stream.write_all(&request).await?;
        let mut packet = vec![0; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut packet).await?;
        Ok::<_, std::io::Error>(packet)
    };
    let packet = timeout(QUERY_TIMEOUT, exchange).await.map_err(|_| "DNS query timed out".to_owned())?;
    decode_response(&packet.map_err(|error| error.to_string())?)
}
