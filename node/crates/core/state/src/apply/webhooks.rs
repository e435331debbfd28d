//! Manages webhook subscriptions, their owner nodes and their delivery progress.
//!
//! Only the node that holds a webhook's fence may advance its cursor. Any other change to the cursor or the receiver
//! revokes the claim, so that the owner reloads the webhook from the state.

use std::collections::BTreeMap;

use domain::NodeId;
use domain::event::{Kind, Kinds, Position};
use domain::role::team_name;

use super::namespaces::check_inside;
use super::{ApplyContext, ApplyError, check_limit, check_prefix, names, require};
use crate::command::{DeliveryReport, EventsChange, WebhookChange};
use crate::level::WEBHOOK_GAPS_LEVEL;
use crate::outcome::{InvalidCommand, LimitKind, Refusal, TeamRefusal};
use crate::rows::{Deliveries, Egress, Principal, SITE_KINDS, Subscription, Webhook};
use crate::table::Error;
use crate::table::events::{deliveries_key, event_log, team_kinds_key, webhook_key, webhooks};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

/// The events that mirrors follow.
const MIRRORED_KINDS: &[Kind] =
    &[Kind::ManifestPushed, Kind::ManifestDeleted, Kind::TagMoved, Kind::TagDeleted, Kind::RepositoryDeleted];

/// Part of format level 14. The operators' webhooks have a limit of their own.
const NAMESPACE_WEBHOOKS_MAX: usize = 20;
const TEAM_WEBHOOKS_MAX: usize = 5_000;

impl ApplyContext<'_> {
    /// Authorizes a user without a role, who may only change the team webhooks of the namespaces that they administer.
    pub(super) fn authorize_team_webhook(&self, user: &Principal, change: &EventsChange) -> Result<(), ApplyError> {
        let EventsChange::Webhook(name, change) = change else { return Err(Refusal::Denied.into()) };
        let (namespace, _) = team_name(name).ok_or(Refusal::Denied)?;
        self.require_admin(user, namespace)?;
        let before: Option<Webhook> = self.state.row(&webhook_key(name))?;
        // Security control: operator-webhook-not-taken-over
        if before.is_some_and(|hook| !hook.subscription.belongs_to_team) {
            return Err(Refusal::Denied.into());
        }
        match change {
            // Security control: team-creates-only-team-webhooks
            WebhookChange::Set { subscription, .. } if !subscription.belongs_to_team => Err(Refusal::Denied.into()),
            _ => Ok(()),
        }
    }

    /// Checks a webhook's owners, and the limits for a new one. A team's webhook stays the team's and in its namespace,
    /// because they know its signing secret and may run its receiver.
    fn admit_webhook(&self, name: &str, before: Option<&Webhook>, after: &Subscription) -> Result<(), ApplyError> {
        let namespace = after.namespace(name);
        if after.belongs_to_team {
            check_inside(namespace.ok_or(TeamRefusal::Name)?, &after.prefix)?;
        }
        match before {
            Some(hook) if hook.subscription.belongs_to_team == after.belongs_to_team => return Ok(()),
            Some(_) => return Err(InvalidCommand::WebhookConflict.into()),
            None => {}
        }
        let all = webhooks(self.state)?;
        let teams: Vec<&str> = all.iter().filter_map(|(other, hook)| hook.subscription.namespace(other)).collect();
        let Some(namespace) = namespace else {
            return check_limit(LimitKind::Webhooks, all.len() - teams.len() + 1, self.rules.webhooks_max);
        };
        let existing = teams.iter().copied();
        self.check_namespace_limit(LimitKind::NamespaceWebhooks, namespace, existing, NAMESPACE_WEBHOOKS_MAX)?;
        check_limit(LimitKind::TeamWebhooks, teams.len() + 1, TEAM_WEBHOOKS_MAX)
    }

    pub(super) fn set_egress(&mut self, egress: &Egress) -> Result<(), ApplyError> {
        check_limit(LimitKind::Egress, egress.networks.len() + egress.ports.len(), self.rules.egress_max)?;
        // Revoke all claims, because open connections were checked against the old egress rules.
        for (name, hook) in webhooks(self.state)? {
            self.fence_webhook(&name, hook, None)?;
        }
        Ok(self.state.put(space::root(Space::Egress), egress)?)
    }

    fn fence_webhook(&mut self, name: &str, hook: Webhook, owner: Option<NodeId>) -> Result<(), Error> {
        self.state.put(webhook_key(name), &Webhook { owner, fence: self.index, ..hook })
    }

    pub(super) fn change_webhook(&mut self, name: &str, change: &WebhookChange) -> Result<(), ApplyError> {
        let before: Option<Webhook> = self.state.row(&webhook_key(name))?;
        self.has_changed_team_webhook = match change {
            WebhookChange::Set { subscription, .. } => subscription.belongs_to_team,
            _ => before.as_ref().is_some_and(|hook| hook.subscription.belongs_to_team),
        };
        let mut deliveries: Deliveries = self.state.row(&deliveries_key(name))?.unwrap_or_default();
        let (progress, newest) = (&mut deliveries.progress, event_log(self.state)?.newest);
        let should_cancel_redelivery = self.meta.format_level >= WEBHOOK_GAPS_LEVEL;
        let hook = match (change, before) {
            (WebhookChange::Set { subscription, replaces }, before) => {
                require(before.as_ref().map(|hook| hook.changed) == *replaces, InvalidCommand::WebhookConflict)?;
                self.check_subscription(name, subscription)?;
                self.admit_webhook(name, before.as_ref(), subscription)?;
                if before.is_none() {
                    progress.cursor = newest;
                }
                let (subscription, is_paused) = (*subscription.clone(), before.is_some_and(|hook| hook.is_paused));
                Webhook { subscription, changed: self.index, is_paused, owner: None, fence: self.index }
            }
            (_, None) => return Err(InvalidCommand::UnknownWebhook.into()),
            (WebhookChange::Remove, Some(_)) => {
                self.state.delete(webhook_key(name))?;
                self.state.delete(deliveries_key(name))?;
                return Ok(self.update_subscribed_kinds()?);
            }
            (WebhookChange::Pause(is_paused), Some(hook)) => {
                return Ok(self.state.put(webhook_key(name), &Webhook { is_paused: *is_paused, ..hook })?);
            }
            (WebhookChange::Replay(from), Some(hook)) => {
                // Clamp the cursor, so that a replay never skips future events.
                progress.cursor = Position::before(*from).min(newest);
                progress.done.clear();
                progress.dead_lettered.retain(|position| *position <= progress.cursor);
                if should_cancel_redelivery {
                    progress.redeliver.retain(|position| progress.dead_lettered.contains(position));
                }
                hook
            }
            (WebhookChange::Redeliver(positions), Some(hook)) => {
                progress.redeliver.extend(if positions.is_empty() { &progress.dead_lettered } else { positions });
                progress.redeliver.sort();
                progress.redeliver.dedup();
                check_limit(LimitKind::Events, progress.redeliver.len(), self.rules.positions_max)?;
                progress.dead_lettered.retain(|position| progress.redeliver.binary_search(position).is_err());
                hook
            }
            (WebhookChange::Discard, Some(hook)) => {
                progress.dead_lettered.clear();
                if should_cancel_redelivery {
                    progress.redeliver.clear();
                    progress.gaps = 0;
                }
                hook
            }
        };
        self.state.put(deliveries_key(name), &deliveries)?;
        self.fence_webhook(name, hook, None)?;
        Ok(self.update_subscribed_kinds()?)
    }

    fn check_subscription(&self, name: &str, subscription: &Subscription) -> Result<(), ApplyError> {
        let Subscription { receiver, sealed, prefix, tags, .. } = subscription;
        require(names::is_repository(name), InvalidCommand::WebhookName)?;
        check_prefix(prefix)?;
        check_limit(LimitKind::WebhookBytes, receiver.len() + sealed.len(), self.rules.webhook_bytes_max)?;
        self.check_globs(tags)
    }

    /// Updates the set of event kinds that webhooks, mirrors and sites subscribe to, so that those kinds are recorded.
    /// A team's webhook only has them recorded under its own prefix.
    pub(super) fn update_subscribed_kinds(&mut self) -> Result<(), Error> {
        let mirrored = Kinds::from_slice(if self.state.has_rows(Space::Mirrors)? { MIRRORED_KINDS } else { &[] });
        let followed = Kinds::from_slice(if self.state.has_rows(Space::Sites)? { SITE_KINDS } else { &[] });
        let mut everywhere = mirrored.union(followed);
        let mut by_prefix: BTreeMap<String, Kinds> = BTreeMap::new();
        for (name, Webhook { subscription, .. }) in webhooks(self.state)? {
            let kinds = match subscription.namespace(&name) {
                Some(_) => by_prefix.entry(subscription.prefix.clone()).or_default(),
                None => &mut everywhere,
            };
            *kinds = kinds.union(subscription.kinds);
        }
        self.replace_team_kinds(by_prefix)?;
        self.change_event_log(|log| log.subscribed = everywhere)
    }

    fn replace_team_kinds(&mut self, mut wanted: BTreeMap<String, Kinds>) -> Result<(), Error> {
        let root = space::root(Space::EventLog);
        let stored: Vec<(String, Kinds)> = self.state.list(&root, Some(root.clone()), usize::MAX)?;
        for (prefix, before) in stored {
            let after = wanted.remove(&prefix);
            if after != Some(before) {
                self.state.set(team_kinds_key(&prefix), after.as_ref())?;
            }
        }
        wanted.iter().try_for_each(|(prefix, kinds)| self.state.put(team_kinds_key(prefix), kinds))
    }

    pub(super) fn claim_webhooks(&mut self, node: NodeId, names: &[String]) -> Result<(), ApplyError> {
        check_limit(LimitKind::Webhooks, names.len(), self.rules.webhooks_max)?;
        self.require_node(node)?;
        for name in names {
            if let Some(hook) = self.state.row(&webhook_key(name))? {
                self.fence_webhook(name, hook, Some(node))?;
            }
        }
        Ok(())
    }

    pub(super) fn record_deliveries(&mut self, reports: &[DeliveryReport]) -> Result<(), ApplyError> {
        check_limit(LimitKind::Webhooks, reports.len(), self.rules.webhooks_max)?;
        for progress in reports.iter().map(|report| &report.deliveries.progress) {
            let longest = progress.done.len().max(progress.dead_lettered.len()).max(progress.redeliver.len());
            check_limit(LimitKind::Events, longest, self.rules.positions_max)?;
        }
        for DeliveryReport { name, fence, deliveries } in reports {
            if self.state.row::<Webhook>(&webhook_key(name))?.is_none_or(|hook| hook.fence != *fence) {
                continue;
            }
            let mut attempts = self.state.row::<Deliveries>(&deliveries_key(name))?.unwrap_or_default().attempts;
            attempts.extend(&deliveries.attempts);
            attempts.drain(..attempts.len().saturating_sub(self.rules.attempts_max));
            self.state.put(deliveries_key(name), &Deliveries { progress: deliveries.progress.clone(), attempts })?;
        }
        Ok(())
    }
}
