//! Parses TOML or JSON into one kind of tree, in which every value knows its line.

use std::collections::BTreeSet;

use serde_json::value::RawValue;
use toml::de::{DeTable, DeValue};

use crate::output::json::parse_members;

/// Deeper than any valid file.
const JSON_DEPTH_MAX: usize = 8;

/// A mistake in the file. Line 0 stands for a resource that the file does not mention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Problem {
    pub(crate) line: usize,
    pub(crate) message: String,
}

pub(crate) struct Node {
    pub(crate) line: usize,
    pub(crate) value: Value,
}

pub(crate) enum Value {
    /// A string, number or boolean. The key decides how it is read.
    Scalar(String),
    List(Vec<Node>),
    Table(Vec<(String, Node)>),
    /// A key with this value counts as absent.
    Null,
}

/// Errors never quote the line, which could hold a secret that was pasted by mistake.
pub(crate) fn parse(text: &str) -> Result<Node, Problem> {
    // A string of several lines must have the same value in a checkout on Windows.
    let text = &text.replace("\r\n", "\n");
    let source = Source { text, line_feeds: text.match_indices('\n').map(|(offset, _)| offset).collect() };
    let invalid = |line: usize, cause: String| {
        let note = match text.lines().nth(line - 1).unwrap_or_default() {
            content if content.trim_start().starts_with("```") => "remove the Markdown code fence",
            content if content.contains('\r') => "end each line with LF or CRLF, not with CR alone",
            content if content.contains('\u{feff}') => "remove the byte order mark on this line",
            content if content.contains('\u{a0}') => "replace the no-break space on this line",
            content if content.contains(['“', '”', '‘', '’']) => "replace the curly quotes on this line",
            content if content.trim_start().starts_with("//") => "JSON has no comments, and those of TOML start with #",
            _ => "the file must be TOML or a JSON object",
        };
        Problem { line, message: format!("{cause}; {note}") }
    };
    if text.trim_start().starts_with('{') {
        let root = serde_json::from_str(text).and_then(|root| source.convert_json(root, 0));
        return root.map_err(|error| invalid(error.line().max(1), format!("invalid JSON: {error}")));
    }
    let root = DeTable::parse(text).map_err(|error| {
        invalid(source.line(error.span().map_or(0, |span| span.start)), format!("invalid TOML: {}", error.message()))
    })?;
    Ok(source.convert_toml(0, &DeValue::Table(root.into_inner())))
}

struct Source<'a> {
    text: &'a str,
    line_feeds: Vec<usize>,
}

impl Source<'_> {
    fn line(&self, offset: usize) -> usize {
        self.line_feeds.partition_point(|line_feed| *line_feed < offset) + 1
    }

    fn convert_toml(&self, offset: usize, value: &DeValue<'_>) -> Node {
        let value = match value {
            DeValue::String(text) => Value::Scalar(text.to_string()),
            DeValue::Integer(number) => Value::Scalar(number.to_string()),
            DeValue::Float(number) => Value::Scalar(number.to_string()),
            DeValue::Boolean(flag) => Value::Scalar(flag.to_string()),
            DeValue::Datetime(time) => Value::Scalar(time.to_string()),
            DeValue::Array(items) => {
                Value::List(items.iter().map(|item| self.convert_toml(item.span().start, item.get_ref())).collect())
            }
            DeValue::Table(table) => Value::Table(
                table
                    .iter()
                    .map(|(key, item)| (key.get_ref().to_string(), self.convert_toml(key.span().start, item.get_ref())))
                    .collect(),
            ),
        };
        Node { line: self.line(offset), value }
    }

    /// `raw` borrows from the source text, so its address gives its offset.
    fn convert_json(&self, raw: &RawValue, depth: usize) -> serde_json::Result<Node> {
        let (text, convert) = (raw.get(), |child| self.convert_json(child, depth + 1));
        let value = match text.as_bytes().first() {
            _ if depth > JSON_DEPTH_MAX => return Err(serde::de::Error::custom("values are nested too deeply")),
            Some(b'{') => {
                let members = parse_members(text)?.into_iter();
                Value::Table(members.map(|(key, child)| Ok((key, convert(child)?))).collect::<serde_json::Result<_>>()?)
            }
            Some(b'[') => {
                let items: Vec<&RawValue> = serde_json::from_str(text)?;
                Value::List(items.into_iter().map(convert).collect::<Result<_, _>>()?)
            }
            Some(b'"') => Value::Scalar(serde_json::from_str(text)?),
            Some(b'n') => Value::Null,
            _ => Value::Scalar(text.to_owned()),
        };
        Ok(Node { line: self.line(text.as_ptr().addr() - self.text.as_ptr().addr()), value })
    }
}

impl Node {
    pub(crate) fn problem(&self, message: impl Into<String>) -> Problem {
        Problem { line: self.line, message: message.into() }
    }

    pub(crate) fn scalar<T>(&self, parse: impl Fn(&str) -> Result<T, String>) -> Result<T, Problem> {
        self.verbatim(|text| parse(text.trim()))
    }

    /// Like [`Node::scalar`], for text in which outer spaces count.
    pub(crate) fn verbatim<T>(&self, parse: impl Fn(&str) -> Result<T, String>) -> Result<T, Problem> {
        let Value::Scalar(text) = &self.value else { return Err(self.problem("expected a string, number or boolean")) };
        parse(text).map_err(|message| self.problem(message))
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    /// A single value counts as a list of one.
    pub(crate) fn items(&self) -> &[Node] {
        if let Value::List(items) = &self.value { items } else { std::slice::from_ref(self) }
    }
}

/// Reads the keys of one table, and collects all of its problems instead of stopping at the first.
pub(crate) struct Table<'a, 'p> {
    pub(crate) node: &'a Node,
    pub(crate) members: &'a [(String, Node)],
    pub(crate) problems: &'p mut Vec<Problem>,
}

impl<'a, 'p> Table<'a, 'p> {
    /// Reports keys that are repeated or not among `keys`.
    pub(crate) fn open(node: &'a Node, keys: &[&str], problems: &'p mut Vec<Problem>) -> Option<Self> {
        let Value::Table(members) = &node.value else {
            problems.push(node.problem(format!("expected a table with the keys {}", keys.join(", "))));
            return None;
        };
        let mut seen = BTreeSet::new();
        for (key, member) in members.iter().filter(|(_, member)| !member.is_null()) {
            if !keys.contains(&key.as_str()) {
                problems.push(member.problem(format!("unknown key `{key:.64}`; expected one of: {}", keys.join(", "))));
            } else if !seen.insert(key) {
                problems.push(member.problem(format!("`{key}` is set twice; remove one")));
            }
        }
        Some(Table { node, members, problems })
    }

    pub(crate) fn get(&self, key: &str) -> Option<&'a Node> {
        self.members.iter().find(|(name, node)| name == key && !node.is_null()).map(|(_, node)| node)
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn reject(&mut self, key: &str, reason: &str) {
        let problem = self.get(key).unwrap_or(self.node).problem(format!("{key}: {reason}"));
        self.problems.push(problem);
    }

    pub(crate) fn require(&mut self, keys: &[&str]) {
        for key in keys {
            if !self.has(key) {
                self.reject(key, "this key is required");
            }
        }
    }

    pub(crate) fn value<T>(&mut self, key: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
        self.record(key, self.get(key)?.scalar(parse))
    }

    pub(crate) fn verbatim<T>(&mut self, key: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
        self.record(key, self.get(key)?.verbatim(parse))
    }

    /// The members of a nested table that can have any keys.
    pub(crate) fn pairs(&mut self, key: &str, example: &str) -> &'a [(String, Node)] {
        let Some(node) = self.get(key) else { return &[] };
        let Value::Table(members) = &node.value else {
            self.reject(key, &format!("expected a table such as {example}"));
            return &[];
        };
        let mut seen = BTreeSet::new();
        if let Some((name, _)) = members.iter().find(|(name, _)| !seen.insert(name.clone())) {
            self.reject(key, &format!("`{name:.64}` is set twice; remove one"));
        }
        members
    }

    pub(crate) fn list<T, C: FromIterator<T>>(
        &mut self,
        key: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Option<C> {
        self.record(key, self.get(key)?.items().iter().map(|item| item.scalar(&parse)).collect())
    }

    pub(crate) fn record<T>(&mut self, key: &str, result: Result<T, Problem>) -> Option<T> {
        let with_key = |Problem { line, message }| Problem { line, message: format!("{key}: {message}") };
        result.map_err(|problem| self.problems.push(with_key(problem))).ok()
    }
}
