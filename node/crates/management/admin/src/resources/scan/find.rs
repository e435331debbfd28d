//! Finds images by advisory or package, among the repositories that the caller may see.

use std::time::Duration;

use boxed::boxed;

use crate::images::deployments;
use crate::supply_chain::scan::find::{self, REQUEST_WAIT};
use crate::types::{FindImagesRequest, FindImagesResponse};
use crate::{Context, Error};

/// Waits up to `wait` for the index. The coverage counts the images that it still lacks.
#[boxed]
pub async fn search(
    context: &Context,
    request: FindImagesRequest,
    wait: Duration,
) -> Result<FindImagesResponse, Error> {
    if request.deployed && !deployments::is_shown_to(context) {
        context.require_account()?;
    }
    let mut found = find::find(context.services(), context.shared_view(), context.visibility(), request, wait).await?;
    found.items.iter_mut().for_each(|image| deployments::redact(context, &mut image.deployed));
    Ok(found)
}

#[boxed]
pub async fn get(context: &Context, request: FindImagesRequest) -> Result<FindImagesResponse, Error> {
    search(context, request, REQUEST_WAIT).await
}
