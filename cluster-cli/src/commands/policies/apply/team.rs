//! Limits a run by a namespace's admin, or of a team's file, to what the team manages. Performs no I/O.

use std::collections::BTreeSet;

use domain::role::{is_user_robot_name, team_name};
use policy::{Setting, TeamSettings, ancestors, is_within};

use super::document::Problem;
use super::file::SettingsFile;
use super::kinds::{KINDS, Names, Settings, policies};
use super::resource::ResourceId;

const SECTIONS: [&str; 6] = ["policy", "gate", "grant", "robot", "group", "webhook"];
/// An export in JSON has every section, even an empty one. Release 988fad1d had this many.
const EXPORTED_SECTIONS_MIN: usize = 14;

fn ids(settings: &Settings) -> Vec<ResourceId> {
    KINDS.iter().flat_map(|(_, kind)| kind.entries(settings).into_keys()).collect()
}

/// The outermost prefix of a resource that the caller administers, other than the empty one.
fn namespace_of(id: &ResourceId, cluster: &Settings) -> Option<String> {
    let prefix = match id.section {
        "policy" | "gate" => id.name.as_str(),
        "grant" => id.prefix.as_deref()?,
        _ => team_name(&id.name)?.0,
    };
    let is_own = |above: &&str| !above.is_empty() && cluster.administered.iter().any(|own| is_within(above, own));
    ancestors(prefix).take_while(is_own).last().map(str::to_owned)
}

/// The namespaces that an export names. An admin of all repositories has those in which something is set.
pub(super) fn namespaces(cluster: &Settings) -> Names {
    let mut all = Names::from_iter(ids(cluster).iter().filter_map(|id| namespace_of(id, cluster)));
    all.extend(cluster.administered.iter().filter(|prefix| !prefix.is_empty()).cloned());
    all
}

/// The entries and keys that are not the team's. If the operators' settings are the target, a file that is a team's.
pub(super) fn problems(file: &SettingsFile, cluster: &Settings) -> Vec<Problem> {
    let outside = outside_team(file, cluster);
    if cluster.is_team {
        return outside;
    }
    // In release 988fad1d, a team's JSON differed from the operators' only in its entries.
    let is_old_json =
        file.sections.len() >= EXPORTED_SECTIONS_MIN && outside.is_empty() && !file.declares(&policies::SECTION.id(""));
    let (line, alternative) = match file.team_line {
        Some(line) => (line, "remove this line"),
        None if is_old_json => (1, "remove an empty section"),
        None => return Vec::new(),
    };
    let message = format!(
        "this is a team's export, which would replace the operators' settings; add a [[team]] with its `namespace`, \
         or {alternative} if the file is the operators'"
    );
    vec![Problem { line, message }]
}

fn outside_team(file: &SettingsFile, cluster: &Settings) -> Vec<Problem> {
    let reason = "only the operators' file can have this, and applying that needs the role `operate`; remove it here";
    let mut problems = Vec::new();
    for id in ids(&file.settings) {
        // Users also manage their own robots, and the grants of those.
        let is_outside = namespace_of(&id, cluster).is_none() && !is_user_robot_name(&id.name);
        if !SECTIONS.contains(&id.section) {
            problems.push(file.problem(&id, "", reason));
        } else if is_outside && !file.teams.is_empty() {
            problems.push(file.problem(&id, "", "it is outside the namespace of each [[team]]; add one, or remove it"));
        }
    }
    for (prefix, own) in &file.settings.policies.own {
        for setting in Setting::ALL.into_iter().filter(|it| own.has(*it) && !TeamSettings::SETTINGS.contains(it)) {
            problems.push(file.problem(&policies::SECTION.id(prefix), &setting.name().replace('-', "_"), reason));
        }
    }
    problems
}

/// Keeps what the caller sees outside their namespaces from being exported or pruned. A file also prunes nothing in
/// namespaces that it does not name, and no admin, because the run could lock itself out.
pub(super) fn confine(cluster: &mut Settings, file: Option<&SettingsFile>) {
    let declared = file.map(|file| ids(&file.settings)).unwrap_or_default();
    let mut named = BTreeSet::from_iter(declared.iter().filter_map(|id| namespace_of(id, cluster)));
    named.extend(cluster.administered.first().filter(|_| cluster.administered.len() == 1).cloned());
    let admins = Vec::from_iter(cluster.grants.iter().filter(|(_, grant)| grant.permissions.admin).map(|(id, _)| id));
    let makes_admin = |id: &ResourceId| {
        let is_group = |grantee: &str| id.section == "group" && grantee.strip_prefix('@') == Some(id.name.as_str());
        admins.iter().any(|grant| *grant == id || is_group(&grant.name))
    };
    let mut kept = ids(cluster);
    kept.retain(|id| match (file, namespace_of(id, cluster)) {
        (Some(file), _) if file.declares(id) => false,
        (Some(_), Some(namespace)) => !named.contains(&namespace) || makes_admin(id),
        (_, namespace) => namespace.is_none(),
    });
    cluster.foreign.extend(kept);
}
