//! `/v2/`: the API version check.

use axum::body::Body;
use axum::response::IntoResponse as _;
use http::{HeaderValue, Response, StatusCode, header};

/// A longer query is left out of the redirect.
const QUERY_BYTES_MAX: usize = 1024;

/// 200 with an empty object.
pub(super) fn show() -> Response<Body> {
    ([(header::CONTENT_TYPE, "application/json"), (header::CONTENT_LENGTH, "2")], Body::from("{}")).into_response()
}

/// Redirects `/v2` to `/v2/`. The query is kept, because mirror clients use it to name the upstream registry.
pub(super) fn redirect(query: Option<&str>) -> Response<Body> {
    let query = query.filter(|query| query.len() <= QUERY_BYTES_MAX);
    let target = query.and_then(|query| HeaderValue::try_from(format!("/v2/?{query}").into_bytes()).ok());
    let target = target.unwrap_or(HeaderValue::from_static("/v2/"));
    (StatusCode::MOVED_PERMANENTLY, [(header::LOCATION, target), (header::CONTENT_LENGTH, 0.into())]).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_keeps_query() {
        let target = |query| redirect(query).headers()[header::LOCATION].clone();
        assert_eq!(
            (target(None), target(Some("ns=docker.io"))),
            ("/v2/".parse().unwrap(), "/v2/?ns=docker.io".parse().unwrap())
        );
        assert_eq!(target(Some("ns=é")).as_bytes(), "/v2/?ns=é".as_bytes());
    }
}
