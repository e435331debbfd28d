//! Role assignments and single sign-on issuers. Only an owner of the cluster changes them, with `cluster-cli`.

use admin::operation::Operation;
use admin::types::{RoleAssignment, SsoIssuer};
use boxed::boxed;

use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/roles", "listRoles", "List role assignments", roles).needs(Operation::ListRoles),
        Route::get("/issuers", "listIssuers", "List single sign-on issuers", issuers).needs(Operation::ListSsoIssuers),
    ]
}

#[boxed]
pub async fn roles(context: &Context, input: Listing) -> Result<Page<RoleAssignment>, Error> {
    context.authorize(Operation::ListRoles)?;
    let roles = admin::roles::list(context.viewer().access()).roles;
    Ok(input.page(roles, |role| role.grantee.clone()))
}

#[boxed]
pub async fn issuers(context: &Context, input: Listing) -> Result<Page<SsoIssuer>, Error> {
    context.authorize(Operation::ListSsoIssuers)?;
    let issuers = admin::sso::list(context.viewer().access()).issuers;
    Ok(input.page(issuers, |issuer| issuer.name.clone()))
}
