//! Grants. Operators manage all of them. A user manages those of their own robots, and those under the prefixes on
//! which they have `admin`.

use std::collections::BTreeSet;

use boxed::boxed;
use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;
use state::access::{AccessControl, GROUP_PREFIX, covers, is_public_grantee};
use state::rows::{self, Actions};

use crate::accounts::access::grants::{is_editable, subject};
use crate::accounts::access::{actions_to_api, groups_of};
use crate::syntax::{GLOB, GRANTEE, PREFIX};
use crate::types::SetGrantRequest;
use crate::{Change, Context, Error, Listing, Operation, Page};

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Grant {
    /// Empty for all repositories.
    pub prefix: String,
    /// A user or robot name, `@GROUP`, `*` for all clients, or `net:CIDR` for all clients in a network.
    pub grantee: String,
    /// Any of `pull`, `push`, `delete`, `admin`, `report`, `scan` and `bypass`.
    pub permissions: Vec<String>,
    /// Globs that limit which tags may be pushed and deleted. Empty allows all tags.
    pub tags: Vec<String>,
    /// Whether the caller may change this grant.
    pub editable: bool,
    /// True if no account or group has the grantee's name. The first one to get that name gets the grant. Without a
    /// role, always false for the robots and groups of others.
    pub unclaimed: bool,
    /// True if the grant lets clients on the internet pull without a login.
    pub public: bool,
    /// True if the grantee is a user's robot, and that user lacks some of the permissions on the prefix.
    pub limited_by_owner: bool,
    /// True in the list of a namespace's grants, for a grant on a parent of the namespace.
    pub inherited: bool,
    pub etag: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct ListGrants {
    /// Only grants on this prefix and under it.
    pub prefix: Option<String>,
    /// Only grants to exactly this grantee.
    pub grantee: Option<String>,
    #[serde(flatten)]
    pub listing: Listing,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct GrantName {
    pub prefix: String,
    pub grantee: String,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct PutGrant {
    pub prefix: String,
    pub grantee: String,
    /// `push` includes `pull`. `admin` includes those, `delete`, and the right to manage the grants under the prefix.
    /// Only an operator can grant or revoke `scan` and `bypass`, which include `pull`.
    #[schemars(length(min = 1))]
    #[schemars(extend("items" = { "type": "string", "enum": ["pull", "push", "delete", "admin", "scan", "bypass", "report"] }))]
    pub permissions: Vec<String>,
    /// Globs that limit which tags may be pushed and deleted. Empty allows all tags.
    #[serde(default)]
    #[schemars(length(max = 16), inner(pattern(GLOB.pattern)))]
    pub tags: Vec<String>,
}

/// A grant as it is shown. `actions` may be fewer than those that are stored.
#[derive(Clone, Copy)]
struct Row<'a> {
    prefix: &'a str,
    grantee: &'a str,
    actions: Actions,
    tags: &'a [String],
}

impl<'a> Row<'a> {
    fn new((prefix, grantee, grant): (&'a str, &'a str, &'a rows::Grant)) -> Row<'a> {
        Row { prefix, grantee, actions: grant.actions, tags: &grant.tags }
    }

    /// The grants from the cursor of a listing on.
    fn from_cursor(access: &'a AccessControl, listing: &Listing) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let (prefix, grantee) = listing.start().split_once(',').unwrap_or_default();
        access.grants_from(prefix, grantee).map(Row::new)
    }

    /// A comma sorts before every character of a prefix, so the cursors have the order of the grants.
    fn cursor(&self) -> String {
        format!("{},{}", self.prefix, self.grantee)
    }
}

/// Decides which grants the caller may see and change.
struct Scope<'a> {
    context: &'a Context,
    name: &'a str,
    groups: BTreeSet<String>,
}

impl Scope<'_> {
    fn of(context: &Context) -> Result<Scope<'_>, Error> {
        let (name, access) = (context.require_account()?, context.viewer().access());
        let groups = access.principal(name).into_iter().flat_map(groups_of);
        let groups = groups.map(|group| format!("{GROUP_PREFIX}{group}")).collect();
        Ok(Scope { context, name, groups })
    }

    /// The part of a grant that takes effect under `prefix`.
    fn effective<'r>(&self, row: Row<'r>, prefix: &str) -> Option<Row<'r>> {
        let actions = self.context.viewer().access().effective_actions(prefix, row.grantee, row.actions)?;
        Some(Row { actions, ..row })
    }

    /// `None` if the grant is hidden from the caller.
    fn visible<'r>(&self, row: Row<'r>) -> Option<Row<'r>> {
        let applies_to_caller = row.grantee == self.name || self.groups.contains(row.grantee);
        let is_managed = self.context.owns(row.grantee)
            || self.context.namespace_of(row.grantee).is_some_and(|team| self.context.administers(team));
        if self.context.may(Operation::ShowAccess) || applies_to_caller || is_managed {
            return Some(row);
        }
        if self.context.administers(row.prefix) { self.effective(row, row.prefix) } else { None }
    }

    fn describe(&self, Row { prefix, grantee, actions, tags }: Row<'_>) -> Result<Grant, Error> {
        Ok(Grant {
            prefix: prefix.to_owned(),
            grantee: grantee.to_owned(),
            permissions: actions.names().map(str::to_owned).collect(),
            tags: tags.to_vec(),
            editable: is_editable(self.context, prefix, grantee),
            unclaimed: self.context.appears_unclaimed(grantee),
            public: actions.pull && is_public_grantee(grantee),
            limited_by_owner: self.context.viewer().access().is_limited_by_owner(prefix, grantee, actions),
            inherited: false,
            etag: self.context.etag(&Resource::Grant { prefix: prefix.to_owned(), grantee: grantee.to_owned() })?,
        })
    }
}

impl GrantName {
    fn unknown(&self) -> Error {
        let message = format!("{} does not exist", subject(&self.prefix, &self.grantee));
        Error::not_found(message, "list the grants to check the prefix and grantee")
    }

    /// The stored grant, whether or not the caller may see it.
    fn find<'a>(&'a self, context: &'a Context) -> Option<Row<'a>> {
        Some(Row::new((&self.prefix, &self.grantee, context.access().grant(&self.prefix, &self.grantee)?)))
    }

    async fn set(self, context: &Context, actions: Actions, tags: Vec<String>) -> Result<Change, Error> {
        let GrantName { prefix, grantee } = self;
        PREFIX.check(&prefix).and(GRANTEE.check(&grantee))?;
        context
            .run(&SetGrantRequest { prefix, grantee, actions: Some(actions_to_api(actions)), tags, keep: Vec::new() })
            .await
    }
}

#[boxed]
pub async fn list(context: &Context, input: ListGrants) -> Result<Page<Grant>, Error> {
    let scan = move |context: &Context| {
        let scope = Scope::of(context)?;
        let rows = Row::from_cursor(context.viewer().access(), &input.listing).filter(|row| {
            covers(input.prefix.as_deref().unwrap_or_default(), row.prefix)
                && input.grantee.as_ref().is_none_or(|wanted| wanted == row.grantee)
        });
        input.listing.page(rows.filter_map(|row| scope.visible(row)), Row::cursor).try_map(|row| scope.describe(row))
    };
    context.blocking(scan).await
}

/// Reduces a listing for `cluster-cli` to what [`list`] shows.
pub(crate) fn retain_visible(context: &Context, grants: &mut Vec<crate::types::Grant>) -> Result<(), Error> {
    let scope = Scope::of(context)?;
    grants.retain_mut(|grant| {
        let name = GrantName { prefix: grant.prefix.clone(), grantee: grant.grantee.clone() };
        let row = name.find(context).and_then(|row| scope.visible(row));
        grant.actions = row.map(|row| actions_to_api(row.actions));
        grant.unclaimed = context.appears_unclaimed(&grant.grantee);
        row.is_some()
    });
    Ok(())
}

/// One page of the grants that take effect in a namespace. The caller must be allowed to read the namespace.
pub(super) fn members(context: &Context, namespace: &str, listing: &Listing) -> Result<Page<Grant>, Error> {
    let scope = Scope::of(context)?;
    let rows = Row::from_cursor(context.viewer().access(), listing).filter_map(|row| {
        if covers(namespace, row.prefix) {
            scope.effective(row, row.prefix)
        } else if covers(row.prefix, namespace) {
            scope.effective(row, namespace)
        } else {
            None
        }
    });
    listing.page(rows, Row::cursor).try_map(|row| {
        let grant = scope.describe(row)?;
        if covers(namespace, row.prefix) {
            return Ok(grant);
        }
        Ok(Grant { inherited: true, editable: false, limited_by_owner: false, etag: None, ..grant })
    })
}

#[boxed]
pub async fn get(context: &Context, name: GrantName) -> Result<Grant, Error> {
    let scope = Scope::of(context)?;
    let row = name.find(context).and_then(|row| scope.visible(row)).ok_or_else(|| name.unknown())?;
    scope.describe(row)
}

fn parse_permissions(names: &[String]) -> Result<Actions, Error> {
    let parse = |name: &String| match name.as_str() {
        "pull" => Some(auth::PULL),
        "push" => Some(auth::PUSH),
        "delete" => Some(auth::DELETE),
        "admin" => Some(Actions::ALL),
        "scan" => Some(Actions::SCAN.with_implied()),
        "report" => Some(Actions::REPORT.with_implied()),
        "bypass" => Some(Actions::BYPASS.with_implied()),
        _ => None,
    };
    let actions = names.iter().map(parse).fold_options(Actions::NONE, Actions::union).filter(|all| !all.is_empty());
    let hint = "choose any of pull, push, delete, admin, report, scan and bypass";
    actions.ok_or_else(|| Error::invalid("the permissions are invalid", hint))
}

#[boxed]
pub async fn put(context: &Context, input: PutGrant) -> Result<Change, Error> {
    let PutGrant { prefix, grantee, permissions, tags } = input;
    GrantName { prefix, grantee }.set(context, parse_permissions(&permissions)?, tags).await
}

#[boxed]
pub async fn delete(context: &Context, name: GrantName) -> Result<Change, Error> {
    let change = name.clone().set(context, Actions::NONE, Vec::new()).await?;
    if change.changed { Ok(change) } else { Err(name.unknown()) }
}

/// True for an account that the caller may know of.
pub fn could_be_grantee(context: &Context, name: &str) -> bool {
    context.access().account(name).is_some_and(|account| match account.namespace() {
        Some(namespace) => context.may_read_namespace(namespace),
        None => context.viewer().role().is_some(),
    })
}
