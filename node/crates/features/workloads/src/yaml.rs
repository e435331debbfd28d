//! Reads YAML documents. As in JSON, the items of a list are handled one at a time.

use std::collections::HashMap;

use serde_json::{Map, Value};
use yaml_rust2::parser::{Event, Parser};

use crate::Images;
use crate::names::LABELS;
use crate::object::add_object;

const DEPTH_MAX: usize = 100;
/// What anchors and aliases may copy in total, because a small document can expand exponentially.
const COPIED_BYTES_MAX: usize = 16 << 20;

/// True for a line that a list of names cannot have.
pub(crate) fn is_key_line(line: &str) -> bool {
    let word = line.split_whitespace().find(|word| *word != "-").unwrap_or_default();
    word.ends_with(':') && !word.starts_with('#') && !LABELS.contains(&word.trim_matches([':', '"']))
}

pub(crate) fn add_documents(text: &str, images: &mut Images) -> Result<(), String> {
    let mut reader = Reader { parser: Parser::new_from_str(text), anchors: HashMap::new(), copied_bytes: 0, images };
    loop {
        match reader.next()? {
            Event::StreamEnd => return Ok(()),
            Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {}
            event => {
                let document = reader.value(event, 0, false)?;
                // kubectl prints the kind of a list last.
                if document.get("items").is_some() && !document["kind"].as_str().is_some_and(|it| it.ends_with("List"))
                {
                    return Err("the list has no `kind`, so it is truncated".to_owned());
                }
                if document.as_str() != Some("") {
                    add_object(&document, reader.images)?;
                }
            }
        }
    }
}

struct Reader<'a> {
    parser: Parser<std::str::Chars<'a>>,
    /// The value of each anchor, as JSON, whose parser limits the depth.
    anchors: HashMap<usize, String>,
    copied_bytes: usize,
    images: &'a mut Images,
}

impl Reader<'_> {
    fn next(&mut self) -> Result<Event, String> {
        Ok(self.parser.next_token().map_err(|error| format!("the YAML is not valid: {error}"))?.0)
    }

    /// Every scalar becomes a string. With `is_list`, the elements of a sequence are handled instead of returned.
    fn value(&mut self, event: Event, depth: usize, is_list: bool) -> Result<Value, String> {
        let (value, anchor) = match event {
            _ if depth > DEPTH_MAX => return Err(format!("the YAML is nested more than {DEPTH_MAX} levels deep")),
            Event::Scalar(text, _, anchor, _) => (Value::String(text), anchor),
            Event::SequenceStart(anchor, _) => (self.sequence(depth, is_list)?, anchor),
            Event::MappingStart(anchor, _) => (self.mapping(depth)?, anchor),
            Event::Alias(anchor) => {
                self.count_copy(self.anchors.get(&anchor).map_or(0, String::len))?;
                let value = self.anchors.get(&anchor).and_then(|json| serde_json::from_str(json).ok());
                (value.ok_or("an alias in the YAML is recursive or too deep")?, 0)
            }
            _ => return Err("the YAML is truncated".to_owned()),
        };
        if anchor > 0 {
            let json = value.to_string();
            self.count_copy(json.len())?;
            self.anchors.insert(anchor, json);
        }
        Ok(value)
    }

    fn count_copy(&mut self, bytes: usize) -> Result<(), String> {
        self.copied_bytes += bytes;
        let limit = || format!("the aliases in the YAML copy more than {} MiB", COPIED_BYTES_MAX >> 20);
        (self.copied_bytes <= COPIED_BYTES_MAX).then_some(()).ok_or_else(limit)
    }

    fn sequence(&mut self, depth: usize, is_list: bool) -> Result<Value, String> {
        let mut elements = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(Value::Array(elements)),
                event if is_list => add_object(&self.value(event, depth + 1, false)?, self.images)?,
                event => elements.push(self.value(event, depth + 1, false)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, String> {
        let mut entries = Map::new();
        loop {
            let mut key = match self.next()? {
                Event::MappingEnd => return Ok(Value::Object(entries)),
                event => self.value(event, depth + 1, false)?.as_str().unwrap_or_default().to_owned(),
            };
            let event = self.next()?;
            let value = self.value(event, depth + 1, depth == 0 && key == "items")?;
            // Files that are joined without `---` repeat their keys.
            while entries.contains_key(&key) {
                key = format!("{key} {}", entries.len());
            }
            entries.insert(key, value);
        }
    }
}
