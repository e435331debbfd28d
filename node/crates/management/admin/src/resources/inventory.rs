//! Repositories, tags, images, search and usage. Every answer covers only the repositories that the caller may see.

pub mod docker_search;
mod history;

use boxed::boxed;
use domain::image_name::{HOST_HINT, Pasted};

pub use super::deletions::TagInput;
use crate::images::inventory;
use crate::{Context, Error, types};
pub use history::{TagTarget, history, rollback, tag};

const ATTEMPTS_MAX: usize = 4;

/// Removes this registry's address from a pasted name, and refuses another registry's.
pub fn local_name<'a>(context: &Context, text: &'a str) -> Result<&'a str, Error> {
    let Some(pasted) = Pasted::parse(text) else { return Ok(text) };
    let urls = crate::accounts::sso::registry_urls(context.services())?;
    let is_own = pasted.is_at(context.host()) || urls.iter().any(|url| pasted.is_at(url));
    let is_in_use = match pasted.literal_name().filter(|name| context.visibility().includes(name)) {
        Some(name) => {
            context.view().next_repository_under(name.as_str(), None)?.is_some()
                || context.view().next_trash_under(name.as_str(), None)?.is_some()
        }
        None => false,
    };
    pasted.resolve(is_own, is_in_use).map_err(|message| Error::invalid(message, HOST_HINT))
}

/// A query reads a newer state than its context, and could show what was pushed after a revocation. It is therefore
/// repeated if the caller's permissions have changed.
macro_rules! queries {
    ($($name:ident($request:ident) -> $response:ident;)*) => {$(
        #[boxed]
        pub async fn $name(context: &Context, request: types::$request) -> Result<types::$response, Error> {
            let mut context = context.clone();
            for _ in 0..ATTEMPTS_MAX {
                let result = inventory::$name(&context, request.clone()).await;
                let newer = context.refreshed()?;
                if std::mem::replace(&mut context, newer).visibility() == context.visibility() {
                    return result;
                }
            }
            Err(Error::unavailable("your permissions kept changing during the request", "retry"))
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
