//! Adapts a protobuf message to a command's JSON output, which must stay stable.

use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserializer as _, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

/// How the fields of a message serialize when they are not set.
const DEFAULTS: [&str; 5] = ["null", "false", "0", "\"\"", "[]"];

/// A JSON object that keeps the order of its fields.
#[derive(Default)]
pub(crate) struct Json(Vec<(String, Box<RawValue>)>);

impl Json {
    pub(crate) fn of(message: &impl Serialize) -> Json {
        Json::default().flatten(message)
    }

    /// Adds all fields of `message`.
    pub(crate) fn flatten(self, message: &impl Serialize) -> Json {
        let object = serialize(message);
        let fields = parse_members(object.get()).expect("a message serializes as an object");
        fields.into_iter().fold(self, |json, (name, value)| json.with(&name, value))
    }

    /// Adds or replaces a field.
    pub(crate) fn with(mut self, name: &str, value: impl Serialize) -> Json {
        match self.0.iter_mut().find(|(field, _)| field == name) {
            Some((_, old)) => *old = serialize(value),
            None => self.0.push((name.to_owned(), serialize(value))),
        }
        self
    }

    pub(crate) fn omit(mut self, names: &[&str]) -> Json {
        self.0.retain(|(name, _)| !names.contains(&name.as_str()));
        self
    }

    pub(crate) fn omit_if_null(mut self, names: &[&str]) -> Json {
        self.0.retain(|(name, value)| !names.contains(&name.as_str()) || value.get() != "null");
        self
    }

    pub(crate) fn omit_if_default(self, names: &[&str]) -> Json {
        self.null_if_default(names).omit_if_null(names)
    }

    pub(crate) fn null_if_default(mut self, names: &[&str]) -> Json {
        for (name, value) in &mut self.0 {
            if names.contains(&name.as_str()) && DEFAULTS.contains(&value.get()) {
                *value = serialize(());
            }
        }
        self
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

fn serialize(value: impl Serialize) -> Box<RawValue> {
    to_raw_value(&value).expect("messages have only string keys, so they serialize")
}

/// Returns the members of a JSON object in order. Unlike a map, this keeps duplicate keys.
pub(crate) fn parse_members(text: &str) -> serde_json::Result<Vec<(String, &RawValue)>> {
    serde_json::Deserializer::from_str(text).deserialize_map(Members)
}

struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use proto::admin::Invitation;

    use super::*;

    #[test]
    fn only_named_fields_change_and_their_order_stays() {
        let token = Invitation { id: "a".to_owned(), ..Invitation::default() };
        let json = Json::of(&token)
            .null_if_default(&["id", "role"])
            .omit_if_null(&["name"])
            .omit_if_default(&["uses_left"])
            .omit(&["by"])
            .with("left_ms", 5)
            .with("new", false);
        assert_eq!(serialize(json).get(), r#"{"id":"a","role":null,"name":"","left_ms":5,"new":false}"#);
    }
}
