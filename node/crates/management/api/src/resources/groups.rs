//! Groups of users and robots. A group exists while it has members. Operators manage all groups, and a namespace's
//! admins its team groups, which are named `NAMESPACE/NAME`.

use std::collections::{BTreeMap, BTreeSet};

use admin::operation::Operation;
use admin::types::SetGroupRequest;
use boxed::boxed;
use domain::limits::REPOSITORY_NAME_BYTES_MAX;
use domain::role::team_name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;
use state::access::{AccessControl, covers};

use super::accounts;
use crate::change::Change;
use crate::change::Write;
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::Route;
use crate::syntax::{ACCOUNT, GROUP, team_namespace};

pub(crate) fn routes() -> Vec<Route> {
    let path = "/groups/{group}";
    vec![
        Route::get("/groups", "listGroups", "List groups", list).needs(Operation::ShowAccess),
        Route::get(path, "getGroup", "Show a group. For a team group, `admin` on its namespace is enough", get)
            .needs(Operation::ShowAccess),
        Route::put(
            path,
            "putGroup",
            "Set a group's members. For a team group, `admin` on its namespace is enough",
            put,
        )
        .needs(Operation::SetGroup),
        Route::delete(
            path,
            "deleteGroup",
            "Empty a group. For a team group, `admin` on its namespace is enough",
            delete,
        )
        .needs(Operation::SetGroup),
    ]
}

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Group {
    pub name: String,
    /// The namespace of a team group. The group has no permissions outside it.
    pub namespace: Option<String>,
    /// The users and robots that operators or the namespace's admins have assigned.
    pub members: Vec<String>,
    /// The users whom a single sign-on issuer has put in the group.
    pub sso_members: Vec<String>,
    /// The role that all members hold.
    pub role: Option<String>,
    /// Null in listings, and if `members` is empty.
    pub etag: Option<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct GroupName {
    #[schemars(pattern(GROUP.pattern), length(max = REPOSITORY_NAME_BYTES_MAX))]
    pub group: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct PutGroup {
    #[schemars(pattern(GROUP.pattern), length(max = REPOSITORY_NAME_BYTES_MAX))]
    pub group: String,
    /// All members, which must exist. This does not affect the members that come from single sign-on. A team
    /// group can have users, and the team robots of its namespace.
    #[schemars(inner(pattern(ACCOUNT.pattern), length(max = REPOSITORY_NAME_BYTES_MAX)))]
    pub members: Vec<String>,
}

fn all(access: &AccessControl) -> BTreeMap<&str, Group> {
    let mut groups = BTreeMap::<&str, Group>::new();
    for account in access.principals() {
        for name in &account.groups {
            groups.entry(name).or_default().members.push(account.name.clone());
        }
        for name in account.sso.iter().flat_map(|sso| &sso.groups) {
            groups.entry(name).or_default().sso_members.push(account.name.clone());
        }
    }
    for (name, group) in &mut groups {
        group.name = (*name).to_owned();
        group.role = access.roles.get(&format!("@{name}")).map(ToString::to_string);
    }
    groups
}

fn team_group(name: &str, members: &[String]) -> Group {
    let namespace = team_name(name).map(|(namespace, _)| namespace.to_owned());
    Group { name: name.to_owned(), namespace, members: members.to_vec(), ..Group::default() }
}

/// The resource whose version is the group's ETag.
pub fn resource(name: &str) -> Resource {
    if team_name(name).is_some() { Resource::TeamGroup(name.to_owned()) } else { Resource::Group(name.to_owned()) }
}

/// Fails unless the caller has the role for the operation, or administers the namespace of a team group.
fn authorize(context: &Context, name: &str, operation: Operation) -> Result<(), Error> {
    GROUP.check(name)?;
    match team_namespace(name)? {
        Some(namespace) => context.authorize_namespace(namespace, operation),
        None => context.authorize(operation),
    }
}

async fn find(context: &Context, name: &str) -> Result<Option<Group>, Error> {
    let name = name.to_owned();
    let scan = move |context: &Context| {
        let access = context.viewer().access();
        let group = match team_name(&name) {
            Some(_) => access.team_groups.get(&name).map(|members| team_group(&name, members)),
            None => all(access).remove(name.as_str()),
        };
        group.map(|group| Ok(Group { etag: context.etag(&resource(&name))?, ..group })).transpose()
    };
    context.blocking(scan).await
}

fn unknown(name: &str) -> Error {
    Error::not_found(format!("there is no group `{name}`"), "list the groups to check the name")
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Group>, Error> {
    context.authorize(Operation::ShowAccess)?;
    let scan = move |context: &Context| {
        let access = context.viewer().access();
        let mut groups = all(access);
        groups.extend(access.team_groups.iter().map(|(name, members)| (name.as_str(), team_group(name, members))));
        Ok(input.page(groups.into_values(), |group| group.name.clone()))
    };
    context.blocking(scan).await
}

/// One page of the team groups in and under a namespace. The caller must be allowed to read the namespace.
pub(super) fn page_in(context: &Context, namespace: &str, listing: &Listing) -> Page<Group> {
    let is_inside = |name: &str| team_name(name).is_some_and(|(home, _)| covers(namespace, home));
    let groups = context.viewer().access().team_groups.iter().filter(|(name, _)| is_inside(name));
    listing.page(groups.map(|(name, members)| team_group(name, members)), |group| group.name.clone())
}

#[boxed]
pub async fn get(context: &Context, GroupName { group }: GroupName) -> Result<Group, Error> {
    authorize(context, &group, Operation::ShowAccess)?;
    find(context, &group).await?.ok_or_else(|| unknown(&group))
}

#[boxed]
pub async fn put(context: &Context, PutGroup { group, members }: PutGroup) -> Result<Change, Error> {
    authorize(context, &group, Operation::SetGroup)?;
    let write = context.begin(Some(resource(&group))).await?;
    let members = BTreeSet::from_iter(members);
    // For a team group, `apply` gives one answer for a missing robot and for one of another namespace.
    if team_name(&group).is_none()
        && let Some(name) = members.iter().find(|name| accounts::find(&write, name).is_none())
    {
        return Err(Error::conflict(format!("there is no user or robot `{name:.200}`"), "create the account first"));
    }
    let before = find(&write, &group).await?;
    if before.is_none() && members.is_empty() {
        return Err(Error::conflict("a group exists only while it has members", "name at least one member"));
    }
    replace(&write, Group { name: group, ..before.unwrap_or_default() }, members).await
}

#[boxed]
pub async fn delete(context: &Context, GroupName { group }: GroupName) -> Result<Change, Error> {
    authorize(context, &group, Operation::SetGroup)?;
    let write = context.begin(Some(resource(&group))).await?;
    replace(&write, find(&write, &group).await?.ok_or_else(|| unknown(&group))?, BTreeSet::new()).await
}

async fn replace(write: &Write, before: Group, members: BTreeSet<String>) -> Result<Change, Error> {
    let (old, subject) = (BTreeSet::from_iter(before.members), format!("the group {}", before.name));
    let command = members.iter().fold(CliCommand::new("group set").arg(&before.name), CliCommand::arg);
    let added = members.difference(&old).map(|name| format!("Add {name}"));
    let mut details: Vec<_> = added.chain(old.difference(&members).map(|name| format!("Remove {name}"))).collect();
    let mut warnings = Vec::from_iter(before.role.map(|role| format!("members of this group hold the role `{role}`")));
    warnings
        .extend((!before.sso_members.is_empty()).then(|| "members from single sign-on stay in the group".to_owned()));
    if details.is_empty() {
        return Ok(write.kept(&subject, command).with_warnings(warnings));
    }
    write.count_access_change()?;
    let request = SetGroupRequest {
        group: before.name.clone(),
        replace: true,
        add: members.iter().cloned().collect(),
        remove: Vec::new(),
    };
    let stored = admin::access::set_group(write.services(), write.origin(), request).await;
    let stored = stored.map_err(|error| write.refused(error))?;
    let revision = stored.revision;
    warnings.extend(stored.warnings);
    let change = if members.is_empty() && before.namespace.is_some() {
        let grantee = format!("@{}", before.name);
        let grants = write.viewer().access().grants().iter().filter(|(_, to, _)| *to == grantee).count();
        details.extend((grants > 0).then(|| format!("Grants to revoke: {grants}")));
        write.changed(revision, format!("Delete {subject}"), command)?
    } else if members.is_empty() {
        warnings.push("grants to the group remain, and apply to anyone who is added later".to_owned());
        write.changed(revision, format!("Remove all members from {subject}"), command)?
    } else {
        write.stored(revision, &subject, command)?
    };
    Ok(change.with_details(details).with_warnings(warnings))
}
