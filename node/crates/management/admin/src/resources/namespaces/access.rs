//! Lists who has access to a namespace. The routes under `/grants`, `/groups` and `/robots` make the changes.

use boxed::boxed;
use state::access::covers;

use super::NamespaceListing;
use crate::resources::grants::{self, Grant};
use crate::resources::groups::Group;
use crate::resources::robots::Robot;
use crate::resources::{self, ci_issuers};
use crate::types::ApprovedIssuer;
use crate::{Context, Error, Operation, Page};

/// The grants on the namespace's parents, on the namespace and under it.
#[boxed]
pub async fn members(context: &Context, input: NamespaceListing) -> Result<Page<Grant>, Error> {
    let NamespaceListing { namespace, listing } = input;
    context.authorize_namespace(&namespace, Operation::ShowAccess)?;
    context.blocking(move |context| grants::members(context, &namespace, &listing)).await
}

/// The team groups of the namespace and of those under it.
#[boxed]
pub async fn groups(context: &Context, input: NamespaceListing) -> Result<Page<Group>, Error> {
    let NamespaceListing { namespace, listing } = input;
    context.authorize_namespace(&namespace, Operation::ShowAccess)?;
    Ok(resources::groups::page_in(context, &namespace, &listing))
}

/// The team robots of the namespace and of those under it.
#[boxed]
pub async fn robots(context: &Context, input: NamespaceListing) -> Result<Page<Robot>, Error> {
    let NamespaceListing { namespace, listing } = input;
    context.authorize_namespace(&namespace, Operation::ShowAccess)?;
    context.blocking(move |context| resources::robots::page_in(context, &namespace, &listing)).await
}

/// The approvals that cover the namespace.
#[boxed]
pub async fn issuers(context: &Context, input: NamespaceListing) -> Result<Page<ApprovedIssuer>, Error> {
    let NamespaceListing { namespace, listing } = input;
    context.authorize_namespace(&namespace, Operation::ListApprovedIssuers)?;
    Ok(ci_issuers::page(context, &listing, |prefix| covers(prefix, &namespace)))
}
