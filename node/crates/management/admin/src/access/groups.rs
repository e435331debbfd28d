//! Changes the members of the operators' groups and of team groups.

use std::collections::BTreeSet;

use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use domain::role::{TEAM_NAME_RULE, is_operator_name, team_name};
use state::access::{AccessControl, GROUP_PREFIX};
use state::command::{AuthChange, Command, IdentityChange, TeamChange};
use state::outcome::{InvalidCommand, Refusal};
use state::rows::Principal;
use state::{Condition, Resource};

use super::warnings::last_admin_warnings;
use crate::error::{Error, ErrorKind};
use crate::phase::Services;
use crate::types::{SetGroupRequest, SetGroupResponse};

/// The number of accounts that a cluster can have.
const GROUP_MEMBERS_MAX: usize = 10_000;
/// How often an edit of a team group starts over after a concurrent one.
const RETRIES_MAX: usize = 10;

/// Changes a group's members in one step. Members that an issuer gives are not affected.
#[boxed]
pub async fn set_group(
    services: &Services,
    origin: Origin,
    request: SetGroupRequest,
) -> Result<SetGroupResponse, Error> {
    let is_team_group = team_name(&request.group).is_some();
    if !is_team_group && !is_operator_name(&request.group) {
        let hint = format!(
            "use up to 64 letters, digits and . _ - @, without a leading @; or NAMESPACE/NAME, where NAME has \
             {TEAM_NAME_RULE}"
        );
        return Err(Error::invalid("invalid group name", &hint));
    }
    if request.add.len() + request.remove.len() > GROUP_MEMBERS_MAX {
        return Err(Error::invalid(format!("a group has at most {GROUP_MEMBERS_MAX} members"), "name fewer accounts"));
    }
    let warnings = warnings(&*services.metadata.access()?, &request);
    let revision = if is_team_group {
        set_team_group(services, origin, request).await?
    } else {
        set_operator_group(services, origin, request).await?
    };
    Ok(SetGroupResponse { revision, warnings })
}

/// Names the namespaces whose last admins leave the group.
fn warnings(access: &AccessControl, request: &SetGroupRequest) -> Vec<String> {
    let SetGroupRequest { group, replace, add, remove } = request;
    if add.iter().any(|name| access.principal(name).is_some_and(Principal::is_user)) {
        return Vec::new();
    }
    let grantee = format!("{GROUP_PREFIX}{group}");
    let removed: BTreeSet<&str> = remove.iter().map(String::as_str).collect();
    let is_leaving = |name: &str| {
        let sso = access.principal(name).and_then(|user| user.sso.as_ref());
        (*replace || removed.contains(name)) && sso.is_none_or(|sso| !sso.groups.contains(group))
    };
    let administered = access.grants().into_iter().filter(|(_, to, grant)| *to == grantee && grant.actions.admin);
    last_admin_warnings(access, administered.map(|(prefix, ..)| prefix), |_, to, user| {
        to == grantee && is_leaving(user)
    })
}

async fn set_operator_group(services: &Services, origin: Origin, request: SetGroupRequest) -> Result<u64, Error> {
    let SetGroupRequest { group, replace, add, remove } = request;
    let names: Vec<_> = add.iter().chain(&remove).cloned().collect();
    let (add, remove) = (add.into_iter().collect(), remove.into_iter().collect());
    let change = AuthChange::Identity(IdentityChange::SetGroup { group, replace, add, remove });
    let mut error = match services.change_auth(origin, change).await {
        Ok(revision) => return Ok(revision),
        Err(error) => error,
    };
    let access = services.metadata.access()?;
    if error == Refusal::Invalid(InvalidCommand::UnknownPrincipal).into()
        && let Some(name) = names.iter().find(|name| access.account(name).is_none())
    {
        error.message = format!("user or robot `{name}` not found");
    }
    Err(error)
}

/// The command replaces all members, so an addition or a removal is a compare-and-set.
async fn set_team_group(services: &Services, origin: Origin, request: SetGroupRequest) -> Result<u64, Error> {
    let SetGroupRequest { group, replace, add, remove } = request;
    let command = |members: BTreeSet<String>| Command::Team(TeamChange::SetGroup { name: group.clone(), members });
    if replace {
        return services.execute(origin, command(add.into_iter().collect())).await;
    }
    let mut retries = 0;
    loop {
        let resource = Resource::TeamGroup(group.clone());
        let version = services.metadata.view(ReadConsistency::Linearizable, None).await?.resource_version(&resource)?;
        let access = services.metadata.access()?;
        let kept = access.team_groups.get(&group).into_iter().flatten().filter(|name| !remove.contains(name));
        let members: BTreeSet<String> = kept.chain(&add).cloned().collect();
        let pinned = Origin { condition: Some(Condition { resource, version }), ..origin.clone() };
        match services.execute(pinned, command(members)).await {
            Err(error) if error.kind == ErrorKind::PreconditionFailed && retries < RETRIES_MAX => retries += 1,
            result => return result,
        }
    }
}
