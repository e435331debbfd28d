//! `[[gate]]`: what the images under a prefix need for a promotion or a pull.

use policy::gates::{normalize_gate, parse_deny};
use proto::admin::{GateSettings, SetGateRequest};

use super::context::{Merge, Transition};
use super::{Kind, Objection, Settings, signers, spell};
use crate::commands::policies::apply::values::{self, boolean, word};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, fields,
};

const KEYS: &[&str] =
    &["prefix", "tags", "signed_by", "deny", "fixable", "allow_unscanned", "allow_artifacts", "pulls", "observe"];
pub(crate) const SECTION: Section = Section { name: "gate", label: "gate", identity: "prefix", keys: KEYS };

pub(crate) struct GateKind;

fn has_signer(settings: &Settings, name: &str) -> bool {
    settings.signers.contains_key(&signers::SECTION.id(name))
}

impl Kind for GateKind {
    fn read(&self, table: &mut Table, _: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(&["prefix"]);
        let gate = GateSettings {
            tags: table.list("tags", word).unwrap_or_default(),
            signed_by: table.list("signed_by", values::name).unwrap_or_default(),
            deny: table
                .value("deny", |text| parse_deny(text).map(|_| text.to_owned()).map_err(String::from))
                .unwrap_or_default(),
            fixable: table.value("fixable", boolean).unwrap_or_default(),
            allow_unscanned: table.value("allow_unscanned", boolean).unwrap_or_default(),
            allow_artifacts: table.value("allow_artifacts", boolean).unwrap_or_default(),
            pulls: table.value("pulls", boolean).unwrap_or_default(),
            observe: table.value("observe", boolean).unwrap_or_default(),
        };
        if gate.signed_by.is_empty() && !table.has("deny") {
            table.reject("signed_by", "a gate needs a signer, a severity in `deny`, or both");
        }
        let id = SECTION.id(&table.value("prefix", values::prefix)?);
        file.gates.insert(id.clone(), normalize_gate(gate).ok()?);
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.gates, |gate| {
            fields::present([
                ("tags", fields::items(&gate.tags)),
                ("signed_by", fields::items(&gate.signed_by)),
                ("deny", fields::text(&gate.deny)),
                ("fixable", fields::flag(gate.fixable)),
                ("allow_unscanned", fields::flag(gate.allow_unscanned)),
                ("allow_artifacts", fields::flag(gate.allow_artifacts)),
                ("pulls", fields::flag(gate.pulls)),
                ("observe", fields::flag(gate.observe)),
            ])
        })
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.gates = merge.combine(|all| &all.gates);
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        let request = |id: &ResourceId, settings: Option<GateSettings>| {
            let remove = settings.is_none();
            let team = transition.target.is_team;
            Request::Gate(SetGateRequest { prefix: id.name.clone(), settings, remove, team, ..Default::default() })
        };
        for (id, _, new) in transition.writes(|all| &all.gates) {
            // A parent takes over a requirement before its child drops it.
            let step = Step::new(id, Phase::SetGates, request(id, Some(new.clone())));
            steps.push(step.in_stage(policy::depth(&id.name)));
        }
        for (id, _) in transition.removals(|all| &all.gates) {
            steps.push(Step::new(id, Phase::RemoveGates, request(id, None)));
        }
    }

    /// A stored gate may name a signer that was removed, and can stay as it is.
    fn validate(&self, transition: &Transition<'_>, objections: &mut Vec<Objection>) {
        // A team cannot list signers, so the node checks them.
        for (id, gate) in transition.target.gates.iter().filter(|_| !transition.target.is_team) {
            for name in gate.signed_by.iter().filter(|name| !has_signer(transition.target, name)) {
                let reason = if has_signer(transition.current(), name) {
                    format!("--prune would delete the signer `{name}`; declare it as a [[signer]], or change the gate")
                } else if transition.changed.contains(id) {
                    format!("there is no signer `{name}`; declare it as a [[signer]]")
                } else {
                    continue;
                };
                objections.push(Objection::new(id, "signed_by", reason));
            }
        }
    }

    fn export_note(&self, id: &ResourceId, cluster: &Settings) -> Option<String> {
        let name =
            cluster.gates.get(id)?.signed_by.iter().find(|name| !cluster.is_team && !has_signer(cluster, name))?;
        Some(format!("The signer {name} has been removed. Another cluster first needs it."))
    }
}
