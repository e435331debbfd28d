//! Extracts the displayed fields of an image's config blob, within fixed limits.
//!
//! A push does not validate the blob. A field of an unexpected type reads as absent, and other fields are skipped
//! without being built, however deep they are.

use std::collections::BTreeMap;
use std::fmt;

use proto::admin::{ImageBuildStep, ImageConfig, ImageLayer};
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::local::inventory_index::platforms::Platform;

/// Of each list or object.
const MEMBERS_MAX: usize = 1000;
const VALUE_BYTES_MAX: usize = 8 << 10;
/// Of all values together.
const TEXT_BYTES_MAX: usize = 512 << 10;

/// The first members of a JSON object or array. Those of an array have no names.
#[derive(Default)]
struct Members<'a> {
    kept: Vec<(String, &'a RawValue)>,
    has_more: bool,
}

impl<'a> Members<'a> {
    fn parse(json: &'a str) -> Option<Members<'a>> {
        serde_json::Deserializer::from_str(json).deserialize_any(Members::default()).ok()
    }

    fn get(&self, name: &str) -> Option<&'a RawValue> {
        self.kept.iter().rfind(|(known, _)| known == name).map(|(_, value)| *value)
    }
}

impl<'a> Visitor<'a> for Members<'a> {
    type Value = Members<'a>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object or an array")
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut items: A) -> Result<Members<'a>, A::Error> {
        while self.kept.len() < MEMBERS_MAX {
            let Some(value) = items.next_element()? else { return Ok(self) };
            self.kept.push((String::new(), value));
        }
        while items.next_element::<IgnoredAny>()?.is_some() {
            self.has_more = true;
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut entries: A) -> Result<Members<'a>, A::Error> {
        while self.kept.len() < MEMBERS_MAX {
            let Some(entry) = entries.next_entry()? else { return Ok(self) };
            self.kept.push(entry);
        }
        while entries.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {
            self.has_more = true;
        }
        Ok(self)
    }
}

/// Copies values out of the blob until its budget is spent.
struct Extractor {
    remaining_bytes: usize,
    is_truncated: bool,
}

impl Extractor {
    fn members<'a>(&mut self, value: Option<&'a RawValue>) -> Members<'a> {
        let members = value.and_then(|value| Members::parse(value.get())).unwrap_or_default();
        self.is_truncated |= members.has_more;
        members
    }

    fn shorten(&mut self, text: &str) -> String {
        let kept = &text[..text.floor_char_boundary(VALUE_BYTES_MAX.min(self.remaining_bytes))];
        self.remaining_bytes -= kept.len();
        if kept.len() == text.len() {
            return text.to_owned();
        }
        self.is_truncated = true;
        format!("{kept}…")
    }

    fn string(&mut self, value: Option<&RawValue>) -> String {
        let text: Option<String> = value.and_then(|value| serde_json::from_str(value.get()).ok());
        self.shorten(&text.unwrap_or_default())
    }

    /// Docker also accepts one string in place of a list.
    fn strings(&mut self, value: Option<&RawValue>) -> Vec<String> {
        if value.is_some_and(|value| value.get().starts_with('"')) {
            return vec![self.string(value)];
        }
        self.members(value).kept.into_iter().map(|(_, item)| self.string(Some(item))).collect()
    }

    fn names(&mut self, value: Option<&RawValue>) -> Vec<String> {
        let names = self.members(value).kept.into_iter().filter(|(name, _)| !name.is_empty());
        names.map(|(name, _)| self.shorten(&name)).collect()
    }

    fn labels(&mut self, value: Option<&RawValue>) -> BTreeMap<String, String> {
        let labels = self.members(value).kept.into_iter().filter(|(name, _)| !name.is_empty());
        labels.map(|(name, text)| (self.shorten(&name), self.string(Some(text)))).collect()
    }

    fn history(&mut self, value: Option<&RawValue>) -> Vec<ImageBuildStep> {
        self.members(value).kept.into_iter().map(|(_, step)| self.step(step)).collect()
    }

    fn step(&mut self, step: &RawValue) -> ImageBuildStep {
        let fields = self.members(Some(step));
        let command = self.string(fields.get("created_by"));
        ImageBuildStep {
            // An imported file system has only a comment.
            command: if command.is_empty() { self.string(fields.get("comment")) } else { command },
            empty_layer: fields.get("empty_layer").is_some_and(|flag| flag.get() == "true"),
        }
    }
}

/// Returns `None` unless `body` is a JSON object.
pub(crate) fn parse(body: &[u8]) -> Option<ImageConfig> {
    let json = str::from_utf8(body).ok().filter(|json| json.trim_start().starts_with('{'))?;
    let root = Members::parse(json)?;
    let mut extractor = Extractor { remaining_bytes: TEXT_BYTES_MAX, is_truncated: root.has_more };
    let config = extractor.members(root.get("config"));
    Some(ImageConfig {
        platform: serde_json::from_str::<Platform>(json).unwrap_or_default().name(),
        created: extractor.string(root.get("created")),
        user: extractor.string(config.get("User")),
        working_directory: extractor.string(config.get("WorkingDir")),
        entrypoint: extractor.strings(config.get("Entrypoint")),
        command: extractor.strings(config.get("Cmd")),
        ports: extractor.names(config.get("ExposedPorts")),
        labels: extractor.labels(config.get("Labels")),
        environment: extractor.strings(config.get("Env")),
        history: extractor.history(root.get("history")),
        truncated: extractor.is_truncated,
    })
}

/// Gives each layer the command that made it. If the history has more or fewer layers than the manifest, no command
/// can be attributed, because tools that add or squash layers do not always record that.
pub(crate) fn attribute_commands(history: &[ImageBuildStep], layers: &mut [ImageLayer]) {
    let steps = history.iter().filter(|step| !step.empty_layer);
    if steps.clone().count() == layers.len() {
        for (layer, step) in layers.iter_mut().zip(steps) {
            layer.command.clone_from(&step.command);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parsed(config: &Value) -> ImageConfig {
        parse(config.to_string().as_bytes()).expect("an object")
    }

    fn commands(history: Value, layers: usize) -> Vec<String> {
        let mut layers = vec![ImageLayer::default(); layers];
        attribute_commands(&parsed(&json!({ "history": history })).history, &mut layers);
        layers.into_iter().map(|layer| layer.command).collect()
    }

    #[test]
    fn reads_the_runtime_settings() {
        let config = parsed(&json!({
            "os": "linux", "architecture": "arm64", "created": "2026-03-01T10:00:00Z",
            "config": {
                "User": "app", "WorkingDir": "/srv", "Entrypoint": ["/bin/app", "-v"], "Cmd": "serve",
                "ExposedPorts": { "8080/tcp": {} }, "Env": ["A=\"1\""], "Labels": { "team": "payments" },
            },
        }));
        let expected = ImageConfig {
            platform: "linux/arm64".to_owned(),
            created: "2026-03-01T10:00:00Z".to_owned(),
            entrypoint: vec!["/bin/app".to_owned(), "-v".to_owned()],
            command: vec!["serve".to_owned()],
            user: "app".to_owned(),
            working_directory: "/srv".to_owned(),
            ports: vec!["8080/tcp".to_owned()],
            environment: vec!["A=\"1\"".to_owned()],
            labels: [("team".to_owned(), "payments".to_owned())].into(),
            ..ImageConfig::default()
        };
        assert_eq!(config, expected);
    }

    #[test]
    fn malformed_field_does_not_hide_the_others() {
        let config = json!({ "created": 7, "history": 1, "config": { "Env": null, "Labels": [1], "User": "app" } });
        assert_eq!(parsed(&config), ImageConfig { user: "app".to_owned(), ..ImageConfig::default() });
    }

    #[test]
    fn only_an_object_is_a_config() {
        for body in ["", "[]", "\"text\"", "{\"config\":"] {
            assert_eq!(parse(body.as_bytes()), None, "{body}");
        }
    }

    #[test]
    fn deep_nesting_is_skipped() {
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        let body = format!(r#"{{"other":{deep},"config":{{"Env":{deep},"User":"app"}}}}"#);
        assert_eq!(parse(body.as_bytes()).unwrap().user, "app");
    }

    #[test]
    fn lists_values_and_their_sum_are_bounded() {
        let many = parsed(&json!({ "config": { "Env": vec!["A=1"; MEMBERS_MAX + 1] } }));
        assert!(many.truncated && many.environment.len() == MEMBERS_MAX);
        let long = parsed(&json!({ "config": { "Env": vec!["é".repeat(VALUE_BYTES_MAX); 100] } }));
        let lengths = long.environment.iter().map(|value| value.trim_end_matches('…').len());
        assert_eq!(lengths.clone().max(), Some(VALUE_BYTES_MAX));
        assert!(long.truncated && lengths.sum::<usize>() == TEXT_BYTES_MAX);
    }

    #[test]
    fn steps_without_a_layer_are_passed_over() {
        let history = json!([
            { "comment": "imported" },
            { "created_by": "ENV A=1", "empty_layer": true },
            { "created_by": "RUN make", "empty_layer": false },
        ]);
        assert_eq!(commands(history, 2), ["imported", "RUN make"]);
    }

    #[test]
    fn history_that_does_not_fit_the_layers_names_none() {
        assert_eq!(commands(json!([{ "created_by": "RUN make" }]), 2), ["", ""]);
    }
}
