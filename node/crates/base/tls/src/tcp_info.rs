//! Reads the statistics of open connections through Linux sock_diag(7), as `ss` does. This needs no privileges or
//! unsafe code. The offsets are stable because the kernel only appends to these structures.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use tokio::net::TcpStream;

/// `struct nlmsghdr`, and its types and flags.
const HEADER_BYTES: usize = 16;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 0x1;
const NLM_F_REQUEST_DUMP: u16 = 0x301;
/// The header and `struct inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const TCP_ESTABLISHED: u32 = 1;
/// Offsets in `struct inet_diag_msg`, which the attributes follow.
const STATE_OFFSET: usize = 1;
const LOCAL_OFFSET: usize = 8;
const REMOTE_OFFSET: usize = 24;
const USER_OFFSET: usize = 64;
const ATTRIBUTES_OFFSET: usize = 72;
/// The attribute that holds `struct tcp_info`, and offsets in that structure.
const INET_DIAG_INFO: u16 = 2;
const RETRANSMITTED_SEGMENTS_OFFSET: usize = 100;
const BYTES_RECEIVED_OFFSET: usize = 128;
const MIN_RTT_OFFSET: usize = 148;
const DATA_SEGMENTS_SENT_OFFSET: usize = 156;
const BYTES_SENT_OFFSET: usize = 200;
const BYTES_RETRANSMITTED_OFFSET: usize = 208;
const DUPLICATE_SEGMENTS_OFFSET: usize = 216;
/// The attribute that holds the name of the congestion control.
const INET_DIAG_CONG: u16 = 4;
/// Largest datagram of a dump.
const DATAGRAM_BYTES_MAX: usize = 32 * 1024;
/// More than a node opens to one peer.
const GROUP_SOCKETS_MAX: usize = 128;

/// Lists the clients connected to `local`, each with its minimum round-trip time in milliseconds. Skips connections
/// that have sent no data, such as bare TCP probes. Blocks.
pub fn clients(local: SocketAddr) -> io::Result<Vec<(IpAddr, u32)>> {
    let mut clients = Vec::new();
    query(local, None, &mut |body| clients.extend(parse_client(body, local.ip())))?;
    Ok(clients)
}

/// The shortest round trip of a connection, which includes its handshake.
pub fn round_trip(stream: &TcpStream) -> Option<Duration> {
    let mut micros = None;
    query(stream.local_addr().ok()?, Some(stream.peer_addr().ok()?), &mut |body| micros = min_rtt_us(body)).ok()?;
    micros.map(|micros| Duration::from_micros(micros.into()))
}

/// The user who owns the other end of a connection. `None` if that end is closed, or is not on this machine. Fails if
/// the system does not describe connections.
pub fn peer_user(stream: &TcpStream) -> io::Result<Option<u32>> {
    let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    // A peer that has reset the connection has no address.
    let (Ok(local), Ok(remote)) = (stream.local_addr().map(canonical), stream.peer_addr().map(canonical)) else {
        return Ok(None);
    };
    let mut user = None;
    let mut read_user = |body: &[u8]| {
        // The kernel reports a closed socket as root's, and a listener in place of a missing connection.
        let is_open = body.get(STATE_OFFSET).is_some_and(|state| u32::from(*state) == TCP_ESTABLISHED);
        user = field(body, USER_OFFSET).map(u32::from_ne_bytes).filter(|_| is_open);
    };
    match query(remote, Some(local), &mut read_user) {
        // A kernel without `tcp_diag` gives the same error, but then also for this end, or for its listener.
        Err(error) if error.kind() == io::ErrorKind::NotFound => query(local, Some(remote), &mut |_| {}).map(|()| None),
        result => result.map(|()| user),
    }
}

/// The sum over the open connections of a [`SocketGroup`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TcpStats {
    pub sent_bytes: u64,
    pub retransmitted_bytes: u64,
    pub sent_packets: u64,
    /// The retransmitted packets, except those that the peer reported as duplicates.
    pub lost_packets: u64,
    /// That of the newest connection. Empty if none is open.
    pub congestion_control: String,
}

/// The local and remote addresses of the connections to one peer. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct SocketGroup(Arc<Mutex<VecDeque<(SocketAddr, SocketAddr)>>>);

impl SocketGroup {
    pub(crate) fn insert(&self, stream: &TcpStream) {
        let mut sockets = self.0.lock();
        if sockets.len() == GROUP_SOCKETS_MAX {
            sockets.pop_front();
        }
        sockets.extend(stream.local_addr().ok().zip(stream.peer_addr().ok()));
    }

    pub fn stats(&self) -> TcpStats {
        let mut stats = TcpStats::default();
        let mut add = |body: &[u8]| {
            stats.sent_bytes += counter(body, BYTES_SENT_OFFSET).unwrap_or(0);
            stats.retransmitted_bytes += counter(body, BYTES_RETRANSMITTED_OFFSET).unwrap_or(0);
            let packets = |offset| small_counter(body, offset).map_or(0, u64::from);
            stats.sent_packets += packets(DATA_SEGMENTS_SENT_OFFSET);
            stats.lost_packets +=
                packets(RETRANSMITTED_SEGMENTS_OFFSET).saturating_sub(packets(DUPLICATE_SEGMENTS_OFFSET));
            if let Some(name) = attribute(body, INET_DIAG_CONG) {
                stats.congestion_control = String::from_utf8_lossy(name).trim_end_matches('\0').to_owned();
            }
        };
        self.0.lock().retain(|(local, remote)| {
            !query(*local, Some(*remote), &mut add).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        });
        stats
    }
}

/// Passes on the description of one connection or, without `remote`, of each on the local port.
fn query(local: SocketAddr, remote: Option<SocketAddr>, visit: &mut dyn FnMut(&[u8])) -> io::Result<()> {
    let socket = platform::socket::open_diagnostics()?;
    send(&socket, &encode_request(local, remote), SendFlags::empty())?;
    let mut datagram = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let (length, _) = recv(&socket, &mut datagram[..], RecvFlags::empty())?;
        let mut rest = &datagram[..length];
        while !rest.is_empty() {
            let length = field(rest, 0).map_or(0, u32::from_ne_bytes) as usize;
            let body = rest.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?;
            if field(rest, 4).map(u16::from_ne_bytes) != Some(SOCK_DIAG_BY_FAMILY) {
                // NLMSG_DONE or NLMSG_ERROR. Both start with 0 or a negative errno.
                return match field(body, 0).map_or(0, i32::from_ne_bytes) {
                    0 => Ok(()),
                    error => Err(io::Error::from_raw_os_error(error.saturating_neg())),
                };
            }
            visit(body);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        if remote.is_some() {
            return Ok(());
        }
    }
}

fn encode_request(local: SocketAddr, remote: Option<SocketAddr>) -> Vec<u8> {
    let mut request = REQUEST_BYTES.to_ne_bytes().to_vec();
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(if remote.is_some() { NLM_F_REQUEST } else { NLM_F_REQUEST_DUMP }.to_ne_bytes());
    request.resize(HEADER_BYTES, 0);
    let attributes = 1 << (INET_DIAG_INFO - 1) | 1 << (INET_DIAG_CONG - 1);
    request.extend([if local.is_ipv4() { AF_INET } else { AF_INET6 }, IPPROTO_TCP, attributes, 0]);
    request.extend((1u32 << TCP_ESTABLISHED).to_ne_bytes());
    request.extend(local.port().to_be_bytes());
    if let Some(remote) = remote {
        request.extend(remote.port().to_be_bytes());
        for address in [local.ip(), remote.ip()] {
            match address {
                IpAddr::V4(address) => request.extend(address.octets().into_iter().chain([0; 12])),
                IpAddr::V6(address) => request.extend(address.octets()),
            }
        }
        // Any interface, and INET_DIAG_NOCOOKIE.
        request.extend([0; 4].into_iter().chain([0xff; 8]));
    }
    request.resize(REQUEST_BYTES as usize, 0);
    request
}

fn parse_client(body: &[u8], local: IpAddr) -> Option<(IpAddr, u32)> {
    let address = |offset| {
        if local.is_ipv4() {
            field::<4>(body, offset).map(IpAddr::from)
        } else {
            field::<16>(body, offset).map(IpAddr::from)
        }
    };
    if !local.is_unspecified() && address(LOCAL_OFFSET)? != local || counter(body, BYTES_RECEIVED_OFFSET)? == 0 {
        return None;
    }
    Some((address(REMOTE_OFFSET)?, min_rtt_us(body)?.div_ceil(1000)))
}

fn min_rtt_us(body: &[u8]) -> Option<u32> {
    small_counter(body, MIN_RTT_OFFSET).filter(|micros| *micros != u32::MAX)
}

fn small_counter(body: &[u8], offset: usize) -> Option<u32> {
    field(attribute(body, INET_DIAG_INFO)?, offset).map(u32::from_ne_bytes)
}

fn counter(body: &[u8], offset: usize) -> Option<u64> {
    field(attribute(body, INET_DIAG_INFO)?, offset).map(u64::from_ne_bytes)
}

fn attribute(body: &[u8], kind: u16) -> Option<&[u8]> {
    let mut attributes = body.get(ATTRIBUTES_OFFSET..)?;
    loop {
        let length = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes(field(attributes, 2)?) == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn group_counts_only_its_own_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let group = SocketGroup::default();
        let mut open = Vec::new();
        for bytes in [1, 20, 300] {
            let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            stream.write_all(&vec![0; bytes]).await.unwrap();
            open.push(stream);
        }
        open[1..].iter().for_each(|stream| group.insert(stream));
        let stats = group.stats();
        if !platform::uses_linux_calls() {
            assert_eq!((stats, round_trip(&open[0])), (TcpStats::default(), None));
            return;
        }
        assert_eq!(stats.sent_bytes - stats.retransmitted_bytes, 320);
        assert!(stats.retransmitted_bytes > 0 || (stats.sent_packets, stats.lost_packets) == (2, 0), "{stats:?}");
        assert_eq!(stats.congestion_control, rustix::net::sockopt::tcp_congestion(&open[2]).unwrap());
        assert!(round_trip(&open[0]).is_some());
    }

    #[tokio::test]
    async fn peer_has_a_user_only_while_its_end_is_open() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client_side = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut server_side, _) = listener.accept().await.unwrap();
        if !platform::uses_linux_calls() {
            assert_eq!(peer_user(&server_side).unwrap_err().kind(), io::ErrorKind::Unsupported);
            return;
        }
        assert_eq!(peer_user(&server_side).unwrap(), Some(rustix::process::geteuid().as_raw()));
        drop(client_side);
        assert_eq!(server_side.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(peer_user(&server_side).unwrap(), None);
    }

    #[tokio::test]
    async fn measures_only_clients_that_sent_data() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = listener.local_addr().unwrap();
        if !platform::uses_linux_calls() {
            assert_eq!(clients(local).unwrap_err().kind(), io::ErrorKind::Unsupported);
            return;
        }
        let (mut open, mut expected) = (Vec::new(), Vec::new());
        // Enough connections for the dump to span several datagrams.
        for number in 0..120 {
            let (socket, from) = (TcpSocket::new_v4().unwrap(), IpAddr::from([127, 82, number, 1]));
            socket.bind((from, 0).into()).unwrap();
            let mut client_side = socket.connect(local).await.unwrap();
            let (mut server_side, _) = listener.accept().await.unwrap();
            if number % 2 == 0 {
                client_side.write_u8(1).await.unwrap();
                server_side.read_u8().await.unwrap();
                expected.push(from);
            }
            open.push((client_side, server_side));
        }
        // A dump is not atomic. It may skip a connection while others open and close.
        let found = (0..3).flat_map(|_| clients(local).unwrap()).map(|(client, _)| client);
        assert_eq!(found.collect::<std::collections::BTreeSet<_>>(), expected.into_iter().collect());
        assert!(clients(([127, 82, 0, 2], local.port()).into()).unwrap().is_empty(), "a different listen address");
    }
}
