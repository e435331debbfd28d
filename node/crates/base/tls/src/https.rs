//! Small HTTPS requests to identity providers: discovery documents, key sets and logins.
//!
//! Each request has its own connection, an overall deadline and a response size limit. Redirects are returned and never
//! followed, so a server cannot steer the request to another host.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use boxed::boxed;
use domain::query::escape;
use http::header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, USER_AGENT};
use http::uri::Scheme;
use http::{HeaderMap, HeaderValue, Method, Request, Uri};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};

use crate::client::Client;
use crate::handshake::{HandshakeFailure, classify_handshake_error};
use crate::web::{Route, WebClient, WebError};

const JSON: &str = "application/json";
/// A Kubernetes API server serves its keys as the first type only. Source: RFC 7517 §8.5.
const KEY_SET: &str = "application/jwk-set+json, application/json";
/// Longest local name lookup for a request that goes through a proxy.
const PROXIED_LOOKUP_MAX: Duration = Duration::from_secs(2);

/// A client for small requests to external servers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct HttpsClient {
    client: Client,
    /// Addresses that must not be dialled, as a protection against SSRF.
    is_forbidden: fn(IpAddr) -> bool,
    authorization: Option<HeaderValue>,
}

#[derive(Clone, Copy, Debug)]
pub struct HttpsLimits {
    pub body_bytes_max: usize,
    /// Covers everything from the DNS lookup to the end of the body.
    pub timeout: Duration,
}

/// A response with any status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpsResponse {
    pub status: u16,
    pub body: Vec<u8>,
    /// The `max-age` of `Cache-Control`, in seconds.
    pub max_age_s: Option<u64>,
}

/// A failed request. `server` holds only the host and port, because paths and queries may contain secrets.
#[derive(Debug, thiserror::Error)]
pub enum HttpsError {
    #[error("the URL must have the form https://host:port/path, without a user or a fragment")]
    InvalidUrl,
    #[error("{server} resolves to a forbidden address")]
    Forbidden { server: String },
    /// The name lookup or the connection failed.
    #[error("{server} cannot be reached: {reason}")]
    Unreachable { server: String, reason: WebError },
    /// The certificate has an unknown issuer, has expired, or is for another name.
    #[error("the certificate of {server} is not trusted: {reason}")]
    UntrustedCertificate { server: String, reason: WebError },
    /// The server does not speak TLS, or closed the connection during the handshake.
    #[error("TLS handshake with {server} failed: {reason}")]
    Handshake { server: String, reason: WebError },
    /// The response was truncated or is not HTTP.
    #[error("invalid response from {server}: {reason}")]
    InvalidResponse { server: String, reason: String },
    #[error("the response from {server} is longer than {body_bytes_max} bytes")]
    TooLarge { server: String, body_bytes_max: usize },
    #[error("{server} did not respond within {} ms", timeout.as_millis())]
    Timeout { server: String, timeout: Duration },
}

impl HttpsClient {
    /// `client` must be configured for HTTP/1.1.
    pub fn new(client: Client) -> HttpsClient {
        HttpsClient { client, is_forbidden: |_| false, authorization: None }
    }

    /// Refuses a server if any of its addresses is forbidden. A direct connection uses exactly the checked addresses,
    /// which prevents DNS rebinding.
    #[must_use]
    pub fn with_forbidden_addresses(self, is_forbidden: fn(IpAddr) -> bool) -> HttpsClient {
        HttpsClient { is_forbidden, ..self }
    }

    /// Sends this `Authorization` header, unless it has characters that no header may have.
    #[must_use]
    pub fn with_authorization(self, value: &str) -> HttpsClient {
        let mut authorization = HeaderValue::from_str(value).ok();
        authorization.iter_mut().for_each(|value| value.set_sensitive(true));
        HttpsClient { authorization, ..self }
    }

    /// Fetches a JSON document.
    #[boxed]
    pub async fn get(&self, url: &str, limits: HttpsLimits) -> Result<HttpsResponse, HttpsError> {
        self.send(url, JSON, None, limits).await
    }

    /// Fetches a JSON Web Key Set.
    #[boxed]
    pub async fn get_key_set(&self, url: &str, limits: HttpsLimits) -> Result<HttpsResponse, HttpsError> {
        self.send(url, KEY_SET, None, limits).await
    }

    /// Posts a URL-encoded form. After an error, the server may still have processed it.
    #[boxed]
    pub async fn post_form(
        &self,
        url: &str,
        form: &[(&str, &str)],
        limits: HttpsLimits,
    ) -> Result<HttpsResponse, HttpsError> {
        let pairs: Vec<String> =
            form.iter().map(|(name, value)| format!("{}={}", escape(name), escape(value))).collect();
        self.send(url, JSON, Some(pairs.join("&")), limits).await
    }

    async fn send(
        &self,
        url: &str,
        accept: &str,
        form: Option<String>,
        limits: HttpsLimits,
    ) -> Result<HttpsResponse, HttpsError> {
        let (uri, server) = parse_url(url)?;
        let mut request =
            Request::get(uri).header(USER_AGENT, "longshore").header(ACCEPT, accept).header(CONNECTION, "close");
        if let Some(value) = &self.authorization {
            request = request.header(AUTHORIZATION, value);
        }
        if form.is_some() {
            request = request.method(Method::POST).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let request = request.body(form.unwrap_or_default()).map_err(|_| HttpsError::InvalidUrl)?;
        let (HttpsLimits { body_bytes_max, timeout }, is_forbidden) = (limits, self.is_forbidden);
        let web = WebClient::with_resolver(Some(self.client.clone()), move |host, route| {
            Box::pin(resolve(host.to_owned(), route, is_forbidden))
        });
        let exchange = async {
            let (head, body) = web.send(request).await.map_err(|reason| classify(server.clone(), reason))?.into_parts();
            let body = Limited::new(body, body_bytes_max).collect().await.map_err(|error| {
                if error.is::<LengthLimitError>() {
                    HttpsError::TooLarge { server: server.clone(), body_bytes_max }
                } else {
                    HttpsError::InvalidResponse { server: server.clone(), reason: error.to_string() }
                }
            })?;
            let (status, max_age_s) = (head.status.as_u16(), max_age_s(&head.headers));
            Ok(HttpsResponse { status, body: body.to_bytes().into(), max_age_s })
        };
        crate::resolver::timeout(timeout, exchange).await.map_err(|_| HttpsError::Timeout { server, timeout })?
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the address is forbidden")]
struct ForbiddenAddress;

async fn resolve(host: String, route: Route, is_forbidden: fn(IpAddr) -> bool) -> io::Result<Vec<SocketAddr>> {
    let lookup = crate::resolver::lookup(&host, 0);
    let addresses: Vec<_> = match route {
        Route::Direct => lookup.await?,
        // Often only the proxy can resolve public names. The server must still present a certificate for the name.
        Route::Proxy => {
            tokio::time::timeout(PROXIED_LOOKUP_MAX, lookup).await.into_iter().flatten().flatten().collect()
        }
    };
    if addresses.iter().any(|address| is_forbidden(address.ip())) {
        Err(io::Error::other(ForbiddenAddress))
    } else {
        Ok(addresses)
    }
}

fn classify(server: String, reason: WebError) -> HttpsError {
    let cause = reason.cause().downcast_ref::<io::Error>();
    if cause.and_then(io::Error::get_ref).is_some_and(|inner| inner.is::<ForbiddenAddress>()) {
        return HttpsError::Forbidden { server };
    }
    match cause.and_then(classify_handshake_error) {
        _ if !reason.is_connect() => HttpsError::InvalidResponse { server, reason: reason.to_string() },
        Some(HandshakeFailure::UntrustedCertificate) => HttpsError::UntrustedCertificate { server, reason },
        Some(HandshakeFailure::NotTls) => HttpsError::Handshake { server, reason },
        None => HttpsError::Unreachable { server, reason },
    }
}

/// Returns the URL, and its host and port for messages.
fn parse_url(url: &str) -> Result<(Uri, String), HttpsError> {
    // `Uri` would silently drop a fragment.
    if !url.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
        return Err(HttpsError::InvalidUrl);
    }
    let uri: Uri = url.parse().map_err(|_| HttpsError::InvalidUrl)?;
    // Security control: outbound-https-only
    let host_port = uri.authority().filter(|_| uri.scheme() == Some(&Scheme::HTTPS)).ok_or(HttpsError::InvalidUrl)?;
    let server = host_port.to_string();
    let has_valid_port = server == host_port.host() || host_port.port_u16().is_some();
    if host_port.host().is_empty() || server.contains('@') || !has_valid_port {
        return Err(HttpsError::InvalidUrl);
    }
    Ok((uri, server))
}

/// Source: RFC 9111 §5.2.2.1.
fn max_age_s(headers: &HeaderMap) -> Option<u64> {
    let lines = headers.get_all(CACHE_CONTROL).iter().filter_map(|line| line.to_str().ok());
    let mut directives =
        lines.flat_map(|line| line.split(',')).filter_map(|directive| directive.trim().split_once('='));
    let (_, seconds) = directives.find(|(name, _)| name.eq_ignore_ascii_case("max-age"))?;
    seconds.trim_matches('"').parse().ok()
}

#[cfg(test)]
mod tests;
