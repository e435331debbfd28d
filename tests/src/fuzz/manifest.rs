//! Checks the manifest parser. An input is a `Content-Type` value, a line feed, and the body. An empty value means no
//! header.

use std::collections::BTreeMap;
use std::ops::Range;

use domain::limits::{MANIFEST_BYTES_MAX, MANIFEST_CHILDREN_MAX};
use domain::manifest::{Child, Error, IndexEntry, Manifest, Subject, index_entries, parse};
use domain::{Digest, media_type};
use serde_json::json;

use super::json::{self, Json, JsonError};
use super::{assert_short_message, digest, split_first_line};

const DIGEST_TEXT_BYTES_MIN: usize = 71;

/// Annotations by key. The last duplicate wins.
pub type Annotations = BTreeMap<String, String>;

/// A manifest without the byte range of its annotations, and the decoded annotations.
pub type ParsedManifest = (Manifest, Annotations);

/// Parses a manifest and decodes the annotations at the byte range that the parser reports.
pub fn read(body: &[u8], header: Option<&str>) -> Result<ParsedManifest, Error> {
    let manifest = parse(body, header)?;
    let annotations = annotations_at(body, manifest.annotations.as_ref());
    Ok((Manifest { annotations: None, ..manifest }, annotations))
}

/// Decodes the annotations at `range`. Panics unless they are a non-empty object of strings.
fn annotations_at(body: &[u8], range: Option<&Range<usize>>) -> Annotations {
    let Some(range) = range else { return Annotations::new() };
    let found = json::read(&body[range.clone()]).expect("annotations are JSON");
    let strings = string_map(&found).expect("annotations are an object of strings");
    assert!(!strings.is_empty(), "empty annotations must be reported as absent");
    strings
}

/// Parses the body both as a manifest and as a referrers index.
pub fn check(bytes: &[u8]) {
    let (header, body) = split_first_line(bytes);
    let header = String::from_utf8_lossy(header);
    let header = Some(header.as_ref()).filter(|header| !header.is_empty());
    assert_eq!(parse(body, header), parse(body, header), "parsing must be deterministic");
    let entries = index_entries(body);
    assert_eq!(entries, index_entries(body), "parsing must be deterministic");
    let entries: Vec<(IndexEntry, Annotations)> = entries
        .into_iter()
        .map(|entry| {
            let annotations = annotations_at(body, entry.annotations.as_ref());
            (IndexEntry { annotations: None, ..entry }, annotations)
        })
        .collect();
    let read = read(body, header);
    if read.as_ref().is_ok_and(|(manifest, _)| domain::media_type::is_schema1(&manifest.media_type)) {
        return super::schema1::check(body);
    }
    match &read {
        Ok(value) => {
            assert_bounds(value, body);
            assert_round_trip(value);
        }
        Err(error) => assert_short_message(error),
    }
    match json::read(body) {
        Ok(json) => {
            let document = document(&json).filter(|_| std::str::from_utf8(body).is_ok());
            // Only the manifest parser checks the size. A referrers index has already passed it when it was stored.
            let fitting = document.as_ref().filter(|_| body.len() <= MANIFEST_BYTES_MAX);
            let expected = fitting.and_then(|document| oracle(document, header));
            assert_eq!(read.as_ref().ok(), expected.as_ref(), "{header:?}: {read:?}");
            assert_eq!(entries, document.as_ref().map(expected_entries).unwrap_or_default());
        }
        Err(JsonError::Grammar) => assert!(read.is_err() && entries.is_empty(), "invalid JSON was parsed as {read:?}"),
        Err(JsonError::Depth) => {}
    }
}

/// Asserts that the parsed value is within the limits and no larger than the body.
fn assert_bounds((manifest, annotations): &ParsedManifest, body: &[u8]) {
    let Manifest { media_type, children, subject, artifact_type, annotations: _ } = manifest;
    assert!(
        [media_type::OCI_MANIFEST, media_type::OCI_INDEX, media_type::DOCKER_MANIFEST, media_type::DOCKER_LIST]
            .contains(&media_type.as_str())
    );
    assert!(children.len() <= MANIFEST_CHILDREN_MAX, "{} children", children.len());
    let digests = (children.len() + usize::from(subject.is_some())) * DIGEST_TEXT_BYTES_MIN;
    let strings: usize = annotations.iter().map(|(key, value)| key.len() + value.len()).sum();
    let parsed_bytes = digests + strings + artifact_type.as_ref().map_or(0, String::len);
    assert!(parsed_bytes <= body.len(), "{parsed_bytes} bytes of {}", body.len());
    let is_index = [media_type::OCI_INDEX, media_type::DOCKER_LIST].contains(&media_type.as_str());
    for child in children {
        assert!(child.may_be_manifest == is_index && !(child.is_external && is_index), "{child:?} of {media_type}");
    }
}

/// Asserts that a minimal equivalent body parses to the same value.
fn assert_round_trip(value: &ParsedManifest) {
    let (Manifest { media_type, children, subject, artifact_type, annotations: _ }, annotations) = value;
    let descriptor = |child: &Child| {
        let mut descriptor = json!({ "digest": child.digest.to_string(), "size": child.size });
        if child.is_external {
            descriptor["mediaType"] = json!("application/vnd.oci.image.layer.nondistributable.v1.tar");
            descriptor["urls"] = json!(["https://example.com/layer"]);
        }
        descriptor
    };
    let mut descriptors = children.iter().map(descriptor);
    let mut body = json!({ "schemaVersion": 2, "annotations": annotations });
    if [media_type::OCI_INDEX, media_type::DOCKER_LIST].contains(&media_type.as_str()) {
        body["manifests"] = descriptors.collect();
    } else {
        body["config"] = descriptors.next().expect("an image has a config");
        body["layers"] = descriptors.collect();
    }
    if let Some(subject) = subject {
        body["subject"] = json!({ "digest": subject.digest.to_string(), "size": subject.size });
    }
    if let Some(artifact_type) = artifact_type {
        body["artifactType"] = json!(artifact_type);
    }
    let body = body.to_string().into_bytes();
    // In extreme cases, escaping pushes the new body over the limit.
    if body.len() <= MANIFEST_BYTES_MAX {
        assert_eq!(read(&body, Some(media_type)).as_ref(), Ok(value), "{}", String::from_utf8_lossy(&body));
    }
}

/// The members of an object that all JSON parsers interpret the same way.
type Members<'j> = BTreeMap<&'j str, &'j Json>;

/// Returns an object's members. Returns `None` for a non-object, a key that is not valid Unicode, a duplicate of one of
/// `fields`, or a key that Go's case-insensitive parser would confuse with one of them.
fn members<'j>(value: &'j Json, fields: &[&str]) -> Option<Members<'j>> {
    let Json::Object(pairs) = value else { return None };
    let mut members = BTreeMap::new();
    for (key, value) in pairs {
        let key = key.as_deref()?;
        let is_field = fields.contains(&key);
        if (members.insert(key, value).is_some() && is_field)
            || (!is_field && fields.iter().any(|expected| equals_folded(expected, key)))
        {
            return None;
        }
    }
    Some(members)
}

/// True if `key` equals the ASCII name `field` under Unicode case folding.
fn equals_folded(field: &str, key: &str) -> bool {
    let letters = |expected: char| match expected.to_ascii_uppercase() {
        'K' => vec!['k', 'K', '\u{212a}'],
        'S' => vec!['s', 'S', '\u{17f}'],
        upper => vec![expected, upper, expected.to_ascii_lowercase()],
    };
    field.chars().count() == key.chars().count()
        && field.chars().zip(key.chars()).all(|(expected, at)| letters(expected).contains(&at))
}

/// Reads an optional string. Returns `Some(None)` if it is absent or null, and `None` if it has another type.
fn text<'j>(members: &Members<'j>, field: &str) -> Option<Option<&'j str>> {
    match members.get(field) {
        None | Some(Json::Null) => Some(None),
        Some(Json::Text(Some(text))) => Some(Some(text)),
        Some(_) => None,
    }
}

fn number(value: &Json) -> Option<u64> {
    let Json::Number(written) = value else { return None };
    super::parse_decimal(written).and_then(|number| u64::try_from(number).ok())
}

/// Returns whether an array field is present, and its elements. Null counts as empty. Rejects more elements than a
/// manifest may have.
fn array<'j>(members: &Members<'j>, field: &str) -> Option<(bool, &'j [Json])> {
    match members.get(field) {
        None => Some((false, &[])),
        Some(Json::Null) => Some((true, &[])),
        Some(Json::Array(elements)) if elements.len() <= MANIFEST_CHILDREN_MAX => Some((true, elements)),
        Some(_) => None,
    }
}

/// Reads an object whose values are all strings.
fn string_map(value: &Json) -> Option<Annotations> {
    let Json::Object(pairs) = value else { return None };
    let mut strings = Annotations::new();
    for (key, value) in pairs {
        let Json::Text(Some(value)) = value else { return None };
        strings.insert(key.clone()?, value.clone());
    }
    Some(strings)
}

fn annotations(members: &Members<'_>) -> Option<Annotations> {
    match members.get("annotations") {
        None | Some(Json::Null) => Some(Annotations::new()),
        Some(value) => string_map(value),
    }
}

/// A descriptor, which must be well-formed in every position. Source: OCI image-spec "descriptor".
struct Descriptor<'j> {
    digest: &'j str,
    size: u64,
    media_type: Option<&'j str>,
    has_urls: bool,
    artifact_type: Option<&'j str>,
    annotations: Annotations,
}

fn descriptor(value: &Json) -> Option<Descriptor<'_>> {
    const FIELDS: &[&str] = &["mediaType", "digest", "size", "urls", "artifactType", "annotations", "data", "platform"];
    const PLATFORM_FIELDS: &[&str] = &["architecture", "os", "os.version", "os.features", "variant", "features"];
    let members = members(value, FIELDS)?;
    if let Some(platform) = members.get("platform").filter(|platform| ***platform != Json::Null) {
        self::members(platform, PLATFORM_FIELDS)?;
    }
    let (_, urls) = array(&members, "urls")?;
    Some(Descriptor {
        digest: text(&members, "digest")??,
        // Clients parse the size as a signed 64-bit integer.
        size: number(members.get("size")?).filter(|size| *size <= u64::MAX / 2)?,
        media_type: text(&members, "mediaType")?,
        has_urls: !urls.is_empty(),
        artifact_type: text(&members, "artifactType")?.filter(|text| !text.is_empty()),
        annotations: annotations(&members)?,
    })
}

fn parse_digest(text: &str) -> Option<Digest> {
    digest::oracle(text)?;
    Digest::parse(text).ok()
}

/// A document whose known fields all have the right JSON type. Its media type has not been checked yet.
struct Document<'j> {
    members: Members<'j>,
    config: Option<Descriptor<'j>>,
    subject: Option<Descriptor<'j>>,
    layers: Option<Vec<Descriptor<'j>>>,
    manifests: Option<Vec<Descriptor<'j>>>,
    artifact_type: Option<&'j str>,
    media_type: Option<&'j str>,
    annotations: Annotations,
}

fn document(json: &Json) -> Option<Document<'_>> {
    const FIELDS: &[&str] = &[
        "schemaVersion",
        "mediaType",
        "artifactType",
        "config",
        "layers",
        "manifests",
        "fsLayers",
        "subject",
        "annotations",
    ];
    let members = members(json, FIELDS)?;
    let optional = |field: &str| match members.get(field) {
        None | Some(Json::Null) => Some(None),
        Some(value) => descriptor(value).map(Some),
    };
    let list = |field: &str| {
        let (is_given, elements) = array(&members, field)?;
        let descriptors = elements.iter().map(descriptor).collect::<Option<Vec<_>>>()?;
        Some(is_given.then_some(descriptors))
    };
    Some(Document {
        config: optional("config")?,
        subject: optional("subject")?,
        layers: list("layers")?,
        manifests: list("manifests")?,
        artifact_type: text(&members, "artifactType")?,
        media_type: text(&members, "mediaType")?,
        annotations: annotations(&members)?,
        members,
    })
}

/// The expected result for a document and its `Content-Type`, or `None` if the parser must reject it.
///
/// Source: OCI image-spec "manifest" and "image-index", Docker schema 2, and the strictness rules of
/// `domain::manifest`.
fn oracle(document: &Document<'_>, header: Option<&str>) -> Option<ParsedManifest> {
    let Document { members, config, subject, layers, manifests, artifact_type, media_type, annotations } = document;
    let is_schema_1 = members.get("fsLayers").is_some_and(|value| **value != Json::Null);
    if number(members.get("schemaVersion")?)? != 2 || is_schema_1 {
        return None;
    }
    let (is_index, media_type) = kind(header, *media_type)?;
    if (manifests.is_some(), layers.is_some(), config.is_some()) != (is_index, !is_index, !is_index) {
        return None;
    }
    let subject = match subject {
        Some(subject) => Some(Subject { digest: parse_digest(subject.digest)?, size: subject.size }),
        None => None,
    };
    let derived = config.as_ref().and_then(|config| config.media_type).filter(|text| !text.is_empty());
    let artifact_type = artifact_type.filter(|text| !text.is_empty()).or(derived);
    if artifact_type.is_some_and(|text| text.len() > 127 + 1 + 127) {
        return None;
    }
    let listed = layers.iter().chain(manifests).flatten();
    let descriptors: Vec<&Descriptor<'_>> = config.iter().chain(listed).collect();
    let manifest = Manifest {
        media_type: media_type.to_owned(),
        children: children(&descriptors, is_index)?,
        subject,
        artifact_type: artifact_type.map(str::to_owned),
        annotations: None,
    };
    Some((manifest, annotations.clone()))
}

/// Returns whether the document is an index, and its media type. The header and the body must agree.
fn kind(header: Option<&str>, body: Option<&str>) -> Option<(bool, &'static str)> {
    const KINDS: &[(bool, &str)] = &[
        (false, "application/vnd.oci.image.manifest.v1+json"),
        (true, "application/vnd.oci.image.index.v1+json"),
        (false, "application/vnd.docker.distribution.manifest.v2+json"),
        (true, "application/vnd.docker.distribution.manifest.list.v2+json"),
    ];
    let header = header.map(|value| value.split_once(';').map_or(value, |(before, _)| before));
    let header = header.map(|value| value.trim_matches(['\t', ' '])).filter(|value| !value.is_empty());
    let body = body.filter(|text| !text.is_empty());
    let from_header = header.map(|value| KINDS.iter().find(|(_, known)| value.eq_ignore_ascii_case(known)));
    let from_body = body.map(|value| KINDS.iter().find(|(_, known)| value == *known));
    match (from_header, from_body) {
        (Some(header), Some(body)) => header.filter(|_| header == body).copied(),
        (Some(found), None) | (None, Some(found)) => found.copied(),
        (None, None) => None,
    }
}

/// Returns the distinct children in order of first occurrence, or `None` if a digest has two sizes. A blob is required
/// if any occurrence requires it.
fn children(descriptors: &[&Descriptor<'_>], is_index: bool) -> Option<Vec<Child>> {
    let mut first = BTreeMap::new();
    let mut needed = BTreeMap::new();
    for (at, found) in descriptors.iter().enumerate() {
        let digest = parse_digest(found.digest)?;
        if descriptors[*first.entry(digest).or_insert(at)].size != found.size {
            return None;
        }
        let is_foreign = found.has_urls && found.media_type.is_some_and(is_foreign) && !is_index;
        *needed.entry(digest).or_insert(false) |= !is_foreign;
    }
    let mut distinct: Vec<(usize, Digest)> = first.into_iter().map(|(digest, at)| (at, digest)).collect();
    distinct.sort_unstable_by_key(|(at, _)| *at);
    let child = |(at, digest): (usize, Digest)| Child {
        digest,
        size: descriptors[at].size,
        is_external: !needed[&digest],
        may_be_manifest: is_index,
    };
    (distinct.len() <= MANIFEST_CHILDREN_MAX).then(|| distinct.into_iter().map(child).collect())
}

/// Source: OCI image-spec "layer", non-distributable layers; Docker schema 2, foreign layers.
fn is_foreign(media_type: &str) -> bool {
    let docker = ["tar", "tar.gzip"].map(|kind| format!("application/vnd.docker.image.rootfs.foreign.diff.{kind}"));
    docker.iter().any(|known| known == media_type)
        || media_type
            .strip_prefix("application/vnd.oci.image.layer.nondistributable.v1")
            .is_some_and(|rest| rest.starts_with('.'))
}

/// The entries of an index as a referrers list returns them. Empty for other documents.
fn expected_entries(document: &Document<'_>) -> Vec<(IndexEntry, Annotations)> {
    let entry = |listed: &Descriptor<'_>| {
        // Skip entries that have no media type or an unsupported digest.
        let entry = IndexEntry {
            digest: parse_digest(listed.digest)?,
            media_type: listed.media_type?.to_owned(),
            size: listed.size,
            artifact_type: listed.artifact_type.map(str::to_owned),
            annotations: None,
        };
        Some((entry, listed.annotations.clone()))
    };
    document.manifests.iter().flatten().filter_map(entry).collect()
}
