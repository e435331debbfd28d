//! `[[grant]]`: a grantee's permissions on a repository prefix.

use policy::is_within;
use proto::admin::{Actions, SetGrantRequest, WarningCode};
use toml::Value;

use super::context::{Merge, Transition};
use super::{Kind, Names, Objection, Settings, spell};
use crate::commands::access::permissions::{NETWORK_PREFIX, canonical_grantee, parse_permissions, permission_names};
use crate::commands::policies::apply::values::{self, word};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, fields,
};

const KEYS: &[&str] = &["grantee", "prefix", "permissions", "tags"];
pub(crate) const SECTION: Section = Section { name: "grant", label: "grant to", identity: "grantee", keys: KEYS };

#[derive(Clone, Default)]
pub(crate) struct Grant {
    pub(crate) permissions: Actions,
    tags: Names,
}

impl Grant {
    pub(crate) fn stored(mut permissions: Actions, tags: Vec<String>) -> Grant {
        // In a file, push always includes pull. An export must not differ from the cluster that it came from.
        permissions.pull |= permissions.push;
        Grant { permissions, tags: tags.into_iter().collect() }
    }

    fn fields(&self) -> Fields {
        let mut names = permission_names(self.permissions);
        names.retain(|name| !(self.permissions.admin && ["pull", "push", "delete"].contains(name)));
        fields::present([("permissions", Some(Value::from(names))), ("tags", fields::items(&self.tags))])
    }

    /// A grant without permissions revokes.
    fn step(&self, id: &ResourceId, phase: Phase) -> Step {
        let request = SetGrantRequest {
            keep: Vec::new(),
            prefix: prefix_of(id).to_owned(),
            grantee: id.name.clone(),
            actions: Some(self.permissions),
            tags: self.tags.iter().cloned().collect(),
        };
        Step::new(id, phase, Request::Grant(request))
    }
}

pub(crate) struct GrantKind;

impl Kind for GrantKind {
    fn read(&self, table: &mut Table, _: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(&["grantee", "prefix", "permissions"]);
        let words: Option<Vec<String>> = table.list("permissions", word);
        let parsed = words.map(|words| parse_permissions(&words.join(",").replace(", ", ",").to_ascii_lowercase()));
        if matches!(parsed, Some(Err(_))) {
            table.reject("permissions", "expected one or more of pull, push, delete, all, admin, report, scan, bypass");
        }
        let permissions = parsed.and_then(Result::ok).unwrap_or_default();
        let grant = Grant { permissions, tags: table.list("tags", word).unwrap_or_default() };
        let (prefix, grantee) = table.value("prefix", values::prefix).zip(table.value("grantee", parse_grantee))?;
        let id = SECTION.id(&grantee).with_prefix(&prefix);
        file.grants.insert(id.clone(), grant);
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.grants, Grant::fields)
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.grants = merge.combine_for_accounts(|all| &all.grants);
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        for (id, old, new) in transition.writes(|all| &all.grants) {
            // A grant that waits for a new robot's name changes before the robot can use it.
            let is_deferred = old.is_none() && transition.creates_robot(&id.name);
            let mut step = new.step(id, if is_deferred { Phase::GrantToNewRobots } else { Phase::SetGrants });
            if transition.creates(&id.name) {
                step.obsolete_warnings = &[WarningCode::Unclaimed];
            }
            steps.push(step);
        }
        let revoked = transition.removals(|all| &all.grants);
        for (id, _) in &revoked {
            // The grants that keep its permissions may be revoked too.
            let obsolete_warnings: &[_] = if revoked.len() > 1 { &[WarningCode::NoEffect] } else { &[] };
            steps.push(Step { obsolete_warnings, ..Grant::default().step(id, Phase::RevokeGrants) });
        }
    }

    fn validate(&self, transition: &Transition<'_>, objections: &mut Vec<Objection>) {
        for id in transition.file.grants.keys() {
            let checked = transition.check_not_pruned(&id.name);
            objections.extend(checked.err().map(|reason| Objection::new(id, "grantee", reason)));
        }
        for (id, _, Grant { permissions, tags }) in transition.writes(|all| &all.grants) {
            if permissions.admin && !tags.is_empty() {
                let reason = "globs cannot limit `admin`, because an admin can grant any tag; remove them";
                objections.push(Objection::new(id, "tags", reason));
            }
            let exceeds_pull = permission_names(*permissions).iter().any(|name| *name != "pull");
            if id.name.starts_with(NETWORK_PREFIX) && (exceeds_pull || !tags.is_empty()) {
                objections.push(Objection::new(id, "permissions", "a network can only be granted pull, for all tags"));
            }
        }
    }

    fn is_self_service(&self, id: &ResourceId, cluster: &Settings) -> bool {
        let is_confined = cluster.namespace_of(&id.name).is_some_and(|namespace| is_within(prefix_of(id), namespace));
        (is_confined && !cluster.is_team) || cluster.is_user_robot(&id.name)
    }
}

fn prefix_of(id: &ResourceId) -> &str {
    id.prefix.as_deref().unwrap_or_default()
}

fn parse_grantee(text: &str) -> Result<String, String> {
    if text == "*" || text.starts_with(NETWORK_PREFIX) {
        return canonical_grantee(text, None);
    }
    values::account_or_group(text)
}
