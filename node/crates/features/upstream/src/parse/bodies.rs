//! Parsers for JSON bodies. They return `None` instead of an error, because a parser's message could quote a secret.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::Digest;
use domain::media_type::OCI_MANIFEST;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::error::printable;

const TOKEN_BYTES_MAX: usize = 32 * 1024;
/// Source: distribution's "Token Authentication Specification".
const TOKEN_LIFETIME_S_DEFAULT: u64 = 60;
const TOKEN_LIFETIME_S_MAX: u64 = 3600;
const ERROR_TEXT_BYTES_MAX: usize = 200;
/// Bounds the memory for a body that consists of tiny values.
const JSON_VALUES_MAX: usize = 1_000_000;

/// A bearer token. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    pub value: String,
    pub lifetime: Duration,
}

/// Parses the response of a token realm. `issued_at` is ignored, because the two clocks may differ.
pub fn token(body: &[u8]) -> Option<Token> {
    let body: Value = serde_json::from_slice(body).ok()?;
    let value = ["token", "access_token"].iter().find_map(|key| body[key].as_str().filter(|it| !it.is_empty()))?;
    let seconds = body["expires_in"].as_u64().or_else(|| body["expires_in"].as_str()?.parse().ok());
    let seconds = seconds.filter(|seconds| *seconds > 0).unwrap_or(TOKEN_LIFETIME_S_DEFAULT);
    let is_valid = value.len() <= TOKEN_BYTES_MAX && value.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then(|| Token { value: value.into(), lifetime: Duration::from_secs(seconds.min(TOKEN_LIFETIME_S_MAX)) })
}

/// The user name and secret that a Docker credential helper printed.
pub fn helper_output(output: &[u8]) -> Option<(String, String)> {
    let output: Value = serde_json::from_slice(output).ok()?;
    let secret = output["Secret"].as_str().filter(|secret| !secret.is_empty())?;
    Some((output["Username"].as_str()?.to_owned(), secret.to_owned()))
}

/// The first error of an OCI error body as one short printable line. Empty for any other body.
pub fn error_text(body: &[u8]) -> String {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let parts = Vec::from_iter(["code", "message"].iter().filter_map(|key| body["errors"][0][key].as_str()));
    printable(&parts.join(": "), ERROR_TEXT_BYTES_MAX)
}

/// True for JSON that ends too early. A response without a length does not show that its connection broke.
pub fn is_truncated(body: &[u8]) -> bool {
    !body.trim_ascii().is_empty() && serde_json::from_slice::<IgnoredAny>(body).is_err_and(|error| error.is_eof())
}

fn bounded(body: &[u8]) -> Option<&[u8]> {
    (body.iter().filter(|byte| **byte == b',').count() <= JSON_VALUES_MAX).then_some(body)
}

/// Go servers send `null` for an empty list. An absent list stays `None`.
fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<Option<Vec<T>>, D::Error> {
    Ok(Some(Option::deserialize(input)?.unwrap_or_default()))
}

/// One page of `tags` or `repositories`.
pub fn names(body: &[u8], key: &str) -> Option<Vec<String>> {
    #[derive(Deserialize)]
    struct Page {
        name: Option<String>,
        #[serde(default, deserialize_with = "nullable")]
        tags: Option<Vec<String>>,
        #[serde(default, deserialize_with = "nullable")]
        repositories: Option<Vec<String>>,
    }
    let page: Page = serde_json::from_slice(bounded(body).filter(|it| it.trim_ascii().starts_with(b"{"))?).ok()?;
    if key == "tags" { page.tags.or(page.name.map(|_| Vec::new())) } else { page.repositories }
}

/// The `id` or `path` of each entry in a page of the GitLab API.
pub fn gitlab_values(body: &[u8], key: &str) -> Option<Vec<String>> {
    #[derive(Deserialize)]
    struct Entry {
        id: Option<u64>,
        path: Option<String>,
    }
    let entries: Vec<Entry> = serde_json::from_slice(bounded(body)?).ok()?;
    entries.into_iter().map(|entry| if key == "id" { entry.id.map(|id| id.to_string()) } else { entry.path }).collect()
}

/// An entry of a referrers list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Descriptor {
    pub digest: Digest,
    pub media_type: String,
    pub size: u64,
    pub artifact_type: Option<String>,
    pub annotations: Option<Value>,
}

impl Descriptor {
    pub fn to_json(&self) -> Value {
        let mut entry = json!({ "mediaType": self.media_type, "digest": self.digest.to_string(), "size": self.size });
        if let Some(artifact_type) = &self.artifact_type {
            entry["artifactType"] = artifact_type.as_str().into();
        }
        if let Some(annotations) = &self.annotations {
            entry["annotations"] = annotations.clone();
        }
        entry
    }
}

/// The entries of an image index. `None` if the body is no index, or if any entry is malformed.
pub fn descriptors(body: &[u8]) -> Option<Vec<Descriptor>> {
    #[derive(Deserialize)]
    struct Index {
        #[serde(default, deserialize_with = "nullable")]
        manifests: Option<Vec<Entry>>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Entry {
        digest: String,
        media_type: String,
        size: u64,
        artifact_type: Option<String>,
        annotations: Option<BTreeMap<String, String>>,
    }
    let convert = |Entry { digest, media_type, size, artifact_type, annotations }| {
        let annotations = annotations.map(Value::from_iter);
        Some(Descriptor { digest: Digest::parse(&digest).ok()?, media_type, size, artifact_type, annotations })
    };
    serde_json::from_slice::<Index>(bounded(body)?).ok()?.manifests?.into_iter().map(convert).collect()
}

/// Like [`descriptors`], but a malformed entry hides no other, and needs only a digest itself.
pub fn referrers(body: &[u8]) -> Option<Vec<Descriptor>> {
    let convert = |entry: &Value| {
        let annotations = &entry["annotations"];
        let is_valid = annotations.as_object().is_some_and(|map| map.values().all(Value::is_string));
        Some(Descriptor {
            digest: Digest::parse(entry["digest"].as_str()?).ok()?,
            media_type: entry["mediaType"].as_str().unwrap_or(OCI_MANIFEST).to_owned(),
            size: entry["size"].as_u64().unwrap_or(0),
            artifact_type: entry["artifactType"].as_str().map(str::to_owned),
            annotations: is_valid.then(|| annotations.clone()),
        })
    };
    descriptors(body).or_else(|| {
        let index: Value = serde_json::from_slice(bounded(body)?).ok()?;
        match &index["manifests"] {
            Value::Array(entries) => Some(entries.iter().filter_map(convert).collect()),
            // Go leaves out an empty list.
            Value::Null if index["schemaVersion"] == 2 && index["config"].is_null() => Some(Vec::new()),
            _ => None,
        }
    })
}
