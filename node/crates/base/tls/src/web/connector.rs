//! Opens the connections of the HTTP client: to the server, to a proxy, or through a proxy's tunnel.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use socket2::{SockRef, TcpKeepalive};
use tower_service::Service;

use crate::client::Client;
use crate::resolver;
use crate::tcp::{self, Stream};

/// For each address, and again for the TLS handshake.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// A proxy looks up the server's name before it answers.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(20);
const KEEPALIVE: Duration = Duration::from_secs(15);

/// How a request reaches its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// This process connects to the server.
    Direct,
    /// A proxy resolves the server's name and connects to it.
    Proxy,
}

pub(super) type ResolveFuture = BoxFuture<'static, io::Result<Vec<SocketAddr>>>;
type Resolver = dyn Fn(&str, Route) -> ResolveFuture + Send + Sync;

/// Applies a caller's address rules.
#[derive(Clone)]
pub(super) struct AddressFilter(pub(super) Arc<Resolver>);

#[derive(Clone)]
pub(super) struct Connector {
    pub(super) tls: Option<Client>,
    pub(super) filter: Option<AddressFilter>,
    pub(super) proxy: Option<Intercept>,
}

fn is_encrypted(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

impl Connector {
    async fn connect(self, url: Uri) -> io::Result<Stream> {
        let Some(proxy) = &self.proxy else { return self.connect_directly(&url).await };
        // The operator chose the proxy, so the address rules do not apply to it.
        let to_proxy = Connector { tls: self.tls.clone(), filter: None, proxy: None };
        if !is_encrypted(&url) {
            let mut stream = to_proxy.connect_directly(proxy.uri()).await?;
            stream.is_to_proxy = true;
            return Ok(stream);
        }
        let mut tunnel = Tunnel::new(proxy.uri().clone(), to_proxy);
        if let Some(credentials) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        let stream = resolver::timeout(TUNNEL_TIMEOUT, tunnel.call(url.clone())).await?.map_err(io::Error::other)?;
        self.start_tls(&url, stream.into_inner()).await
    }

    async fn connect_directly(&self, url: &Uri) -> io::Result<Stream> {
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let mut addresses = match &self.filter {
            // A literal has been checked for the request already.
            Some(filter) if host.parse::<IpAddr>().is_err() => filter.0(host, Route::Direct).await?,
            _ => resolver::lookup(host, 0).await?,
        };
        for address in addresses.iter_mut().filter(|address| address.port() == 0 || url.port().is_some()) {
            address.set_port(url.port_u16().unwrap_or(if is_encrypted(url) { 443 } else { 80 }));
        }
        let stream = tcp::connect_unchecked(addresses, STEP_TIMEOUT, None).await?;
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE).with_retries(3);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        if is_encrypted(url) { self.start_tls(url, Stream::new(stream)).await } else { Ok(Stream::new(stream)) }
    }

    async fn start_tls(&self, url: &Uri, stream: Stream) -> io::Result<Stream> {
        let tls = self.tls.clone().map_or_else(Client::without_roots, Ok).map_err(io::Error::other)?;
        tcp::within(STEP_TIMEOUT, tls.connect(url.host().unwrap_or_default(), stream)).await.map(Stream::new)
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<Stream>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let connecting = self.clone().connect(url);
        Box::pin(async { connecting.await.map(TokioIo::new) })
    }
}
