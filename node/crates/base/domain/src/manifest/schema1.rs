//! Docker schema 1 manifests.
//!
//! A signed manifest is its *payload* with a `signatures` member inserted before the closing brace. The digest covers
//! only the payload, so one image can have many bodies. Signatures are not verified, because their keys are
//! self-declared.

use std::borrow::Cow;
use std::collections::HashSet;

use data_encoding::BASE64URL_NOPAD;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::document::{BoundedList, DigestField, SchemaVersion, Text};
use super::object::Object;
use super::{Child, Error, Manifest, UNKNOWN_SIZE, check_length, json_error};
use crate::media_type::{DOCKER_SCHEMA_1, DOCKER_SCHEMA_1_SIGNED, is_schema1};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document<'b> {
    schema_version: Option<SchemaVersion>,
    #[serde(borrow)]
    media_type: Option<Text<'b>>,
    #[serde(default)]
    fs_layers: BoundedList<Object<Layer>>,
    #[serde(default)]
    history: BoundedList<IgnoredAny>,
    #[serde(borrow, default)]
    signatures: BoundedList<Object<Signature<'b>>>,
    config: Option<IgnoredAny>,
    layers: Option<IgnoredAny>,
    manifests: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Layer {
    blob_sum: DigestField,
}

#[derive(Deserialize)]
struct Signature<'b> {
    #[serde(borrow)]
    protected: Text<'b>,
}

/// The payload is the first `format_length` bytes of the body, followed by the decoded `format_tail`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ProtectedHeader {
    format_length: usize,
    format_tail: String,
}

/// The part of a body that the digest does not cover.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UnsignedPart {
    #[serde(rename = "signatures")]
    _signatures: IgnoredAny,
}

fn invalid(reason: &str) -> Error {
    Error::Json { detail: format!("a schema 1 manifest {reason}") }
}

/// Returns the manifest and its payload.
pub(super) fn parse(text: &str) -> Result<(Manifest, Cow<'_, [u8]>), Error> {
    let Object(document) = serde_json::from_str::<Object<Document<'_>>>(text).map_err(json_error)?;
    check_length("fsLayers", &document.fs_layers)?;
    check_length("history", &document.history)?;
    check_length("signatures", &document.signatures)?;
    if !matches!(document.schema_version, Some(SchemaVersion(Ok(1)))) {
        return Err(invalid("must have schemaVersion 1"));
    }
    if document.media_type.is_some_and(|Text(declared)| !declared.is_empty() && !is_schema1(&declared)) {
        return Err(Error::Schema1);
    }
    if document.config.or(document.layers).or(document.manifests).is_some() {
        return Err(invalid("must not have `config`, `layers` or `manifests`"));
    }
    if document.fs_layers.items.is_empty() || document.fs_layers.items.len() != document.history.items.len() {
        return Err(invalid("needs at least one entry in `fsLayers`, and the same number in `history`"));
    }
    let (media_type, payload) = if document.signatures.present {
        (DOCKER_SCHEMA_1_SIGNED, Cow::Owned(signed_payload(text.as_bytes(), &document.signatures.items)?))
    } else {
        (DOCKER_SCHEMA_1, Cow::Borrowed(text.as_bytes()))
    };
    let (mut seen, mut children) = (HashSet::new(), Vec::new());
    for Object(layer) in document.fs_layers.items {
        let digest = layer.blob_sum.0?;
        if seen.insert(digest) {
            children.push(Child { digest, size: UNKNOWN_SIZE, is_external: false, may_be_manifest: false });
        }
    }
    let media_type = media_type.to_owned();
    Ok((Manifest { media_type, children, subject: None, artifact_type: None, annotations: None }, payload))
}

fn signed_payload(body: &[u8], signatures: &[Object<Signature<'_>>]) -> Result<Vec<u8>, Error> {
    let mut formats = signatures.iter().map(|Object(signature)| payload_format(&signature.protected.0));
    let first = formats.next().flatten().ok_or_else(|| invalid("has no signature with a valid protected header"))?;
    if formats.any(|other| other.as_ref() != Some(&first)) {
        return Err(invalid("has signatures that disagree about its payload"));
    }
    let (length, tail) = first;
    match body.split_at_checked(length) {
        // Otherwise a body could show clients other layers than its digest stands for.
        Some((head, rest)) if tail.trim_ascii() == b"}" && has_only_signatures(rest) => Ok([head, &tail].concat()),
        _ => Err(invalid("must sign every field except `signatures`")),
    }
}

fn payload_format(protected: &str) -> Option<(usize, Vec<u8>)> {
    let decode = |text: &str| BASE64URL_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok();
    let Object(header) = serde_json::from_slice::<Object<ProtectedHeader>>(&decode(protected)?).ok()?;
    Some((header.format_length, decode(&header.format_tail)?))
}

fn has_only_signatures(rest: &[u8]) -> bool {
    let members = rest.trim_ascii_start().strip_prefix(b",");
    members.is_some_and(|members| serde_json::from_slice::<UnsignedPart>(&[b"{", members].concat()).is_ok())
}

#[cfg(test)]
mod tests;
