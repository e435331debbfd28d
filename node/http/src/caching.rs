//! The `Cache-Control` header of responses.
//!
//! A shared cache may store any response to a request without `Authorization` (RFC 9111 §3.5), such as a pull under a
//! network grant. It would also miss revocations, gates and moved tags. So no registry content is `public`.

use axum::Router;
use axum::middleware::map_response;
use axum::response::Response;
use http::{HeaderMap, HeaderValue, StatusCode, header};

/// For content that its URL determines.
pub(super) const IMMUTABLE: &str = "private, max-age=31536000";

/// Sets the header unless the handler has. A client may keep what it can revalidate, and nothing else.
pub(super) fn set_default(status: StatusCode, headers: &mut HeaderMap) {
    let value = if matches!(status, StatusCode::OK | StatusCode::NOT_MODIFIED) && headers.contains_key(header::ETAG) {
        const { HeaderValue::from_static("private, no-cache") }
    } else {
        const { HeaderValue::from_static("no-store") }
    };
    headers.entry(header::CACHE_CONTROL).or_insert(value);
}

/// Middleware for routes of the peer port, which has its own server.
pub fn with_cache_control(routes: Router) -> Router {
    routes.layer(map_response(|mut response: Response| {
        set_default(response.status(), response.headers_mut());
        std::future::ready(response)
    }))
}
