//! Repositories, tags, images, search and usage. Every answer covers only the repositories that the caller may see.

mod docker_search;
mod history;

use admin::inventory::{self, QUERY_CHARS_MAX, SEARCH_KINDS, TAG_ORDERS};
use admin::types;
use boxed::boxed;
use serde_json::{Value, json};

pub(crate) use docker_search::refuse_anonymous_podman;
pub use history::{TagInput, TagTarget, history, rollback, tag};

use crate::context::Context;
use crate::error::{Code, Error};
use crate::route::Route;
use crate::syntax;

const ATTEMPTS_MAX: usize = 4;

pub(crate) fn routes() -> Vec<Route> {
    let in_repository = |path| format!("/repositories/{{repository}}{path}");
    let query = || ("q", "maxLength", json!(QUERY_CHARS_MAX));
    let sort = |orders: &[&str]| ("sort", "enum", json!(orders));
    vec![
        constrain(Route::get("/repositories", "listRepositories", "List repositories", repositories), [query()]),
        Route::get(&in_repository(""), "getRepository", "Describe a repository", repository),
        constrain(Route::get(&in_repository("/tags"), "listTags", "List tags", tags), [query(), sort(&TAG_ORDERS)]),
        Route::get(&in_repository("/tags/{tag}"), "getTag", "Get a tag's digest, expiry and ETag", tag),
        Route::get(&in_repository("/tags/{tag}/history"), "getTagHistory", "List a tag's changes", history),
        Route::post(&in_repository("/tags/{tag}/rollback"), "rollBackTag", "Roll a tag back", rollback),
        Route::get(&in_repository("/images"), "listImages", "List manifests, with or without tags", images),
        constrain(
            Route::get("/search", "search", "Search repository names, tags and digests", search),
            [query(), ("kind", "enum", json!(SEARCH_KINDS))],
        ),
        constrain(Route::get("/usage", "getUsage", "Get sizes and quotas by prefix", usage), [sort(&["name", "size"])]),
        constrain(
            Route::get("/usage/unused", "listUnusedImages", "List unused images", unused),
            [("window", "pattern", json!(syntax::WINDOW.pattern))],
        ),
        Route::get(docker_search::PATH, "dockerSearch", "Answer `docker search`", docker_search::search).unversioned(),
    ]
}

/// Adds the limits that a protobuf message cannot express, as (field, schema keyword, value).
pub(super) fn constrain<const N: usize>(mut route: Route, limits: [(&str, &str, Value); N]) -> Route {
    for (field, keyword, value) in limits {
        if let Some(schema) = route.input["properties"][field].as_object_mut() {
            schema.remove("default");
            schema.insert(keyword.to_owned(), value);
        }
    }
    route
}

/// A query reads a newer state than its context, and could show what was pushed after a revocation. It is therefore
/// repeated if the caller's permissions have changed.
macro_rules! queries {
    ($($name:ident($request:ident) -> $response:ident;)*) => {$(
        #[boxed]
        pub async fn $name(context: &Context, request: types::$request) -> Result<types::$response, Error> {
            let mut visibility = context.visibility().clone();
            for _ in 0..ATTEMPTS_MAX {
                let result = inventory::$name(context.services(), &visibility, request.clone()).await;
                if std::mem::replace(&mut visibility, context.refreshed()?.visibility().clone()) == visibility {
                    return Ok(result?);
                }
            }
            Err(Error::new(Code::Unavailable, "your permissions kept changing during the request", "retry"))
        }
    )*};
}

queries! {
    repositories(ListRepositoriesRequest) -> ListRepositoriesResponse;
    repository(ShowRepositoryRequest) -> ShowRepositoryResponse;
    tags(ListTagsRequest) -> ListTagsResponse;
    images(ListImagesRequest) -> ListImagesResponse;
    image(ShowImageRequest) -> ShowImageResponse;
    search(SearchRequest) -> SearchResponse;
    usage(ShowUsageRequest) -> ShowUsageResponse;
    unused(ListUnusedRequest) -> ListUnusedResponse;
}
