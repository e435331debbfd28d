//! Previews a change to the policy of a team.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use policy::{Policies, PolicySettings, RiskKind, Setting, TeamSettings, is_within};
use state::View;
use state::rows::{Policy, PolicyLayer};

use super::scan::{Findings, outermost};
use super::{images, ineffective};
use crate::policies::policy::{effective_to_api, team};
use crate::{Error, Visibility};

const WARNINGS_MAX: usize = 20;

pub(super) fn preview(
    view: &View,
    changes: &BTreeMap<String, TeamSettings>,
    visibility: &Visibility,
) -> Result<Findings, Error> {
    let mut findings = Findings::new(view);
    let commands = changes.iter().map(|(namespace, settings)| team::to_command(namespace, settings.clone()));
    let after = view.after(&Vec::from_iter(commands))??;
    for (namespace, settings) in changes {
        let named = PolicySettings::from(settings.clone());
        findings.warnings.extend(team::overruled(&after, namespace)?);
        findings.warnings.extend(ineffective::warnings(&after, namespace, &named, visibility)?);
        findings.warnings.extend(still_applying(&team::own(view, namespace)?, settings, &after, namespace)?);
        if *settings == TeamSettings::default() && view.team_policy(namespace)?.is_some() {
            findings.warnings.extend(team::operators_policy_stays(&after, namespace)?);
        }
        findings.effective.push(effective_to_api(&after, namespace)?);
        let new_trash_ms = after.deletion_rules(namespace)?.trash_ms;
        if new_trash_ms < view.deletion_rules(namespace)?.trash_ms {
            let text = format!("`{namespace}`: {}", policy::describe_shorter_trash(new_trash_ms));
            findings.add_risks(RiskKind::EndsProtection, [text]);
        }
        findings.add_risks(RiskKind::EndsProtection, lost_protections(view, &after, namespace)?);
        findings.add_risks(RiskKind::EndsProtection, ended_hold(view, &after, namespace)?);
    }
    for namespace in outermost(&changes.keys().map(String::as_str).collect()) {
        images::add_unprotected(&mut findings, view, &after, namespace)?;
        images::add_deletions(&mut findings, view, &after, namespace, |name| is_within(name, namespace))?;
    }
    // A size limit that the namespace shares with others brings their images into the forecast.
    // Security control: team-preview-confined
    findings.retain_repositories(|repository| visibility.covers(repository));
    Ok(findings)
}

/// Compares the immutable tags, retention and scanning that are in effect, from all policies and gates together.
fn lost_protections(before: &View, after: &View, namespace: &str) -> Result<Vec<String>, Error> {
    let in_effect = |view: &View| -> Result<Policies, Error> {
        let TeamSettings { immutable_tags, retention, scan, .. } = team::effective(view, namespace)?;
        let immutable_tags = Some(immutable_tags);
        let settings = PolicySettings { immutable_tags, retention, scan: Some(scan), ..PolicySettings::default() };
        Ok(Policies { own: [(namespace.to_owned(), settings)].into(), ..Policies::default() })
    };
    Ok(policy::lost_protections(&in_effect(before)?, &in_effect(after)?, 0))
}

/// A hold protects the images even while no rule would delete one.
pub(super) fn ended_hold(before: &View, after: &View, prefix: &str) -> Result<Option<String>, Error> {
    let is_held = |view: &View| view.policy_layers(prefix).map(|layers| layers.iter().any(PolicyLayer::is_hold));
    let has_ended = is_held(before)? && !is_held(after)?;
    Ok(has_ended.then(|| format!("`{prefix}`: the retention hold ends, so rules may delete its images")))
}

/// Names the settings that a team drops, and that another policy or a gate keeps in effect.
fn still_applying(old: &TeamSettings, new: &TeamSettings, after: &View, namespace: &str) -> Result<Vec<String>, Error> {
    let [old, new, effective] =
        [old.clone(), new.clone(), team::effective(after, namespace)?].map(PolicySettings::from);
    let dropped = TeamSettings::SETTINGS.into_iter().filter(|setting| old.has(*setting) && !new.has(*setting));
    let describe = |setting: Setting| {
        let value = effective.values(setting).join(",");
        let is_on = effective.has(setting) && !matches!(value.as_str(), "off" | "none");
        is_on.then(|| format!("`{namespace}`: `{}` is then `{value}`, which is not set by this team", setting.name()))
    };
    Ok(dropped.filter_map(describe).collect())
}

/// The team policies at, above and under the prefixes, sorted.
fn related_teams(view: &View, prefixes: &BTreeSet<&str>) -> Result<Vec<PolicyLayer>, Error> {
    let mut teams = BTreeMap::new();
    for prefix in outermost(prefixes) {
        teams.extend(view.related_team_policies(prefix)?.into_iter().map(|layer| (layer.prefix.clone(), layer)));
    }
    Ok(teams.into_values().collect())
}

/// Names the places where a change by the operators turns off the trash of a team.
pub(super) fn ended_trash(before: &View, after: &View, prefixes: &BTreeSet<&str>) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    for layer in related_teams(after, prefixes)?.iter().filter(|layer| layer.settings.trash_ms > Some(0)) {
        let team = layer.prefix.as_str();
        let start = Policy::start_of_nested(team);
        let following = prefixes.range::<str, _>((Bound::Included(start.as_str()), Bound::Unbounded));
        let below = following.copied().take_while(|prefix| prefix.starts_with(&start));
        for name in std::iter::once(team).chain(below) {
            if warnings.len() < WARNINGS_MAX
                && after.is_trash_forbidden(name)?
                && before.deletion_rules(name)?.trash_ms > after.deletion_rules(name)?.trash_ms
            {
                warnings.push(format!(
                    "`{name}`: the trash period of the team `{team}` stops applying, so later deletions cannot be \
                     undone; images in the trash stay until they expire"
                ));
            }
        }
    }
    Ok(warnings)
}

/// Names the team policies that keep more than a change by the operators allows. They stay, so that no image is lost.
pub(super) fn above_new_ceilings(before: &View, after: &View, prefixes: &BTreeSet<&str>) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    for layer in related_teams(after, prefixes)? {
        let name = &layer.prefix;
        let settings = team::to_settings(layer.settings);
        let ceiling = |view: &View| team::exceeded_ceiling(view, name, None, &settings);
        if warnings.len() < WARNINGS_MAX
            && let Some(reason) = ceiling(after)?
            && ceiling(before)?.as_ref() != Some(&reason)
        {
            let without_trash = TeamSettings { trash_ms: None, ..settings.clone() };
            let remaining = team::exceeded_ceiling(after, name, None, &without_trash)?;
            let advice = if remaining.as_ref() == Some(&reason) {
                format!("limit it with `cluster-cli policy set {name} --quota SIZE`")
            } else {
                format!("end its trash period with `cluster-cli policy set {name} --team --inherit trash`")
            };
            warnings.push(format!("the team policy for `{name}` still applies, although {reason}; {advice}"));
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use domain::{Digest, RepositoryName, Tag};
    use kv::database::Database;
    use state::TABLE;
    use state::command::{Command, PutManifest, SetPolicy};
    use state::rows::Retention;

    use super::*;
    use crate::policies::policy::tests::new_cluster;

    #[test]
    fn preview_under_a_shared_size_limit_names_no_hidden_image() {
        let retention = Some(Retention { size_bytes: Some(25), ..Retention::default() });
        let limit = SetPolicy { prefix: "org".to_owned(), retention, ..SetPolicy::default() };
        let mut commands = vec![Command::SetPolicy(limit)];
        for (number, repository, tag) in [(1, "org/shop", "v1"), (2, "org/secret", "old"), (3, "org/secret", "new")] {
            commands.push(Command::PutManifest(Box::new(PutManifest {
                repository: RepositoryName::parse(repository).unwrap(),
                digest: Digest::Sha256([number; 32]),
                media_type: "application/vnd.oci.image.index.v1+json".to_owned(),
                body: Bytes::from(vec![number; 10]),
                children: Vec::new(),
                subject: None,
                artifact_type: None,
                annotations: None,
                tags: vec![Tag::parse(tag).unwrap()],
                precondition: None,
            })));
        }
        let database = Database::in_memory(&[TABLE]).unwrap();
        let view = new_cluster(&database).after(&commands).unwrap().unwrap();
        let deletions = |visibility: Visibility| {
            let settings = TeamSettings { immutable_tags: vec!["v*".to_owned()], ..TeamSettings::default() };
            preview(&view, &[("org/shop".to_owned(), settings)].into(), &visibility).unwrap().deletions
        };
        assert_eq!(deletions(Visibility::all())[0].tag, "old");
        assert!(deletions(Visibility::under(&["org/shop".to_owned()].into())).is_empty());
    }
}
