//! Validates `Host` and `Transfer-Encoding` to prevent request smuggling. hyper accepts more than HTTP/1.1 allows, and
//! a proxy might parse such a request differently. Also limits the size of the headers, of which hyper knows only the
//! sum.

use domain::limits::{CREDENTIALS_BYTES_MAX, REQUEST_HEAD_BYTES_MAX};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode, Version, header};

use super::error::{ApiError, Code};

pub(super) const HEADERS_TOO_LARGE: &str = "the request headers exceed 64 KiB or 100 lines, Content-Length is too \
    large, or Authorization exceeds 384 KiB; an ID token may have 256 KiB, so have the identity provider send fewer \
    groups";

/// Rejects an ambiguous or oversized request and closes its connection.
pub(super) fn check(parts: &Parts) -> Result<(), ApiError> {
    let checked =
        check_host(parts).and_then(|()| check_transfer_encoding(&parts.headers)).and_then(|()| check_size(parts));
    checked.map_err(|failure| failure.with_header(header::CONNECTION, "close"))
}

fn check_size(parts: &Parts) -> Result<(), ApiError> {
    let mut credentials_bytes = 0;
    let mut other_bytes = parts.uri.path_and_query().map_or(0, |target| target.as_str().len());
    for (name, value) in &parts.headers {
        if name == header::AUTHORIZATION {
            credentials_bytes += value.len();
        } else {
            other_bytes += name.as_str().len() + value.len();
        }
    }
    if credentials_bytes <= CREDENTIALS_BYTES_MAX && other_bytes <= REQUEST_HEAD_BYTES_MAX {
        return Ok(());
    }
    Err(ApiError::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, Code::Unsupported, HEADERS_TOO_LARGE))
}

/// Requires exactly one valid `Host`. HTTP/1.0 may omit it, and HTTP/2 uses `:authority`. Source: RFC 9112 §3.2, RFC
/// 9113 §8.3.1.
fn check_host(parts: &Parts) -> Result<(), ApiError> {
    let bad = |message: &str| ApiError::unsupported(message);
    if parts.version == Version::HTTP_2 {
        let authority = parts.uri.authority().map(|authority| authority.as_str().as_bytes());
        let other = parts.headers.get_all(header::HOST).iter().any(|host| Some(host.as_bytes()) != authority);
        // Security control: host-matches-authority
        return if other { Err(bad("the Host header does not match :authority")) } else { Ok(()) };
    }
    let mut hosts = parts.headers.get_all(header::HOST).iter();
    match (hosts.next(), hosts.next()) {
        (None, None) if parts.version == Version::HTTP_11 => Err(bad("the Host header is missing")),
        (None, None) => Ok(()),
        (Some(host), None) if is_host(host) => Ok(()),
        (Some(_), None) => Err(bad("the Host header is invalid")),
        // Security control: single-host-header
        (_, Some(_)) => Err(bad("the request has more than one Host header")),
    }
}

/// Checks only the character set of a host and optional port (RFC 3986 §3.2.2). The value is empty if the target has no
/// authority.
fn is_host(value: &HeaderValue) -> bool {
    value.as_bytes().iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=:[]".contains(byte))
}

/// Only a single `chunked` coding is decoded. Source: RFC 9112 §6.1.
fn check_transfer_encoding(headers: &HeaderMap) -> Result<(), ApiError> {
    let mut codings = headers.get_all(header::TRANSFER_ENCODING).iter();
    let is_plain = match (codings.next(), codings.next()) {
        (None, _) => true,
        (Some(one), None) => one.as_bytes().trim_ascii().eq_ignore_ascii_case(b"chunked"),
        // Security control: single-transfer-encoding
        (Some(_), Some(_)) => false,
    };
    if is_plain {
        return Ok(());
    }
    let message = "unsupported Transfer-Encoding: only a single `chunked` is accepted";
    Err(ApiError::new(StatusCode::NOT_IMPLEMENTED, Code::Unsupported, message))
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn check_headers(version: Version, lines: &[(&str, &str)]) -> Result<(), StatusCode> {
        let mut request = Request::builder().version(version);
        for (name, value) in lines {
            request = request.header(*name, *value);
        }
        let (parts, ()) = request.body(()).expect("valid request").into_parts();
        check(&parts).map_err(|failure| {
            let response = failure.into_response();
            assert_eq!(response.headers()[header::CONNECTION], "close");
            response.status()
        })
    }

    #[test]
    fn requires_one_valid_host() {
        let bad = Err(StatusCode::BAD_REQUEST);
        for host in ["registry.example.com", "127.0.0.1:5000", "[::1]:5000", ""] {
            assert_eq!(check_headers(Version::HTTP_11, &[("host", host)]), Ok(()), "{host}");
        }
        for host in ["a b", "a/b", "a@b", "a\tb"] {
            assert_eq!(check_headers(Version::HTTP_11, &[("host", host)]), bad, "{host}");
        }
        assert_eq!(check_headers(Version::HTTP_11, &[]), bad);
        assert_eq!(check_headers(Version::HTTP_11, &[("host", "a"), ("host", "a")]), bad);
        assert_eq!(check_headers(Version::HTTP_10, &[]), Ok(()));
    }

    #[test]
    fn only_credentials_may_exceed_the_limit_of_the_headers() {
        let with = |name: &str, bytes: usize| {
            check_headers(Version::HTTP_11, &[("host", "a"), (name, "x".repeat(bytes).as_str())])
        };
        let too_large = Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
        assert_eq!(with("authorization", CREDENTIALS_BYTES_MAX), Ok(()));
        assert_eq!(with("authorization", CREDENTIALS_BYTES_MAX + 1), too_large);
        assert_eq!(with("cookie", REQUEST_HEAD_BYTES_MAX), too_large);
    }

    #[test]
    fn http2_host_must_match_authority() {
        let is_accepted = |hosts: &[&str]| {
            let mut request = Request::builder().version(Version::HTTP_2).uri("https://a.example.com/v2/");
            for host in hosts {
                request = request.header("host", *host);
            }
            let (parts, ()) = request.body(()).expect("valid request").into_parts();
            check(&parts).is_ok()
        };
        assert!(is_accepted(&[]) && is_accepted(&["a.example.com"]));
        assert!(!is_accepted(&["b.example.com"]) && !is_accepted(&["a.example.com", "b.example.com"]));
    }

    #[test]
    fn only_chunked_encoding_is_accepted() {
        let coded = |values: &[&'static str]| {
            let lines: Vec<_> =
                values.iter().map(|value| ("transfer-encoding", *value)).chain([("host", "a")]).collect();
            check_headers(Version::HTTP_11, &lines)
        };
        assert_eq!((coded(&[]), coded(&["chunked"]), coded(&["Chunked"])), (Ok(()), Ok(()), Ok(())));
        for other in [&["gzip, chunked"][..], &["chunked, chunked"], &["gzip", "chunked"], &["identity"]] {
            assert_eq!(coded(other), Err(StatusCode::NOT_IMPLEMENTED), "{other:?}");
        }
    }
}
