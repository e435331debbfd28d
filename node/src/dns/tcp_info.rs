//! Reads the round-trip times of open connections through Linux sock_diag(7), as `ss` does. This needs no privileges or
//! unsafe code, and adds no work to the request path. The offsets are stable because the kernel only appends to these
//! structures.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with};

/// `struct nlmsghdr`, and its types and flags.
const HEADER_BYTES: usize = 16;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST_DUMP: u16 = 0x301;
/// The header and `struct inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const TCP_ESTABLISHED: u32 = 1;
/// Offsets in `struct inet_diag_msg`, which the attributes follow.
const LOCAL_OFFSET: usize = 8;
const REMOTE_OFFSET: usize = 24;
const ATTRIBUTES_OFFSET: usize = 72;
/// The attribute that holds `struct tcp_info`, and offsets in that structure.
const INET_DIAG_INFO: u16 = 2;
const BYTES_RECEIVED_OFFSET: usize = 128;
const MIN_RTT_OFFSET: usize = 148;
/// Largest datagram of a dump.
const DATAGRAM_BYTES_MAX: usize = 32 * 1024;

/// Lists the clients connected to `local`, each with its minimum round-trip time in milliseconds. Skips connections
/// that have sent no data, such as bare TCP probes. Blocks.
pub(super) fn clients(local: SocketAddr) -> io::Result<Vec<(IpAddr, u32)>> {
    let socket =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG))?;
    send(&socket, &encode_request(local), SendFlags::empty())?;
    let (mut clients, mut datagram) = (Vec::new(), vec![0; DATAGRAM_BYTES_MAX]);
    loop {
        let (length, _) = recv(&socket, &mut datagram[..], RecvFlags::empty())?;
        let mut rest = &datagram[..length];
        while !rest.is_empty() {
            let length = field(rest, 0).map_or(0, u32::from_ne_bytes) as usize;
            let body = rest.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?;
            if field(rest, 4).map(u16::from_ne_bytes) != Some(SOCK_DIAG_BY_FAMILY) {
                // NLMSG_DONE or NLMSG_ERROR. Both start with 0 or a negative errno.
                return match field(body, 0).map_or(0, i32::from_ne_bytes) {
                    0 => Ok(clients),
                    error => Err(io::Error::from_raw_os_error(error.saturating_neg())),
                };
            }
            clients.extend(parse_client(body, local.ip()));
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

fn encode_request(local: SocketAddr) -> Vec<u8> {
    let mut request = REQUEST_BYTES.to_ne_bytes().to_vec();
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST_DUMP.to_ne_bytes());
    request.resize(HEADER_BYTES, 0);
    request.extend([if local.is_ipv4() { AF_INET } else { AF_INET6 }, IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1), 0]);
    request.extend((1u32 << TCP_ESTABLISHED).to_ne_bytes());
    request.extend(local.port().to_be_bytes());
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
    if !local.is_unspecified() && address(LOCAL_OFFSET)? != local {
        return None;
    }
    let mut attributes = body.get(ATTRIBUTES_OFFSET..)?;
    loop {
        let length = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes(field(attributes, 2)?) == INET_DIAG_INFO {
            let received = u64::from_ne_bytes(field(value, BYTES_RECEIVED_OFFSET)?);
            let micros = u32::from_ne_bytes(field(value, MIN_RTT_OFFSET)?);
            return (received > 0 && micros != u32::MAX).then_some((address(REMOTE_OFFSET)?, micros.div_ceil(1000)));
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
    async fn measures_only_clients_that_sent_data() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = listener.local_addr().unwrap();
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
