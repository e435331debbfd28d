//! Finds images by advisory or package, among the repositories that the caller may see.

use std::time::Duration;

use admin::scan::find::{self, REQUEST_WAIT, TERM_CHARS_MAX};
use admin::types::{FindImagesRequest, FindImagesResponse};
use boxed::boxed;
use serde_json::json;

use crate::context::Context;
use crate::error::Error;
use crate::resources::inventory::constrain;
use crate::route::Route;
use crate::syntax::WINDOW;

pub(super) fn routes() -> Vec<Route> {
    let route = Route::get("/scan/findings", "findImages", "Find the images with an advisory or a package", get);
    let limits = [
        ("advisory", "maxLength", json!(TERM_CHARS_MAX)),
        ("package", "maxLength", json!(TERM_CHARS_MAX)),
        ("used", "pattern", json!(WINDOW.pattern)),
    ];
    vec![constrain(route, limits)]
}

/// Waits up to `wait` for the index. The coverage counts the images that it still lacks.
#[boxed]
pub async fn search(
    context: &Context,
    request: FindImagesRequest,
    wait: Duration,
) -> Result<FindImagesResponse, Error> {
    Ok(find::find(context.services(), context.shared_view(), context.visibility(), request, wait).await?)
}

async fn get(context: &Context, request: FindImagesRequest) -> Result<FindImagesResponse, Error> {
    search(context, request, REQUEST_WAIT).await
}
