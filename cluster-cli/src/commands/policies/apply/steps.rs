//! Turns a plan into admin API requests, in an order that is safe to interrupt. Performs no I/O.

use itertools::Itertools as _;
use proto::admin::change_webhook_request::Change as WebhookChange;
use proto::admin::check_setting_request::Setting;
use proto::admin::{AddWebhook, ChangeWebhookRequest, SetGrantRequest, SetGroupRequest};

use super::plan::Plan;
use super::settings::{Destination, Grant, Names, ResourceId, Settings, Webhook};

pub(super) struct Step {
    /// An index into [`Plan::changes`].
    pub(super) change: usize,
    pub(super) request: Setting,
}

/// In this order, no account has a permission that it has neither before nor after.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// In the order of [`policy::plan`].
    Policies,
    RemoveMembers,
    SetGrants,
    RevokeGrants,
    AddMembers,
    RemoveWebhooks,
    SetWebhooks,
    /// Before the removals, so that an account that moves to another rule is limited in between.
    SetLimits,
    RemoveLimits,
}

pub(super) fn steps(plan: &Plan, current: &Settings) -> Vec<Step> {
    let mut steps = Vec::new();
    for request in policy::plan(&current.policies, &plan.target.policies) {
        let id = ResourceId::policy(&request.prefix);
        let change = plan.changes.partition_point(|change| change.id < id);
        steps.push((Phase::Policies, Step { change, request: Setting::Policy(request) }));
    }
    for (change, id) in plan.changes.iter().map(|change| &change.id).enumerate() {
        for (phase, request) in requests(id, current, &plan.target) {
            steps.push((phase, Step { change, request }));
        }
    }
    steps.into_iter().sorted_by_key(|(order, _)| *order).map(|(_, step)| step).collect()
}

fn requests(id: &ResourceId, current: &Settings, target: &Settings) -> Vec<(Phase, Setting)> {
    match id.clone() {
        ResourceId::Policy { .. } => Vec::new(),
        ResourceId::Group { name } => {
            let [old, new]: [Names; 2] =
                [current, target].map(|all| all.groups.get(&name).cloned().unwrap_or_default());
            let nothing = SetGroupRequest { group: name, ..SetGroupRequest::default() };
            let remove = SetGroupRequest { remove: Vec::from_iter(&old - &new), ..nothing.clone() };
            let add = SetGroupRequest { add: Vec::from_iter(&new - &old), ..nothing.clone() };
            let both = [(Phase::RemoveMembers, remove), (Phase::AddMembers, add)].into_iter();
            both.filter(|(_, set)| *set != nothing).map(|(phase, set)| (phase, Setting::Group(set))).collect()
        }
        ResourceId::Grant { prefix, grantee } => {
            let grant = target.grants.get(&(prefix.clone(), grantee.clone()));
            let Grant { permissions, tags } = grant.cloned().unwrap_or_default();
            let request = SetGrantRequest { prefix, grantee, actions: Some(permissions), tags: Vec::from_iter(tags) };
            vec![(if grant.is_some() { Phase::SetGrants } else { Phase::RevokeGrants }, Setting::Grant(request))]
        }
        ResourceId::Webhook { name } => {
            let hook = target.webhooks.get(&name);
            vec![(if hook.is_some() { Phase::SetWebhooks } else { Phase::RemoveWebhooks }, set_webhook(&name, hook))]
        }
        ResourceId::Limit { subject } => {
            let limit = target.limits.get(&subject).copied();
            let request = Setting::RateLimit(policy::rate_limits::request(&subject, limit));
            vec![(if limit.is_some() { Phase::SetLimits } else { Phase::RemoveLimits }, request)]
        }
    }
}

/// `None` removes the webhook.
pub(super) fn set_webhook(name: &str, hook: Option<&Webhook>) -> Setting {
    let change = hook.cloned().map_or(WebhookChange::Remove(true), |Webhook { destination, settings, .. }| {
        let Destination { url, headers, ca_bundle: authorities } = destination;
        WebhookChange::Add(AddWebhook { url, headers, authorities, settings: Some(settings), replace: true })
    });
    Setting::Webhook(ChangeWebhookRequest { name: name.to_owned(), change: Some(change) })
}
