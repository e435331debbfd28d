//! `POST /v2/_events`: an importing registry reports the images that its clients have used, and gets the blocks and
//! the deployed images (docs/reference/observability.md#edge-site-polls).

use std::time::Duration;

use auth::Client;
use axum::body::Body;
use domain::query::Query;
use domain::site::{UseReply, UseReport};
use domain::{Digest, RepositoryName};
use events::Scope;
use http::request::Parts;
use http::{Response, header};
use registry::PullKind;

use super::body::RequestBody;
use super::error::{ApiError, HttpResult};
use super::{HttpState, headers, request_source, site_feed};

/// Holds [`UseReport::IMAGES_MAX`] of the longest names.
const BODY_BYTES_MAX: usize = 512 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn serve(shared: &HttpState, parts: &Parts, client: &Client, body: RequestBody) -> HttpResult {
    let query = Query::parse(parts.uri.query().unwrap_or_default());
    let site = if query.get("site").is_some() { site_feed::identify(parts, &query, client)? } else { None };
    let report = read(shared, body).await?;
    let address = request_source::grant_address(&parts.extensions);
    let scope = Scope::new(shared.authorizer.listable_prefixes(client, address)?);
    if let Some(name) = query.get("deployed") {
        let repository = RepositoryName::parse(name).map_err(ApiError::unsupported)?;
        return list_deployed(shared, client, &scope, repository).await;
    }
    for image in &report.images {
        let (name, digest) = image.split_once('@').unwrap_or_default();
        let name = RepositoryName::parse(name).map_err(ApiError::unsupported)?;
        let digest = Digest::parse(digest).map_err(ApiError::unsupported)?;
        // Security control: site-use-scope
        if scope.covers(name.as_str()) {
            shared.registry.count_pull(name, digest, PullKind::Indirect);
        }
    }
    // The uses must be in the log before their site counts as up to date.
    if !report.images.is_empty() && !shared.registry.report_pulls().await {
        return Err(ApiError::unavailable("the uses could not be recorded; retry"));
    }
    let mut reply = UseReply::default();
    if query.get("site").is_some() {
        reply = shared.sites.exchange(site, &scope, &report).await.map_err(ApiError::unavailable)?;
    }
    reply.interval_ms = shared.registry.site_interval_ms();
    let body = serde_json::to_vec(&reply).map_err(|error| ApiError::internal(&error))?;
    headers::finish(Response::builder().header(header::CONTENT_TYPE, "application/json"), Body::from(body))
}

async fn list_deployed(shared: &HttpState, client: &Client, scope: &Scope, repository: RepositoryName) -> HttpResult {
    // Security control: site-deployed-scope
    if !scope.covers(repository.as_str()) {
        return Err(ApiError::denied("this needs the permission `pull` on the repository"));
    }
    let mut reply = shared.sites.deployed(repository).await.map_err(ApiError::unavailable)?;
    // The public must not learn which release runs. A site finds those images through their tags.
    // Security control: site-deployed-anonymous
    if client.name().is_none() && !client.is_unrestricted() {
        reply.untagged_only = true;
        reply.deployed.iter_mut().for_each(|listed| listed.retain(|manifest| !manifest.tagged));
    }
    let body = serde_json::to_vec(&reply).map_err(|error| ApiError::internal(&error))?;
    headers::finish(Response::builder().header(header::CONTENT_TYPE, "application/json"), Body::from(body))
}

async fn read(shared: &HttpState, body: RequestBody) -> Result<UseReport, ApiError> {
    let budget = shared.limits.manifest_bytes();
    let collected = tokio::time::timeout(BODY_TIMEOUT, body.collect(BODY_BYTES_MAX, &[&budget], BODY_TIMEOUT)).await;
    let report = collected.ok().and_then(|read| serde_json::from_slice::<UseReport>(&read.ok()?.0).ok());
    report.filter(|report| report.images.len() <= UseReport::IMAGES_MAX).ok_or_else(|| {
        ApiError::unsupported(format!("expected a JSON object with at most {} `images`", UseReport::IMAGES_MAX))
    })
}
