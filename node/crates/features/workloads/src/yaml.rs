//! Reads YAML documents. As in JSON, the items of a list are handled one at a time.

use std::fmt;

use domain::text::shorten;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use serde_saphyr::{MergeKeyPolicy, NonFiniteFloatPolicy};

use crate::Images;
use crate::object::add_item;

/// The kinds that always have a container.
const WORKLOADS: [&str; 7] = ["Pod", "Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "Job", "CronJob"];
const DEPTH_MAX: usize = 100;
/// The text that aliases may add, because a small document can expand exponentially. The library limits their nodes.
const COPIED_BYTES_MAX: usize = 16 << 20;

/// True for a line that starts with a key. `image:` does not count: the output of `grep image:` is not a manifest.
pub(crate) fn is_key_line(line: &str) -> bool {
    let word = line.split_whitespace().find(|word| *word != "-").unwrap_or_default();
    word.ends_with(':') && !word.starts_with('#') && word != "image:"
}

pub(crate) fn add_documents(text: &str, images: &mut Images) -> Result<(), String> {
    let options = serde_saphyr::options! {
        // The caller limits the size of the text.
        budget: serde_saphyr::budget! {
            max_documents: usize::MAX,
            max_events: usize::MAX,
            max_nodes: usize::MAX,
            max_total_scalar_bytes: text.len() + COPIED_BYTES_MAX,
            max_depth: DEPTH_MAX,
            enforce_alias_anchor_ratio: false,
        },
        // Any scalar is acceptable, and a merged mapping is searched like any other.
        ignore_binary_tag_for_string: true,
        merge_keys: MergeKeyPolicy::AsOrdinary,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        null_as_string: true,
        strict_booleans: true,
        // The lines around an error may hold a secret.
        with_snippet: false,
    };
    let documents = serde_saphyr::from_multiple_with_options::<Document>(text, options)
        .map_err(|error| shorten(&format!("the YAML is not valid: {error}")))?;
    images.extend(documents.into_iter().flat_map(|document| document.0));
    Ok(())
}

/// YAML that is cut off can still be valid, so an object must have what its kind requires. Its image may be blank.
fn add_complete(object: &Value, images: &mut Images) -> Result<(), String> {
    let kind = object["kind"].as_str().unwrap_or_default();
    // The group of a custom kind has a dot, and the kind may have any name.
    let is_custom = object["apiVersion"].as_str().is_some_and(|version| version.contains('.'));
    let needs_image = WORKLOADS.contains(&kind) && !is_custom || kind.is_empty() && object.get("apiVersion").is_some();
    if needs_image && !has_image_field(object) {
        let name = object["metadata"]["name"].as_str().unwrap_or("without a name");
        return Err(format!("the object {name:.200} has no image, so the input is truncated"));
    }
    add_item(object, images)
}

fn has_image_field(value: &Value) -> bool {
    match value {
        Value::Array(elements) => elements.iter().any(has_image_field),
        Value::Object(fields) => value["image"].is_string() || fields.values().any(has_image_field),
        _ => false,
    }
}

/// The images of an object or a list. No list is held in memory, because that of a large cluster has gigabytes.
struct Document(Images);

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Document, D::Error> {
        deserializer.deserialize_any(Document(Images::new()))
    }
}

impl<'de> Visitor<'de> for Document {
    type Value = Document;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a Kubernetes object or a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut objects: A) -> Result<Document, A::Error> {
        while let Some(object) = objects.next_element()? {
            add_complete(&object, &mut self.0).map_err(A::Error::custom)?;
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Document, A::Error> {
        let mut object = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            let value = if key == "items" {
                self.0.extend(entries.next_value::<Option<Document>>()?.into_iter().flat_map(|items| items.0));
                Value::Null
            } else {
                entries.next_value()?
            };
            object.insert(key, value);
        }
        let object = Value::Object(object);
        // kubectl prints the kind of a list last.
        if object.get("items").is_some() && !object["kind"].as_str().is_some_and(|kind| kind.ends_with("List")) {
            return Err(A::Error::custom("the list has no `kind`, so it is truncated"));
        }
        add_complete(&object, &mut self.0).map_err(A::Error::custom)?;
        Ok(self)
    }
}
