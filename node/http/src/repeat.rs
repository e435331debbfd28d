//! Asks a waiting client to repeat its request, with a redirect to the same URL.
//!
//! Each request has a response timer of its own. containerd tries five times after a 429, but follows nine redirects in
//! each attempt. Other clients follow redirects although they never retry.

use axum::body::Body;
use http::request::Parts;
use http::{Response, StatusCode, header};
use itertools::Itertools as _;

use super::deadline::user_agent;

/// Counts the redirects so far.
const PARAMETER: &str = "longshore-wait=";
/// Go's HTTP client refuses a tenth.
const REDIRECTS_MAX: u8 = 9;

fn parameters(parts: &Parts) -> impl Iterator<Item = &str> {
    parts.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty())
}

/// How often the request has been redirected.
pub(super) fn count(parts: &Parts) -> u8 {
    parameters(parts).find_map(|pair| pair.strip_prefix(PARAMETER)?.parse().ok()).unwrap_or(0)
}

/// False if the client may not follow another redirect. Scripts usually follow none.
pub(super) fn is_possible(parts: &Parts) -> bool {
    let client = user_agent(&parts.headers);
    let is_script = client.is_empty() || client.starts_with("curl/") || client.starts_with("Python-urllib/");
    !is_script && count(parts) < REDIRECTS_MAX
}

pub(super) fn redirect(parts: &Parts) -> Option<Response<Body>> {
    let counter = is_possible(parts).then(|| format!("{PARAMETER}{}", count(parts) + 1))?;
    let query = parameters(parts).filter(|pair| !pair.starts_with(PARAMETER)).chain([counter.as_str()]).join("&");
    let response = Response::builder().status(StatusCode::TEMPORARY_REDIRECT).header(header::CONTENT_LENGTH, 0);
    response.header(header::LOCATION, format!("{}?{query}", parts.uri.path()).into_bytes()).body(Body::empty()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(target: &str, client: &str) -> Option<String> {
        let request = http::Request::post(target).header(header::USER_AGENT, client).body(()).unwrap();
        Some(redirect(&request.into_parts().0)?.headers()[header::LOCATION].to_str().unwrap().to_owned())
    }

    #[test]
    fn request_keeps_its_parameters_for_nine_redirects() {
        let first = "/v2/a/blobs/uploads/?mount=sha256%3A1&from=b".to_owned();
        let targets = std::iter::successors(Some(first.clone()), |target| next(target, "Go-http-client/1.1"));
        assert_eq!(targets.take(20).enumerate().last(), Some((9, format!("{first}&longshore-wait=9"))));
    }

    #[test]
    fn script_is_not_redirected() {
        assert_eq!(next("/v2/a/blobs/uploads/", "curl/8.14.1"), None);
    }
}
