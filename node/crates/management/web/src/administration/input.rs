//! Reads form fields. `label` names the field in an error.

use std::fmt::Display;
use std::str::FromStr;

use api::{Error, ErrorKind, Listing};
pub(crate) use domain::repository::prefix_argument as prefix_value;
use domain::units::{parse_duration_ms, parse_size};

use crate::PageRequest;

pub(crate) const ROWS_PER_PAGE: u32 = 50;

pub(crate) fn listing(request: &PageRequest) -> Listing {
    Listing { q: request.optional("q"), after: request.optional("after"), limit: Some(ROWS_PER_PAGE) }
}

/// Values separated by commas or whitespace.
pub(crate) fn words(request: &PageRequest, name: &str) -> Vec<String> {
    request.get(name).split(',').flat_map(str::split_whitespace).map(str::to_owned).collect()
}

/// Reads `team`, `team/` and `team/*` alike. `/` and `*` select every repository, and a blank field never does.
pub(crate) fn prefix(request: &PageRequest) -> Result<String, Error> {
    let text = request.get("prefix");
    match text.trim_end_matches("/*").trim_end_matches('/') {
        "" if text != "/" => Err(Error::invalid("the namespace is empty", "enter one, or `/` for all repositories")),
        "*" => Ok(String::new()),
        prefix => Ok(prefix.to_owned()),
    }
}

/// Puts the `namespace` of a team's form in front of an entered name, unless it is already there.
pub(crate) fn name_in_namespace(request: &PageRequest, name: &str) -> String {
    let start = request.optional("namespace").map(|namespace| format!("{namespace}/")).unwrap_or_default();
    format!("{start}{}", name.strip_prefix(&start).unwrap_or(name))
}

/// `None` for an empty field.
pub(crate) fn optional<T, E: Display>(
    text: &str,
    label: &str,
    parse: fn(&str) -> Result<T, E>,
) -> Result<Option<T>, Error> {
    let parsed = (!text.is_empty()).then(|| parse(text)).transpose();
    parsed.map_err(|error| Error::invalid(format!("{label}: {error}"), "correct the field, and preview again"))
}

pub(crate) fn duration_ms(request: &PageRequest, name: &str, label: &str) -> Result<Option<u64>, Error> {
    optional(request.get(name), label, parse_duration_ms)
}

pub(crate) fn size(request: &PageRequest, name: &str, label: &str) -> Result<Option<u64>, Error> {
    optional(request.get(name), label, parse_size)
}

pub(crate) fn number<T: FromStr>(request: &PageRequest, name: &str, label: &str) -> Result<Option<T>, Error> {
    optional(request.get(name), label, |text| text.parse().map_err(|_| "this is negative, too large or not whole"))
}

/// One name and value per line. The error leaves out the line's text, which may be a secret.
pub(crate) fn pairs(
    request: &PageRequest,
    name: &str,
    separator: char,
) -> Result<std::collections::BTreeMap<String, String>, Error> {
    let mut pairs = std::collections::BTreeMap::new();
    for (number, line) in (1..).zip(request.get(name).lines()).filter(|(_, line)| !line.trim().is_empty()) {
        let pair = line.split_once(separator).map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()));
        if pair.is_none_or(|(key, value)| pairs.insert(key, value).is_some()) {
            let hint = format!("write one `NAME{separator}VALUE` per line, and each name once");
            return Err(Error::invalid(format!("line {number} of the {name} is invalid"), hint));
        }
    }
    Ok(pairs)
}

/// Keeps a form that creates something from replacing what `lookup` found under that name.
pub(crate) fn require_unused<T>(name: &str, lookup: Result<T, Error>) -> Result<(), Error> {
    match lookup {
        Ok(_) => Err(Error::precondition(format!("`{name}` already exists"), "choose another name, or edit that one")),
        Err(error) if error.kind == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
