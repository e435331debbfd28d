//! Finds images by advisory or package, among the repositories that the caller may see.

use boxed::boxed;

use crate::supply_chain::scan::find::REQUEST_WAIT;
use crate::types::{FindImagesRequest, FindImagesResponse};
use crate::{Context, Error};

pub use crate::supply_chain::scan::find::find as search;

#[boxed]
pub async fn get(context: &Context, request: FindImagesRequest) -> Result<FindImagesResponse, Error> {
    search(context, request, REQUEST_WAIT).await
}
