//! A gRPC connector that opens mTLS connections to nodes.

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

/// Dials an address and verifies the node's identity. Pass it to an endpoint's `connect_with_connector`, whose connect
/// timeout then covers the handshake.
#[derive(Clone, Debug)]
pub struct PeerDialer {
    client: PeerClient,
    node: Option<NodeName>,
}

impl PeerClient {
    /// A connector that requires this node, or accepts any member if `node` is None.
    pub fn dialer(&self, node: Option<NodeName>) -> PeerDialer {
        PeerDialer { client: self.clone(), node }
    }
}

impl Service<Uri> for PeerDialer {
    type Response = TokioIo<ClientStream<TcpStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, address: Uri) -> Self::Future {
        let PeerDialer { client, node } = self.clone();
        Box::pin(async move {
            crate::drill::permit_outbound()?;
            let no_address = || io::Error::new(io::ErrorKind::InvalidInput, "the address must have the form host:port");
            let host = address.host().ok_or_else(no_address)?.trim_start_matches('[').trim_end_matches(']');
            let port = address.port_u16().ok_or_else(no_address)?;
            let stream = TcpStream::connect((host, port)).await?;
            stream.set_nodelay(true)?;
            Ok(TokioIo::new(client.connect(node.as_ref(), stream).await?))
        })
    }
}
