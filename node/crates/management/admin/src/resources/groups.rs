//! Groups of users and robots. A group exists while it has members. Operators manage all groups, and a namespace's
//! admins its team groups, which are named `NAMESPACE/NAME`.

pub use crate::accounts::access::groups::resource;

use boxed::boxed;
use domain::limits::REPOSITORY_NAME_BYTES_MAX;
use domain::role::team_name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::access::{AccessControl, covers};

use crate::syntax::{ACCOUNT, GROUP, team_namespace};
use crate::types::SetGroupRequest;
use crate::{Change, Context, Error, Listing, Operation, Page};

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Group {
    pub name: String,
    /// The namespace of a team group.
    pub namespace: Option<String>,
    /// The users and robots that operators or the namespace's admins have assigned.
    pub members: Vec<String>,
    /// The users whom an identity provider has put in the group.
    pub sso_members: Vec<String>,
    /// The role that all accounts in the group hold.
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
    /// All accounts, which must exist. This does not affect the users that come from single sign-on. A team
    /// group can have users, and the team robots of its namespace.
    #[schemars(inner(pattern(ACCOUNT.pattern), length(max = REPOSITORY_NAME_BYTES_MAX)))]
    pub members: Vec<String>,
}

fn check_name(name: &str) -> Result<(), Error> {
    GROUP.check(name).and(team_namespace(name).map(drop))
}

/// `None` if the group has no members.
fn find(access: &AccessControl, name: &str) -> Option<Group> {
    let (members, sso_members) = crate::accounts::access::groups::members(access, name);
    (members.len() + sso_members.len() > 0).then(|| Group {
        name: name.to_owned(),
        namespace: team_name(name).map(|(namespace, _)| namespace.to_owned()),
        members: Vec::from_iter(members),
        sso_members: Vec::from_iter(sso_members),
        role: access.roles.get(&format!("@{name}")).map(ToString::to_string),
        etag: None,
    })
}

fn unknown(name: &str) -> Error {
    Error::not_found(format!("there is no group `{name}`"), "list the groups to check the name")
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Group>, Error> {
    context.authorize(Operation::ShowAccess)?;
    let scan = move |context: &Context| {
        let access = context.viewer().access();
        let groups = access.groups_from(input.start()).filter_map(|name| find(access, name));
        Ok(input.page(groups, |group| group.name.clone()))
    };
    context.blocking(scan).await
}

/// One page of the team groups in and under a namespace. The caller must be allowed to read the namespace.
pub(super) fn page_in(context: &Context, namespace: &str, listing: &Listing) -> Page<Group> {
    let is_inside = |name: &str| team_name(name).is_some_and(|(home, _)| covers(namespace, home));
    let groups = context.viewer().access().team_groups.iter().filter(|(name, _)| is_inside(name));
    listing.page(groups.filter_map(|(name, _)| find(context.access(), name)), |group| group.name.clone())
}

#[boxed]
pub async fn get(context: &Context, GroupName { group }: GroupName) -> Result<Group, Error> {
    check_name(&group)?;
    context.authorize_team(&group, Operation::ShowAccess)?;
    let etag = context.etag(&resource(&group))?;
    Ok(Group { etag, ..find(context.access(), &group).ok_or_else(|| unknown(&group))? })
}

#[boxed]
pub async fn put(context: &Context, PutGroup { group, members }: PutGroup) -> Result<Change, Error> {
    let missing = Error::precondition("a group exists only while it has accounts", "name at least one account");
    replace(context, group, members, missing).await
}

#[boxed]
pub async fn delete(context: &Context, GroupName { group }: GroupName) -> Result<Change, Error> {
    let missing = unknown(&group);
    replace(context, group, Vec::new(), missing).await
}

/// Fails with `missing` if the group neither has members nor gets any.
async fn replace(context: &Context, group: String, add: Vec<String>, missing: Error) -> Result<Change, Error> {
    check_name(&group)?;
    let change = context.run(&SetGroupRequest { group: group.clone(), replace: true, add, remove: Vec::new() }).await?;
    if change.changed || find(context.refreshed()?.access(), &group).is_some() { Ok(change) } else { Err(missing) }
}
