//! The OIDC issuers that operators approve for the CI identities of teams.

use admin::operation::Operation;
use admin::types::{ApproveIssuerRequest, ApprovedIssuer};
use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::change::Change;
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::Route;
use crate::syntax::PREFIX;

const URL_BYTES_MAX: usize = state::rows::ApprovedIssuer::URL_BYTES_MAX;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/ci-issuers", "listCiIssuers", "List the issuers that teams may use", list)
            .needs(Operation::ListApprovedIssuers),
        Route::post("/ci-issuers/approve", "approveCiIssuer", "Let teams use an issuer for CI identities", approve)
            .needs(Operation::ApproveIssuer),
        Route::post("/ci-issuers/withdraw", "withdrawCiIssuer", "Withdraw the approval of an issuer", withdraw)
            .needs(Operation::ApproveIssuer),
    ]
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct Approval {
    /// An https:// URL, exactly as in the `iss` claim of the issuer's ID tokens.
    #[schemars(length(max = URL_BYTES_MAX))]
    pub url: String,
    /// The approval covers this namespace and those under it. Empty covers all.
    pub prefix: String,
}

/// One page of the approvals whose prefix `is_wanted` accepts.
pub(super) fn page(context: &Context, listing: &Listing, is_wanted: impl Fn(&str) -> bool) -> Page<ApprovedIssuer> {
    let issuers = admin::access::issuers::list(context.viewer().access()).issuers;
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
pub async fn approve(context: &Context, approval: Approval) -> Result<Change, Error> {
    set(context, approval, true).await
}

#[boxed]
pub async fn withdraw(context: &Context, approval: Approval) -> Result<Change, Error> {
    set(context, approval, false).await
}

async fn set(context: &Context, Approval { url, prefix }: Approval, is_approved: bool) -> Result<Change, Error> {
    context.authorize(Operation::ApproveIssuer)?;
    PREFIX.check(&prefix)?;
    let write = context.begin(None).await?;
    let (verb, subcommand) =
        if is_approved { ("Approve", "robot issuer approve") } else { ("Revoke", "robot issuer withdraw") };
    let command = CliCommand::new(subcommand).arg(&url).arg(&prefix);
    let subject = format!("the issuer {url:.200} for {}", if prefix.is_empty() { "all namespaces" } else { &prefix });
    let approved = &write.viewer().access().approved_issuers;
    if approved.iter().any(|issuer| issuer.url == url && issuer.prefix == prefix) == is_approved {
        let state = if is_approved { "approved" } else { "without an approval" };
        return Ok(write.unchanged(format!("Leave {subject} {state}"), command));
    }
    let request = ApproveIssuerRequest { url, prefix, is_approved };
    let stored = admin::access::issuers::approve(write.services(), write.origin(), request).await;
    let stored = stored.map_err(|error| write.refused(error))?;
    Ok(write.changed(stored.revision, format!("{verb} {subject}"), command)?.with_warnings(stored.warnings))
}
