//! Reads what a reverse proxy reports about a request: `X-Forwarded-*`, or else `Forwarded` (RFC 7239).
//!
//! Each header may be a list and may be repeated. Callers check first that the proxy is trusted.

use std::net::IpAddr;

use http::HeaderMap;
use http::uri::Authority;

/// The elements of a list header, starting at the client's end. An element that is not UTF-8 becomes empty.
///
/// Quotes do not protect a comma: none of the values read here has one, and a client's open quote must not swallow what
/// the proxy appends.
fn elements<'a>(headers: &'a HeaderMap, name: &'static str) -> impl DoubleEndedIterator<Item = &'a str> {
    let parts = headers.get_all(name).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    parts.map(|part| std::str::from_utf8(part).unwrap_or_default().trim())
}

/// One parameter of each `Forwarded` element; empty where an element lacks it.
fn parameters<'a>(headers: &'a HeaderMap, name: &'static str) -> impl DoubleEndedIterator<Item = &'a str> {
    elements(headers, "forwarded").map(move |element| {
        let mut pairs = element.split(';').filter_map(|pair| pair.split_once('='));
        let pair = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name));
        pair.map_or("", |(_, value)| value.trim().trim_matches('"'))
    })
}

/// The addresses that a request passed through, nearest first. A hidden or malformed address is `None`.
pub(super) fn hops(headers: &HeaderMap) -> impl Iterator<Item = Option<IpAddr>> {
    // A proxy that writes `X-Forwarded-For` usually passes on whatever `Forwarded` its client sent.
    let standard = parameters(headers, "for").filter(|_| !headers.contains_key("x-forwarded-for"));
    elements(headers, "x-forwarded-for").chain(standard).rev().map(address)
}

/// For each header that [`hops`] leaves out, the addresses in it, nearest first.
pub(super) fn other_hops(headers: &HeaderMap) -> [Vec<Option<IpAddr>>; 2] {
    let standard = parameters(headers, "for").filter(|hop| !hop.is_empty() && headers.contains_key("x-forwarded-for"));
    [standard.rev().map(address).collect(), elements(headers, "x-real-ip").rev().map(address).collect()]
}

/// Parses an address that may have brackets and a port.
fn address(text: &str) -> Option<IpAddr> {
    let parse = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    parse(text).or_else(|| parse(text.rsplit_once(':')?.0)).map(|address| address.to_canonical())
}

/// True if any hop used TLS, so that no added value can send a password over plain HTTP.
pub(super) fn is_https(headers: &HeaderMap) -> bool {
    let schemes = elements(headers, "x-forwarded-proto").chain(elements(headers, "x-forwarded-scheme"));
    schemes.chain(parameters(headers, "proto")).any(|scheme| scheme.eq_ignore_ascii_case("https"))
        || elements(headers, "x-forwarded-ssl").any(|value| value.eq_ignore_ascii_case("on"))
}

/// The host and port that the client dialled, if the proxy reports either.
pub(super) fn host(headers: &HeaderMap, host_header: &str) -> Option<String> {
    let mut hosts = elements(headers, "x-forwarded-host").chain(parameters(headers, "host"));
    let reported = hosts.find_map(|host| host.parse::<Authority>().ok());
    let host_header = host_header.parse::<Authority>().ok();
    let port = elements(headers, "x-forwarded-port").find_map(|port| port.parse::<u16>().ok());
    let host = reported.or_else(|| port.and(host_header.clone()))?;
    Some(match (host.port(), port) {
        // A proxy behind a TLS balancer reports its own port 80, so neither default port is written.
        (Some(_), _) | (None, Some(0 | 80 | 443)) => host.to_string(),
        (None, Some(port)) => format!("{host}:{port}"),
        // Some proxies report the name alone and keep the port in `Host`.
        (None, None) => host_header.as_ref().filter(|other| other.host() == host.host()).unwrap_or(&host).to_string(),
    })
}
