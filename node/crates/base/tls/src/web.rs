//! The HTTP client for all outbound requests. It uses HTTP/1.1, pools connections, and never follows redirects.

use std::error::Error;
use std::io;
use std::marker::PhantomData;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::{HeaderMap, Request, Response};
use http_body::Body;
use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve};

use crate::client::Client;
use crate::proxy::{Proxies, bare_host};

/// Time for the name lookup, the connection and the handshake.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// How long an idle connection is kept. Many servers close theirs after a minute.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Idle connections that are kept for each server.
const IDLE_CONNECTIONS_MAX: usize = 64;

type BoxError = Box<dyn Error + Send + Sync>;
type ResolveFuture = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// The body of a response.
pub type WebBody = reqwest::Body;

/// How a request reaches its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// This process connects to the server.
    Direct,
    /// A proxy resolves the server's name and connects to it.
    Proxy,
}

/// Sends requests with bodies of type `B`. Cheap to clone; all clones share the connections.
#[derive(derive_more::Debug)]
#[debug("WebClient")]
pub struct WebClient<B>(Arc<Transport>, PhantomData<fn(B)>);

impl<B> Clone for WebClient<B> {
    fn clone(&self) -> Self {
        WebClient(self.0.clone(), PhantomData)
    }
}

/// A failed request. The message omits the URL, because paths and queries may contain secrets.
#[derive(Debug, thiserror::Error)]
#[error("{}{}", self.cause(), proxy.as_ref().map(|proxy| format!(" (through the proxy {proxy})")).unwrap_or_default())]
pub struct WebError {
    source: BoxError,
    is_connect: bool,
    /// The proxy's URL, without credentials.
    proxy: Option<String>,
}

impl WebError {
    fn unsent(source: impl Into<BoxError>) -> WebError {
        WebError { source: source.into(), is_connect: true, proxy: None }
    }

    /// The innermost error.
    pub fn cause(&self) -> &(dyn Error + 'static) {
        let mut cause: &(dyn Error + 'static) = &*self.source;
        loop {
            // `source` skips an I/O error that is wrapped in another.
            let wrapped = cause.downcast_ref().and_then(io::Error::get_ref).filter(|inner| inner.is::<io::Error>());
            match wrapped.map(|inner| inner as &(dyn Error + 'static)).or_else(|| cause.source()) {
                Some(inner) => cause = inner,
                None => return cause,
            }
        }
    }

    /// True if the request was never sent.
    pub fn is_connect(&self) -> bool {
        self.is_connect
    }
}

impl<B: Body + Send + Sync + 'static> WebClient<B>
where
    B::Data: Into<Bytes>,
    B::Error: Into<BoxError>,
{
    /// Uses the environment's proxies. `client` must speak HTTP/1.1; without one, only `http://` works.
    pub fn new(client: Option<Client>) -> WebClient<B> {
        WebClient::from_parts(client, Proxies::from_env(), None)
    }

    /// Like [`WebClient::new`], but `resolve` looks up each host and may reject it, as a protection against SSRF.
    ///
    /// A direct connection goes to exactly the returned addresses. IP literals and proxied hosts are checked for each
    /// request.
    pub fn with_resolver(
        client: Option<Client>,
        resolve: impl Fn(&str, Route) -> ResolveFuture + Send + Sync + 'static,
    ) -> WebClient<B> {
        WebClient::from_parts(client, Proxies::from_env(), Some(AddressFilter(Arc::new(resolve))))
    }

    /// Connects to `address` for every host name, and never through a proxy.
    pub fn pinned(client: Option<Client>, address: SocketAddr) -> WebClient<B> {
        let filter = AddressFilter(Arc::new(move |_, _| Box::pin(async move { Ok(vec![address]) })));
        WebClient::from_parts(client, Proxies::parse(|_| None), Some(filter))
    }

    fn from_parts(tls: Option<Client>, proxies: Proxies, filter: Option<AddressFilter>) -> WebClient<B> {
        WebClient(Arc::new(Transport { tls, proxies, filter, clients: Default::default() }), PhantomData)
    }

    /// Sends a request. The caller sets the deadline.
    pub async fn send(&self, request: Request<B>) -> Result<Response<WebBody>, WebError> {
        self.0.send(request.map(WebBody::wrap).try_into().map_err(WebError::unsent)?).await
    }
}

struct Transport {
    tls: Option<Client>,
    proxies: Proxies,
    filter: Option<AddressFilter>,
    /// Built on first use: direct, through `HTTP_PROXY`, and through `HTTPS_PROXY`.
    clients: [OnceLock<Result<reqwest::Client, String>>; 3],
}

impl Transport {
    async fn send(&self, request: reqwest::Request) -> Result<Response<WebBody>, WebError> {
        crate::drill::permit_outbound().map_err(WebError::unsent)?;
        let url = request.url();
        let is_encrypted = url.scheme() == "https";
        if is_encrypted && self.tls.is_none() {
            return Err(WebError::unsent("https:// needs certificate authorities; install ca-certificates"));
        }
        let proxy = self.proxies.select(url).map_err(WebError::unsent)?;
        // In these two cases reqwest does not pass the host to its resolver.
        if let Some(filter) = &self.filter
            && (proxy.is_some() || bare_host(url).parse::<IpAddr>().is_ok())
        {
            let route = if proxy.is_some() { Route::Proxy } else { Route::Direct };
            // Security control: outbound-address-filter
            filter.0(bare_host(url), route).await.map_err(WebError::unsent)?;
        }
        let client = &self.clients[proxy.map_or(0, |_| 1 + usize::from(is_encrypted))];
        let client = client.get_or_init(|| self.build(proxy).map_err(|error| error.to_string()));
        let response = client.as_ref().map_err(|reason| WebError::unsent(reason.as_str()))?.execute(request).await;
        response.map(Response::from).map_err(|error| WebError {
            is_connect: error.is_connect(),
            source: error.without_url().into(),
            proxy: proxy.map(|proxy| proxy.origin().ascii_serialization()),
        })
    }

    fn build(&self, proxy: Option<&Url>) -> Result<reqwest::Client, BoxError> {
        let tls = self.tls.clone().map_or_else(Client::without_roots, Ok)?;
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.config())
            .http1_only()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .connect_timeout(CONNECT_MAX)
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX);
        // The default timeout would abort an upload to a slow receiver.
        #[cfg(target_os = "linux")]
        let builder = builder.tcp_user_timeout(None);
        let builder = match (proxy, &self.filter) {
            // The operator chose the proxy, so the address rules do not apply to it.
            (Some(proxy), _) => builder.proxy(reqwest::Proxy::all(proxy.clone())?),
            (None, Some(filter)) => builder.dns_resolver(filter.clone()),
            (None, None) => builder,
        };
        Ok(builder.build()?)
    }
}

type Resolver = dyn Fn(&str, Route) -> ResolveFuture + Send + Sync;

/// Applies a caller's address rules.
#[derive(Clone)]
struct AddressFilter(Arc<Resolver>);

impl Resolve for AddressFilter {
    fn resolve(&self, name: Name) -> reqwest::dns::Resolving {
        let resolving = self.0(name.as_str(), Route::Direct);
        Box::pin(async move { Ok(Box::new(resolving.await?.into_iter()) as Addrs) })
    }
}

/// The seconds that `Retry-After` asks a client to wait, given as a number or a date. Source: RFC 9110 §10.2.3.
pub fn retry_after_s(headers: &HeaderMap, now_s: u64) -> Option<u64> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?;
    value.parse().ok().or_else(|| {
        let at = httpdate::parse_http_date(value).ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(at.as_secs().saturating_sub(now_s))
    })
}

#[cfg(test)]
mod tests;
