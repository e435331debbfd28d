//! Parses and validates manifests before they are proposed to Raft.
//!
//! The parser is strict wherever two clients could interpret a body differently: the media type, ambiguous documents,
//! and duplicate fields, including those that differ only in case. It accepts unknown fields, descriptor media types
//! and annotations, because the body is stored verbatim. No input causes a panic or unbounded recursion. Allocations
//! stay below the maximum body size, except for strings that contain escapes.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use crate::digest::{self, truncate_input};
use crate::limits::{MANIFEST_BYTES_MAX, MANIFEST_CHILDREN_MAX, MEDIA_TYPE_BYTES_MAX};
use crate::media_type::{DOCKER_LIST, DOCKER_MANIFEST, OCI_INDEX, OCI_MANIFEST, is_non_distributable, is_schema1};
use crate::{Algorithm, Digest};

pub mod artifact;
pub mod attachment;
mod document;
mod object;
pub mod parts;
mod schema1;

use document::{Annotations, BoundedList, Descriptor, Document, SchemaVersion, Text};
use object::Object;

/// The size of a schema 1 layer, which its manifest does not declare.
pub const UNKNOWN_SIZE: u64 = u64::MAX;
/// Clients parse sizes as signed 64-bit integers and could not pull a manifest with a larger one.
const DESCRIPTOR_SIZE_MAX: u64 = i64::MAX.unsigned_abs();

/// A config, layer or index entry that a manifest references.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Child {
    pub digest: Digest,
    /// The size in bytes that the descriptor declares, or [`UNKNOWN_SIZE`].
    pub size: u64,
    /// True for a non-distributable layer with `urls`, whose blob need not be in the registry.
    pub is_external: bool,
    /// True for an index entry, which is a manifest or, in a BuildKit cache, a blob. Other children are always blobs.
    pub may_be_manifest: bool,
}

/// A manifest's `subject`, which need not exist in the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subject {
    pub digest: Digest,
    /// The size in bytes that the descriptor declares.
    pub size: u64,
}

/// The fields of a manifest that the registry uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The media type to store and serve, without parameters.
    pub media_type: String,
    /// Distinct children, in order of first mention.
    pub children: Vec<Child>,
    pub subject: Option<Subject>,
    /// `artifactType`. For an image it defaults to `config.mediaType`.
    pub artifact_type: Option<String>,
    /// Byte range of the annotations object in the body. `None` if it is absent or empty.
    pub annotations: Option<Range<usize>>,
}

/// An invalid manifest. HTTP 400 MANIFEST_INVALID, or 413 for `TooLarge`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("manifest has {given} bytes, at most {MANIFEST_BYTES_MAX} are allowed")]
    TooLarge {
        /// A lower bound if the body was not read to the end.
        given: usize,
    },
    #[error("manifest has no media type; set the Content-Type header or the mediaType field")]
    NoType,
    /// Only OCI and Docker manifests and indexes are supported.
    #[error("unsupported manifest media type `{given}`")]
    UnsupportedType {
        /// The input, truncated.
        given: String,
    },
    #[error("Content-Type `{header}` does not match the manifest's mediaType `{body}`")]
    TypeMismatch { header: String, body: String },
    /// Invalid, truncated or too deeply nested JSON, or a duplicate or wrongly typed field.
    #[error("invalid manifest JSON: {detail}")]
    Json { detail: String },
    #[error("this is a Docker schema 1 manifest, but it is labelled with another media type")]
    Schema1,
    #[error("schemaVersion is {given}, only 2 is supported")]
    SchemaVersion {
        /// The number, or a description of the non-integer value.
        given: String,
    },
    #[error("manifest of type `{media_type}` has no `{field}`")]
    MissingField { media_type: &'static str, field: &'static str },
    /// The document mixes image and index fields, so clients could interpret it differently.
    #[error("manifest of type `{media_type}` must not have `{field}`")]
    Ambiguous { media_type: &'static str, field: &'static str },
    #[error("manifest references more than {MANIFEST_CHILDREN_MAX} blobs or manifests")]
    TooManyChildren,
    #[error("`{field}` in the manifest has {given} entries, at most {MANIFEST_CHILDREN_MAX} are allowed")]
    TooManyEntries { field: &'static str, given: usize },
    #[error("a descriptor has a size of {given} bytes, at most {DESCRIPTOR_SIZE_MAX} are allowed")]
    DescriptorSize { given: u64 },
    #[error("the artifact type has {given} bytes, at most {MEDIA_TYPE_BYTES_MAX} are allowed")]
    ArtifactType { given: usize },
    /// A client that verifies sizes could not pull this manifest.
    #[error("`{digest}` is referenced with two different sizes: {first} and {other} bytes")]
    SizeMismatch { digest: Digest, first: u64, other: u64 },
    /// A descriptor's digest is malformed.
    #[error("descriptor: {0}")]
    Digest(#[from] digest::Error),
}

/// An index descriptor, with the fields that a referrers list needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    pub digest: Digest,
    pub media_type: String,
    /// In bytes.
    pub size: u64,
    pub artifact_type: Option<String>,
    /// Byte range of the annotations object in the index. `None` if it is absent or empty.
    pub annotations: Option<Range<usize>>,
}

/// Reads a manifest. `content_type` is the header's value, parameters included.
///
/// Source: OCI image-spec "manifest" and "image-index", Docker schema 2; OCI distribution-spec "Pushing Manifests".
pub fn parse(body: &[u8], content_type: Option<&str>) -> Result<Manifest, Error> {
    if body.len() > MANIFEST_BYTES_MAX {
        return Err(Error::TooLarge { given: body.len() });
    }
    let header = content_type.map(essence).filter(|text| !text.is_empty());
    // Clients and registries from before schema 2 use plain JSON as the type.
    let other_type = header.as_deref().filter(|header| !is_schema1(header) && *header != "application/json");
    if let Some(header) = other_type {
        supported_type(header)?;
    }
    // serde_json accepts invalid UTF-8 in ignored values, but other parsers reject it (RFC 8259 §8.1).
    let text = std::str::from_utf8(body).map_err(|error| Error::Json { detail: error.to_string() })?;
    let document = parse_document(text)?;
    match document.schema_version {
        _ if header.as_deref().is_some_and(is_schema1) => return Ok(schema1::parse(text)?.0),
        Some(SchemaVersion(Ok(2))) => {}
        Some(SchemaVersion(Ok(1))) if other_type.is_none() => return Ok(schema1::parse(text)?.0),
        Some(SchemaVersion(Ok(1))) => return Err(Error::Schema1),
        Some(SchemaVersion(Ok(other))) => return Err(Error::SchemaVersion { given: other.to_string() }),
        Some(SchemaVersion(Err(description))) => return Err(Error::SchemaVersion { given: description.to_owned() }),
        None => return Err(Error::SchemaVersion { given: "missing".to_owned() }),
    }
    let media_type = resolve_type(header, non_empty(document.media_type.as_ref()))?;
    let is_index = matches!(media_type, OCI_INDEX | DOCKER_LIST);
    document.check_shape(media_type, is_index)?;
    let subject = match document.subject {
        Some(Object(subject)) => Some(Subject { digest: subject.digest.0?, size: subject.size }),
        None => None,
    };
    let config_type = document.config.as_ref().and_then(|Object(config)| non_empty(config.media_type.as_ref()));
    let artifact_type = non_empty(document.artifact_type.as_ref()).or(config_type.filter(|_| !is_index));
    if let Some(given) = artifact_type.map(str::len).filter(|length| *length > MEDIA_TYPE_BYTES_MAX) {
        return Err(Error::ArtifactType { given });
    }
    let artifact_type = artifact_type.map(str::to_owned);
    let children = if is_index {
        collect_children(document.manifests.items, true)?
    } else {
        collect_children(document.config.into_iter().chain(document.layers.items), false)?
    };
    let annotations = annotation_range(text, &document.annotations);
    Ok(Manifest { media_type: media_type.to_owned(), children, subject, artifact_type, annotations })
}

/// The bytes that a manifest's digest covers: the whole body, except for the signatures of a schema 1 manifest.
pub fn payload(body: &[u8]) -> Cow<'_, [u8]> {
    let parsed = std::str::from_utf8(body).ok().and_then(|text| schema1::parse(text).ok());
    parsed.map_or(Cow::Borrowed(body), |(_, payload)| payload)
}

/// The digest of a manifest. Not for blobs, see [`payload`].
pub fn digest_of(algorithm: Algorithm, body: &[u8]) -> Digest {
    algorithm.digest(&payload(body))
}

/// The entries of an index, for referrers stored under a fallback tag. Empty for anything that is not an index.
pub fn index_entries(body: &[u8]) -> Vec<IndexEntry> {
    let Ok(text) = std::str::from_utf8(body) else { return Vec::new() };
    let Ok(document) = parse_document(text) else { return Vec::new() };
    let to_entry = |Object(descriptor): Object<Descriptor<'_>>| {
        Some(IndexEntry {
            digest: descriptor.digest.0.ok()?,
            media_type: descriptor.media_type?.0.into_owned(),
            size: descriptor.size,
            artifact_type: non_empty(descriptor.artifact_type.as_ref()).map(str::to_owned),
            annotations: annotation_range(text, &descriptor.annotations),
        })
    };
    document.manifests.items.into_iter().filter_map(to_entry).collect()
}

/// Treats an empty string as absent.
fn non_empty<'t>(text: Option<&'t Text<'_>>) -> Option<&'t str> {
    text.map(|Text(text)| text.as_ref()).filter(|text| !text.is_empty())
}

/// The byte range of `annotations` within `text`, from which they must be borrowed.
fn annotation_range(text: &str, annotations: &Annotations<'_>) -> Option<Range<usize>> {
    let json = annotations.0?;
    let start = json.as_ptr().addr() - text.as_ptr().addr();
    Some(start..start + json.len())
}

/// A media type without parameters, in lower case.
pub fn essence(content_type: &str) -> String {
    content_type.split(';').next().unwrap_or_default().trim_matches([' ', '\t']).to_ascii_lowercase()
}

fn supported_type(text: &str) -> Result<&'static str, Error> {
    [OCI_MANIFEST, OCI_INDEX, DOCKER_MANIFEST, DOCKER_LIST]
        .into_iter()
        .find(|supported| *supported == text)
        .ok_or_else(|| Error::UnsupportedType { given: truncate_input(text) })
}

fn resolve_type(header: Option<String>, body: Option<&str>) -> Result<&'static str, Error> {
    match (header, body) {
        (Some(header), Some(body)) if header != body => Err(Error::TypeMismatch { header, body: truncate_input(body) }),
        (Some(header), _) => supported_type(&header),
        (None, Some(body)) => supported_type(body),
        (None, None) => Err(Error::NoType),
    }
}

/// Limits are checked after deserialization, so that they are not reported as invalid JSON.
fn parse_document(text: &str) -> Result<Document<'_>, Error> {
    let Object(document) = serde_json::from_str::<Object<Document<'_>>>(text).map_err(json_error)?;
    check_length("layers", &document.layers)?;
    check_length("manifests", &document.manifests)?;
    let listed = document.layers.items.iter().chain(&document.manifests.items);
    for Object(descriptor) in listed.chain(&document.config).chain(&document.subject) {
        check_length("urls", &descriptor.urls)?;
        if descriptor.size > DESCRIPTOR_SIZE_MAX {
            return Err(Error::DescriptorSize { given: descriptor.size });
        }
    }
    Ok(document)
}

fn check_length<T>(field: &'static str, list: &BoundedList<T>) -> Result<(), Error> {
    match list.excess {
        0 => Ok(()),
        excess => Err(Error::TooManyEntries { field, given: list.items.len() + excess as usize }),
    }
}

fn json_error(error: serde_json::Error) -> Error {
    Error::Json { detail: error.to_string().chars().take(200).collect() }
}

fn collect_children<'b>(
    descriptors: impl IntoIterator<Item = Object<Descriptor<'b>>>,
    may_be_manifest: bool,
) -> Result<Vec<Child>, Error> {
    let mut children: Vec<Child> = Vec::new();
    let mut positions: HashMap<Digest, usize> = HashMap::new();
    for Object(descriptor) in descriptors {
        let (digest, size) = (descriptor.digest.0?, descriptor.size);
        let is_external = !may_be_manifest
            && !descriptor.urls.items.is_empty()
            && non_empty(descriptor.media_type.as_ref()).is_some_and(is_non_distributable);
        if let Some(&index) = positions.get(&digest) {
            if children[index].size != size {
                return Err(Error::SizeMismatch { digest, first: children[index].size, other: size });
            }
            // A blob is optional only if every descriptor that references it is non-distributable.
            children[index].is_external &= is_external;
        } else if children.len() == MANIFEST_CHILDREN_MAX {
            return Err(Error::TooManyChildren);
        } else {
            positions.insert(digest, children.len());
            children.push(Child { digest, size, is_external, may_be_manifest });
        }
    }
    Ok(children)
}

impl Document<'_> {
    fn check_shape(&self, media_type: &'static str, is_index: bool) -> Result<(), Error> {
        let ambiguous = |field| Err(Error::Ambiguous { media_type, field });
        let missing = |field| Err(Error::MissingField { media_type, field });
        match is_index {
            _ if self.fs_layers.is_some() => ambiguous("fsLayers"),
            true if self.layers.present => ambiguous("layers"),
            true if self.config.is_some() => ambiguous("config"),
            true if !self.manifests.present => missing("manifests"),
            false if self.manifests.present => ambiguous("manifests"),
            false if self.config.is_none() => missing("config"),
            false if !self.layers.present => missing("layers"),
            _ => Ok(()),
        }
    }
}

/// The digest of a manifest's config, if any. The state machine depends on this function, so its results must never
/// change.
pub fn config_digest(body: &[u8]) -> Option<Digest> {
    #[derive(serde::Deserialize)]
    struct Config {
        digest: String,
    }
    #[derive(serde::Deserialize)]
    struct Image {
        config: Config,
    }
    Digest::parse(&serde_json::from_slice::<Image>(body).ok()?.config.digest).ok()
}

/// True for a layer without any file. The state machine depends on this function, so its results must never change.
pub fn is_empty_layer(digest: &Digest) -> bool {
    const EMPTY: [&str; 5] = [
        // No bytes, and `{}`.
        "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
        "44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a",
        // An empty tar archive, and its two common forms in gzip.
        "5f70bf18a086007016e948b04aed3b82103a36bea41755b6cddfaf10ace3c6ef",
        "a3ed95caeb02ffe68cdd9fd84406680ae93d633cb16422d00e8a7c22955b46d4",
        "4f4fb700ef54461cfa02571ae0db9a0dc1e0cdb5577484a6d75e68dc38e8acc1",
    ];
    EMPTY.contains(&digest.hex().as_str())
}

/// The digest and annotations of each layer that has annotations. The state machine depends on this function, so its
/// results must never change.
pub fn annotated_layers(body: &[u8]) -> BTreeSet<(String, BTreeMap<String, String>)> {
    #[derive(serde::Deserialize)]
    struct Layer {
        digest: String,
        annotations: Option<BTreeMap<String, String>>,
    }
    #[derive(serde::Deserialize)]
    struct Image {
        layers: Vec<Layer>,
    }
    let layers = serde_json::from_slice::<Image>(body).into_iter().flat_map(|image| image.layers);
    layers.filter_map(|layer| Some((layer.digest, layer.annotations.filter(|all| !all.is_empty())?))).collect()
}

#[cfg(test)]
mod tests;
