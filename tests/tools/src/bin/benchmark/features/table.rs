//! The features and their steps, as table.toml lists them.

use serde::Deserialize;

use crate::options::{Distance, Interface};

/// The small input of a distant run. Its tenfold input is just above the hundred items that the target names.
const DISTANT_ITEMS: usize = 12;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    feature: Vec<Feature>,
}

/// An *action* is an API request if it begins with a method, and otherwise a command. It runs at the leader.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Feature {
    pub(super) name: String,
    /// The small input of a near run.
    items: usize,
    /// Actions that run once, before the images are pushed.
    #[serde(default)]
    pub(super) setup: Vec<String>,
    /// The images under each interface's prefix.
    pub(super) images: Option<Shape>,
    /// The same in the remote registry.
    pub(super) remote_images: Option<Shape>,
    /// The images of [`Shape::Repositories`] have findings.
    #[serde(default)]
    pub(super) is_scanned: bool,
    /// Each item is a robot whose push was refused.
    #[serde(default)]
    pub(super) has_refusals: bool,
    /// The clients' node takes a backup before the first step.
    #[serde(default)]
    pub(super) is_backed_up: bool,
    /// Actions that run for each interface, after the images are pushed.
    #[serde(default)]
    pub(super) prepare: Vec<String>,
    /// The steps start when the response to this request contains that text.
    pub(super) prepared: Option<(String, String)>,
    #[serde(rename = "step")]
    pub(super) steps: Vec<Step>,
}

/// What the items are.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Shape {
    /// `$prefix/app:build-$i`, each with a manifest of its own.
    Tags,
    /// `$prefix/app-$i:v1`, which are all the same image.
    Repositories,
    /// The children of the index `$prefix/app:v1`, each with blobs of its own.
    Index,
}

/// One operation, as each interface spells it. An interface without a spelling has no row.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Step {
    pub(super) name: String,
    /// Actions that run first, and are not timed.
    pub(super) before: Vec<String>,
    /// The command gets `--yes` if it has that option.
    cli: Option<String>,
    /// The command needs an operator's key, or can run only once.
    is_key_only: bool,
    /// The content of `$file`.
    pub(super) file: String,
    /// A method, a path and a body. A GET reads all pages.
    api: Option<String>,
    /// A path below `/console/`.
    page: Option<String>,
    /// A path below `/console/`, and what is entered. The form is previewed and confirmed.
    form: Option<String>,
    /// The interfaces that lack this operation in the previous release.
    new_in: Vec<Interface>,
    /// A command that waits for the work which the API or the console has started. It is timed.
    pub(super) wait: Option<String>,
    /// The step ends when the response to this request contains that text.
    pub(super) poll: Option<(String, String)>,
    /// A text that the CLI and the API must print, so that an empty answer does not count as a fast one.
    pub(super) shows: String,
    /// Later steps depend on this one, so an action replaces a missing spelling.
    pub(super) is_needed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spelling<'a> {
    Command(&'a str),
    Request(&'a str),
    Page(&'a str),
    Form(&'a str),
}

impl Feature {
    pub(super) fn items(&self, distance: Distance) -> usize {
        match distance {
            Distance::Near => self.items,
            Distance::Far => DISTANT_ITEMS,
        }
    }

    pub(super) fn has(&self, interface: Interface) -> bool {
        self.steps.iter().any(|step| step.spelling(interface, false).is_some())
    }
}

impl Step {
    pub(super) fn spelling(&self, interface: Interface, is_previous_release: bool) -> Option<Spelling<'_>> {
        if is_previous_release && self.new_in.contains(&interface) {
            return None;
        }
        match interface {
            Interface::Account if self.is_key_only => None,
            Interface::Key | Interface::Account => self.cli.as_deref().map(Spelling::Command),
            Interface::Api => self.api.as_deref().map(Spelling::Request),
            Interface::Console => self.page.as_deref().map(Spelling::Page).or(self.form.as_deref().map(Spelling::Form)),
        }
    }

    /// The action that replaces a missing spelling. Requests run concurrently, so they are preferred.
    pub(super) fn substitute(&self, is_previous_release: bool) -> Option<&str> {
        let request = self.api.as_deref().filter(|_| self.spelling(Interface::Api, is_previous_release).is_some());
        request.or(self.cli.as_deref()).filter(|_| self.is_needed)
    }
}

/// The features with these names, or all of them if there are no names.
pub(super) fn select(names: &[String]) -> Result<Vec<Feature>, String> {
    let table = toml::from_str::<Table>(include_str!("table.toml"));
    let mut features = table.map_err(|error| format!("the table of features is invalid: {error}"))?.feature;
    if let Some(unknown) = names.iter().find(|name| features.iter().all(|feature| feature.name != **name)) {
        let known = Vec::from_iter(features.iter().map(|feature| feature.name.as_str()));
        return Err(format!("there is no feature `{unknown}`; choose from {}", known.join(", ")));
    }
    features.retain(|feature| names.is_empty() || names.contains(&feature.name));
    Ok(features)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_step_has_a_spelling_and_a_name_of_its_own() {
        for feature in select(&[]).unwrap() {
            let mut names = BTreeSet::new();
            for step in &feature.steps {
                let context = format!("{}: {}", feature.name, step.name);
                assert!(names.insert(&step.name), "{context}");
                assert!([&step.cli, &step.api, &step.page, &step.form].iter().any(|it| it.is_some()), "{context}");
                assert!(step.page.is_none() || step.form.is_none(), "{context}");
            }
        }
    }

    #[test]
    fn unknown_feature_is_refused() {
        assert_eq!(select(&["trash".to_owned()]).unwrap().len(), 1);
        assert!(select(&["trash".to_owned(), "absent".to_owned()]).is_err());
    }

    #[test]
    fn command_replaces_a_request_that_the_previous_release_lacks() {
        let step = Step {
            cli: Some("status".to_owned()),
            api: Some("GET /status".to_owned()),
            new_in: vec![Interface::Api],
            is_needed: true,
            ..Step::default()
        };
        assert_eq!(step.spelling(Interface::Api, true), None);
        assert_eq!(
            [false, true].map(|is_previous| step.substitute(is_previous)),
            [Some("GET /status"), Some("status")]
        );
    }
}
