//! Edge sites that follow this registry.

use admin::operation::Operation;
use admin::types::{ListSitesRequest, ListSitesResponse, RemoveSiteRequest};
use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::change::Change;
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::route::Route;
use crate::syntax::REMOTE;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/sites", "listSites", "List edge sites with their lag", list).needs(Operation::ListSites),
        Route::delete("/sites/{account}/{site}", "deleteSite", "Remove a retired edge site from the list", delete)
            .needs(Operation::RemoveSite),
    ]
}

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
    Ok(admin::sites::list(context.services(), input).await?)
}

#[boxed]
pub async fn delete(context: &Context, SiteName { account, site }: SiteName) -> Result<Change, Error> {
    context.authorize(Operation::RemoveSite)?;
    let write = context.begin(None).await?;
    let request = RemoveSiteRequest { name: site.clone(), account };
    let result = admin::sites::remove(write.services(), write.origin(), request).await;
    let removed = result.map_err(|error| write.refused(error))?;
    let command = CliCommand::new("site remove").arg(&site).option("--account", &removed.account);
    write.changed(removed.revision, format!("Remove the site {site} of {}", removed.account), command)
}
