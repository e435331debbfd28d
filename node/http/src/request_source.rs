//! Determines a request's client address and request id, once, at the connection level.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use domain::CorrelationId;
use domain::fair_share::Client;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue};
use runtime::correlation;

use super::forwarded;
use super::settings::Settings;

/// Set by the client or a proxy, or else generated here.
pub(super) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Where a request came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestSource {
    /// The client's address, resolved through trusted proxies.
    pub address: IpAddr,
    /// `address` belongs to a proxy, behind which the client could be anywhere.
    is_client_hidden: bool,
    pub id: CorrelationId,
    /// The client used TLS, to this node or to a trusted proxy.
    pub is_encrypted: bool,
    /// The connection is from a trusted proxy.
    pub(super) is_proxied: bool,
    /// `http.public_url`, if it is an HTTPS URL and this request may have arrived unencrypted.
    pub(super) secure_url: Option<Arc<str>>,
}

impl RequestSource {
    /// Forwarding headers are honoured only if `remote` is a trusted proxy.
    pub(super) fn new(remote: IpAddr, is_encrypted: bool, headers: &HeaderMap, settings: &Settings) -> Self {
        let is_trusted = settings.is_trusted_proxy(remote);
        let (address, is_client_hidden) = client_address(remote, headers, settings);
        let is_encrypted = is_encrypted || is_trusted && forwarded::is_https(headers);
        let secure_url = settings.public_url.as_ref().filter(|url| !is_encrypted && url.starts_with("https://"));
        RequestSource {
            address,
            is_client_hidden,
            id: request_id(headers).unwrap_or_else(correlation::new_id),
            is_encrypted,
            is_proxied: is_trusted,
            secure_url: secure_url.cloned(),
        }
    }

    /// The request id as a response header.
    pub(super) fn id_header(&self) -> Option<HeaderValue> {
        HeaderValue::from_str(self.id.as_str()).ok()
    }
}

fn request_id(headers: &HeaderMap) -> Option<CorrelationId> {
    CorrelationId::parse(headers.get(REQUEST_ID)?.to_str().ok()?)
}

/// The nearest hop that is not a trusted proxy, or else the last known one. Hops beyond it could be forged. Also
/// returns whether that address is a proxy's: it is listed as one, or it names a client of its own.
fn client_address(remote: IpAddr, headers: &HeaderMap, settings: &Settings) -> (IpAddr, bool) {
    let mut nearest = remote.to_canonical();
    if !settings.is_trusted_proxy(nearest) && headers.contains_key("x-real-ip") {
        return (nearest, true);
    }
    for hop in forwarded::hops(headers) {
        match hop {
            Some(hop) if settings.is_trusted_proxy(nearest) => nearest = hop,
            // Two proxies in a row may both record the client.
            Some(hop) if hop == nearest => {}
            _ => return (nearest, true),
        }
    }
    let is_proxy = settings.is_trusted_proxy(nearest) || settings.is_tcp_proxy(nearest);
    (nearest, is_proxy || is_disputed(nearest, headers, settings))
}

/// True if another forwarding header names another client. The proxy wrote one of them, and the client may have written
/// the other.
fn is_disputed(client: IpAddr, headers: &HeaderMap, settings: &Settings) -> bool {
    forwarded::other_hops(headers).into_iter().any(|hops| {
        let named = hops.into_iter().find(|hop| hop.is_none_or(|hop| !settings.is_trusted_proxy(hop)));
        named.is_some_and(|named| named != Some(client))
    })
}

/// The address to which network grants apply. A proxy's never does, because every client of the proxy shares it.
pub(super) fn grant_address(extensions: &Extensions) -> Option<IpAddr> {
    extensions.get::<RequestSource>().filter(|source| !source.is_client_hidden).map(|source| source.address)
}

/// The client address used for fair sharing and rate limits.
pub(super) fn client(extensions: &Extensions) -> Client {
    // Only a request that did not arrive over a connection lacks an address.
    let address = extensions.get::<RequestSource>().map_or(Ipv4Addr::UNSPECIFIED.into(), |source| source.address);
    Client::from_address(address)
}

/// Middleware for peer routes. Work done for a client is logged and forwarded under that client's request id.
pub fn propagate_request_id(routes: Router) -> Router {
    routes.layer(from_fn(async |request: Request, next: Next| match request_id(request.headers()) {
        Some(id) => correlation::scope(id, next.run(request)).await,
        None => next.run(request).await,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> Settings {
        Settings {
            trusted_proxies: ["10.0.0.0/8", "fd00::/8"].map(|network| network.parse().expect("valid network")).into(),
            proxy_protocol: vec!["172.16.0.0/24".parse().expect("valid network")],
            ..Settings::default()
        }
    }

    #[test]
    fn address_of_a_proxy_hides_the_client() {
        for (remote, name, value, is_hidden) in [
            ("192.0.2.1", "accept", "*/*", false),
            ("10.0.0.1", "x-forwarded-for", "192.0.2.1, 10.0.0.2", false),
            ("10.0.0.1", "x-forwarded-for", "192.0.2.1, 192.0.2.1", false),
            ("::ffff:10.0.0.1", "accept", "*/*", true),
            ("172.16.0.1", "accept", "*/*", true),
            ("10.0.0.1", "x-forwarded-for", "10.0.0.2", true),
            ("10.0.0.1", "x-forwarded-for", "192.0.2.1, unknown", true),
            ("10.0.0.1", "x-forwarded-for", "203.0.113.9, 192.0.2.1", true),
            ("192.0.2.1", "x-forwarded-for", "203.0.113.9", true),
            ("192.0.2.1", "forwarded", "for=_hidden", true),
            ("192.0.2.1", "x-real-ip", "203.0.113.9", true),
        ] {
            let headers = HeaderMap::from_iter([(HeaderName::from_static(name), HeaderValue::from_static(value))]);
            let source = RequestSource::new(remote.parse().expect("valid address"), false, &headers, &settings());
            assert_eq!(source.is_client_hidden, is_hidden, "{remote} with {name}: {value}");
        }
    }

    #[test]
    fn headers_that_name_different_clients_hide_the_client() {
        for (name, value, is_hidden) in [
            ("forwarded", "for=192.0.2.1", false),
            ("forwarded", "for=192.0.2.1, for=10.0.0.2", false),
            ("forwarded", "proto=https", false),
            ("x-real-ip", "192.0.2.1", false),
            ("x-real-ip", "10.0.0.2", false),
            ("forwarded", "for=203.0.113.9", true),
            ("forwarded", "for=192.0.2.1, for=203.0.113.9", true),
            ("forwarded", "for=_hidden", true),
            ("x-real-ip", "203.0.113.9", true),
        ] {
            let mut headers = HeaderMap::from_iter([(HeaderName::from_static(name), HeaderValue::from_static(value))]);
            headers.insert("x-forwarded-for", HeaderValue::from_static("192.0.2.1"));
            let source = RequestSource::new([10, 0, 0, 1].into(), false, &headers, &settings());
            assert_eq!(source.is_client_hidden, is_hidden, "{name}: {value}");
        }
    }

    #[tokio::test]
    async fn peer_request_inherits_client_request_id() {
        let current_id = async || correlation::current().map_or("none".to_owned(), |id| id.to_string());
        let mut routes = propagate_request_id(Router::new().fallback(current_id));
        for (header, expected) in [(Some("r-1"), "r-1"), (Some("two words"), "none"), (None, "none")] {
            let mut request = Request::new(axum::body::Body::empty());
            if let Some(id) = header {
                request.headers_mut().insert(REQUEST_ID, HeaderValue::from_static(id));
            }
            let response = tower::Service::call(&mut routes, request).await.expect("infallible");
            let body = axum::body::to_bytes(response.into_body(), 100).await.expect("read body");
            assert_eq!(body, expected);
        }
    }

    #[test]
    fn only_trusted_proxies_can_set_client_address() {
        let client = |remote: &str, lines: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append(
                    "x-forwarded-for",
                    HeaderValue::from_bytes(line.as_bytes()).expect("no control characters"),
                );
            }
            client_address(remote.parse().expect("valid address"), &headers, &settings()).0.to_string()
        };
        assert_eq!(client("192.0.2.1", &["203.0.113.9"]), "192.0.2.1", "an untrusted peer's header is ignored");
        assert_eq!(client("10.0.0.1", &["203.0.113.9"]), "203.0.113.9");
        assert_eq!(client("::ffff:10.0.0.1", &["::ffff:203.0.113.9"]), "203.0.113.9");
        assert_eq!(
            client("10.0.0.1", &["198.51.100.7, 203.0.113.9, 10.0.0.2"]),
            "203.0.113.9",
            "the first hop is unverified"
        );
        assert_eq!(client("10.0.0.1", &["198.51.100.7", "203.0.113.9", "10.0.0.2"]), "203.0.113.9");
        assert_eq!(client("fd00::1", &["203.0.113.9:4711"]), "203.0.113.9");
        assert_eq!(client("fd00::1", &["[2001:db8::9]:4711"]), "2001:db8::9");
        assert_eq!(
            client("10.0.0.1", &["\u{e9}, 203.0.113.9"]),
            "203.0.113.9",
            "non-ASCII input cannot hide the client"
        );
        assert_eq!(client("10.0.0.1", &["10.0.0.3, 10.0.0.2"]), "10.0.0.3", "all hops are trusted");
        for hidden in [&[][..], &[""], &["203.0.113.9, unknown"]] {
            assert_eq!(client("10.0.0.1", hidden), "10.0.0.1");
        }
    }

    #[test]
    fn forwarded_header_names_the_client_unless_x_forwarded_for_does() {
        let client = |headers: &HeaderMap| client_address([10, 0, 0, 1].into(), headers, &settings()).0.to_string();
        for (value, expected) in [
            ("for=198.51.100.7, proto=https; For=203.0.113.9, for=10.0.0.2", "203.0.113.9"),
            (r#"for="[2001:db8::9]:4711";by=10.0.0.1"#, "2001:db8::9"),
            (r#"for="[2001:db8::9]""#, "2001:db8::9"),
            (r#"for=198.51.100.7;x=", for="203.0.113.9:_port""#, "203.0.113.9"),
            ("for=198.51.100.7, for=_hidden", "10.0.0.1"),
            ("for=198.51.100.7, proto=https", "10.0.0.1"),
        ] {
            let mut headers = HeaderMap::from_iter([(http::header::FORWARDED, HeaderValue::from_static(value))]);
            assert_eq!(client(&headers), expected, "{value}");
            headers.insert("x-forwarded-for", HeaderValue::from_static("10.0.0.3"));
            assert_eq!(client(&headers), "10.0.0.3", "{value}");
        }
    }
}
