//! `[[role]]`: the role of an account or group in the console and the management API.

use domain::Role;
use domain::role::is_operator_name;
use proto::admin::SetRoleRequest;

use super::context::{Merge, Transition};
use super::{Kind, Objection, Settings, note_on_accounts, spell};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, values,
};

const KEYS: &[&str] = &["grantee", "role"];
pub(crate) const SECTION: Section = Section { name: "role", label: "role of", identity: "grantee", keys: KEYS };

pub(crate) struct RoleKind;

impl Kind for RoleKind {
    fn read(&self, table: &mut Table, _: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(KEYS);
        let role = table.value("role", parse_role).unwrap_or_default();
        let id = SECTION.id(&table.value("grantee", values::account_or_group)?);
        file.roles.insert(id.clone(), role);
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.roles, |role| vec![("role", role.as_str().into())])
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.roles = merge.combine_for_accounts(|all| &all.roles);
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        let step = |id: &ResourceId, phase, role: &str| {
            let request = Request::Role(SetRoleRequest { grantee: id.name.clone(), role: role.to_owned() });
            Step { needs_owner: true, ..Step::new(id, phase, request) }
        };
        for (id, old, new) in transition.writes(|all| &all.roles) {
            let is_reduced = old.is_some_and(|old| Role::parse(old) > Role::parse(new));
            let phase = if is_reduced { Phase::ReduceRoles } else { Phase::RaiseRoles };
            steps.push(step(id, phase, new).unchecked_if(transition.creates_robot(&id.name)));
        }
        for (id, _) in transition.removals(|all| &all.roles) {
            steps.push(step(id, Phase::ReduceRoles, ""));
        }
    }

    fn validate(&self, transition: &Transition<'_>, objections: &mut Vec<Objection>) {
        for id in transition.file.roles.keys() {
            let name = id.name.strip_prefix('@').unwrap_or(&id.name);
            if !is_operator_name(name) && !transition.target.users.contains(&id.name) {
                let reason = "there is no such user, and the robots and groups of users and teams cannot have a role";
                objections.push(Objection::new(id, "grantee", reason));
            } else if !id.name.starts_with('@') {
                let checked = transition.check_account(name);
                objections.extend(checked.err().map(|reason| Objection::new(id, "grantee", reason)));
            }
        }
    }

    fn export_note(&self, id: &ResourceId, cluster: &Settings) -> Option<String> {
        note_on_accounts(cluster, [&id.name])
    }
}

fn parse_role(text: &str) -> Result<String, String> {
    let role = Role::parse(text).filter(|role| *role != Role::Own);
    role.map(|role| role.name().to_owned()).ok_or_else(|| "expected view or operate".to_owned())
}
