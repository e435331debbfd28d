//! Writes a cluster's settings as a file, with notes on what the file cannot contain.

use std::collections::BTreeMap;

use domain::text::escape;
use toml::Value;

use super::fields::{self, Fields};
use super::file::{TEAM_COMMENT, TEAM_SECTION};
use super::kinds::{KINDS, Settings};
use super::resource::ResourceId;
use super::team;

/// What no export contains.
const SCOPE: &str =
    "Secrets, users, imports, gate overrides, the allowlist, and what users and teams manage are not exported.";

fn scope(settings: &Settings) -> &'static str {
    if settings.is_team { TEAM_COMMENT } else { SCOPE }
}

struct Entry {
    id: ResourceId,
    fields: Fields,
    note: Option<String>,
}

fn entries(settings: &Settings) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (section, kind) in KINDS {
        for (id, all) in kind.entries(settings).into_iter().filter(|(id, _)| !kind.is_self_service(id, settings)) {
            let mut fields: Fields = id.keys().map(|(key, value)| (key, value.into())).collect();
            fields.extend(kind.without_implied(&id, settings, all));
            fields.retain(|(key, _)| section.keys.contains(key));
            entries.push(Entry { note: kind.export_note(&id, settings), id, fields });
        }
    }
    entries.retain(|entry| !settings.foreign.contains(&entry.id));
    entries
}

pub(crate) fn to_toml(settings: &Settings) -> String {
    let mut text =
        format!("# Longshore settings. Apply them with `cluster-cli apply -f FILE`.\n# {}\n", scope(settings));
    for namespace in team::namespaces(settings) {
        text += &format!("\n[[{TEAM_SECTION}]]\nnamespace = {}\n", fields::inline(&namespace.into()));
    }
    for entry in entries(settings) {
        text += &format!("\n[[{}]]\n", entry.id.section);
        for (key, value) in &entry.fields {
            text += &format!("{key} = {}\n", fields::inline(value));
        }
        if let Some(note) = &entry.note {
            text += &format!("# {}\n", escape(note));
        }
    }
    text
}

pub(crate) fn to_json(settings: &Settings) -> BTreeMap<&'static str, Vec<Value>> {
    let mut sections = BTreeMap::from(KINDS.map(|(section, _)| (section.name, Vec::new())));
    if settings.is_team {
        let entry = |namespace: String| fields::table(vec![("namespace", namespace.into())]);
        sections.insert(TEAM_SECTION, team::namespaces(settings).into_iter().filter_map(entry).collect());
    }
    for entry in entries(settings) {
        sections.entry(entry.id.section).or_default().extend(fields::table(entry.fields));
    }
    sections
}

/// The comments of the TOML file, for which JSON has no place.
pub(crate) fn notes(settings: &Settings) -> Vec<String> {
    let notes = entries(settings).into_iter().filter_map(|entry| Some(format!("{}: {}", entry.id, entry.note?)));
    std::iter::once(scope(settings).to_owned()).chain(notes).collect()
}
