//! Role assignments and single sign-on issuers. Only an owner of the cluster changes them, with `cluster-cli`.

use auth::sso::Settings;
use boxed::boxed;

use crate::runner::Backend;
use crate::types::{RoleAssignment, SsoIssuer};
use crate::{Context, Error, Listing, Operation, Page};

#[boxed]
pub async fn roles(context: &Context, input: Listing) -> Result<Page<RoleAssignment>, Error> {
    context.authorize(Operation::ListRoles)?;
    let roles = crate::accounts::roles::list(context.viewer().access()).roles;
    Ok(input.page(roles, |role| role.grantee.clone()))
}

#[boxed]
pub async fn issuers(context: &Context, input: Listing) -> Result<Page<SsoIssuer>, Error> {
    context.authorize(Operation::ListSsoIssuers)?;
    let issuers = crate::accounts::sso::show(context.services())?.issuers;
    Ok(input.page(issuers, |issuer| issuer.name.clone()))
}

/// What the login page may show to anyone.
pub struct LoginOptions {
    /// The name and label of each identity provider for single sign-on.
    pub issuers: Vec<(String, String)>,
    pub can_browse: bool,
    pub has_users: bool,
}

pub fn login_options(backend: &Backend) -> LoginOptions {
    let access = backend.services.registry.access().unwrap_or_default();
    let issuers = access.issuers.iter().filter_map(|(name, row)| Some((name.clone(), Settings::decode(row)?.label)));
    LoginOptions {
        issuers: issuers.collect(),
        can_browse: !access.is_login_required || !access.readable_prefixes(None).is_empty(),
        has_users: !access.roles.is_empty() || access.principals_from("").any(|account| account.is_user()),
    }
}
