//! `[[signer]]`: a public key or keyless identity that gates can name.

use policy::gates::{normalize_trust, refuse_private_key};
use proto::admin::{SetSignerRequest, SignerTrust};

use super::context::{Merge, Transition};
use super::{Kind, Settings, spell};
use crate::commands::policies::apply::values::{self, word};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, fields,
};

const KEYS: &[&str] = &["name", "key", "key_file", "issuer", "identity", "trusted_root", "trusted_root_file"];
pub(crate) const SECTION: Section = Section { name: "signer", label: "signer", identity: "name", keys: KEYS };

pub(crate) struct SignerKind;

/// A node's report, spelled like a file's entry.
pub(crate) fn stored(trust: SignerTrust) -> SignerTrust {
    normalize_trust(&trust).unwrap_or(trust)
}

/// Reads `KEY`, or the file that `KEY_file` names. Empty without either.
fn read_inline_or_file(table: &mut Table, environment: &Environment, key: &str) -> String {
    let file_key = format!("{key}_file");
    if table.has(key) && table.has(&file_key) {
        table.reject(&file_key, &format!("`{key}` is also set; remove one"));
    }
    let from_file = table.value(&file_key, environment.read_file);
    table.value(key, word).or(from_file).unwrap_or_default()
}

impl Kind for SignerKind {
    fn read(&self, table: &mut Table, environment: &Environment, file: &mut Settings) -> Option<ResourceId> {
        let earlier_problems = table.problems.len();
        table.require(&["name"]);
        let trust = normalize_trust(&SignerTrust {
            key: read_inline_or_file(table, environment, "key"),
            issuer: table.value("issuer", word).unwrap_or_default(),
            identity: table.value("identity", word).unwrap_or_default(),
            trusted_root: read_inline_or_file(table, environment, "trusted_root"),
        });
        // A value that could not be read would look like a missing one.
        if let Err(reason) = &trust
            && table.problems.len() == earlier_problems
        {
            table.problems.push(table.node.problem(reason.to_string()));
        }
        let id = SECTION.id(&table
            .value("name", |text| refuse_private_key(text).map_err(String::from).and_then(|()| values::name(text)))?);
        file.signers.insert(id.clone(), trust.unwrap_or_default());
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.signers, |trust| {
            fields::present([
                ("key", fields::text(&trust.key)),
                ("issuer", fields::text(&trust.issuer)),
                ("identity", fields::text(&trust.identity)),
                ("trusted_root", fields::text(&trust.trusted_root)),
            ])
        })
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.signers = merge.combine(|all| &all.signers);
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        let request = |id: &ResourceId, trust: Option<SignerTrust>| {
            let remove = trust.is_none();
            Request::Signer(SetSignerRequest {
                name: id.name.clone(),
                trust,
                replace: true,
                remove,
                ..Default::default()
            })
        };
        for (id, _, new) in transition.writes(|all| &all.signers) {
            steps.push(Step::new(id, Phase::SetGateInputs, request(id, Some(new.clone()))));
        }
        for (id, _) in transition.removals(|all| &all.signers) {
            // A check would warn of gates that no longer name the signer by then.
            steps.push(Step::new(id, Phase::RemoveGateInputs, request(id, None)).unchecked_if(true));
        }
    }
}
