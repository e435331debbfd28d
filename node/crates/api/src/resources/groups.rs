//! Groups of users and robots. A group exists while it has members.

use std::collections::{BTreeMap, BTreeSet};

use admin::operation::Operation;
use admin::types::SetGroupRequest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;
use state::access::AccessControl;

use super::accounts;
use crate::change::Change;
use crate::change::Write;
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::Route;
use crate::syntax::{ACCOUNT, NAME};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/groups", "listGroups", "List groups", list).needs(Operation::ShowAccess),
        Route::get("/groups/{group}", "getGroup", "Show a group", get).needs(Operation::ShowAccess),
        Route::put("/groups/{group}", "putGroup", "Set the members of a group", put).needs(Operation::SetGroup),
        Route::delete("/groups/{group}", "deleteGroup", "Remove all members from a group", delete)
            .needs(Operation::SetGroup),
    ]
}

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Group {
    pub name: String,
    /// The users and robots that operators have assigned.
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
    #[schemars(pattern(NAME.pattern))]
    pub group: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct PutGroup {
    #[schemars(pattern(NAME.pattern))]
    pub group: String,
    /// All members, which must exist. This does not affect the members that come from single sign-on.
    #[schemars(inner(pattern(ACCOUNT.pattern)))]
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

async fn find(context: &Context, name: &str) -> Result<Option<Group>, Error> {
    NAME.check(name)?;
    let name = name.to_owned();
    let scan = move |context: &Context| {
        let group = all(context.viewer().access()).remove(name.as_str());
        group.map(|group| Ok(Group { etag: context.etag(&Resource::Group(name))?, ..group })).transpose()
    };
    context.blocking(scan).await
}

fn unknown(name: &str) -> Error {
    Error::not_found(format!("there is no group `{name}`"), "list the groups to check the name")
}

pub async fn list(context: &Context, input: Listing) -> Result<Page<Group>, Error> {
    context.authorize(Operation::ShowAccess)?;
    context
        .blocking(move |context| {
            Ok(input.page(all(context.viewer().access()).into_values(), |group| group.name.clone()))
        })
        .await
}

pub async fn get(context: &Context, GroupName { group }: GroupName) -> Result<Group, Error> {
    context.authorize(Operation::ShowAccess)?;
    find(context, &group).await?.ok_or_else(|| unknown(&group))
}

pub async fn put(context: &Context, PutGroup { group, members }: PutGroup) -> Result<Change, Error> {
    context.authorize(Operation::SetGroup)?;
    let write = context.begin(Some(Resource::Group(group.clone()))).await?;
    let members = BTreeSet::from_iter(members);
    if let Some(name) = members.iter().find(|name| accounts::find(&write, name).is_none()) {
        return Err(Error::conflict(format!("there is no user or robot `{name:.200}`"), "create the account first"));
    }
    let before = find(&write, &group).await?;
    if before.is_none() && members.is_empty() {
        return Err(Error::conflict("a group exists only while it has members", "name at least one member"));
    }
    replace(&write, Group { name: group, ..before.unwrap_or_default() }, members).await
}

pub async fn delete(context: &Context, GroupName { group }: GroupName) -> Result<Change, Error> {
    context.authorize(Operation::SetGroup)?;
    let write = context.begin(Some(Resource::Group(group.clone()))).await?;
    replace(&write, find(&write, &group).await?.ok_or_else(|| unknown(&group))?, BTreeSet::new()).await
}

async fn replace(write: &Write, before: Group, members: BTreeSet<String>) -> Result<Change, Error> {
    let (old, subject) = (BTreeSet::from_iter(before.members), format!("the group {}", before.name));
    let command = members.iter().fold(CliCommand::new("group set").arg(&before.name), CliCommand::arg);
    let added = members.difference(&old).map(|name| format!("Add {name}"));
    let details: Vec<_> = added.chain(old.difference(&members).map(|name| format!("Remove {name}"))).collect();
    let mut warnings = Vec::from_iter(before.role.map(|role| format!("members of this group hold the role `{role}`")));
    warnings
        .extend((!before.sso_members.is_empty()).then(|| "members from single sign-on stay in the group".to_owned()));
    if details.is_empty() {
        return Ok(write.kept(&subject, command).with_warnings(warnings));
    }
    let request = SetGroupRequest {
        group: before.name,
        replace: true,
        add: members.iter().cloned().collect(),
        remove: Vec::new(),
    };
    let stored = admin::access::set_group(write.services(), write.origin(), request).await;
    let revision = stored.map_err(|error| write.refused(error))?.revision;
    let change = if members.is_empty() {
        warnings.push("grants to the group remain, and apply to anyone who is added later".to_owned());
        write.changed(revision, format!("Remove all members from {subject}"), command)?
    } else {
        write.stored(revision, &subject, command)?
    };
    Ok(change.with_details(details).with_warnings(warnings))
}
