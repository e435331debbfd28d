//! Admin operations for the roles of registry accounts, which apply in the management API and the console.

use boxed::boxed;
use domain::Role;
use state::access::{ALL_CLIENTS, AccessControl, GROUP_PREFIX};
use state::command::{AuthChange, Command, IdentityChange};
use state::rows::Principal;

use crate::types::{ListRolesResponse, RoleAssignment, SetRoleRequest, WarningCode};
use crate::{Action, CliCommand, Context, Error, ErrorKind, Mutation, Operation, Plan, Services, Settings};

#[boxed]
impl Mutation for SetRoleRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::SetRole)
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let SetRoleRequest { grantee, role } = self.clone();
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
        let access = context.access();
        if grantee == ALL_CLIENTS || access.owner_of(&grantee).is_some() || access.namespace_of(&grantee).is_some() {
            let hint = "name a user, `@GROUP`, or a robot from `cluster-cli robot create NAME`";
            let message = "anonymous clients, users' robots, team robots and team groups cannot have a role";
            return Err(Error::invalid(message, hint));
        }
        let subject = format!("the role of {grantee}");
        let settings = |role: &Role| Settings::default().with("role", [role]);
        let plan = match (role, access.roles.get(&grantee)) {
            (Some(role), old) => {
                let command = CliCommand::new("role set").arg(&grantee).arg(role);
                Plan::put(old.is_some(), &subject, settings(&role).diff(old.map(settings).as_ref()), command)
            }
            (None, Some(_)) => Plan::new(Action::Remove, subject, CliCommand::new("role remove").arg(&grantee)),
            (None, None) => {
                let hint = "run `cluster-cli role list`; an account also has the roles of its groups";
                return Err(Error::new(ErrorKind::UnknownTarget, format!("no role is assigned to `{grantee}`"), hint));
            }
        };
        let groups = access.account(&grantee).into_iter().flat_map(Principal::all_groups);
        let kept =
            groups.filter_map(|group| Some((*access.roles.get(&format!("{GROUP_PREFIX}{group}"))?, group))).max();
        let kept = kept.filter(|(kept, _)| Some(*kept) > role);
        let warning = kept.map(|(kept, group)| format!("`{grantee}` keeps the role `{kept}` through `@{group}`"));
        let plan = plan.warn(WarningCode::NoEffect, warning);
        Ok(plan.proposing(Command::Auth(AuthChange::Identity(IdentityChange::SetRole { grantee, role }))))
    }
}

pub fn list(access: &AccessControl) -> ListRolesResponse {
    let roles =
        access.roles.iter().map(|(grantee, role)| RoleAssignment { grantee: grantee.clone(), role: role.to_string() });
    ListRolesResponse { roles: roles.collect() }
}

pub fn show(services: &Services) -> Result<ListRolesResponse, Error> {
    Ok(list(&*services.metadata.access()?))
}
