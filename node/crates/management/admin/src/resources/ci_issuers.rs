//! The OIDC issuers that operators approve for the CI identities of teams.

use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::syntax::PREFIX;
use crate::types::{ApproveIssuerRequest, ApprovedIssuer};
use crate::{Change, Context, Error, Listing, Operation, Page};

const URL_BYTES_MAX: usize = state::rows::ApprovedIssuer::URL_BYTES_MAX;

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct Approval {
    /// An https:// URL, exactly as in the `iss` claim of the identity provider's ID tokens.
    #[schemars(length(max = URL_BYTES_MAX))]
    pub url: String,
    /// The approval covers this namespace and those under it. Empty covers all.
    pub prefix: String,
}

/// One page of the approvals whose prefix `is_wanted` accepts.
pub(super) fn page(context: &Context, listing: &Listing, is_wanted: impl Fn(&str) -> bool) -> Page<ApprovedIssuer> {
    let issuers = crate::accounts::access::issuers::list(context.viewer().access()).issuers;
    // A space sorts before every character of a URL, so the cursors have the order of the approvals.
    let cursor = |issuer: &ApprovedIssuer| format!("{} {}", issuer.url, issuer.prefix);
    listing.page(issuers.into_iter().filter(|issuer| is_wanted(&issuer.prefix)), cursor)
}

#[boxed]
pub async fn list(context: &Context, listing: Listing) -> Result<Page<ApprovedIssuer>, Error> {
    context.authorize(Operation::ListApprovedIssuers)?;
    Ok(page(context, &listing, |_| true))
}

#[boxed]
pub async fn approve(context: &Context, Approval { url, prefix }: Approval) -> Result<Change, Error> {
    PREFIX.check(&prefix)?;
    context.run(&ApproveIssuerRequest { url, prefix, is_approved: true }).await
}

#[boxed]
pub async fn withdraw(context: &Context, Approval { url, prefix }: Approval) -> Result<Change, Error> {
    PREFIX.check(&prefix)?;
    context.run(&ApproveIssuerRequest { url, prefix, is_approved: false }).await
}
