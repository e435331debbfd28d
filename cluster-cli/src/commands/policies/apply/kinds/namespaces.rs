//! `[[namespace]]`: a namespace exists. Its admins and its quota are grants and policies.

use std::collections::BTreeSet;

use policy::ancestors;
use proto::admin::{CreateNamespaceRequest, RemoveNamespaceRequest};

use super::context::{Merge, Transition};
use super::{KINDS, Kind, Objection, Settings, spell};
use crate::commands::namespace::parse_name;
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table,
};

const KEYS: &[&str] = &["name"];
pub(crate) const SECTION: Section = Section { name: "namespace", label: "namespace", identity: "name", keys: KEYS };

pub(crate) struct NamespaceKind;

/// Takes the policies and gates of removed and pruned namespaces out of the run. The cluster removes them in its own
/// time, because they protect the images and keep the trash in its regions.
pub(crate) fn leave_rules_to_removals(cluster: &mut Settings, file: &Settings, is_pruning: bool) {
    let pruned = cluster.namespaces.keys().filter(|id| is_pruning && !file.namespaces.contains_key(*id));
    let removed = BTreeSet::from_iter(pruned.map(|id| &id.name).chain(&cluster.removed_namespaces).map(String::as_str));
    let stays = |prefix: &str| !ancestors(prefix).any(|above| removed.contains(above));
    cluster.policies.own.retain(|prefix, _| stays(prefix) || file.policies.own.contains_key(prefix));
    cluster.gates.retain(|id, _| stays(&id.name));
}

impl Kind for NamespaceKind {
    fn read(&self, table: &mut Table, _: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(KEYS);
        let id = SECTION.id(&table.value("name", parse_name)?);
        file.namespaces.insert(id.clone(), ());
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.namespaces, |_| Fields::new())
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.namespaces = merge.combine(|all| &all.namespaces);
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        for (id, ..) in transition.writes(|all| &all.namespaces) {
            let request = CreateNamespaceRequest { namespace: id.name.clone(), may_exist: true, ..Default::default() };
            let step = Step::new(id, Phase::CreateNamespaces, Request::Namespace(request));
            steps.push(step.in_stage(policy::depth(&id.name)));
        }
        // A nested namespace would be gone after its parent.
        for (id, _) in transition.removals(|all| &all.namespaces).into_iter().rev() {
            let request = RemoveNamespaceRequest { namespace: id.name.clone(), ..Default::default() };
            let step = Step::new(id, Phase::RemoveNamespaces, Request::RemoveNamespace(request));
            steps.push(step.in_stage(-policy::depth(&id.name)));
        }
    }

    /// Refuses to prune a namespace that another entry of the file is in.
    fn validate(&self, transition: &Transition<'_>, objections: &mut Vec<Objection>) {
        let removals = transition.removals(|all| &all.namespaces);
        let pruned = BTreeSet::from_iter(removals.iter().map(|(id, _)| id.name.as_str()));
        for (id, fields) in KINDS.iter().filter(|_| !pruned.is_empty()).flat_map(|it| it.1.entries(transition.file)) {
            let values = id.keys().chain(fields.iter().filter_map(|(key, value)| Some((*key, value.as_str()?))));
            let places = values.filter_map(|(key, value)| match key {
                "prefix" | "scope" => value.split('@').next(),
                "name" | "grantee" | "subject" => transition.target.namespace_of(value),
                _ => None,
            });
            let found = places.flat_map(ancestors).find(|prefix| pruned.contains(prefix));
            objections.extend(found.map(|name| {
                let reason = format!("--prune would remove the namespace `{name}`; declare it, or remove this entry");
                Objection::new(&id, "", reason)
            }));
        }
    }
}
