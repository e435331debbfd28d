//! `group`: manages groups of users and robots.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use domain::role::team_name;
use proto::admin::{Principal, SetGroupRequest};

use crate::commands::access::rpc::{access_for, all_groups, fetch_access};
use crate::output::{outln, table, units, warn};
use crate::{Client, CommonArgs, Endpoints, Failure, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups and their users and robots
    List(CommonArgs),
    /// Add a user or robot to a group. A group exists as long as it has accounts
    Add(GroupMember),
    /// Remove a user or robot from a group
    Remove(GroupMember),
    /// Replace all accounts in a group, except those from single sign-on
    Set {
        /// Group name, without the @ prefix used in grants. A team's group is named NAMESPACE/NAME
        group: String,
        /// Complete list of users and robots. Omit to empty the group. An empty team group loses its grants
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        endpoints: Endpoints,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct GroupMember {
    /// Group name, without the @ prefix used in grants. A team's group is named NAMESPACE/NAME
    group: String,
    /// User or robot name
    name: String,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(crate) async fn run(command: GroupCommand) -> Result<(), Failure> {
    match command {
        GroupCommand::List(options) => list_groups(options).await,
        GroupCommand::Add(options) => set_group_membership(options, true).await,
        GroupCommand::Remove(options) => set_group_membership(options, false).await,
        GroupCommand::Set { group, names, endpoints } => {
            let members = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            let request = SetGroupRequest { group, replace: true, add: names, remove: Vec::new() };
            let response = endpoints.call(WRITE, &request, Client::set_group).await?;
            warn(&response.warnings);
            let revision = units::thousands(response.revision);
            outln!("accounts in {} as of revision {revision}: {members}", request.group);
            Ok(())
        }
    }
}

async fn list_groups(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let access = fetch_access(&endpoints, None).await?;
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for principal in &access.principals {
        all_groups(principal).for_each(|group| groups.entry(group).or_default().push(&principal.name));
    }
    let rows = groups.iter().map(|(&group, names)| vec![group.into(), names.join(" ").into()]);
    output.print(&groups, |colour| table::render_or("no groups found", &["GROUP", "ACCOUNTS"], rows, colour))
}

async fn set_group_membership(options: GroupMember, is_member: bool) -> Result<(), Failure> {
    let GroupMember { group, name, endpoints } = options;
    let access = access_for(&endpoints, &name).await?;
    let hint = "run `cluster-cli access show` to list users, robots and their groups";
    // A team sees a user only while they are in one of its groups.
    let lacks_role = endpoints.lacks_role().await?;
    let found = access.principals.into_iter().find(|principal| principal.name == name);
    let Some(Principal { groups, sso_groups, team_groups, .. }) = found.or(lacks_role.then(Principal::default)) else {
        return Err(Failure::usage(format!("user or robot `{name}` not found"), hint));
    };
    let is_team_group = team_name(&group).is_some();
    let mut groups = if is_team_group { team_groups } else { groups };
    if !is_member && sso_groups.contains(&group) && !groups.contains(&group) {
        let message = format!("{name} is in the group `{group}` through single sign-on");
        return Err(Failure::usage(message, "remove the user from the group at the identity provider"));
    }
    if !is_member && !groups.contains(&group) && !lacks_role {
        return Err(Failure::usage(format!("{name} is not in the group `{group}`"), hint));
    }
    groups.retain(|other| *other != group);
    groups.extend(is_member.then(|| group.clone()));
    let (add, remove) = if is_member { (vec![name.clone()], vec![]) } else { (vec![], vec![name.clone()]) };
    let request = SetGroupRequest { group, replace: false, add, remove };
    let response = endpoints.call(WRITE, &request, Client::set_group).await?;
    warn(&response.warnings);
    let none = if is_team_group { "no team group" } else { "no group" };
    let groups = if groups.is_empty() { none.to_owned() } else { groups.join(", ") };
    outln!("{name} belongs to {groups} as of revision {}", units::thousands(response.revision));
    Ok(())
}
