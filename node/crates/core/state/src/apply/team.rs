//! Authorizes and dispatches the commands of teams (format level 14 and later).

use domain::role::team_name;

use super::{ApplyContext, ApplyError, ApplyResult, names};
use crate::command::TeamChange;
use crate::outcome::{InvalidCommand, Outcome, Refusal, TeamRefusal};
use crate::rows::Actions;

impl ApplyContext<'_> {
    pub(super) fn change_team(&mut self, change: &TeamChange) -> ApplyResult {
        match change {
            TeamChange::SetGroup { name, members } => self.set_team_group(name, members)?,
            TeamChange::SetPolicy { prefix, .. } if !names::is_repository(prefix) => {
                return Err(InvalidCommand::Prefix.into());
            }
            TeamChange::SetPolicy { prefix, policy } => self.set_team_policy(prefix, policy)?,
            TeamChange::SetDescription { repository, text } => self.set_description(repository, text)?,
            TeamChange::ApproveIssuer { url, prefix, is_approved } => self.approve_issuer(url, prefix, *is_approved)?,
            TeamChange::SetDisabled { name, is_disabled } => self.set_disabled(name, *is_disabled)?,
            TeamChange::ChangePassword { name, before, after } => self.change_password(name, before, after)?,
            TeamChange::RecordRefusals(pushes) => self.record_refusals(pushes)?,
            TeamChange::CreateNamespace { name, keeps_trash } => self.create_namespace(name.as_str(), *keeps_trash)?,
            TeamChange::RemoveNamespace { name, trash_ms } => self.remove_namespace(name.as_str(), *trash_ms)?,
            TeamChange::AdvanceRemoval(name) => self.advance_removal(name.as_str())?,
        }
        Ok(Outcome::Done)
    }

    /// Authorizes a client that has only its grants.
    pub(super) fn authorize_team_change(&self, client: &str, change: &TeamChange) -> Result<(), ApplyError> {
        let namespace = match change {
            TeamChange::SetGroup { name, .. } => team_name(name).ok_or(TeamRefusal::Name)?.0,
            TeamChange::SetPolicy { prefix, .. } => prefix.as_str(),
            TeamChange::SetDescription { repository, .. } => {
                // Security control: description-requires-push
                return self.check_permission(client, repository, Actions::PUSH, &[]);
            }
            TeamChange::SetDisabled { name, is_disabled } => {
                return self.authorize_disabling(client, name, *is_disabled);
            }
            _ => return Err(Refusal::Denied.into()),
        };
        self.require_admin(&self.acting_user(client)?, namespace)
    }
}
