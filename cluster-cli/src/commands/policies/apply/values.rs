//! Reads the values that several kinds of entry have, and the secrets that a file refers to.

use domain::role::{is_operator_name, is_user_name, is_user_robot_name, team_name};

use super::document::Table;
use crate::value_parsers::repository;

/// Looks up the values that a file refers to.
pub(crate) struct Environment<'a> {
    pub(crate) variable: &'a dyn Fn(&str) -> Option<String>,
    /// Its errors must not repeat the name, which could be a secret that was pasted by mistake.
    pub(crate) read_file: &'a dyn Fn(&str) -> Result<String, String>,
}

impl Environment<'_> {
    /// Repeats `name` only if it looks like a variable, because it could be the secret itself.
    pub(crate) fn require_variable(&self, name: &str) -> Result<String, String> {
        (self.variable)(name).filter(|value| !value.trim().is_empty()).ok_or_else(|| {
            if name.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_') {
                format!("the environment variable `{name}` is empty or not set")
            } else {
                "no environment variable has this name; write the name of a variable, not the secret".to_owned()
            }
        })
    }

    /// Reads the secret that `KEY_env` or `KEY_file` refers to.
    pub(crate) fn secret(
        &self,
        table: &mut Table,
        key: &str,
        parse: impl Fn(&str) -> Result<String, String>,
    ) -> Option<String> {
        let variable_key = format!("{key}_env");
        let file_key = format!("{key}_file");
        if table.has(&variable_key) && table.has(&file_key) {
            table.reject(&file_key, &format!("`{variable_key}` is also set; remove one"));
        }
        let from_variable = table.value(&variable_key, |name| parse(&self.require_variable(name)?));
        let from_file = table.value(&file_key, |name| parse(&(self.read_file)(name)?));
        from_variable.or(from_file)
    }
}

pub(crate) fn word(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("the value is empty; remove it".to_owned()) } else { Ok(text.to_owned()) }
}

pub(crate) fn prefix(text: &str) -> Result<String, String> {
    let explain = |error| format!("{error}; write a prefix such as \"team/app\", or \"/\" for all repositories");
    match text {
        "" | "/" => Ok(String::new()),
        _ => repository(text).map(|name| name.to_string()).map_err(explain),
    }
}

/// Also accepts 0, so that every stored value can be read. A node checks the range of a value that changes.
pub(crate) fn duration_ms(text: &str) -> Result<u64, String> {
    domain::units::parse_duration_ms(text).map_err(|error| error.to_string())
}

pub(crate) fn name(text: &str) -> Result<String, String> {
    if is_operator_name(text) {
        return Ok(text.to_owned());
    }
    if text.contains(|char: char| ('\u{300}'..='\u{36f}').contains(&char)) {
        return Err(format!("`{text:.64}` has an accent as a separate character; save the file as Unicode NFC"));
    }
    Err(format!("`{text:.64}` is not a name; use up to 64 letters, digits and, after the first, . _ - @"))
}

/// The name of a user or of any robot.
pub(crate) fn account(text: &str) -> Result<String, String> {
    let is_valid = is_user_name(text) || is_user_robot_name(text) || team_name(text).is_some();
    if is_valid { Ok(text.to_owned()) } else { name(text) }
}

/// An account, or `@GROUP`.
pub(crate) fn account_or_group(text: &str) -> Result<String, String> {
    match text.strip_prefix('@') {
        Some(group) if team_name(group).is_some() => Ok(text.to_owned()),
        Some(group) => name(group).map(|_| text.to_owned()),
        None => account(text),
    }
}

pub(crate) fn switch(text: &str, on: &str, off: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        word if word == on || word == "true" => Ok(true),
        word if word == off || word == "false" => Ok(false),
        _ => Err(format!("expected {on} or {off}")),
    }
}

pub(crate) fn boolean(text: &str) -> Result<bool, String> {
    switch(text, "true", "false")
}
