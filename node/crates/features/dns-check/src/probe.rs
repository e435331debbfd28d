//! Connects to a member as resolvers and clients do. Errors are messages for the operator.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use boxed::boxed;
use dns_wire::base::iana::Rtype;
use domain::text::describe_io_error;
use tokio::net::TcpStream;

use crate::client::{NameServer, Response};

/// Allows for two lost SYN packets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// False if this machine cannot test the address, for example because it has no IPv6. Sends no packet.
pub fn has_route(address: SocketAddr) -> bool {
    let any = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    UdpSocket::bind(SocketAddr::new(any, 0)).and_then(|socket| socket.connect(address)).is_ok()
}

/// Returns the server's response to a query for the zone's SOA record.
#[boxed]
pub async fn probe_name_server(server: NameServer, name: &str) -> Result<Response, String> {
    let soa = server.query(name, Rtype::SOA, None).await?;
    if soa.is_authoritative { Ok(soa) } else { Err("the server is not authoritative".to_owned()) }
}

/// Succeeds if the registry's port accepts a connection. It does that even before the first certificate.
#[boxed]
pub async fn probe_registry(address: SocketAddr) -> Result<(), String> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    connected.map_err(|_| "the connection timed out")?.map(drop).map_err(|error| describe_io_error(&error))
}
