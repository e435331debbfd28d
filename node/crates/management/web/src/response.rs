//! HTTP responses and their security headers.

use axum::body::Body;
use http::{HeaderValue, Response, StatusCode, header};
use maud::Html;

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types console";

const SECURITY_HEADERS: [(&str, &str); 7] = [
    ("content-security-policy", CONTENT_SECURITY_POLICY),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    // With `no-referrer`, the console's own forms would send `Origin: null`.
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("permissions-policy", "camera=(), geolocation=(), microphone=()"),
    ("cache-control", "no-store"),
];

pub(crate) fn with_type(status: StatusCode, media_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// Spells out control and bidirectional characters in all text and attributes, whichever component printed them.
pub(crate) fn printable(markup: Html) -> String {
    domain::text::escape_lines(&markup.into_string()).into_owned()
}

pub(crate) fn html(status: StatusCode, document: Html) -> Response<Body> {
    with_type(status, "text/html; charset=utf-8", printable(document).into())
}

pub(crate) fn redirect(location: &str) -> Response<Body> {
    let mut response = with_type(StatusCode::SEE_OTHER, "text/plain", Body::empty());
    let location = HeaderValue::from_bytes(location.as_bytes()).unwrap_or(HeaderValue::from_static("/console"));
    response.headers_mut().insert(header::LOCATION, location);
    response
}

/// Adds the headers that the response has not set itself.
pub(crate) fn add_security_headers(response: &mut Response<Body>, is_https: bool) {
    // Browsers ignore this header on plain HTTP, and log an error.
    let opener_policy = is_https.then_some(("cross-origin-opener-policy", "same-origin"));
    for (name, value) in SECURITY_HEADERS.into_iter().chain(opener_policy) {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
}
