//! The gRPC connectors that open connections to nodes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tower_service::Service;

use crate::ca::NodeName;
use crate::client::ClientStream;
use crate::peer::PeerClient;
use crate::tcp_info::SocketGroup;

type Connecting<S> = Pin<Box<dyn Future<Output = io::Result<TokioIo<S>>> + Send>>;

/// Dials an address and verifies the node's identity. Pass it to an endpoint's `connect_with_connector`, whose connect
/// timeout then covers the handshake.
#[derive(Clone, Debug)]
pub struct PeerDialer {
    client: PeerClient,
    node: Option<NodeName>,
    sockets: SocketGroup,
}

impl PeerDialer {
    pub fn counted_in(self, sockets: SocketGroup) -> PeerDialer {
        PeerDialer { sockets, ..self }
    }
}

impl PeerClient {
    /// A connector that requires this node, or accepts any member if `node` is None.
    pub fn dialer(&self, node: Option<NodeName>) -> PeerDialer {
        PeerDialer { client: self.clone(), node, sockets: SocketGroup::default() }
    }
}

impl Service<Uri> for PeerDialer {
    type Response = TokioIo<ClientStream<TcpStream>>;
    type Error = io::Error;
    type Future = Connecting<ClientStream<TcpStream>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, address: Uri) -> Self::Future {
        let PeerDialer { client, node, sockets } = self.clone();
        Box::pin(
            async move { Ok(TokioIo::new(client.connect(node.as_ref(), connect(&address, &sockets).await?).await?)) },
        )
    }
}

/// The connector of a cluster without mTLS.
impl Service<Uri> for SocketGroup {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = Connecting<TcpStream>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, address: Uri) -> Self::Future {
        let sockets = self.clone();
        Box::pin(async move { connect(&address, &sockets).await.map(TokioIo::new) })
    }
}

async fn connect(address: &Uri, sockets: &SocketGroup) -> io::Result<TcpStream> {
    crate::drill::permit_outbound()?;
    let no_address = || io::Error::new(io::ErrorKind::InvalidInput, "the address must have the form host:port");
    let host = address.host().ok_or_else(no_address)?.trim_start_matches('[').trim_end_matches(']');
    let port = address.port_u16().ok_or_else(no_address)?;
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    crate::congestion::select(&stream);
    sockets.insert(&stream);
    Ok(stream)
}
