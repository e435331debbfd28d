//! `[[scan_database]]`: the advisory database. A cluster has at most one.

use policy::scanning::{MAX_AGE_DEFAULT_MS, parse_artifact};
use proto::admin::{ScanDatabaseSettings, SetScanDatabaseRequest};

use super::context::{Merge, Transition};
use super::{Kind, Settings, spell};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, fields,
};
use crate::value_parsers::duration_ms;

const KEYS: &[&str] = &["artifact", "java", "max_age"];
pub(crate) const SECTION: Section = Section { name: "scan_database", label: "scan database", identity: "", keys: KEYS };

pub(crate) struct ScanDatabaseKind;

fn artifact(text: &str) -> Result<String, String> {
    parse_artifact(text)?;
    Ok(text.to_owned())
}

impl Kind for ScanDatabaseKind {
    fn read(&self, table: &mut Table, _: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(&["artifact"]);
        let settings = ScanDatabaseSettings {
            artifact: table.value("artifact", artifact).unwrap_or_default(),
            java: table.value("java", artifact).unwrap_or_default(),
            max_age_ms: table.value("max_age", duration_ms).unwrap_or(MAX_AGE_DEFAULT_MS),
        };
        file.scan_database.insert(SECTION.id(""), settings);
        Some(SECTION.id(""))
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.scan_database, |database| {
            fields::present([
                ("artifact", fields::text(&database.artifact)),
                ("java", fields::text(&database.java)),
                ("max_age", fields::duration(database.max_age_ms, MAX_AGE_DEFAULT_MS)),
            ])
        })
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.scan_database = merge.combine(|all| &all.scan_database);
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        let request = |settings: Option<ScanDatabaseSettings>| {
            Request::ScanDatabase(SetScanDatabaseRequest {
                keep: Vec::new(),
                remove: settings.is_none(),
                settings,
                accept: String::new(),
            })
        };
        for (id, _, new) in transition.writes(|all| &all.scan_database) {
            steps.push(Step::new(id, Phase::SetGateInputs, request(Some(new.clone()))));
        }
        for (id, _) in transition.removals(|all| &all.scan_database) {
            steps.push(Step::new(id, Phase::RemoveGateInputs, request(None)));
        }
    }
}
