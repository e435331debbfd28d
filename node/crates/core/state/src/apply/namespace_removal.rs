//! Creates and removes namespaces (format level 16 and later).
//!
//! The first command of a removal ends all writes to the namespace. The leader then proposes bounded steps, each of
//! which works out what is left from the state alone. A step that is repeated or late therefore does no harm.

pub(crate) mod belongings;

use domain::RepositoryName;

use self::belongings::{belongings, entries_under};
use super::trash::check_trash_period;
use super::{ApplyContext, ApplyError, ApplyResult};
use crate::access::covers;
use crate::command::{
    AuthChange, Command, EventsChange, GateChange, RemoteChange, ScanChange, TeamChange, TrashChange, WebhookChange,
};
use crate::level::{IN_USE_LEVEL, OWNERSHIP_LEVEL};
use crate::outcome::{Outcome, TeamRefusal};
use crate::rows::{Gate, NamespaceRemoval, NamespaceRow, TrashAction};
use crate::table::Error;
use crate::table::identity::named;
use crate::table::read::{ReadState, decode};
use crate::table::space::{self, Space};
use crate::table::trash::usage_key;

/// The last stage of a removal that the remaining content allows.
pub(crate) fn reachable_stage(state: &impl ReadState, name: &str) -> Result<u32, Error> {
    for (space, stage) in [
        (Space::Repositories, NamespaceRemoval::ACCESS),
        (Space::TrashJobs, NamespaceRemoval::ACCESS),
        (Space::TrashUsage, NamespaceRemoval::RULES),
        (Space::ScanBlobEntries, NamespaceRemoval::RULES),
    ] {
        if !entries_under(state, space, name, 1)?.is_empty() {
            return Ok(stage);
        }
    }
    let is_moving = state.placement_move()?.is_some_and(|moving| covers(name, &moving.prefix));
    Ok(if is_moving { NamespaceRemoval::RULES } else { NamespaceRemoval::PLACEMENT })
}

pub(super) fn check_not_removed(state: &impl ReadState, name: &str) -> Result<(), ApplyError> {
    state.namespace_removal(name)?.map_or(Ok(()), |(namespace, _)| Err(TeamRefusal::Removed { namespace }.into()))
}

impl ApplyContext<'_> {
    /// Refuses a command that adds a setting to a removed namespace. An existing policy can still change, because its
    /// placement may keep a region from leaving.
    pub(super) fn check_settings_not_removed(&self, command: &Command) -> Result<(), ApplyError> {
        let names: Vec<&str> = match command {
            Command::Auth(AuthChange::Grant { prefix, grantee, grant: Some(_) }) => {
                // A refusal would tell another team that the grantee's namespace once existed.
                let is_hidden = self.client().is_some() && self.meta.format_level >= OWNERSHIP_LEVEL;
                self.namespace_of(grantee)?.filter(|_| !is_hidden).into_iter().chain([prefix.as_str()]).collect()
            }
            Command::Auth(AuthChange::SetPrincipal(set)) => Vec::from_iter(self.namespace_of(&set.name)?),
            Command::SetPolicy(set) if !self.state.contains_key(&space::policy(&set.prefix))? => {
                vec![set.prefix.as_str()]
            }
            Command::Team(TeamChange::SetGroup { name, .. }) => Vec::from_iter(name.rsplit_once('/').map(|it| it.0)),
            Command::Team(TeamChange::SetPolicy { prefix, .. } | TeamChange::ApproveIssuer { prefix, .. }) => {
                vec![prefix.as_str()]
            }
            Command::Gate(GateChange::SetGate { prefix, gate: Some(_) }) => vec![Gate::prefix_of(prefix)],
            Command::Gate(GateChange::SetOverride { repository, .. }) => vec![repository.as_str()],
            Command::Scan(ScanChange::SetExceptions { set, .. }) => set.iter().map(|new| &*new.key.prefix).collect(),
            Command::Events(EventsChange::Webhook(_, WebhookChange::Set { subscription, .. })) => {
                vec![subscription.prefix.as_str()]
            }
            Command::Remote(RemoteChange::SetUpstream(row)) => vec![row.prefix.as_str()],
            Command::Remote(RemoteChange::SetMirror(row)) => vec![row.prefix.as_str()],
            Command::Remote(RemoteChange::SetImport(job)) => vec![job.names.prefix.as_str()],
            _ => return Ok(()),
        };
        let client =
            self.client().filter(|_| !self.proposal.source.uses_role && self.meta.format_level >= IN_USE_LEVEL);
        let user = client.map(|client| self.active_principal(client)).transpose()?.flatten();
        for name in names {
            // Only the admins of a name may learn that it was removed. For others it is like any unused name.
            if user.as_ref().map_or(Ok(true), |user| self.is_prefix_admin(user, name))? {
                check_not_removed(self.state, name)?;
            }
        }
        Ok(())
    }

    pub(super) fn create_namespace(&mut self, name: &str, keeps_trash: bool) -> Result<(), ApplyError> {
        let removal_key = named(Space::NamespaceRemovals, name);
        if keeps_trash && self.state.row::<NamespaceRemoval>(&removal_key)?.is_some_and(|row| row.is_waiting()) {
            check_not_removed(self.state, name.rsplit_once('/').map_or("", |(parent, _)| parent))?;
            self.state.delete(removal_key)?;
        } else {
            check_not_removed(self.state, name)?;
        }
        let key = named(Space::Namespaces, name);
        let row: NamespaceRow = self.state.row(&key)?.unwrap_or_default();
        let starts_history = !keeps_trash && self.meta.format_level >= OWNERSHIP_LEVEL;
        let created = if row.exists { row.created } else { starts_history.then_some(self.index) };
        Ok(self.state.put(key, &NamespaceRow { exists: true, created, ..row })?)
    }

    pub(super) fn remove_namespace(&mut self, name: &str, trash_ms: u64) -> Result<(), ApplyError> {
        check_trash_period(trash_ms)?;
        let key = named(Space::NamespaceRemovals, name);
        if trash_ms == 0 || !self.state.contains_key(&key)? {
            let removal = NamespaceRemoval { actor: self.stored_actor()?, trash_ms, stage: 0 };
            self.state.put(key, &removal)?;
        }
        Ok(self.advance_removal(name)?)
    }

    /// Removes the next settings, and frees the name after the last one.
    pub(super) fn advance_removal(&mut self, name: &str) -> Result<(), Error> {
        let key = named(Space::NamespaceRemovals, name);
        let Some(removal) = self.state.row::<NamespaceRemoval>(&key)? else { return Ok(()) };
        let stage = reachable_stage(self.state, name)?;
        let changes_max = self.state.changes() + self.rules.command_rows_max as u64;
        for item in belongings(self.state, name)?.into_iter().filter(|item| item.stage <= stage) {
            if let Command::SetPolicy(policy) = &item.removal {
                // No blob is left to move, so this need not wait for the move of another prefix.
                self.state.delete(space::placement(&policy.prefix))?;
            }
            let removed = match &item.removal {
                // Another team's unchanged settings file must not give its grant to the next robot of this name.
                Command::Auth(AuthChange::Grant { prefix, .. }) if !covers(name, prefix) => {
                    self.dispatch_with_owner(&item.removal)
                }
                removal => self.dispatch(removal),
            };
            if let Err(ApplyError::Storage(error)) = removed {
                return Err(error);
            }
            // An upstream's purge writes to the removal log, which has one row for each revision.
            let is_upstream = matches!(item.removal, Command::Remote(RemoteChange::RemoveUpstream { .. }));
            if is_upstream || self.state.changes() >= changes_max {
                return Ok(());
            }
        }
        let owners = entries_under(self.state, Space::SettingOwners, name, self.rules.command_rows_max)?;
        let has_more = owners.len() >= self.rules.command_rows_max;
        owners.into_iter().try_for_each(|(key, _)| self.state.delete(key))?;
        if has_more {
            return Ok(());
        }
        for (nested, value) in entries_under(self.state, Space::Namespaces, name, usize::MAX)? {
            let row = NamespaceRow { exists: false, ..decode(&nested, &value)? };
            self.state.set(nested, row.removed.and(Some(&row)))?;
        }
        if stage < NamespaceRemoval::PLACEMENT {
            return self.state.put(key, &NamespaceRemoval { stage, ..removal });
        }
        self.state.delete(key)?;
        let row = NamespaceRow { exists: false, removed: Some(self.index), created: None };
        self.state.put(named(Space::Namespaces, name), &row)
    }

    /// Starts to delete or purge a repository, if its namespace is still being removed.
    pub(super) fn clear_repository(&mut self, repository: &RepositoryName) -> ApplyResult {
        let action = match self.state.namespace_removal(repository.as_str())? {
            Some(_) if self.state.repository(repository)?.is_some() => TrashAction::Delete,
            Some((_, removal)) if removal.trash_ms == 0 && self.state.contains_key(&usage_key(repository))? => {
                TrashAction::Purge
            }
            _ => return Ok(Outcome::Done),
        };
        let change = TrashChange::Repository { action, repository: repository.clone(), since: None };
        self.dispatch_checked(&Command::Trash(change)).map(|_| Outcome::Done)
    }
}
