//! `group`: manages groups of users and robots.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};

use crate::client::Endpoints;
use crate::commands::access::rpc::{AccountInfo, access_for, fetch_access};
use crate::commands::user::{UserGroups, set_groups};
use crate::failure::Failure;
use crate::options::CommonArgs;
use crate::output::table;

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups and their members
    List(CommonArgs),
    /// Add a user or robot to a group. A group exists as long as it has members
    Add(GroupMember),
    /// Remove a user or robot from a group
    Remove(GroupMember),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct GroupMember {
    /// Group name, without the @ prefix used in grants
    #[arg(value_name = "GROUP")]
    group: String,
    /// User or robot name
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(crate) async fn run(command: GroupCommand) -> Result<(), Failure> {
    match command {
        GroupCommand::List(options) => list_groups(options).await,
        GroupCommand::Add(options) => set_group_membership(options, true).await,
        GroupCommand::Remove(options) => set_group_membership(options, false).await,
    }
}

async fn list_groups(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let access = fetch_access(&endpoints, None).await?;
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for principal in &access.principals {
        principal.groups.iter().for_each(|group| groups.entry(group).or_default().push(&principal.name));
    }
    let rows = groups.iter().map(|(&group, names)| vec![group.into(), names.join(" ").into()]);
    output.print(&groups, |colour| {
        if groups.is_empty() {
            "no groups found\n".to_owned()
        } else {
            table::render(&["GROUP", "MEMBERS"], rows, colour)
        }
    })
}

/// Adds a principal to a group or removes it, by reading its list of groups and writing it back.
async fn set_group_membership(options: GroupMember, is_member: bool) -> Result<(), Failure> {
    let GroupMember { group, name, endpoints } = options;
    let access = access_for(&endpoints, &name).await?;
    let hint = "run `cluster-cli access show` to list users, robots and their groups";
    let Some(AccountInfo { mut groups, .. }) = access.principals.into_iter().find(|principal| principal.name == name)
    else {
        return Err(Failure::usage(format!("user or robot `{name}` not found"), hint));
    };
    if !is_member && !groups.contains(&group) {
        return Err(Failure::usage(format!("{name} is not a member of group `{group}`"), hint));
    }
    groups.retain(|other| *other != group);
    groups.extend(is_member.then_some(group));
    set_groups(UserGroups { name, groups, endpoints }).await
}
