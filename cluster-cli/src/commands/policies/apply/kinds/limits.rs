//! `[[limit]]`: the rate limits of an account, a group, anonymous clients, or all clients.

use domain::rate_limit::{Rate, RateLimit, parse_bandwidth, parse_burst, parse_subject};
use policy::rate_limits::request;
use proto::admin::WarningCode;
use toml::Value;

use super::context::{Merge, Transition};
use super::{Kind, Objection, Settings, note_on_accounts, spell};
use crate::commands::policies::apply::values::boolean;
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, fields,
};

const KEYS: &[&str] = &["subject", "requests", "burst", "manifest_pushes", "bandwidth", "observe", "unlimited"];
pub(crate) const SECTION: Section = Section { name: "limit", label: "limit for", identity: "subject", keys: KEYS };

pub(crate) struct LimitKind;

impl Kind for LimitKind {
    fn read(&self, table: &mut Table, _: &Environment, file: &mut Settings) -> Option<ResourceId> {
        let earlier_problems = table.problems.len();
        table.require(&["subject"]);
        let limit = RateLimit {
            requests: table.value("requests", Rate::parse),
            burst: table.value("burst", parse_burst),
            manifest_pushes: table.value("manifest_pushes", Rate::parse),
            bandwidth: table.value("bandwidth", parse_bandwidth),
            is_observed: table.value("observe", boolean).unwrap_or_default(),
        };
        let is_exempt = table.value("unlimited", boolean).unwrap_or_default();
        // A value that could not be read would look like a missing one.
        if table.problems.len() == earlier_problems {
            let checked = if is_exempt == limit.is_unlimited() {
                limit.check()
            } else {
                Err("a limit needs either a rate or bandwidth, or `unlimited = true`".to_owned())
            };
            if let Err(reason) = checked {
                table.problems.push(table.node.problem(reason));
            }
        }
        let id = SECTION.id(&table.value("subject", parse_subject)?);
        file.limits.insert(id.clone(), limit);
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.limits, to_fields)
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.limits = merge.combine_for_accounts(|all| &all.limits);
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        for (id, _, new) in transition.writes(|all| &all.limits) {
            let mut step = Step::new(id, Phase::SetLimits, Request::RateLimit(request(&id.name, Some(*new))));
            if transition.creates(&id.name) {
                step.obsolete_warnings = &[WarningCode::Unclaimed];
            }
            steps.push(step.unchecked_if(transition.creates_robot(&id.name)));
        }
        for (id, _) in transition.removals(|all| &all.limits) {
            steps.push(Step::new(id, Phase::RemoveLimits, Request::RateLimit(request(&id.name, None))));
        }
    }

    fn validate(&self, transition: &Transition<'_>, objections: &mut Vec<Objection>) {
        for id in transition.file.limits.keys() {
            let checked = transition.check_not_pruned(&id.name);
            objections.extend(checked.err().map(|reason| Objection::new(id, "subject", reason)));
        }
    }

    fn export_note(&self, id: &ResourceId, cluster: &Settings) -> Option<String> {
        note_on_accounts(cluster, [&id.name])
    }
}

fn to_fields(limit: &RateLimit) -> Fields {
    let [requests, _, manifest_pushes, bandwidth] = limit.options().map(|(_, text)| text.map(Value::String));
    fields::present([
        ("requests", requests),
        ("burst", limit.burst.map(Value::from)),
        ("manifest_pushes", manifest_pushes),
        ("bandwidth", bandwidth),
        ("observe", fields::flag(limit.is_observed)),
        ("unlimited", fields::flag(limit.is_unlimited())),
    ])
}
