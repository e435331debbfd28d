//! Adapts responses to Ollama and Charliecloud, which depart from the OCI distribution specification.
//!
//! Source: `server/upload.go`, `server/download.go` and `server/auth.go` in Ollama 0.24.

use axum::body::Body;
use domain::path::{self, Resource};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};

use super::access;

/// Ollama signs its token requests with a key of its own, and has no way to send a password.
pub(super) const LOGIN_UNSUPPORTED: &str = "this request needs a login, and Ollama cannot send a password; use a proxy \
    that adds a robot's credentials, or ask an operator to allow pulls from your network";

pub(super) fn is_client(headers: &HeaderMap) -> bool {
    headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"ollama/"))
}

/// Charliecloud sends only the name of its HTTP library.
fn may_be_charliecloud(headers: &HeaderMap) -> bool {
    const NAME: &[u8] = b"charliecloud";
    let agent = headers.get(header::USER_AGENT).map_or_default(HeaderValue::as_bytes);
    agent.starts_with(b"python-requests/") || agent.get(..NAME.len()).is_some_and(|it| it.eq_ignore_ascii_case(NAME))
}

/// Sets the `Location` that these clients need. Responses to others are unchanged.
pub(super) fn adapt_response(parts: &Parts, response: &mut Response<Body>) {
    let is_ollama = is_client(&parts.headers);
    if !is_ollama && !may_be_charliecloud(&parts.headers) {
        return;
    }
    let location = match path::parse(parts.uri.path()).map(|path| path.resource) {
        // Neither resolves a relative upload URL.
        Some(Resource::Uploads | Resource::Upload(_)) => {
            let relative = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
            relative.filter(|path| path.starts_with('/')).map(|path| format!("{}{path}", access::origin(parts)))
        }
        // Ollama discards this body, and downloads ranges from the `Location`, which may be relative.
        Some(Resource::Blob(_)) if is_ollama && parts.method == Method::GET && response.status() == StatusCode::OK => {
            parts.uri.path_and_query().map(ToString::to_string)
        }
        _ => None,
    };
    if let Some(location) = location.and_then(|text| HeaderValue::try_from(text.into_bytes()).ok()) {
        response.headers_mut().insert(header::LOCATION, location);
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
}
