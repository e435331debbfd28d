//! Sends a blob download to a region that strict residency permits.

use axum::body::Body;
use domain::{Digest, RepositoryName};
use http::{Response, StatusCode, header};
use registry::residency::Outside;

use crate::error::{ApiError, HttpResult};
use crate::log_path::TICKET_PARAMETER;
use crate::{RequestContext, headers};

/// `cluster-cli dev` serves both schemes on one port. A client that chose HTTP may not trust its certificate.
const DEV_HTTPS: &str = "https://127.0.0.1:";
const DEV_HTTP: &str = "http://127.0.0.1:";

/// Refuses instead if no URL leads inside, or if a redirect has led here.
pub(super) fn redirect(
    request: &RequestContext,
    name: &RepositoryName,
    digest: Digest,
    outside: &Outside,
) -> HttpResult {
    // A download that began with TLS must not continue in the clear.
    let is_safe = |url: &&String| url.starts_with("https://") || !request.is_encrypted;
    // The other regions of a drill are the real cluster, whose answer would hide a blob that the restore lacks.
    let may_redirect = request.query.get(TICKET_PARAMETER).is_none() && !tls::drill::is_active();
    let Some(url) = outside.urls.iter().find(is_safe).filter(|_| may_redirect) else {
        return Err(ApiError::from(outside.to_fault()));
    };
    let url = if request.is_encrypted { url.clone() } else { url.replacen(DEV_HTTPS, DEV_HTTP, 1) };
    let ticket = request.authorizer().issue_ticket(&request.client, name, &digest.to_string())?;
    let ticket = ticket.as_deref().unwrap_or("none");
    let response = Response::builder()
        .status(StatusCode::TEMPORARY_REDIRECT)
        .header(header::LOCATION, format!("{url}/v2/{name}/blobs/{digest}?{TICKET_PARAMETER}={ticket}"))
        .header(header::CACHE_CONTROL, "no-store")
        .header(header::CONTENT_LENGTH, 0);
    headers::finish(response, Body::empty())
}
