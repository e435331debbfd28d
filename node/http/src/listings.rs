//! Lists the registry's repositories, and the tags of a repository.

use cache::Served;
use domain::RepositoryName;
use serde_json::json;
use state::access::covers;

use super::error::{ApiError, HttpResult};
use super::{RequestContext, json_page, paging, upstream_warning};

/// `GET /v2/_catalog`.
pub(super) async fn catalog(request: &RequestContext) -> HttpResult {
    let read_options = paging::with_previous_revision(&request.query, request.read_options);
    let readable_prefixes = || request.authorizer().listable_prefixes(&request.client, request.grant_address);
    let page = request
        .registry()
        .metadata()
        .catalog(readable_prefixes()?, paging::page(&request.query)?, read_options)
        .await?;
    // The read may have waited for a newer state in which the client has fewer permissions.
    // Security control: catalog-recheck
    if let Some(prefixes) = readable_prefixes()?
        && !page.rows.iter().all(|name| prefixes.iter().any(|prefix| covers(prefix, name)))
    {
        return Err(ApiError::unavailable("permissions changed during the request; retry"));
    }
    let last = page.rows.last().filter(|_| page.has_more);
    let link = last.map(|last| paging::link("/v2/_catalog", &request.query, last, page.revision()));
    let body = json!({ "repositories": page.rows }).to_string().into_bytes();
    json_page(request, "application/json", body, page.as_of, link)
}

/// `GET /v2/NAME/tags/list`.
pub(super) async fn tags(request: &RequestContext, name: RepositoryName) -> HttpResult {
    let read_options = paging::with_previous_revision(&request.query, request.read_options);
    let Served { value: page, warning } =
        request.cache().tags(&name, paging::page(&request.query)?, read_options).await?;
    let path = format!("/v2/{name}/tags/list");
    let last = page.rows.last().filter(|_| page.has_more);
    let link = last.map(|last| paging::link(&path, &request.query, last, page.revision()));
    let body = json!({ "name": name.as_str(), "tags": page.rows }).to_string().into_bytes();
    upstream_warning::add(json_page(request, "application/json", body, page.as_of, link), warning)
}
