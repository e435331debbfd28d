//! A client's connection. Its socket behaves like the end of a slow link, although it is on loopback.

use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use socket2::SockRef;
use tls::Protocol;
use tokio::net::{TcpSocket, TcpStream};

use super::fleet::{Fleet, Pace};
use super::http1::Http1;
use super::http2::Http2;
use super::message::{Head, Request};
use crate::region::HttpTransport;

/// The size of the send buffer and of the receive buffer. Linux doubles it.
const SOCKET_BUFFER_BYTES: u32 = 32 * 1024;
/// The maximum segment size of Ethernet. Linux sizes the server's send buffer from it. With loopback's value, that
/// buffer would take megabytes at once, and the server would never notice that its client is slow.
const SEGMENT_BYTES: u32 = 1460;

pub(super) enum Connection {
    Http1(Http1),
    Http2(Http2),
}

impl Connection {
    pub(super) async fn open(fleet: &Fleet) -> io::Result<Connection> {
        let stream = dial(fleet).await?;
        let protocol = match fleet.transport {
            HttpTransport::Plain => return Ok(Connection::Http1(Http1::new(Box::new(stream), fleet.address))),
            HttpTransport::Https => Protocol::Http1,
            HttpTransport::Http2 => Protocol::Http2,
        };
        // A new TLS client has no session to resume, so the server does a full handshake. Verifying the server's
        // certificate would only cost the generator time.
        let client = tls::Client::insecure(protocol).map_err(io::Error::other)?;
        let stream = Box::new(client.connect(&fleet.address.ip().to_string(), stream).await?);
        if protocol == Protocol::Http1 {
            return Ok(Connection::Http1(Http1::new(stream, fleet.address)));
        }
        Http2::handshake(stream, fleet.address).await.map(Connection::Http2)
    }

    /// The same connection for a parallel request, if the protocol allows that.
    pub(super) fn share(&self) -> Option<Connection> {
        match self {
            Connection::Http1(_) => None,
            Connection::Http2(connection) => Some(Connection::Http2(connection.share())),
        }
    }

    /// Sends the request's headers.
    pub(super) async fn send(&mut self, request: &Request, authorization: Option<&str>) -> io::Result<()> {
        match self {
            Connection::Http1(connection) => connection.send(request, authorization).await,
            Connection::Http2(connection) => connection.send(request, authorization),
        }
    }

    /// Sends the next piece of the request body, which must not be empty.
    pub(super) async fn write(&mut self, piece: Bytes) -> io::Result<()> {
        match self {
            Connection::Http1(connection) => connection.write(piece).await,
            Connection::Http2(connection) => connection.write(piece).await,
        }
    }

    /// Ends the request body, and waits for the response headers.
    pub(super) async fn response(&mut self) -> io::Result<Head> {
        match self {
            Connection::Http1(connection) => connection.response().await,
            Connection::Http2(connection) => connection.response().await,
        }
    }

    /// Passes the next `length` bytes of the response body to `consume`, in parts.
    pub(super) async fn read(&mut self, mut length: usize, consume: &mut impl FnMut(&[u8])) -> io::Result<()> {
        while length > 0 {
            length -= match self {
                Connection::Http1(connection) => connection.read(length, consume).await?,
                Connection::Http2(connection) => connection.read(length, consume).await?,
            };
        }
        Ok(())
    }
}

async fn dial(fleet: &Fleet) -> io::Result<TcpStream> {
    let socket = if fleet.address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_nodelay(true)?;
    if fleet.pace != Pace::Burst {
        socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
        socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
        SockRef::from(&socket).set_tcp_mss(SEGMENT_BYTES)?;
    }
    // Otherwise each closed connection would keep its port for a minute, in TIME_WAIT.
    socket.set_zero_linger()?;
    if let Some(source) = fleet.source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.connect(fleet.address).await
}
