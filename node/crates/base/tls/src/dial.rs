//! The gRPC connector that opens connections to nodes.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Uri;
use http::uri::Authority;
use hyper_util::rt::TokioIo;
use tower_service::Service;

use crate::ca::NodeName;
use crate::peer::PeerClient;
use crate::resolver;
use crate::tcp::{self, Stream};
use crate::tcp_info::SocketGroup;

/// Every path that can carry IPv6 passes packets of this size. Source: RFC 8200 §5.
pub const SAFE_MTU: u16 = 1280;
/// For each address, and again for the TLS handshake. Starting over is faster than TCP's later retransmissions.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Dials an address and verifies the node's identity. Pass it to `connect_with_connector` of an endpoint without a
/// connect timeout, which would cut the name lookup short.
#[derive(Clone, Debug)]
pub struct PeerDialer {
    client: Option<PeerClient>,
    node: Option<NodeName>,
    sockets: SocketGroup,
    mtu: Option<u16>,
}

impl PeerDialer {
    /// For a node without mTLS.
    pub fn plaintext() -> PeerDialer {
        PeerDialer { client: None, node: None, sockets: SocketGroup::default(), mtu: Some(SAFE_MTU) }
    }

    pub fn counted_in(self, sockets: SocketGroup) -> PeerDialer {
        PeerDialer { sockets, ..self }
    }

    /// Replaces the default of [`SAFE_MTU`]. `None` leaves the packet size to the kernel.
    pub fn with_mtu(self, mtu: Option<u16>) -> PeerDialer {
        PeerDialer { mtu, ..self }
    }

    async fn connect(self, address: Uri) -> io::Result<TokioIo<Stream>> {
        crate::drill::permit_outbound()?;
        let addresses = resolver::lookup_authority(address.authority().map_or("", Authority::as_str)).await?;
        let stream = tcp::connect(addresses, STEP_TIMEOUT, self.mtu).await?;
        crate::congestion::select(&stream);
        self.sockets.insert(&stream);
        Ok(TokioIo::new(match self.client {
            Some(client) => Stream::new(tcp::within(STEP_TIMEOUT, client.connect(self.node.as_ref(), stream)).await?),
            None => Stream::new(stream),
        }))
    }
}

impl PeerClient {
    /// A connector that requires this node, or accepts any member if `node` is None.
    pub fn dialer(&self, node: Option<NodeName>) -> PeerDialer {
        PeerDialer { client: Some(self.clone()), node, ..PeerDialer::plaintext() }
    }
}

impl Service<Uri> for PeerDialer {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<Stream>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, address: Uri) -> Self::Future {
        Box::pin(self.clone().connect(address))
    }
}
