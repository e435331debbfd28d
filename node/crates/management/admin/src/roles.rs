//! Admin operations for the roles of registry accounts, which apply in the management API and the console.

use boxed::boxed;
use consensus::Origin;
use domain::Role;
use state::access::{ALL_CLIENTS, AccessControl};
use state::command::{AuthChange, IdentityChange};

use crate::error::Error;
use crate::phase::Services;
use crate::types::{ListRolesResponse, RoleAssignment, SetRoleRequest, SetRoleResponse};

#[boxed]
pub async fn set(services: &Services, origin: Origin, request: SetRoleRequest) -> Result<SetRoleResponse, Error> {
    let SetRoleRequest { grantee, role } = request;
    let role = match Role::parse(&role) {
        Some(Role::Own) => {
            let hint = "add an owner with `cluster-cli operator invite NAME --role own`";
            return Err(Error::invalid("a registry account cannot have the role `own`", hint));
        }
        None if !role.is_empty() => {
            return Err(Error::invalid(format!("unknown role `{role}`"), "use view or operate"));
        }
        role => role,
    };
    let access = services.metadata.access()?;
    if grantee == ALL_CLIENTS || access.owner_of(&grantee).is_some() || access.namespace_of(&grantee).is_some() {
        let hint = "name a user, `@GROUP`, or a robot from `cluster-cli robot create NAME`";
        return Err(Error::invalid(
            "anonymous clients, users' robots, team robots and team groups cannot have a role",
            hint,
        ));
    }
    if role.is_none()
        && !services.registry.access_linearizable().await.is_none_or(|access| access.roles.contains_key(&grantee))
    {
        let hint = "run `cluster-cli role list`; an account also has the roles of its groups";
        return Err(Error::invalid(format!("no role is assigned to `{grantee}`"), hint));
    }
    let change = AuthChange::Identity(IdentityChange::SetRole { grantee, role });
    Ok(SetRoleResponse { revision: services.change_auth(origin, change).await? })
}

pub fn list(access: &AccessControl) -> ListRolesResponse {
    let roles =
        access.roles.iter().map(|(grantee, role)| RoleAssignment { grantee: grantee.clone(), role: role.to_string() });
    ListRolesResponse { roles: roles.collect() }
}

pub fn show(services: &Services) -> Result<ListRolesResponse, Error> {
    Ok(list(&*services.metadata.access()?))
}
