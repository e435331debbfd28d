//! Reads the settings that a file declares. See docs/reference/settings-file.md.

use std::collections::{BTreeMap, BTreeSet};

use super::document::{self, Problem, Table};
use super::kinds::{KINDS, Names, Settings};
use super::resource::{Entries, ResourceId};
use super::values::Environment;
use crate::commands::namespace::parse_name;

pub(crate) const TEAM_SECTION: &str = "team";
pub(crate) const TEAM_COMMENT: &str = "Secrets and what operators manage are not exported.";

#[derive(Default)]
pub(crate) struct SettingsFile {
    pub(crate) settings: Settings,
    /// The namespaces of the `[[team]]` entries. With any, the file has the settings of teams, for any caller.
    pub(crate) teams: Names,
    /// The line that shows the file to be a team's. The exports of release 988fad1d had only a comment for that.
    pub(crate) team_line: Option<usize>,
    /// The top-level keys that the file has, even with an empty list.
    pub(crate) sections: BTreeSet<&'static str>,
    /// The first line of each entry, and the line of each of its keys.
    lines: Entries<(usize, BTreeMap<String, usize>)>,
}

impl SettingsFile {
    pub(crate) fn declares(&self, id: &ResourceId) -> bool {
        self.lines.contains_key(id)
    }

    /// A problem at the line of `key`, or else at the start of the entry.
    pub(crate) fn problem(&self, id: &ResourceId, key: &str, reason: &str) -> Problem {
        let line = self.lines.get(id).map_or(0, |(start, keys)| *keys.get(key).unwrap_or(start));
        Problem { line, message: format!("{id}: {reason}") }
    }
}

pub(crate) fn parse(text: &str, environment: &Environment<'_>) -> Result<SettingsFile, Vec<Problem>> {
    let root = document::parse(text).map_err(|problem| vec![problem])?;
    let mut file = SettingsFile::default();
    let mut problems = Vec::new();
    let names = KINDS.map(|(section, _)| section.name);
    let keys = [&names[..], &[TEAM_SECTION]].concat();
    let Some(top) = Table::open(&root, &keys, &mut problems) else { return Err(problems) };
    let teams = top.get(TEAM_SECTION);
    let sections = names.map(|name| top.get(name));
    for entry in teams.iter().flat_map(|teams| teams.items()) {
        let Some(mut table) = Table::open(entry, &["namespace"], &mut problems) else { continue };
        table.require(&["namespace"]);
        file.teams.extend(table.value("namespace", parse_name));
    }
    let comment = || text.lines().position(|line| line.contains(TEAM_COMMENT)).map(|index| index + 1);
    file.team_line = teams.map(|teams| teams.line).or_else(comment);
    for (entries, (section, kind)) in sections.into_iter().zip(KINDS) {
        let Some(entries) = entries else { continue };
        file.sections.insert(section.name);
        for entry in entries.items() {
            let Some(mut table) = Table::open(entry, section.keys, &mut problems) else { continue };
            let Some(id) = kind.read(&mut table, environment, &mut file.settings) else { continue };
            let keys = table.members.iter().map(|(key, node)| (key.clone(), node.line)).collect();
            if let Some((first, _)) = file.lines.insert(id.clone(), (entry.line, keys)) {
                problems.push(entry.problem(format!("{id} is already declared on line {first}; merge the entries")));
            }
        }
    }
    if file.sections.is_empty() && file.teams.is_empty() && problems.is_empty() {
        problems.push(root.problem(format!("the file declares nothing; add a [[{}]]", names.join("]] or [["))));
    }
    if problems.is_empty() { Ok(file) } else { Err(problems) }
}
