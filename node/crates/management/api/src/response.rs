//! Encodes results and errors as HTTP responses.

use admin::Error;
use axum::body::Body;
use axum::response::IntoResponse as _;
use domain::query::{Query, escape};
use http::{HeaderValue, Response, StatusCode, Uri};
use itertools::Itertools as _;
use serde_json::{Value, json};

use crate::error::{ErrorBody, status};

const JSON_HEADERS: [(&str, &str); 5] = [
    ("content-type", "application/json"),
    ("cache-control", "no-store"),
    ("x-content-type-options", "nosniff"),
    ("content-security-policy", "default-src 'none'; frame-ancestors 'none'; sandbox"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// Escapes control characters and direction marks, because people read these responses in terminals.
pub(crate) fn encode(body: &Value) -> String {
    domain::text::escape_json(&body.to_string()).into_owned() + "\n"
}

pub(crate) fn encoded_response(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = (status, JSON_HEADERS, body).into_response();
    match status {
        StatusCode::UNAUTHORIZED => set_header(&mut response, "www-authenticate", "Basic realm=\"registry\""),
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
            set_header(&mut response, "retry-after", "5")
        }
        _ => {}
    }
    response
}

pub fn json_response(status: StatusCode, body: &Value) -> Response<Body> {
    encoded_response(status, encode(body).into())
}

pub fn error_response(error: Error) -> Response<Body> {
    // The CLI derives its exit code from this, as it does on the peer port.
    let code = i32::from(admin::rpc::status_code(error.kind));
    let mut response = json_response(status(&error), &json!(ErrorBody::from(error)));
    set_header(&mut response, "longshore-rpc-status", &code.to_string());
    response
}

pub(crate) fn set_header(response: &mut Response<Body>, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        response.headers_mut().insert(name, value);
    }
}

/// The `Link` header that repeats a request from the cursor `next`.
pub(crate) fn next_link(uri: &Uri, next: &str) -> String {
    let query = Query::parse(uri.query().unwrap_or_default());
    let kept = query.pairs().iter().filter(|(name, _)| name != "after");
    let kept = kept.map(|(name, value)| format!("{}={}&", escape(name), escape(value))).join("");
    format!("<{}?{kept}after={}>; rel=\"next\"", uri.path(), escape(next))
}
