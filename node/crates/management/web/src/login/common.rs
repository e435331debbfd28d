//! What the login routes read from requests and add to responses.

use auth::{Caller, CookieValue, Credentials};
use axum::body::Body;
use http::{HeaderValue, Response, header};

use crate::response;

/// The path has to fit into a cookie.
const PATH_BYTES_MAX: usize = 1024;

pub(super) fn caller(request: &api::Request) -> Caller<'_> {
    Caller { credentials: Credentials::Absent, address: &request.client, logged_name: request.parts.extensions.get() }
}

pub(super) fn query(request: &api::Request) -> &[u8] {
    request.parts.uri.query().unwrap_or_default().as_bytes()
}

/// Where to go after a login. Anything but a console page becomes the start page, which prevents open redirects.
pub(super) fn console_path(next: &str) -> &str {
    let path = next.split(['?', '#']).next().unwrap_or_default();
    let is_page = (path == "/console" || path.starts_with("/console/"))
        && path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-".contains(&byte))
        && next.len() <= PATH_BYTES_MAX
        && next.bytes().all(|byte| byte.is_ascii_graphic());
    if is_page { next } else { "/console" }
}

pub(super) fn with_cookie(mut response: Response<Body>, cookie: &str) -> Response<Body> {
    if let Ok(value) = HeaderValue::from_str(cookie) {
        response.headers_mut().append(header::SET_COOKIE, value);
    }
    response
}

/// Logs the browser in, and sends it to `path`.
pub(super) fn start_session(request: &api::Request, session: &CookieValue, path: &str) -> Response<Body> {
    with_cookie(response::redirect(path), &api::set_session_cookie(&request.origin, &session.value, session.lifetime))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_leads_only_to_console_pages() {
        let page = "/console/image?repository=team%2Fapp&reference=1.0";
        assert_eq!(console_path(page), page);
        for next in [
            "",
            "//example.com",
            "/\\example.com",
            "https://example.com/console",
            "/console/../v2/",
            "/console/%2e%2e/v2/",
            "/consoles",
            "/console?\r\nx: y",
        ] {
            assert_eq!(console_path(next), "/console", "{next}");
        }
    }
}
