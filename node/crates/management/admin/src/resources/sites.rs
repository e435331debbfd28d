//! Edge sites that follow this registry.

use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::syntax::REMOTE;
use crate::types::{ListSitesRequest, ListSitesResponse, RemoveSiteRequest};
use crate::{Change, Context, Error, Operation};

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct SiteName {
    /// The account that the site polls with.
    #[schemars(length(min = 1))]
    pub account: String,
    #[schemars(pattern(REMOTE.pattern))]
    pub site: String,
}

#[boxed]
pub async fn list(context: &Context, input: ListSitesRequest) -> Result<ListSitesResponse, Error> {
    context.authorize(Operation::ListSites)?;
    crate::registries::sites::list(context.services(), input).await
}

#[boxed]
pub async fn delete(context: &Context, SiteName { account, site }: SiteName) -> Result<Change, Error> {
    Ok(context.run(&RemoveSiteRequest { name: site, account }).await?.map(drop))
}
