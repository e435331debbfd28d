//! Compresses pages and JSON documents with gzip.

use std::io::Write as _;

use axum::body::Body;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderValue, Method, Response, header};
use http_body::Body as _;

use super::error::{ApiError, HttpResult};

/// A smaller body fits into one packet anyway.
const BODY_BYTES_MIN: u64 = 1400;

/// The answer to a change can hold a new secret beside the client's input. It is never compressed, because its length
/// would then reveal the secret (BREACH).
pub(super) fn is_wanted(method: &Method, headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    let accepts_gzip = |coding: &str| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, "q=1"));
        let weight = weight.trim().strip_prefix("q=").and_then(|weight| weight.parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_some_and(|weight| weight > 0.0)
    };
    method == Method::GET && values.flat_map(|value| value.split(',')).any(accepts_gzip)
}

/// Leaves streamed and small bodies as they are.
pub(super) async fn encode(mut response: Response<Body>, is_wanted: bool) -> HttpResult {
    if response.body().size_hint().exact().is_none_or(|size| size < BODY_BYTES_MIN) {
        return Ok(response);
    }
    response.headers_mut().append(header::VARY, HeaderValue::from_static("accept-encoding"));
    if !is_wanted {
        return Ok(response);
    }
    let (mut parts, body) = response.into_parts();
    let plain = axum::body::to_bytes(body, usize::MAX).await.map_err(|error| ApiError::internal(&error))?;
    let compressing = runtime::spawn_blocking(move || {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::new(3));
        encoder.write_all(&plain).and_then(|()| encoder.finish())
    });
    let compressed = compressing.await.unwrap_or_else(|error| Err(error.into()));
    let compressed = compressed.map_err(|error| ApiError::internal(&error))?;
    parts.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    parts.headers.insert(header::CONTENT_LENGTH, compressed.len().into());
    Ok(Response::from_parts(parts, Body::from(compressed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wants(method: &Method, codings: &'static str) -> bool {
        is_wanted(method, &HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static(codings))]))
    }

    #[test]
    fn client_must_accept_gzip() {
        let codings = ["br, GZIP", "gzip; q=0.5", "gzip;q=0", "identity"];
        assert_eq!(codings.map(|codings| wants(&Method::GET, codings)), [true, true, false, false]);
    }

    #[test]
    fn answer_to_a_change_is_not_compressed() {
        assert!(!wants(&Method::POST, "gzip"));
    }
}
