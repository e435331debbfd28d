//! The search endpoint of Docker's first registry API, which `docker search` and `podman search` still use.

use auth::Viewer;
use boxed::boxed;
use domain::calendar::format_utc;
use domain::limits::PAGE_ROWS_MAX;
use http::request::Parts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::LOGIN_HINT;
use crate::images::inventory::QUERY_CHARS_MAX;
use crate::resources::descriptions;
use crate::types::SearchRequest;
use crate::{Context, Error, ErrorKind};

pub(super) const PATH: &str = "/v1/search";
const RESULTS_DEFAULT: u32 = 25;

#[derive(Deserialize, JsonSchema)]
pub struct Query {
    /// Part of a repository name.
    #[serde(default)]
    #[schemars(length(max = QUERY_CHARS_MAX))]
    q: String,
    /// The number of results. The default is 25, and no more than 1000 are returned.
    #[serde(default)]
    n: u32,
}

#[derive(Serialize, JsonSchema)]
pub struct DockerSearchResults {
    query: String,
    num_results: usize,
    results: Vec<DockerSearchResult>,
}

#[derive(Default, Serialize, JsonSchema)]
struct DockerSearchResult {
    name: String,
    description: String,
    star_count: u32,
    is_official: bool,
    is_automated: bool,
}

/// Podman never sends its credentials here, so it would find only public repositories. After a refusal, it logs in and
/// searches `/v2/_catalog`. Docker has no such fallback, and does not send this header.
pub fn refuse_anonymous_podman(parts: &Parts, viewer: &Viewer) -> Result<(), Error> {
    let is_podman = parts.uri.path() == PATH && parts.headers.contains_key("docker-distribution-api-version");
    if is_podman && viewer.name().is_none() && !viewer.is_registry_open() {
        return Err(Error::new(ErrorKind::Unauthenticated, "search with credentials, or in /v2/_catalog", LOGIN_HINT));
    }
    Ok(())
}

#[boxed]
pub async fn search(context: &Context, Query { q, n }: Query) -> Result<DockerSearchResults, Error> {
    let limit = if n == 0 { RESULTS_DEFAULT } else { n.min(PAGE_ROWS_MAX as u32) };
    let request = SearchRequest { q: q.clone(), kind: "repository".to_owned(), limit, ..SearchRequest::default() };
    let items = super::search(context, request).await?.items;
    let summaries =
        descriptions::summaries(context, items.iter().map(|item| item.repository.clone()).collect()).await?;
    let results = Vec::from_iter(items.into_iter().zip(summaries).map(|(item, summary)| {
        let description = match (item.repository_tags, format_utc(item.pushed_at_ms)) {
            _ if !summary.is_empty() => summary,
            (0, _) => "no tags".to_owned(),
            (1, pushed) => format!("1 tag, pushed {pushed:.10}"),
            (tags, pushed) => format!("{tags} tags, last pushed {pushed:.10}"),
        };
        DockerSearchResult { name: item.repository, description, ..DockerSearchResult::default() }
    }));
    Ok(DockerSearchResults { query: q, num_results: results.len(), results })
}
