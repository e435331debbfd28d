//! Previews a change to the policy of a team.

use policy::{TeamSettings, is_within};
use state::View;

use super::images;
use super::scan::Findings;
use crate::error::Error;
use crate::policies::policy::team;
use crate::visibility::Visibility;

pub(super) fn preview(
    view: &View,
    namespace: &str,
    settings: TeamSettings,
    visibility: &Visibility,
) -> Result<Findings, Error> {
    let mut findings = Findings::new(view);
    let after = view.after(&[team::to_command(namespace, settings)])??;
    findings.warnings = team::overruled(&after, namespace)?;
    let new_trash_ms = after.deletion_rules(namespace)?.trash_ms;
    if new_trash_ms < view.deletion_rules(namespace)?.trash_ms {
        findings.warnings.push(format!("`{namespace}`: {}", policy::describe_shorter_trash(new_trash_ms)));
        findings.ends_protection = true;
    }
    images::add_unprotected(&mut findings, view, &after, namespace)?;
    images::add_deletions(&mut findings, view, &after, namespace, |name| is_within(name, namespace))?;
    // A size limit that the namespace shares with others brings their images into the forecast.
    // Security control: team-preview-confined
    findings.deletions.retain(|deletion| visibility.covers(&deletion.repository));
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use domain::{Digest, RepositoryName, Tag};
    use kv::database::Database;
    use state::command::{Command, PutManifest, SetPolicy};
    use state::rows::Retention;
    use state::{TABLE, TEAMS_LEVEL};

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
        let view = new_cluster(&database, TEAMS_LEVEL).after(&commands).unwrap().unwrap();
        let deletions = |visibility: Visibility| {
            let settings = TeamSettings { immutable_tags: vec!["v*".to_owned()], ..TeamSettings::default() };
            preview(&view, "org/shop", settings, &visibility).unwrap().deletions
        };
        assert_eq!(deletions(Visibility::all())[0].tag, "old");
        assert!(deletions(Visibility::under(&["org/shop".to_owned()].into())).is_empty());
    }
}
