//! Types that describe configuration keys and sections.

use std::collections::BTreeMap;

use super::value::RawValue;

/// The default of a key.
#[derive(Clone, Copy, Debug)]
pub enum Preset {
    /// The default value, as TOML.
    Set(&'static str),
    /// No default. The TOML text is only an example.
    Unset(&'static str),
}

/// Describes a key for the parser, the example file and the docs.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// `section.name`.
    pub path: &'static str,
    pub type_name: &'static str,
    pub name: &'static str,
    /// Lines of help text.
    pub doc: &'static [&'static str],
    pub preset: Preset,
}

/// Describes a section for the parser and the example file.
#[derive(Clone, Copy, Debug)]
pub struct Section {
    pub name: &'static str,
    /// Lines of help text.
    pub doc: &'static [&'static str],
    pub keys: &'static [Key],
}

/// The values that the file and the environment set, by path.
#[derive(Clone, Debug, Default)]
pub(super) struct WrittenValues(pub(super) BTreeMap<&'static str, RawValue>);

impl WrittenValues {
    pub(super) fn copy_from(&mut self, newer: &Self, paths: &[&'static str]) {
        self.0.retain(|path, _| !paths.contains(path));
        self.0.extend(paths.iter().filter_map(|path| Some((*path, newer.0.get(path)?.clone()))));
    }
}

/// Configurations that differ only in the spelling of their values are equal.
impl PartialEq for WrittenValues {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// The keys of all sections.
pub(super) fn keys(sections: &'static [Section]) -> impl Iterator<Item = &'static Key> {
    sections.iter().flat_map(|section| section.keys)
}
