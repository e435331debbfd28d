//! `[[group]]`: the members of an operators' group or, for a team, of a team group.

use domain::role::team_name;
use itertools::Itertools as _;
use proto::admin::{SetGroupRequest, WarningCode};

use super::context::{Merge, Transition};
use super::{Kind, Names, Objection, Settings, note_on_accounts, spell};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, fields, values,
};

const KEYS: &[&str] = &["name", "members"];
pub(crate) const SECTION: Section = Section { name: "group", label: "group", identity: "name", keys: KEYS };

/// How many of the operators' groups a cluster lets one account join.
const ACCOUNT_GROUPS_MAX: usize = 64;

pub(crate) struct GroupKind;

impl Kind for GroupKind {
    fn read(&self, table: &mut Table, _: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(KEYS);
        let members = table.list("members", values::account).unwrap_or_default();
        let id = SECTION.id(&table.value("name", parse_name)?);
        file.groups.insert(id.clone(), members);
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.groups, |members| vec![("members", fields::list(members))])
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.groups = merge.combine(|all| &all.groups);
        for members in target.groups.values_mut() {
            members.retain(|member| !merge.pruned_robots.contains(member));
        }
        // A group exists only as long as it has members.
        target.groups.retain(|_, members| !members.is_empty());
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        let nobody = Names::new();
        // Groups that compete for an account's last places go one by one, so that the same one fails in every run.
        let memberships = transition.target.groups.iter().filter(|(id, _)| team_name(&id.name).is_none());
        let memberships = memberships.flat_map(|(_, members)| members).counts();
        let is_crowded = memberships.into_values().any(|groups| groups > ACCOUNT_GROUPS_MAX);
        for (position, id) in (0..).zip(transition.changed.iter().filter(|id| id.section == SECTION.name)) {
            let old = transition.current().groups.get(id).unwrap_or(&nobody);
            let new = transition.target.groups.get(id).unwrap_or(&nobody);
            let request =
                |add, remove| Request::Group(SetGroupRequest { group: id.name.clone(), replace: false, add, remove });
            let removed = Vec::from_iter(old - new);
            let added = Vec::from_iter(new - old);
            // The node checks both steps as one, so that its warnings describe the result.
            let existing = added.iter().filter(|name| !transition.creates_robot(name)).cloned().collect();
            let mut check = Some(request(existing, removed.clone()));
            if team_name(&id.name).is_some() && !new.is_empty() && old.is_disjoint(new) {
                // A team group that is empty in between would lose its grants.
                steps.push(Step { check, ..Step::new(id, Phase::AddMembers, request(added, removed)) });
                continue;
            }
            if !removed.is_empty() {
                let mut step =
                    Step { check: check.take(), ..Step::new(id, Phase::RemoveMembers, request(Vec::new(), removed)) };
                let is_granted =
                    || transition.target.grants.keys().any(|grant| grant.name.strip_prefix('@') == Some(&id.name));
                if !new.is_empty() || !is_granted() {
                    step.obsolete_warnings = &[WarningCode::Unclaimed];
                }
                steps.push(step);
            }
            if !added.is_empty() {
                let step = Step { check, ..Step::new(id, Phase::AddMembers, request(added, Vec::new())) };
                steps.push(step.in_stage(if is_crowded { position } else { 0 }));
            }
        }
    }

    fn validate(&self, transition: &Transition<'_>, objections: &mut Vec<Objection>) {
        for (id, members) in &transition.file.groups {
            if !transition.target.is_team && team_name(&id.name).is_some() {
                let reason = format!("`{}` is a team group; its team manages it, also with a file of its own", id.name);
                objections.push(Objection::new(id, "name", reason));
                continue;
            }
            for member in members {
                if transition.target.is_team {
                    // A team cannot list users, so the node checks them.
                    objections
                        .extend(transition.check_not_pruned(member).err().map(|it| Objection::new(id, "members", it)));
                } else if let Err(reason) = transition.check_account(member) {
                    objections.push(Objection::new(id, "members", reason));
                } else if transition.target.namespace_of(member).is_some() {
                    let reason = format!("the team robot `{member}` can only be in groups of its team; remove it here");
                    objections.push(Objection::new(id, "members", reason));
                }
            }
        }
    }

    fn export_note(&self, id: &ResourceId, cluster: &Settings) -> Option<String> {
        note_on_accounts(cluster, cluster.groups.get(id)?)
    }
}

fn parse_name(text: &str) -> Result<String, String> {
    if team_name(text).is_some() { Ok(text.to_owned()) } else { values::name(text) }
}
