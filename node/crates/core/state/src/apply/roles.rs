//! Manages the roles and groups of registry accounts, and authorizes commands that rely on a role.

use std::collections::{BTreeMap, BTreeSet};

use domain::Role;
use domain::role::is_operator_name;

use super::{ApplyContext, ApplyError, check_limit, require};
use crate::access::{GROUP_PREFIX, allows_anonymous_writes, client_name, role_grantees};
use crate::command::{AuthChange, Command, EventsChange, IdentityChange, TeamChange};
use crate::outcome::{InvalidCommand, LimitKind, Refusal, TeamRefusal};
use crate::table::access::PrincipalRow;
use crate::table::access_control::ReadAccess as _;
use crate::table::identity::{RoleRow, named};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

/// Part of format level 11.
const ROLES_MAX: usize = 1000;

/// The changes to repositories that grants can also allow.
pub(super) fn is_content_change(command: &Command) -> bool {
    matches!(
        command,
        Command::RecordBlob { .. }
            | Command::MountBlob { .. }
            | Command::DeleteBlobEntry { .. }
            | Command::PutManifest(_)
            | Command::DeleteManifest { .. }
            | Command::DeleteTag { .. }
            | Command::Trash(_)
            | Command::ReportDeployments(_)
            | Command::Team(TeamChange::SetDescription { .. })
    )
}

/// Commands that are not listed need `own`, or are proposed only by nodes.
fn is_allowed_to_operate(command: &Command) -> bool {
    match command {
        Command::Auth(AuthChange::Grant { grantee, grant, .. }) => {
            grant.as_ref().is_none_or(|grant| !allows_anonymous_writes(grantee, grant.actions))
        }
        Command::Auth(
            AuthChange::SetPrincipal(_)
            | AuthChange::RemovePrincipal { .. }
            | AuthChange::AuditOnly { .. }
            | AuthChange::Identity(IdentityChange::SetGroup { .. } | IdentityChange::SetRateLimit { .. }),
        )
        | Command::Events(EventsChange::Webhook(..) | EventsChange::RemoveSite(_))
        | Command::Team(
            TeamChange::SetGroup { .. }
            | TeamChange::SetPolicy { .. }
            | TeamChange::ApproveIssuer { .. }
            | TeamChange::CreateNamespace { .. }
            | TeamChange::RemoveNamespace { .. }
            | TeamChange::SetDisabled { .. },
        )
        | Command::SetPolicy(_)
        | Command::SetCordoned { .. }
        | Command::Consensus(_)
        | Command::SetPaused { .. }
        | Command::SetRegionFlag { .. }
        | Command::CancelDecommission { .. } => true,
        Command::Remote(change) => change.is_operator_change(),
        Command::Gate(change) => change.is_operator_change(),
        Command::Scan(change) => change.is_operator_change(),
        _ => is_content_change(command),
    }
}

impl<'a> ApplyContext<'a> {
    /// The registry client whose grants limit this command. `None` for operators, nodes and uses of a role.
    pub(super) fn client(&self) -> Option<&'a str> {
        client_name(&self.proposal.actor).filter(|_| !self.proposal.source.uses_role)
    }

    /// Checks that the actor still has the role `operate`, and that the role allows the command.
    pub(super) fn authorize_role(&self, command: &Command) -> Result<(), ApplyError> {
        let principal = self.active_principal(client_name(&self.proposal.actor).unwrap_or_default())?;
        let mut has_role = false;
        for grantee in role_grantees(principal.as_ref()) {
            has_role |= self.state.row(&named(Space::Roles, &grantee))? == Some(RoleRow(Role::Operate));
        }
        if has_role && is_allowed_to_operate(command) { Ok(()) } else { Err(Refusal::Denied.into()) }
    }

    pub(super) fn set_role(&mut self, grantee: &str, role: Option<Role>) -> Result<(), ApplyError> {
        let group = grantee.strip_prefix(GROUP_PREFIX);
        // This also excludes `*`, users' robots, and the robots and groups of teams.
        if !is_operator_name(group.unwrap_or(grantee)) && !self.is_user(grantee)? {
            return Err(InvalidCommand::OperatorName.into());
        }
        if role == Some(Role::Own) {
            return Err(Refusal::Denied.into());
        }
        // A role must not pass to a later account of that name.
        if group.is_none() && !self.state.contains_key(&space::principal(grantee))? {
            return Err(InvalidCommand::UnknownPrincipal.into());
        }
        let key = named(Space::Roles, grantee);
        if role.is_some() && !self.state.contains_key(&key)? {
            check_limit(LimitKind::Roles, self.state.access()?.roles.size() + 1, ROLES_MAX)?;
        }
        Ok(self.state.set(key, role.map(RoleRow).as_ref())?)
    }

    pub(super) fn set_group(
        &mut self,
        group: &str,
        replace: bool,
        add: &BTreeSet<String>,
        remove: &BTreeSet<String>,
    ) -> Result<(), ApplyError> {
        require(is_operator_name(group), InvalidCommand::Grantee)?;
        let access = self.state.access()?;
        let replaced = access.members_of(group).take_while(|_| replace).map(|member| &member.name);
        let mut accounts = BTreeMap::new();
        for name in add.iter().chain(remove).chain(replaced) {
            accounts.insert(name.clone(), self.require_principal(name)?);
        }
        for name in add {
            require(self.namespace_of(name)?.is_none(), TeamRefusal::OperatorGroup)?;
        }
        let mut changed = Vec::new();
        for (name, mut row) in accounts {
            let has_changed = if add.contains(&name) {
                row.groups.insert(group.to_owned())
            } else {
                (replace || remove.contains(&name)) && row.groups.remove(group)
            };
            if has_changed {
                check_limit(LimitKind::Groups, row.groups.len(), self.rules.groups_max)?;
                changed.push((space::principal(&name), PrincipalRow { actor: self.proposal.actor.clone(), ..row }));
            }
        }
        Ok(changed.into_iter().try_for_each(|(key, row)| self.state.put(key, &row))?)
    }
}
