//! Records the owner of each setting that both operators and a team may change (format level 16 and later).
//!
//! The owner is whichever of the two changed or deleted the setting last. The other's settings file leaves it alone.

use domain::actor::{Actor, ActorType};
use domain::role::{robot_owner, team_name};

use super::namespaces::first_component;
use super::{ApplyContext, ApplyResult};
use crate::access::client_name;
use crate::command::{AuthChange, Command, EventsChange, GateChange, TeamChange, WebhookChange};
use crate::condition::Resource;
use crate::level::NAMESPACES_LEVEL;
use crate::rows::Gate;
use crate::table::Error;
use crate::table::read::{ReadState, parse_key};
use crate::table::team::{OwnerRow, Tombstone, owner_key};
use crate::table::version::resource_version;

/// The deletions by each party that a top-level namespace remembers. Part of format level 16.
const TOMBSTONES_MAX: u64 = 10_000;

fn changed_resource(command: &Command) -> Option<Resource> {
    Some(match command {
        Command::Auth(AuthChange::Grant { prefix, grantee, .. }) => {
            Resource::Grant { prefix: prefix.clone(), grantee: grantee.clone() }
        }
        Command::Auth(AuthChange::SetPrincipal(set)) => Resource::Principal(set.name.clone()),
        Command::Auth(AuthChange::RemovePrincipal { name }) => Resource::Principal(name.clone()),
        Command::Team(TeamChange::SetGroup { name, .. }) => Resource::TeamGroup(name.clone()),
        Command::Team(TeamChange::SetPolicy { prefix, .. }) => Resource::TeamPolicy(prefix.clone()),
        Command::Gate(GateChange::SetGate { prefix, .. }) if Gate::is_team(prefix) => Resource::Gate(prefix.clone()),
        Command::Events(EventsChange::Webhook(name, WebhookChange::Set { .. } | WebhookChange::Remove)) => {
            Resource::Webhook(name.clone())
        }
        _ => return None,
    })
}

impl ApplyContext<'_> {
    pub(super) fn dispatch_with_owner(&mut self, command: &Command) -> ApplyResult {
        let Some(resource) = changed_resource(command) else { return self.dispatch_checked(command) };
        let before = resource_version(self.state, &resource)?;
        let outcome = self.dispatch_checked(command)?;
        let after = resource_version(self.state, &resource)?;
        if after != before {
            self.record_owner(&resource, after.is_none())?;
        }
        Ok(outcome)
    }

    /// The prefix, kind and name of a setting that both parties may change. The kinds are those of a settings file.
    fn shared_setting<'a>(&self, resource: &'a Resource) -> Result<Option<[&'a str; 3]>, Error> {
        let of_team = |kind: &'a str, name: &'a str| team_name(name).map(|(namespace, _)| [namespace, kind, name]);
        Ok(match resource {
            // Any user can grant anything to their own robot.
            Resource::Grant { grantee, .. } if robot_owner(grantee).is_some() && !self.is_user(grantee)? => None,
            Resource::Grant { prefix, grantee } => Some([prefix.as_str(), "grant", grantee.as_str()]),
            Resource::Principal(name) if !self.is_user(name)? => of_team("robot", name),
            Resource::TeamGroup(name) => of_team("group", name),
            Resource::Webhook(name) if self.has_changed_team_webhook => of_team("webhook", name),
            Resource::TeamPolicy(prefix) => Some([prefix.as_str(), "policy", prefix.as_str()]),
            Resource::Gate(id) => Some([Gate::prefix_of(id), "gate", Gate::prefix_of(id)]),
            _ => None,
        })
    }

    pub(super) fn record_owner(&mut self, resource: &Resource, is_deleted: bool) -> Result<(), Error> {
        let actor = &self.proposal.actor;
        // A node that seals a webhook's secrets again does not change its settings.
        let is_node = client_name(actor).is_none() && Actor::parse(actor).kind == Some(ActorType::System);
        if is_node || self.meta.format_level < NAMESPACES_LEVEL {
            return Ok(());
        }
        let Some([prefix, kind, name]) = self.shared_setting(resource)? else { return Ok(()) };
        // Security control: setting-owner-recorded
        let is_team = self.client().is_some();
        let setting = format!("{prefix}\0{kind} {name}");
        self.state.put(owner_key(&setting), &OwnerRow { is_team, changed: self.index })?;
        if is_deleted {
            self.remember_deleted_setting(&format!("{}\0~{}-", first_component(prefix), u8::from(is_team)), setting)?;
        }
        Ok(())
    }

    /// Appends to a list, and forgets its oldest deletion if the list is full.
    fn remember_deleted_setting(&mut self, list: &str, setting: String) -> Result<(), Error> {
        let start = owner_key(list);
        let last = self.last_with_prefix(&start)?.map(|(key, _)| parse_key::<String>(&key, start.len())).transpose()?;
        let number = last.and_then(|text| text.parse::<u64>().ok()).unwrap_or(0) + 1;
        let key = |number: u64| owner_key(&format!("{list}{number:020}"));
        self.state.put(key(number), &Tombstone { setting, deleted: self.index })?;
        let oldest = key(number.saturating_sub(TOMBSTONES_MAX));
        let Some(Tombstone { setting, deleted }) = self.state.row(&oldest)? else { return Ok(()) };
        if self.state.row::<OwnerRow>(&owner_key(&setting))?.is_some_and(|row| row.changed == deleted) {
            self.state.delete(owner_key(&setting))?;
        }
        self.state.delete(oldest)
    }
}
