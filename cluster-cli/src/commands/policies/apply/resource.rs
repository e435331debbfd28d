//! Names the sections of a settings file, and the resources that their entries describe.

use std::collections::BTreeMap;
use std::fmt;

use serde::ser::{Serialize, Serializer};

/// The resources of one kind.
pub(crate) type Entries<T> = BTreeMap<ResourceId, T>;

/// A top-level key of a file.
pub(crate) struct Section {
    pub(crate) name: &'static str,
    /// What precedes the name of a resource in messages.
    pub(crate) label: &'static str,
    /// The key that names a resource. Empty if a cluster has at most one.
    pub(crate) identity: &'static str,
    /// All keys that an entry may have.
    pub(crate) keys: &'static [&'static str],
}

impl Section {
    pub(crate) fn id(&self, name: &str) -> ResourceId {
        ResourceId {
            section: self.name,
            prefix: None,
            name: name.to_owned(),
            qualifiers: Vec::new(),
            label: self.label,
            identity: self.identity,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ResourceId {
    pub(crate) section: &'static str,
    /// Set if the name is unique only within a repository prefix.
    pub(crate) prefix: Option<String>,
    pub(crate) name: String,
    /// Further keys and values that tell resources of one name apart.
    qualifiers: Vec<(&'static str, String)>,
    label: &'static str,
    identity: &'static str,
}

impl ResourceId {
    pub(crate) fn with_prefix(self, prefix: &str) -> ResourceId {
        ResourceId { prefix: Some(prefix.to_owned()), ..self }
    }

    pub(crate) fn with_qualifier(mut self, key: &'static str, value: &str) -> ResourceId {
        self.qualifiers.push((key, value.to_owned()));
        self
    }

    /// The keys and values that name the resource in a file.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let prefix = self.prefix.as_deref().map(|prefix| ("prefix", prefix));
        let name = (!self.identity.is_empty()).then_some((self.identity, self.name.as_str()));
        name.into_iter().chain(prefix).chain(self.qualifiers.iter().map(|(key, value)| (*key, value.as_str())))
    }
}

impl fmt::Display for ResourceId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.label)?;
        if !self.identity.is_empty() {
            write!(formatter, " {:?}", self.name)?;
        }
        self.prefix.iter().try_for_each(|prefix| write!(formatter, " on {prefix:?}"))?;
        self.qualifiers.iter().try_for_each(|(key, value)| write!(formatter, ", {key} {value:?}"))
    }
}

impl Serialize for ResourceId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(std::iter::once(("kind", self.section)).chain(self.keys()))
    }
}
