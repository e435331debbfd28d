//! Changes the members of the operators' groups and of team groups.

use std::collections::BTreeSet;

use boxed::boxed;
use domain::role::{TEAM_NAME_RULE, is_operator_name, team_name};
use health::units::count;
use state::Resource;
use state::access::{AccessControl, GROUP_PREFIX};
use state::command::{AuthChange, Command, IdentityChange, TeamChange};
use state::rows::Principal;

use super::warnings;
use crate::types::{SetGroupRequest, WarningCode};
use crate::{Action, CliCommand, Context, Detail, Error, Mutation, Operation, Plan};

/// The number of accounts that a cluster can have.
const GROUP_MEMBERS_MAX: usize = 10_000;

/// The resource whose version is the group's ETag.
pub fn resource(name: &str) -> Resource {
    if team_name(name).is_some() { Resource::TeamGroup(name.to_owned()) } else { Resource::Group(name.to_owned()) }
}

fn validate(context: &Context, request: &SetGroupRequest) -> Result<(), Error> {
    let is_team_group = team_name(&request.group).is_some();
    if !is_team_group && !is_operator_name(&request.group) {
        let hint = format!(
            "use up to 64 letters, digits and . _ - @, without a leading @; or NAMESPACE/NAME, where NAME has \
             {TEAM_NAME_RULE}"
        );
        return Err(Error::invalid("invalid group name", hint));
    }
    if request.add.len() + request.remove.len() > GROUP_MEMBERS_MAX {
        return Err(Error::invalid(format!("a group has at most {GROUP_MEMBERS_MAX} accounts"), "name fewer accounts"));
    }
    // For a team group, `apply` gives one answer for a missing robot and for one of another namespace.
    match request.add.iter().chain(&request.remove).find(|name| context.access().account(name).is_none()) {
        Some(name) if !is_team_group => {
            Err(Error::invalid(format!("user or robot `{name:.200}` not found"), "create the account first"))
        }
        _ => Ok(()),
    }
}

/// The members that operators or a namespace's admins have assigned, and those from single sign-on.
pub(crate) fn members(access: &AccessControl, group: &str) -> (BTreeSet<String>, BTreeSet<String>) {
    if team_name(group).is_some() {
        return (access.team_groups.get(group).into_iter().flatten().cloned().collect(), BTreeSet::new());
    }
    let assigned = access.members_of(group).filter(|account| account.groups.contains(group));
    let mapped =
        access.members_of(group).filter(|it| it.sso.iter().flat_map(|sso| &sso.groups).any(|name| name == group));
    (assigned.map(|account| account.name.clone()).collect(), mapped.map(|account| account.name.clone()).collect())
}

fn describe_revoked(grants: usize) -> String {
    format!("the group ends with its last account, which revokes its {}", count(grants as u64, "grant"))
}

/// Members that an issuer gives are not affected.
#[boxed]
impl Mutation for SetGroupRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize_team(&self.group, Operation::SetGroup)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(resource(&self.group))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        validate(context, self)?;
        let SetGroupRequest { group, replace, add, remove } = self.clone();
        let [add, remove] = [add, remove].map(BTreeSet::from_iter);
        let access = context.access();
        let is_team_group = team_name(&group).is_some();
        let (old, through_sso) = members(access, &group);
        let new = if replace { add.clone() } else { &(&old - &remove) | &add };

        let subject = format!("the group {group}");
        let command = new.iter().fold(CliCommand::new("group set").arg(&group), CliCommand::arg);
        let added = new.difference(&old).map(|name| format!("Add {name}"));
        let details =
            added.chain(old.difference(&new).map(|name| format!("Remove {name}"))).map(Detail::Effect).collect();
        let grants = access.grants_of(&format!("{GROUP_PREFIX}{group}")).count();
        let plan = if !new.is_empty() || old.is_empty() {
            Plan::put(!old.is_empty() || new.is_empty(), &subject, details, command)
        } else if is_team_group {
            Plan::new(Action::Delete, subject, command)
                .details(details)
                .warn(WarningCode::DataLoss, (grants > 0).then(|| describe_revoked(grants)))
        } else {
            let warning = (grants > 0).then_some("grants to the group remain, and apply to anyone who is added later");
            Plan::new(Action::Remove, format!("all accounts from {subject}"), command)
                .details(details)
                .warn(WarningCode::Unclaimed, warning)
        };
        let gains_user = add.iter().any(|name| access.principal(name).is_some_and(Principal::is_user));
        let staying = (!through_sso.is_empty()).then_some("users from single sign-on stay in the group");
        let plan = warnings::of_group(plan, access, &group, |user| !gains_user && !new.contains(user));
        let plan = plan.warn(WarningCode::NoEffect, staying).rate_limited();
        Ok(if is_team_group {
            // The command replaces all members, so an addition or a removal is a compare-and-set.
            plan.proposing(Command::Team(TeamChange::SetGroup { name: group, members: new })).pinned()
        } else {
            let change = IdentityChange::SetGroup { group, replace, add, remove };
            plan.proposing(Command::Auth(AuthChange::Identity(change)))
        })
    }
}
