//! Turns a plan into admin API requests, in an order that is safe to interrupt. Performs no I/O.

use domain::Durability;
use itertools::Itertools as _;
use proto::admin::change_webhook_request::Change as WebhookChange;
use proto::admin::check_setting_request::Setting;
use proto::admin::{
    AddWebhook, ChangeWebhookRequest, Globs, Places, Quota as WireQuota, SetGrantRequest, SetGroupRequest,
    SetPolicyRequest,
};

use super::plan::Plan;
use super::settings::{Destination, Grant, Names, Policies, Policy, ResourceId, Settings, Webhook, effective};
use crate::commands::gc::retention::retention_to_wire;
use crate::commands::policy::args::Quota;

pub(super) struct Step {
    /// An index into [`Plan::changes`].
    pub(super) change: usize,
    pub(super) request: Setting,
}

/// In this order, each setting of a repository goes straight from its old to its new value, and no account has a
/// permission that it has neither before nor after.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// A placement can shrink only once the durability fits it.
    LowerDurability,
    /// Children first, so that an exemption is in place before the parent's new rule.
    SetPolicies,
    /// Parents first, so that no child inherits a rule that is about to go.
    Inherit,
    RaiseDurability,
    RemoveMembers,
    SetGrants,
    RevokeGrants,
    AddMembers,
    RemoveWebhooks,
    SetWebhooks,
}

pub(super) fn steps(plan: &Plan, current: &Settings) -> Vec<Step> {
    let mut steps = Vec::new();
    for (change, id) in plan.changes.iter().map(|change| &change.id).enumerate() {
        for (phase, request) in requests(id, current, &plan.target) {
            let position = if phase == Phase::SetPolicies { usize::MAX - change } else { change };
            steps.push(((phase, position), Step { change, request }));
        }
    }
    steps.into_iter().sorted_by_key(|(order, _)| *order).map(|(_, step)| step).collect()
}

fn requests(id: &ResourceId, current: &Settings, target: &Settings) -> Vec<(Phase, Setting)> {
    match id.clone() {
        ResourceId::Policy { prefix } => {
            let requests = policy_requests(&prefix, &current.policies, &target.policies);
            requests.into_iter().map(|(phase, request)| (phase, Setting::Policy(request))).collect()
        }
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

fn policy_requests(prefix: &str, current: &Policies, target: &Policies) -> Vec<(Phase, SetPolicyRequest)> {
    let nothing = SetPolicyRequest { prefix: prefix.to_owned(), ..SetPolicyRequest::default() };
    let [old_durability, new_durability] = [current, target].map(|all| effective(all, prefix, |own| &own.durability));
    let [old_placement, new_placement] = [current, target].map(|all| effective(all, prefix, |own| &own.placement));
    let regions_needed = |durability| if let Durability::AtLeast(count) = durability { count } else { 1 };
    let durability_phase = match regions_needed(new_durability).cmp(&regions_needed(old_durability)) {
        std::cmp::Ordering::Less if old_placement != new_placement => Some(Phase::LowerDurability),
        std::cmp::Ordering::Greater if old_placement != new_placement && target.contains_key(prefix) => {
            Some(Phase::RaiseDurability)
        }
        _ => None,
    };
    let durability = SetPolicyRequest { durability: Some(new_durability.to_string()), ..nothing.clone() };
    let mut requests = Vec::from_iter(durability_phase.map(|phase| (phase, durability)));
    let Some(new) = target.get(prefix) else {
        requests.push((Phase::Inherit, SetPolicyRequest { remove: true, ..nothing }));
        return requests;
    };
    let old = current.get(prefix).cloned().unwrap_or_default();
    let mut set = changed_settings(prefix, &old, new);
    set.durability = set.durability.filter(|_| durability_phase.is_none());
    let dropped = [
        ("placement", old.placement.is_some() && new.placement.is_none()),
        ("retention", old.retention.is_some() && new.retention.is_none()),
        ("schema1", old.schema1.is_some() && new.schema1.is_none()),
        ("trash", old.trash_ms.is_some() && new.trash_ms.is_none()),
    ];
    let inherit = dropped.iter().filter(|(_, is_dropped)| *is_dropped).map(|(key, _)| (*key).to_owned()).collect();
    requests.extend([(Phase::SetPolicies, set), (Phase::Inherit, SetPolicyRequest { inherit, ..nothing.clone() })]);
    requests.retain(|(_, request)| *request != nothing);
    requests
}

fn changed_settings(prefix: &str, old: &Policy, new: &Policy) -> SetPolicyRequest {
    fn changed<T: Clone + PartialEq>(old: &Option<T>, new: &Option<T>) -> Option<T> {
        new.clone().filter(|_| old != new)
    }
    let Quota { bytes, manifests, tags, repositories } = new.quota;
    let immutable_tags = changed(&old.immutable_tags, &new.immutable_tags);
    SetPolicyRequest {
        prefix: prefix.to_owned(),
        durability: changed(&old.durability, &new.durability).map(|durability| durability.to_string()),
        schema1: changed(&old.schema1, &new.schema1),
        sparse: changed(&old.sparse, &new.sparse),
        immutable_tags: immutable_tags.map(|globs| Globs { globs: Vec::from_iter(globs) }),
        gc_grace_ms: changed(&old.gc_grace_ms, &new.gc_grace_ms),
        placement: changed(&old.placement, &new.placement).map(|names| Places { regions: Vec::from_iter(names) }),
        quota: (old.quota != new.quota).then_some(WireQuota { bytes, manifests, tags, repositories }),
        retention: changed(&old.retention, &new.retention).map(retention_to_wire),
        trash_ms: changed(&old.trash_ms, &new.trash_ms),
        ..SetPolicyRequest::default()
    }
}
