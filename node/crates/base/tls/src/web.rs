//! The HTTP client for all outbound requests. It uses HTTP/1.1, pools connections, and never follows redirects.

mod connector;

use std::error::Error;
use std::io;
use std::marker::PhantomData;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use boxed::boxed;
use bytes::Bytes;
use http::header::{ACCEPT, PROXY_AUTHORIZATION, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, Request, Response, Uri};
use http_body::Body;
use http_body_util::BodyExt as _;
use http_body_util::combinators::BoxBody;
use hyper_util::client::legacy::Client as Pool;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use url::Url;

pub use self::connector::Route;
use self::connector::{AddressFilter, Connector, ResolveFuture};
use crate::client::Client;
use crate::proxy::{Proxies, bare_host};
use crate::resolver;

/// How long an idle connection is kept. Many servers close theirs after a minute.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Idle connections that are kept for each server.
const IDLE_CONNECTIONS_MAX: usize = 64;

type BoxError = Box<dyn Error + Send + Sync>;

/// The body of a request or a response.
pub type WebBody = BoxBody<Bytes, io::Error>;

pub fn web_body(body: impl Body<Data = Bytes, Error: Into<BoxError>> + Send + Sync + 'static) -> WebBody {
    body.map_err(io::Error::other).boxed()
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

impl<B: Body<Data = Bytes> + Send + Sync + 'static> WebClient<B>
where
    B::Error: Into<BoxError>,
{
    /// Uses the environment's proxies. `client` must speak HTTP/1.1; without one, only `http://` works.
    pub fn new(client: Option<Client>) -> WebClient<B> {
        WebClient::from_parts(client, Proxies::from_env(), None)
    }

    /// Like [`WebClient::new`], but it also works in a restore drill. Only for reading the backup that is restored.
    pub fn for_restore(client: Option<Client>) -> WebClient<B> {
        let transport = Transport { is_for_restore: true, ..Transport::new(client, Proxies::from_env(), None) };
        WebClient(Arc::new(transport), PhantomData)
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

    /// Never uses a proxy.
    pub fn direct(client: Option<Client>) -> WebClient<B> {
        WebClient::from_parts(client, Proxies::parse(|_| None), None)
    }

    /// Connects to `address` for every host name, and never through a proxy.
    pub fn pinned(client: Option<Client>, address: SocketAddr) -> WebClient<B> {
        let filter = AddressFilter(Arc::new(move |_, _| Box::pin(async move { Ok(vec![address]) })));
        WebClient::from_parts(client, Proxies::parse(|_| None), Some(filter))
    }

    fn from_parts(tls: Option<Client>, proxies: Proxies, filter: Option<AddressFilter>) -> WebClient<B> {
        WebClient(Arc::new(Transport::new(tls, proxies, filter)), PhantomData)
    }

    /// Sends a request. The caller sets the deadline, with [`resolver::timeout`].
    pub async fn send(&self, request: Request<B>) -> Result<Response<WebBody>, WebError> {
        self.0.send(request.map(web_body)).await
    }

    /// Looks up the server or its proxy ahead of a request, for a caller that would take a slow lookup for silence.
    #[boxed]
    pub async fn prepare(&self, url: &Uri) {
        let Ok(url) = Url::parse(&url.to_string()) else { return };
        if let (Ok(()), Ok(proxy)) = (crate::drill::permit_outbound(), self.0.proxies.select(&url)) {
            // The request reports a failure.
            drop(resolver::lookup(bare_host(proxy.unwrap_or(&url)), 0).await);
        }
    }
}

struct Transport {
    tls: Option<Client>,
    proxies: Proxies,
    filter: Option<AddressFilter>,
    /// Built on first use: direct, through `HTTP_PROXY`, and through `HTTPS_PROXY`.
    clients: [OnceLock<Pool<Connector, WebBody>>; 3],
    is_for_restore: bool,
}

impl Transport {
    fn new(tls: Option<Client>, proxies: Proxies, filter: Option<AddressFilter>) -> Transport {
        Transport { tls, proxies, filter, clients: Default::default(), is_for_restore: false }
    }

    async fn send(&self, mut request: Request<WebBody>) -> Result<Response<WebBody>, WebError> {
        if !self.is_for_restore {
            crate::drill::permit_outbound().map_err(WebError::unsent)?;
        }
        // The checks and the connection must agree on the host, however it is spelled.
        let url = &Url::parse(&request.uri().to_string()).map_err(WebError::unsent)?;
        if !["http", "https"].contains(&url.scheme()) {
            return Err(WebError::unsent("the URL must start with http:// or https://"));
        }
        *request.uri_mut() = url.as_str().parse().map_err(WebError::unsent)?;
        request.headers_mut().entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
        let is_encrypted = url.scheme() == "https";
        if is_encrypted && self.tls.is_none() {
            return Err(WebError::unsent("https:// needs certificate authorities; install ca-certificates"));
        }
        let proxy = self.proxies.select(url).map_err(WebError::unsent)?;
        // In these two cases the connector does not pass the host to the filter.
        if let Some(filter) = &self.filter
            && (proxy.is_some() || bare_host(url).parse::<IpAddr>().is_ok())
        {
            let route = if proxy.is_some() { Route::Proxy } else { Route::Direct };
            // Security control: outbound-address-filter
            filter.0(bare_host(url), route).await.map_err(WebError::unsent)?;
        }
        let intercept = |proxy: &Url| {
            let intercept = Matcher::builder().all(proxy.as_str()).build_lossy().intercept(request.uri());
            intercept.ok_or_else(|| WebError::unsent("the proxy's URL is invalid"))
        };
        let intercept = proxy.map(intercept).transpose()?;
        if let Some(credentials) = intercept.as_ref().and_then(Intercept::basic_auth).filter(|_| !is_encrypted) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, credentials.clone());
        }
        let client = &self.clients[proxy.map_or(0, |_| 1 + usize::from(is_encrypted))];
        let response = client.get_or_init(|| self.build(intercept)).request(request).await;
        response.map(|response| response.map(web_body)).map_err(|error| WebError {
            is_connect: error.is_connect(),
            source: error.into(),
            proxy: proxy.map(|proxy| proxy.origin().ascii_serialization()),
        })
    }

    fn build(&self, proxy: Option<Intercept>) -> Pool<Connector, WebBody> {
        Pool::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(Connector { tls: self.tls.clone(), filter: self.filter.clone(), proxy })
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
