//! Converts a TOML file and environment variables to typed values, collecting all errors.

use std::collections::{BTreeMap, BTreeSet};

use domain::text::escape;
use toml::de::{DeTable, DeValue};

use super::removed;
use super::schema::{self, Preset, Section, WrittenValues};
use super::value::{RawValue, Value};

/// Maximum length of a string in a value.
const VALUE_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of diagnostics printed.
pub(super) const DIAGNOSTICS_SHOWN_MAX: usize = 100;
/// Maximum length of a key or value quoted in a message.
const QUOTED_CHARS_MAX: usize = 80;
/// Kubernetes fills these from pod labels, and sets an empty variable if the label is missing.
const UNSET_IF_EMPTY: [&str; 2] = ["bootstrap.member", "bootstrap.zone"];

/// Escapes `text`, and elides its middle if it is longer than `chars_max`.
pub(super) fn printable(text: &str, chars_max: usize) -> String {
    let chars: Vec<char> = escape(text).chars().collect();
    if chars.len() <= chars_max {
        return chars.into_iter().collect();
    }
    let half = (chars_max - 1) / 2;
    chars[..half].iter().chain(&['…']).chain(&chars[chars.len() - half..]).collect()
}

/// A configuration error or warning, with its location and a suggested fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// `file:line`, or the environment variable.
    pub location: String,
    /// Key, as `section.key`; empty for a syntax error.
    pub key: String,
    pub problem: String,
    pub remedy: String,
}

impl Diagnostic {
    pub(crate) fn new(location: &str, key: &str, problem: impl Into<String>, remedy: &str) -> Diagnostic {
        Diagnostic { location: location.into(), key: key.into(), problem: problem.into(), remedy: remedy.into() }
    }

    /// Returns a copy whose fields are shortened and safe to print.
    pub(super) fn escaped(&self) -> Diagnostic {
        let [location, key, problem, remedy] =
            [&self.location, &self.key, &self.problem, &self.remedy].map(|field| printable(field, 400));
        Diagnostic { location, key, problem, remedy }
    }
}

struct RawEntry {
    raw: RawValue,
    location: String,
}

/// The raw values of a configuration, indexed by `section.key`.
#[derive(Default)]
pub struct Reader {
    sections: &'static [Section],
    file: String,
    /// Byte offsets of the line feeds in the file.
    line_ends: Vec<usize>,
    entries: BTreeMap<&'static str, RawEntry>,
    /// Syntax errors, removed keys and invalid values.
    pub errors: Vec<Diagnostic>,
    /// Unknown keys.
    pub unknown: Vec<Diagnostic>,
    has_removed_key: bool,
}

impl Reader {
    /// Reads `text`, the content of `file`, and lets `environment` override it.
    pub fn new(sections: &'static [Section], file: &str, text: &str, environment: &[(String, String)]) -> Self {
        let line_ends = text.match_indices('\n').map(|(offset, _)| offset).collect();
        let mut reader = Reader { sections, file: file.to_owned(), line_ends, ..Reader::default() };
        reader.read_file(text);
        reader.read_environment(environment);
        reader
    }

    /// Parses the value of a key. If it is invalid, records an error and returns `None`.
    pub fn take<T: Value>(&mut self, path: &str, preset: Preset) -> Option<T> {
        match (self.entries.get(path), preset) {
            (Some(entry), _) if entry.raw.longest_text_bytes() > VALUE_BYTES_MAX => {
                let problem = format!("a value of {} bytes is too long", entry.raw.longest_text_bytes());
                let remedy = format!("use at most {} KiB", VALUE_BYTES_MAX / 1024);
                self.errors.push(self.diagnostic(path, problem, &remedy));
                None
            }
            (Some(entry), _) => {
                let value = T::read(&entry.raw);
                if value.is_none() {
                    let text = entry.raw.to_string();
                    let has_credentials = text.contains("://") && text.contains(['@', '?']);
                    let shown = if has_credentials { "a URL with credentials or a query" } else { &text };
                    let problem = format!("{} is not accepted here", printable(shown, QUOTED_CHARS_MAX));
                    self.errors.push(self.diagnostic(path, problem, &format!("use {}", T::ACCEPTS)));
                }
                value
            }
            (None, Preset::Set(text)) => {
                let parsed = DeValue::parse(text).expect("tests verify that every default is valid TOML");
                T::read(&convert(parsed.get_ref()))
            }
            (None, Preset::Unset(_)) => T::unset(),
        }
    }

    /// True if no key is set, whether known or not.
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.unknown.is_empty() && !self.has_removed_key
    }

    pub(super) fn written_values(&self) -> WrittenValues {
        WrittenValues(self.entries.iter().map(|(path, entry)| (*path, entry.raw.clone())).collect())
    }

    /// Returns the value if it was set explicitly and is valid. Records no error.
    pub(super) fn explicit_value<T: Value>(&self, path: &str) -> Option<T> {
        let raw = &self.entries.get(path)?.raw;
        T::read(raw).filter(|_| raw.longest_text_bytes() <= VALUE_BYTES_MAX)
    }

    /// Builds a diagnostic that points at a key, or just at the file if the key is not set.
    pub(super) fn diagnostic(&self, path: &str, problem: impl Into<String>, remedy: &str) -> Diagnostic {
        let location = self.entries.get(path).map_or(&self.file, |entry| &entry.location);
        Diagnostic::new(location, path, problem, remedy)
    }

    /// Includes the sections of removed keys, which may stay in a file as long as they are empty.
    fn is_section(&self, name: &str) -> bool {
        let mut paths = schema::keys(self.sections).map(|key| key.path).chain(removed::paths());
        paths.any(|path| path.split('.').next() == Some(name))
    }

    /// Stores the value of the key `path`, or records an error if that key was removed. Returns false if it is unknown.
    fn insert(&mut self, path: &str, raw: RawValue, location: &str) -> bool {
        if let Some(remedy) = removed::key_remedy(path, &raw) {
            self.errors.push(Diagnostic::new(location, path, "is no longer supported", &remedy));
            self.has_removed_key = true;
            return true;
        }
        let Some(key) = schema::keys(self.sections).find(|key| key.path == path) else { return false };
        self.entries.insert(key.path, RawEntry { raw, location: location.to_owned() });
        true
    }

    fn read_file(&mut self, text: &str) {
        let (document, errors) = DeTable::parse_recoverable(text);
        let mut invalid_lines = BTreeSet::new();
        for error in errors {
            let location = self.location_of(error.span().map_or(0, |span| span.start));
            let problem = error.message().trim_end().replace('\n', ", ");
            self.errors.push(Diagnostic::new(&location, "", problem, "correct the TOML"));
            invalid_lines.insert(location);
        }
        for (section, value) in document.get_ref() {
            let location = self.location_of(section.span().start);
            match value.get_ref() {
                DeValue::Table(table) => self.read_section(section.get_ref(), table, &location),
                _ => self.record_unknown(location, section.get_ref().to_string()),
            }
        }
        // Do not also report the fragments of a line with a syntax error as unknown keys.
        self.unknown.retain(|unknown| !invalid_lines.contains(&unknown.location));
    }

    fn read_section(&mut self, section: &str, table: &DeTable<'_>, location: &str) {
        if !self.is_section(section) && table.is_empty() {
            self.record_unknown(location.to_owned(), section.to_owned());
        }
        for (key, value) in table {
            let location = self.location_of(key.span().start);
            let path = format!("{section}.{}", key.get_ref());
            if !self.insert(&path, convert(value.get_ref()), &location) {
                self.record_unknown(location, path);
            }
        }
    }

    fn read_environment(&mut self, environment: &[(String, String)]) {
        for (variable, value) in environment {
            let Some(rest) = variable.strip_prefix("LONGSHORE_") else { continue };
            let rest = rest.to_ascii_lowercase();
            // Variables outside our sections belong to others: cluster-cli, tests, container orchestrators.
            let Some((section, name)) = rest.split_once('_').filter(|(section, _)| self.is_section(section)) else {
                continue;
            };
            let path = format!("{section}.{name}");
            if value.is_empty() && UNSET_IF_EMPTY.contains(&path.as_str()) {
                continue;
            }
            if !self.insert(&path, RawValue::Variable(value.clone()), variable) && !is_service_link(name, value) {
                self.record_unknown(variable.clone(), path);
            }
        }
    }

    fn record_unknown(&mut self, location: String, key: String) {
        let key = printable(&key, QUOTED_CHARS_MAX);
        let suggestion =
            if self.unknown.len() < DIAGNOSTICS_SHOWN_MAX { suggest_key(self.sections, &key) } else { None };
        let remedy = match suggestion {
            Some(candidate) => format!("did you mean {candidate}?"),
            None => "remove it, or start with --allow-unknown-config".to_owned(),
        };
        self.unknown.push(Diagnostic { location, key, problem: "unknown key".to_owned(), remedy });
    }

    /// The `file:line` of a byte offset.
    fn location_of(&self, offset: usize) -> String {
        format!("{}:{}", self.file, 1 + self.line_ends.partition_point(|end| *end < offset))
    }
}

fn convert(value: &DeValue<'_>) -> RawValue {
    match value {
        DeValue::String(text) => RawValue::Text(text.to_string()),
        DeValue::Integer(number) => {
            let digits = number.as_str().replace('_', "");
            i128::from_str_radix(&digits, number.radix())
                .map_or(RawValue::Other("a number out of range"), RawValue::Integer)
        }
        DeValue::Boolean(flag) => RawValue::Flag(*flag),
        DeValue::Float(number) => {
            number.as_str().parse().map_or(RawValue::Other("a number out of range"), RawValue::Float)
        }
        DeValue::Datetime(time) if time.offset.is_some() => RawValue::Text(time.to_string()),
        DeValue::Datetime(_) => RawValue::Other("a date"),
        DeValue::Array(items) => {
            let texts: Option<_> = items.iter().map(|item| item.get_ref().as_str().map(str::to_owned)).collect();
            texts.map_or(RawValue::Other("a list with non-string items"), RawValue::List)
        }
        DeValue::Table(table) => {
            let pair = |key: &str, value: &DeValue<'_>| Some((key.to_owned(), value.as_str()?.to_owned()));
            let pairs: Option<_> = table.iter().map(|(key, value)| pair(key.get_ref(), value.get_ref())).collect();
            pairs.map_or(RawValue::Other("a table with non-string values"), RawValue::Table)
        }
    }
}

/// True for the variables that Kubernetes sets for a Service such as `longshore-peer-1`: `…_SERVICE_HOST`,
/// `…_SERVICE_PORT`, `…_PORT=tcp://10.0.0.1:7000` and `…_PORT_7000_TCP_ADDR`. `name` is the part after the section.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_port =
        name.starts_with("port") || name.contains("_port_") || (name.ends_with("_port") && value.contains("://"));
    is_port || name.contains("service_")
}

/// Suggests a known key with a similar spelling, or with the same name in another section.
fn suggest_key(sections: &'static [Section], key: &str) -> Option<&'static str> {
    let (distance, nearest) =
        schema::keys(sections).map(|known| (strsim::levenshtein(key, known.path), known.path)).min()?;
    match schema::keys(sections).find(|known| Some(known.name) == key.rsplit('.').next()) {
        Some(same_name) if distance > 2 => Some(same_name.path),
        _ => (distance <= (1 + key.len() / 4).max(2)).then_some(nearest),
    }
}
