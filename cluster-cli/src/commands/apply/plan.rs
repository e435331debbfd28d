//! Compares a file with a cluster, and decides what to change. Performs no I/O.

use std::collections::BTreeSet;

use domain::Durability;
use itertools::Itertools as _;
use serde::Serialize;
use toml::Value;

use super::document::Problem;
use super::export::{Fields, entries, without_inherited};
use super::file::SettingsFile;
use super::settings::{Names, Policies, Policy, ResourceId, Settings, Snapshot, ancestors, effective, inherited};
use crate::output::units;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Create,
    Update,
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    NotApplied,
    PartlyApplied,
    Applied,
    /// The error says whether the request may have taken effect.
    Failed,
}

/// Both values are `None` for a secret.
#[derive(Debug, Serialize)]
pub(super) struct FieldChange {
    pub(super) key: String,
    pub(super) before: Option<Value>,
    pub(super) after: Option<Value>,
}

#[derive(Debug, Serialize)]
pub(super) struct Change {
    pub(super) action: Action,
    #[serde(flatten)]
    pub(super) id: ResourceId,
    pub(super) fields: Vec<FieldChange>,
    pub(super) status: Status,
}

#[derive(Default, Serialize)]
pub(super) struct Plan {
    pub(super) changes: Vec<Change>,
    /// The number of the file's entries that need no change.
    pub(super) unchanged: usize,
    /// Resources that stay although the file does not declare them.
    pub(super) unmanaged: Vec<ResourceId>,
    pub(super) warnings: Vec<String>,
    /// All settings of the cluster after the changes.
    #[serde(skip)]
    pub(super) target: Settings,
}

pub(super) fn plan(file: &SettingsFile, cluster: &Snapshot, prune: bool) -> Plan {
    let mut plan = Plan { target: target(file, &cluster.settings, prune), ..Plan::default() };
    let (before, after) = (entries(&cluster.settings), entries(&plan.target));
    for id in before.keys().merge(after.keys()).dedup() {
        let own = |fields: &Fields| without_inherited(&cluster.settings, id, fields.clone());
        let (action, mut fields) = match (before.get(id), after.get(id)) {
            (Some(old), Some(new)) => (Action::Update, compare(old, new)),
            (None, new) => (Action::Create, compare(&Fields::new(), &new.map(own).unwrap_or_default())),
            (Some(old), None) => (Action::Delete, compare(&own(old), &Fields::new())),
        };
        if let ResourceId::Webhook { name } = id {
            let secrets = cluster.changed_secrets.get(name).into_iter().flatten();
            fields.extend(secrets.map(|key| FieldChange { key: key.clone(), before: None, after: None }));
        }
        if action != Action::Update || !fields.is_empty() {
            plan.changes.push(Change { action, id: id.clone(), fields, status: Status::NotApplied });
        } else if file.declares(id) {
            plan.unchanged += 1;
        } else if is_prunable(id) {
            plan.unmanaged.push(id.clone());
        }
    }
    for section in plan.unmanaged.iter().filter(|_| prune).map(ResourceId::section).dedup() {
        plan.warnings.push(format!(
            "the file has no `{section}` key, so none is pruned; to delete them all, put `{section} = []` at its top"
        ));
    }
    plan.warnings.extend(policy_warnings(file, &cluster.settings.policies, &plan.target.policies));
    plan
}

fn is_prunable(id: &ResourceId) -> bool {
    !id.is_self_service() && *id != ResourceId::policy("")
}

fn target(file: &SettingsFile, current: &Settings, prune: bool) -> Settings {
    let stays = |id: ResourceId| !(prune && file.sections.contains(id.section()) && is_prunable(&id));
    let (mut target, declared) = (current.clone(), file.settings.clone());
    target.policies.retain(|prefix, _| stays(ResourceId::policy(prefix)));
    target.groups.retain(|name, _| stays(ResourceId::Group { name: name.clone() }));
    target.grants.retain(|(prefix, to), _| stays(ResourceId::Grant { prefix: prefix.clone(), grantee: to.clone() }));
    target.webhooks.retain(|name, _| stays(ResourceId::Webhook { name: name.clone() }));
    // A prefix sorts after its parents, so their values are final by then.
    for (prefix, mut policy) in declared.policies {
        let parent = inherited(&target.policies, &prefix);
        if let Some(root) = current.policies.get("").filter(|_| prefix.is_empty()) {
            complete_root(&mut policy, root);
        }
        policy.durability = policy.durability.or(parent.durability);
        policy.sparse = policy.sparse.or(parent.sparse);
        policy.immutable_tags = policy.immutable_tags.or(parent.immutable_tags);
        target.policies.insert(prefix, policy);
    }
    target.groups.extend(declared.groups);
    target.grants.extend(declared.grants);
    for (name, mut hook) in declared.webhooks {
        if let Some(stored) = current.webhooks.get(&name).filter(|_| hook.receiver.is_empty()) {
            hook.receiver.clone_from(&stored.receiver);
        }
        target.webhooks.insert(name, hook);
    }
    target
}

/// The empty prefix has no parent. It keeps the two settings that cannot be off, and the others are turned off.
fn complete_root(declared: &mut Policy, current: &Policy) {
    fn complete<T: Default + PartialEq>(declared: &mut Option<T>, current: &Option<T>) {
        let value = declared.take().unwrap_or_default();
        *declared = (current.is_some() || value != T::default()).then_some(value);
    }
    declared.durability = declared.durability.or(current.durability);
    declared.gc_grace_ms = declared.gc_grace_ms.or(current.gc_grace_ms);
    complete(&mut declared.placement, &current.placement);
    complete(&mut declared.retention, &current.retention);
    complete(&mut declared.trash_ms, &current.trash_ms);
}

fn compare(before: &Fields, after: &Fields) -> Vec<FieldChange> {
    let find = |fields: &Fields, key| fields.iter().find(|(name, _)| *name == key).map(|(_, value)| value.clone());
    let keys = after.iter().chain(before).map(|(key, _)| *key).unique();
    keys.map(|key| FieldChange { key: key.to_owned(), before: find(before, key), after: find(after, key) })
        .filter(|field| field.before != field.after)
        .collect()
}

/// Warns about protections that end, and about policies outside the file that override a change.
fn policy_warnings(file: &SettingsFile, before: &Policies, after: &Policies) -> Vec<String> {
    let mut warnings = Vec::new();
    for prefix in before.keys().merge(after.keys()).dedup() {
        let id = ResourceId::policy(prefix);
        let [old, new] = [before, after].map(|all| effective(all, prefix, |policy| &policy.immutable_tags));
        let dropped = old.difference(&new).filter(|glob| !glob.starts_with('!')).map(String::as_str);
        let excluded = new.difference(&old).filter(|_| !old.is_empty()).filter_map(|glob| glob.strip_prefix('!'));
        for glob in dropped.chain(excluded) {
            warnings.push(format!(
                "{id}: tags that match `{glob}` lose their protection, so clients and retention may delete them"
            ));
        }
        if let [(1..), 0] = [before, after].map(|all| effective(all, prefix, |policy| &policy.trash_ms)) {
            warnings.push(format!("{id}: the trash is turned off, so later deletions cannot be undone"));
        }
        let overrides = [
            ("durability", is_override(before, after, prefix, |policy| &policy.durability)),
            ("schema1", is_override(before, after, prefix, |policy| &policy.schema1)),
            ("sparse", is_override(before, after, prefix, |policy| &policy.sparse)),
            ("immutable_tags", is_override(before, after, prefix, |policy| &policy.immutable_tags)),
            ("placement", is_override(before, after, prefix, |policy| &policy.placement)),
            ("retention", is_override(before, after, prefix, |policy| &policy.retention)),
            ("trash", is_override(before, after, prefix, |policy| &policy.trash_ms)),
        ];
        let keys = overrides.iter().filter(|(_, is_override)| *is_override).map(|(key, _)| key).join(", ");
        if !keys.is_empty() && !file.declares(&id) {
            warnings.push(format!("{id} is not in the file and keeps its own {keys}; add it, or use --prune"));
        }
    }
    warnings
}

/// True if the setting changes for the parent of `prefix`, and `prefix` does not follow.
fn is_override<T: Clone + Default + PartialEq>(
    before: &Policies,
    after: &Policies,
    prefix: &str,
    setting: fn(&Policy) -> &Option<T>,
) -> bool {
    ancestors(prefix).nth(1).is_some_and(|parent| {
        let new = effective(after, parent, setting);
        new != effective(before, parent, setting) && new != effective(after, prefix, setting)
    })
}

/// Finds the problems that a node cannot find by checking one request at a time, and references to missing things.
pub(super) fn validate(file: &SettingsFile, cluster: &Snapshot, target: &Settings) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (name, members) in &file.settings.groups {
        for member in members.difference(&cluster.accounts) {
            let reason = format!(
                "there is no user or robot `{member}`; create it first with `cluster-cli user add` or `robot create`"
            );
            problems.push(file.problem(&ResourceId::Group { name: name.clone() }, "members", &reason));
        }
    }
    for (name, _) in target.webhooks.iter().filter(|(_, hook)| hook.receiver.is_empty()) {
        let reason = "it does not exist yet, so it needs `url` or `url_env`";
        problems.push(file.problem(&ResourceId::Webhook { name: name.clone() }, "url", reason));
    }
    for (prefix, policy) in &target.policies {
        let [old, new] = [&cluster.settings.policies, &target.policies].map(|all| {
            (effective(all, prefix, |policy| &policy.placement), effective(all, prefix, |policy| &policy.durability))
        });
        if old != new
            && let Some((key, reason)) = check_placement(cluster, policy, &new.0)
        {
            problems.push(file.problem(&ResourceId::policy(prefix), key, &reason));
        }
    }
    problems
}

fn check_placement(cluster: &Snapshot, policy: &Policy, placement: &Names) -> Option<(&'static str, String)> {
    if let Some(region) = policy.placement.iter().flatten().find(|region| !cluster.regions.contains_key(*region)) {
        let known = cluster.regions.keys().join(", ");
        return Some(("placement", format!("`{region:.64}` is not a region that stores blobs; choose from {known}")));
    }
    let regions = cluster.regions.iter().filter(|(region, _)| placement.is_empty() || placement.contains(*region));
    let replicas = regions.map(|(_, domain)| domain).collect::<BTreeSet<_>>().len() as u64;
    let Some(Durability::AtLeast(needed)) = policy.durability else { return None };
    (u64::from(needed) > replicas).then(|| {
        let replicas = units::count(replicas, "replica");
        ("durability", format!("durability is {needed}, but the placement allows {replicas}; lower it, or add regions"))
    })
}
