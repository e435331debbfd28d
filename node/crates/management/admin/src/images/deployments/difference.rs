//! Decides which changes turn a reporter's stored list into that of its new report.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use domain::RepositoryName;
use state::command::{Command, DeploymentReport, ImageName};
use state::rows::DeploymentEntry;

use super::kinds::Kinds;

/// The kinds that one entry stores.
const ENTRY_KINDS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Difference {
    /// The entries to write, by their kinds.
    written: BTreeMap<Vec<String>, Vec<ImageName>>,
    /// How many of those are new, or had left the list.
    pub(super) added: u64,
    pub(super) released: Vec<ImageName>,
    removed: Vec<ImageName>,
    /// The unlisted kinds that have entries, or that every cluster runs.
    pub(super) missed_kinds: BTreeSet<String>,
}

impl Difference {
    /// `listed` has the positions of the names behind each entry. The entries of `denied` repositories stay. `now_ms`
    /// is cluster time.
    pub(super) fn between(
        stored: Vec<(ImageName, DeploymentEntry)>,
        mut listed: HashMap<ImageName, Vec<usize>>,
        kinds: &Kinds<'_>,
        denied: &BTreeSet<RepositoryName>,
        now_ms: u64,
    ) -> Difference {
        let mut change = Difference::default();
        change.missed_kinds.extend(kinds.unlisted_of(&[]).into_iter().map(str::to_owned));
        for (image, entry) in stored {
            if entry.deployment.until_ms.is_some() {
                if !entry.deployment.is_active(now_ms) && !listed.contains_key(&image) {
                    change.removed.push(image);
                }
                continue;
            }
            let unlisted = kinds.unlisted_of(&entry.kinds);
            change.missed_kinds.extend(unlisted.iter().map(|kind| (*kind).to_owned()));
            if let Some(positions) = listed.remove(&image) {
                let mut current: BTreeSet<&str> = kinds.of_names(&positions);
                current.extend(unlisted);
                if kinds.are_stored() && to_stored(&current) != entry.kinds {
                    change.written.entry(to_stored(&current)).or_default().push(image);
                }
            } else if unlisted.is_empty() && !kinds.keeps_all() && !denied.contains(&image.0) {
                change.released.push(image);
            }
        }
        change.added = listed.len() as u64;
        for (image, positions) in listed {
            change.written.entry(to_stored(&kinds.of_names(&positions))).or_default().push(image);
        }
        for images in change.written.values_mut() {
            images.sort_by_cached_key(|(repository, reference)| (repository.clone(), reference.to_string()));
        }
        change
    }

    /// Additions come last, because a full list refuses them. It must still lose its old entries.
    pub(super) fn into_commands(self, reporter: &str) -> Vec<Command> {
        let empty = DeploymentReport { reporter: reporter.to_owned(), ..DeploymentReport::default() };
        let mut commands = split(&self.removed, |removed| DeploymentReport { removed, ..empty.clone() });
        commands.extend(split(&self.released, |released| DeploymentReport { released, ..empty.clone() }));
        for (kinds, images) in &self.written {
            commands.extend(split(images, |added| DeploymentReport { added, kinds: kinds.clone(), ..empty.clone() }));
        }
        commands
    }
}

fn to_stored(kinds: &BTreeSet<&str>) -> Vec<String> {
    kinds.iter().take(ENTRY_KINDS_MAX).map(|kind| (*kind).to_owned()).collect()
}

/// One command for each part of `images`.
pub(super) fn split(images: &[ImageName], report: impl Fn(Vec<ImageName>) -> DeploymentReport) -> Vec<Command> {
    let parts = images.chunks(DeploymentReport::CHANGES_MAX);
    parts.map(|part| Command::ReportDeployments(Box::new(report(part.to_vec())))).collect()
}

#[cfg(test)]
mod tests {
    use domain::{Reference, Tag};
    use state::rows::Deployment;

    use super::*;
    use crate::types::{ReportDeploymentsRequest, ReportedKind};

    fn image(tag: &str) -> ImageName {
        (RepositoryName::parse("team/app").unwrap(), Reference::Tag(Tag::parse(tag).unwrap()))
    }

    fn entry(tag: &str, kinds: &[&str], until_ms: Option<u64>) -> (ImageName, DeploymentEntry) {
        let kinds = kinds.iter().map(|kind| (*kind).to_owned()).collect();
        (image(tag), DeploymentEntry { deployment: Deployment { until_ms }, kinds })
    }

    /// The report has one name, which a pod runs.
    fn compare(stored: Vec<(ImageName, DeploymentEntry)>, tag: &str, unlisted: &str, are_stored: bool) -> Difference {
        let request = ReportDeploymentsRequest {
            kinds: vec![ReportedKind { kind: "pods".to_owned(), images: vec![0] }],
            unlisted_kinds: unlisted.split_whitespace().map(str::to_owned).collect(),
            ..Default::default()
        };
        let kinds = Kinds::parse(&request, are_stored).unwrap();
        Difference::between(stored, [(image(tag), vec![0])].into(), &kinds, &BTreeSet::new(), 100)
    }

    #[test]
    fn only_an_unlisted_kind_keeps_its_entries() {
        let stored = || {
            vec![entry("pod", &["pods"], None), entry("idle", &["rollouts.argo.io"], None), entry("unknown", &[], None)]
        };
        for (unlisted, released) in [
            ("", &["pod", "idle", "unknown"][..]),
            ("widgets.example.com", &["pod", "idle", "unknown"][..]),
            ("rollouts.argo.io", &["pod", "unknown"][..]),
            ("*.argo.io", &["pod", "unknown"][..]),
            ("jobs.batch", &["pod", "idle"][..]),
            ("*", &["pod"][..]),
        ] {
            let change = compare(stored(), "new", unlisted, true);
            assert_eq!(change.released, Vec::from_iter(released.iter().map(|tag| image(tag))), "{unlisted}");
            assert_eq!((change.added, change.missed_kinds.is_empty()), (1, released.len() == 3), "{unlisted}");
        }
    }

    #[test]
    fn entry_remembers_an_unlisted_kind_while_another_names_it() {
        let change = compare(vec![entry("v1", &["jobs.batch", "rollouts.argo.io"], None)], "v1", "*.argo.io", true);
        let kinds = vec!["pods".to_owned(), "rollouts.argo.io".to_owned()];
        assert_eq!((change.added, change.written), (0, [(kinds, vec![image("v1")])].into()));
        assert!(compare(vec![entry("v1", &["pods"], None)], "v1", "", true).into_commands("prod").is_empty());
    }

    #[test]
    fn older_format_level_releases_nothing_while_a_kind_is_unlisted() {
        let change = compare(vec![entry("old", &[], None)], "new", "rollouts.argo.io", false);
        assert!(change.released.is_empty());
        assert!(change.into_commands("prod").iter().all(|command| command.level() < state::SAFE_DEFAULTS_LEVEL));
    }

    #[test]
    fn full_list_loses_its_old_entries_before_it_refuses_new_ones() {
        let stored = vec![entry("expired", &[], Some(100)), entry("gone", &[], None), entry("recent", &[], Some(101))];
        let counts = compare(stored, "new", "", true).into_commands("prod").into_iter().map(|command| match command {
            Command::ReportDeployments(report) => [report.removed.len(), report.released.len(), report.added.len()],
            other => panic!("{other:?}"),
        });
        assert_eq!(Vec::from_iter(counts), [[1, 0, 0], [0, 1, 0], [0, 0, 1]]);
    }
}
