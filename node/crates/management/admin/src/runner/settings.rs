//! Settings as `cluster-cli` spells them. A plan derives from them its differences and its command.

use itertools::Itertools as _;

use super::change::{Detail, NOT_SET};
use super::cli_command::CliCommand;

/// Option names, each with its values. An option that is not set has none.
#[derive(Debug, Default)]
pub(crate) struct Settings(Vec<(&'static str, Vec<String>, Spelling)>);

#[derive(Debug)]
enum Spelling {
    WithValue,
    Flag,
    /// A positional argument, which the caller puts into the command.
    Argument,
}

impl Settings {
    /// The order of the values does not count.
    pub(crate) fn with(mut self, name: &'static str, values: impl IntoIterator<Item: ToString>) -> Settings {
        let values = values.into_iter().map(|value| value.to_string()).sorted().dedup().collect();
        self.0.push((name, values, Spelling::WithValue));
        self
    }

    pub(crate) fn with_flag(mut self, name: &'static str, is_set: bool) -> Settings {
        self.0.push((name, Vec::from_iter(is_set.then(|| "on".to_owned())), Spelling::Flag));
        self
    }

    pub(crate) fn with_argument(mut self, name: &'static str, value: &str) -> Settings {
        self.0.push((name, vec![value.to_owned()], Spelling::Argument));
        self
    }

    fn values(&self, name: &str) -> &[String] {
        self.0.iter().find(|(known, ..)| *known == name).map_or(&[], |(_, values, _)| values)
    }

    /// One line for each setting that differs from `before`, which is `None` for a new resource.
    pub(crate) fn diff(&self, before: Option<&Settings>) -> Vec<Detail> {
        let text = |values: &[String]| Some(values.join(", ")).filter(|text| !text.is_empty());
        let line = |(name, values, _): &(&'static str, Vec<String>, Spelling)| {
            let Some(before) = before else { return Some(Detail::Value(name, text(values)?)) };
            let [old, new] = [before.values(name), values].map(|values| text(values).unwrap_or(NOT_SET.to_owned()));
            (before.values(name) != values).then_some(Detail::Difference { setting: name, before: old, after: new })
        };
        self.0.iter().filter_map(line).collect()
    }

    /// The lines of [`Settings::diff`] for the settings that are no longer set.
    pub(crate) fn dropped(&self, before: &Settings) -> Vec<Detail> {
        let mut differences = self.diff(Some(before));
        differences.retain(|detail| matches!(detail, Detail::Difference { after, .. } if after == NOT_SET));
        differences
    }

    /// The options that a command must clear, because it would otherwise keep their values from `before`.
    pub(crate) fn cleared(&self, before: Option<&Settings>) -> Vec<&'static str> {
        let was_set = |name: &str| before.is_some_and(|before| !before.values(name).is_empty());
        self.0.iter().filter(|(name, values, _)| values.is_empty() && was_set(name)).map(|(name, ..)| *name).collect()
    }

    pub(crate) fn append_to(&self, command: CliCommand) -> CliCommand {
        self.0.iter().fold(command, |command, (name, values, spelling)| match spelling {
            Spelling::WithValue => command.options(&format!("--{name}"), values),
            Spelling::Flag => command.flag_if(!values.is_empty(), &format!("--{name}")),
            Spelling::Argument => command,
        })
    }
}

pub(crate) fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}
