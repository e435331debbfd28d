//! A UDP socket that replies from the address that was asked. Resolvers discard any other reply (RFC 2181 §4), and
//! the kernel would choose by its routes if the socket has a wildcard address.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};

/// Bounds how long the UDP thread takes to notice shutdown.
const TIMEOUT: Duration = Duration::from_millis(100);

pub(super) struct QuerySocket {
    socket: UdpSocket,
    pub(super) address: SocketAddr,
    control: Vec<u8>,
}

pub(super) struct Datagram {
    pub(super) length: usize,
    pub(super) client: SocketAddr,
    destination: Option<ControlMessageOwned>,
}

impl QuerySocket {
    pub(super) fn bind(address: SocketAddr) -> io::Result<QuerySocket> {
        let socket = UdpSocket::bind(address)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let is_wildcard = address.ip().is_unspecified();
        match address {
            SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &is_wildcard)?,
            SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &is_wildcard)?,
        }
        Ok(QuerySocket { address: socket.local_addr()?, socket, control: nix::cmsg_space!(nix::libc::in6_pktinfo) })
    }

    /// `None` if no query is pending, or the socket reports an error for an earlier response.
    pub(super) fn receive(&mut self, packet: &mut [u8], should_wait: bool) -> Option<Datagram> {
        let flags = if should_wait { MsgFlags::empty() } else { MsgFlags::MSG_DONTWAIT };
        let mut buffers = [IoSliceMut::new(packet)];
        let message = recvmsg(self.socket.as_raw_fd(), &mut buffers, Some(&mut self.control), flags).ok()?;
        let from: SockaddrStorage = message.address?;
        let ipv4 = from.as_sockaddr_in().map(|from| SocketAddr::from(*from));
        let client = ipv4.or_else(|| Some(SocketAddr::from(*from.as_sockaddr_in6()?)))?;
        Some(Datagram { length: message.bytes, client, destination: message.cmsgs().ok()?.next() })
    }

    pub(super) fn reply(&self, mut query: Datagram, packet: &[u8]) -> io::Result<()> {
        // The routes still choose the interface.
        let source = match &mut query.destination {
            Some(ControlMessageOwned::Ipv4PacketInfo(info)) => {
                info.ipi_ifindex = 0;
                info.ipi_spec_dst = info.ipi_addr;
                Some(ControlMessage::Ipv4PacketInfo(info))
            }
            Some(ControlMessageOwned::Ipv6PacketInfo(info)) => {
                info.ipi6_ifindex = 0;
                Some(ControlMessage::Ipv6PacketInfo(info))
            }
            _ => None,
        };
        let client = SockaddrStorage::from(query.client);
        sendmsg(self.socket.as_raw_fd(), &[IoSlice::new(packet)], source.as_slice(), MsgFlags::empty(), Some(&client))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_comes_from_the_address_that_was_asked() {
        // The machine may have no IPv6.
        let dual_stack = QuerySocket::bind("[::]:0".parse().unwrap());
        for mut server in [QuerySocket::bind("0.0.0.0:0".parse().unwrap()).unwrap()].into_iter().chain(dual_stack) {
            let client = UdpSocket::bind("127.0.0.1:0").unwrap();
            client.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
            let asked = SocketAddr::from(([127, 0, 0, 2], server.address.port()));
            client.send_to(b"query", asked).unwrap();
            let query = (0..600).find_map(|_| server.receive(&mut [0; 16], true)).unwrap();
            server.reply(query, b"reply").unwrap();
            assert_eq!(client.recv_from(&mut [0; 16]).unwrap(), (5, asked));
        }
    }
}
