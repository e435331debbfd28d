//! Configuration values as they were written, before they are parsed.

use std::collections::BTreeMap;

use derive_more::Display;

/// An untyped value from the file or the environment.
#[derive(Clone, Debug, Display, PartialEq)]
pub enum RawValue {
    #[display("{_0:?}")]
    Text(String),
    Integer(i128),
    #[display("{_0:?}")]
    Float(f64),
    Flag(bool),
    #[display("a table")]
    Table(BTreeMap<String, String>),
    #[display("this list")]
    List(Vec<String>),
    /// An environment variable, which can be parsed as any type.
    #[display("{_0:?}")]
    Variable(String),
    /// A TOML type that no key accepts, described for the error message.
    Other(&'static str),
}

impl RawValue {
    pub(in crate::config) fn longest_text_bytes(&self) -> usize {
        match self {
            RawValue::Text(text) | RawValue::Variable(text) => text.len(),
            RawValue::List(items) => items.iter().map(String::len).max().unwrap_or(0),
            RawValue::Table(table) => table.values().map(String::len).max().unwrap_or(0),
            RawValue::Integer(_) | RawValue::Float(_) | RawValue::Flag(_) | RawValue::Other(_) => 0,
        }
    }

    pub(super) fn text(&self) -> Option<&str> {
        match self {
            RawValue::Text(text) | RawValue::Variable(text) => Some(text),
            _ => None,
        }
    }

    /// The items of a list, or of comma-separated text.
    pub(in crate::config) fn items(&self) -> Option<Vec<&str>> {
        match self {
            RawValue::List(items) => Some(items.iter().map(String::as_str).collect()),
            _ => Some(self.text()?.split(',').filter(|item| !item.trim().is_empty()).collect()),
        }
    }

    pub(in crate::config) fn integer(&self) -> Option<i128> {
        match self {
            RawValue::Integer(number) => Some(*number),
            _ => self.text()?.trim().parse().ok(),
        }
    }
}
