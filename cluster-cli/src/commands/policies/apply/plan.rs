//! Compares a file with a cluster, and decides what to change. Performs no I/O.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use proto::admin::PreviewChangeRequest;
use serde::Serialize;
use toml::Value;

use super::document::Problem;
use super::fields::Fields;
use super::file::SettingsFile;
use super::kinds::context::{Merge, Transition};
use super::kinds::{KINDS, Kind, Objection, Settings, Snapshot, policies, robots};
use super::resource::ResourceId;
use super::steps::Step;

/// The kinds whose resources count as unmanaged even if a file has no such section. For the others, a file opts in.
const CORE_SECTIONS: [&str; 5] = ["policy", "group", "grant", "webhook", "limit"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    Create,
    Update,
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Status {
    NotApplied,
    PartlyApplied,
    Applied,
    /// The error says whether the request may have taken effect.
    Failed,
}

/// Both values are `None` for a secret.
#[derive(Debug, Serialize)]
pub(crate) struct FieldChange {
    pub(crate) key: String,
    pub(crate) before: Option<Value>,
    pub(crate) after: Option<Value>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Change {
    pub(crate) action: Action,
    #[serde(flatten)]
    pub(crate) id: ResourceId,
    pub(crate) fields: Vec<FieldChange>,
    pub(crate) status: Status,
}

#[derive(Default, Serialize)]
pub(crate) struct Plan {
    pub(crate) changes: Vec<Change>,
    /// The number of the file's entries that need no change.
    pub(crate) unchanged: usize,
    /// Resources that stay although the file does not declare them.
    pub(crate) unmanaged: Vec<ResourceId>,
    /// Entries that differ from the cluster, but that the other party owns.
    pub(crate) skipped: Vec<ResourceId>,
    /// Resources that stay because the other party manages them, and that the file does not declare.
    pub(crate) managed_by_others: Vec<ResourceId>,
    pub(crate) warnings: Vec<String>,
    /// All settings of the cluster after the changes.
    #[serde(skip)]
    pub(crate) target: Settings,
    /// The plan must not be carried out unless this is empty.
    #[serde(skip)]
    pub(crate) problems: Vec<Problem>,
    /// In a safe order. [`super::steps::waves`] finds those that can be sent together.
    #[serde(skip)]
    pub(crate) steps: Vec<Step>,
    #[serde(skip)]
    pub(crate) previews: Vec<PreviewChangeRequest>,
}

pub(crate) fn plan(file: &SettingsFile, cluster: &Snapshot, prune: bool) -> Plan {
    let complete = plan_without(file, cluster, prune, &BTreeSet::new());
    let changed = complete.changes.iter().map(|change| &change.id);
    let skipped: BTreeSet<_> =
        changed.filter(|id| cluster.settings.foreign.contains(*id) && file.declares(id)).cloned().collect();
    if skipped.is_empty() { complete } else { plan_without(file, cluster, prune, &skipped) }
}

fn plan_without(file: &SettingsFile, cluster: &Snapshot, prune: bool, skipped: &BTreeSet<ResourceId>) -> Plan {
    let target = target(file, cluster, prune, skipped);
    let mut plan = Plan { skipped: skipped.iter().cloned().collect(), ..Plan::default() };
    let owner = if cluster.settings.is_team { "an operator" } else { "its team" };
    let advice = "remove the entry from the file, or pass --take-over";
    for id in skipped {
        plan.warnings.push(format!("{id} is skipped, because {owner} changed or deleted it last; {advice}"));
    }
    for (_, kind) in KINDS {
        add_changes(&mut plan, kind, file, cluster, &target);
    }
    plan.managed_by_others = managed_by_others(file, &target, &plan.unmanaged);
    for section in plan.unmanaged.iter().filter(|_| prune).map(|id| id.section).dedup() {
        plan.warnings.push(format!(
            "the file has no `{section}` key, so none is pruned; to delete them all, put `{section} = []` at its top"
        ));
    }
    let changed = plan.changes.iter().map(|change| change.id.clone()).collect();
    let transition = Transition { file: &file.settings, cluster, target: &target, changed };
    let mut objections = Vec::new();
    for (_, kind) in KINDS {
        kind.validate(&transition, &mut objections);
        plan.warnings.extend(kind.warnings(&transition));
        kind.steps(&transition, &mut plan.steps);
        kind.previews(&transition, &mut plan.previews);
    }
    plan.problems.extend(objections.iter().map(|Objection { id, key, reason }| file.problem(id, key, reason)));
    plan.steps.sort_by_key(|step| step.phase);
    Plan { target, ..plan }
}

fn managed_by_others(file: &SettingsFile, target: &Settings, unmanaged: &[ResourceId]) -> Vec<ResourceId> {
    let unmanaged = BTreeSet::from_iter(unmanaged);
    let remaining = KINDS.iter().flat_map(|(_, kind)| kind.entries(target).into_keys());
    let shared =
        remaining.filter(|id| target.changed_by_others.contains(id) && !file.declares(id) && !unmanaged.contains(id));
    shared.chain(target.team_only.iter().cloned()).sorted().collect()
}

/// Lets the file overrule the other party. The operators can then also prune what teams have added.
pub(crate) fn take_over(cluster: &mut Settings, file: &SettingsFile) {
    let is_team = cluster.is_team;
    cluster.foreign.retain(|id| is_team && !file.declares(id));
}

/// A policy from before format level 14 owns copies of its parent's values. They are no drift while they are equal.
pub(crate) fn has_drift(plan: &Plan, current: &Settings) -> bool {
    let [before, after] = [current, &plan.target].map(|all| all.policies.with_copies());
    let mut changed = plan.changes.iter().map(|change| &change.id);
    changed.any(|id| id.section != policies::SECTION.name || before.differs_at(&after, &id.name))
}

fn target(file: &SettingsFile, cluster: &Snapshot, prune: bool, skipped: &BTreeSet<ResourceId>) -> Settings {
    let current = &cluster.settings;
    let mut pruned = BTreeSet::<ResourceId>::new();
    for (_, kind) in KINDS.into_iter().filter(|(section, _)| prune && file.sections.contains(section.name)) {
        pruned
            .extend(kind.entries(current).into_keys().filter(|id| !file.declares(id) && kind.is_prunable(id, current)));
    }
    pruned.retain(|id| !current.foreign.contains(id));
    let robot_ids = pruned.iter().filter(|id| id.section == robots::SECTION.name);
    let pruned_robots = robot_ids.map(|id| id.name.clone()).collect();
    let merge = Merge { file: &file.settings, cluster, pruned, pruned_robots, skipped };
    let mut target = current.clone();
    for (_, kind) in KINDS {
        kind.merge(&merge, &mut target);
    }
    target
}

fn add_changes(plan: &mut Plan, kind: &dyn Kind, file: &SettingsFile, cluster: &Snapshot, target: &Settings) {
    let current = &cluster.settings;
    let before = kind.entries(current);
    let after = kind.entries(target);
    for id in before.keys().merge(after.keys()).dedup().filter(|id| plan.skipped.binary_search(id).is_err()) {
        let own = |fields: &Fields| kind.without_implied(id, current, fields.clone());
        let (action, mut fields) = match (before.get(id), after.get(id)) {
            (Some(old), Some(new)) => (Action::Update, compare(old, new)),
            (None, new) => (Action::Create, compare(&Fields::new(), &new.map(own).unwrap_or_default())),
            (Some(old), None) => (Action::Delete, compare(&own(old), &Fields::new())),
        };
        let secrets = cluster.comparisons.get(id).into_iter().flat_map(|found| &found.changed_secrets);
        fields.extend(secrets.map(|key| FieldChange { key: key.clone(), before: None, after: None }));
        let is_covered = file.sections.contains(id.section) || CORE_SECTIONS.contains(&id.section);
        if action != Action::Update || !fields.is_empty() {
            plan.changes.push(Change { action, id: id.clone(), fields, status: Status::NotApplied });
        } else if file.declares(id) {
            plan.unchanged += 1;
        } else if is_covered && !current.foreign.contains(id) && kind.is_prunable(id, current) {
            plan.unmanaged.push(id.clone());
        }
    }
}

fn compare(before: &Fields, after: &Fields) -> Vec<FieldChange> {
    let find = |fields: &Fields, key| fields.iter().find(|(name, _)| *name == key).map(|(_, value)| value.clone());
    let keys = after.iter().chain(before).map(|(key, _)| *key).unique();
    keys.map(|key| FieldChange { key: key.to_owned(), before: find(before, key), after: find(after, key) })
        .filter(|field| field.before != field.after)
        .collect()
}
