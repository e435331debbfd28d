//! Renders the configuration in force without its secrets.

use domain::text::escape;

use super::keys::{Config, SECTIONS};
use super::schema::Preset;
use super::value::RawValue;

const REDACTED: &str = "(redacted)";

impl Config {
    /// Every key that has a value, from the file, the environment or a default. Defaults are commented out.
    pub fn redacted_toml(&self) -> String {
        let mut text = String::new();
        for section in SECTIONS {
            text += &format!("[{}]\n", section.name);
            for key in section.keys {
                match (self.written.0.get(key.path), key.preset) {
                    (Some(value), _) => text += &format!("{} = {}\n", key.name, redact(key.name, value)),
                    (None, Preset::Set(default)) => text += &format!("#{} = {default}\n", key.name),
                    (None, Preset::Unset(_)) => {}
                }
            }
            text.push('\n');
        }
        text
    }
}

/// Secrets belong in files, but a command line can hold one, and so can a URL's user or query.
fn redact(name: &str, value: &RawValue) -> toml::Value {
    let string = |text: &String| {
        let is_secret = name.ends_with("_command") || text.contains(['@', '?']);
        toml::Value::from(escape(if is_secret { REDACTED } else { text }).to_string())
    };
    match value {
        RawValue::Text(text) => string(text),
        RawValue::Variable(text) => text.parse().map_or_else(|_| string(text), toml::Value::Boolean),
        RawValue::Integer(number) => i64::try_from(*number).map_or_else(|_| number.to_string().into(), Into::into),
        RawValue::Float(number) => toml::Value::Float(*number),
        RawValue::Flag(flag) => toml::Value::Boolean(*flag),
        RawValue::List(items) => toml::Value::Array(items.iter().map(string).collect()),
        RawValue::Table(table) => {
            toml::Value::Table(table.iter().map(|(key, value)| (key.clone(), string(value))).collect())
        }
        RawValue::Other(_) => REDACTED.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Config {
        let environment = [("LONGSHORE_HTTP_PLAIN".to_owned(), "true".to_owned())];
        Config::parse("node.toml", text, &environment, false, false).expect("valid").config
    }

    #[test]
    fn commands_and_url_credentials_are_hidden() {
        for text in ["peer.seal_key_command = 'echo hunter2'", "storage.bucket = 's3://me:hunter2@bucket/a'"] {
            let shown = parse(text).redacted_toml();
            assert!(!shown.contains("hunter2") && shown.contains(REDACTED), "{shown}");
        }
    }

    #[test]
    fn rejected_url_is_not_echoed_with_its_password() {
        let errors = Config::parse("node.toml", "tracing.endpoint = 'http://me:hunter2@a'", &[], false, false);
        assert!(!errors.expect_err("invalid").to_string().contains("hunter2"));
    }

    #[test]
    fn only_applied_changes_are_shown_after_a_reload() {
        let mut config = parse("log.access = true\nraft.profile = 'wan'\npeer.via = { 2 = 'a:1' }");
        config.apply_reloadable(&parse("log.level = 'debug'\nraft.profile = 'lan'"));
        let shown = Config::parse("shown", &config.redacted_toml(), &[], false, false).expect("valid").config;
        assert_eq!(shown, config);
    }
}
