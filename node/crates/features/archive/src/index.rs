//! The `index.json` of an OCI layout. The specification has no repositories, so each tool names entries differently.

use std::collections::{BTreeMap, BTreeSet};

use domain::media_type::OCI_INDEX;
use domain::{Digest, RepositoryName, Tag};
use serde::{Deserialize, Serialize};

use crate::layout::ITEMS_MAX;

/// Longer than any host, repository, tag and digest together.
const NAME_BYTES_MAX: usize = 1024;
/// Begins the `kind` annotation of each entry that `cosign save` writes. Source: cosign, `pkg/oci/layout`.
const COSIGN_KIND: &str = "dev.cosignproject.cosign/";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("it is not an image index: {0:.200}")]
    Json(String),
    #[error("entry {0}: {1}")]
    Digest(usize, domain::digest::Error),
    #[error("entry {0}: its name is longer than {NAME_BYTES_MAX} bytes")]
    Name(usize),
    #[error("it has more than {ITEMS_MAX} entries")]
    TooLong,
}

/// The content of one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Repository {
    /// Tags are not validated. A tag with more than one target is ambiguous.
    pub tags: BTreeMap<String, BTreeMap<Digest, Target>>,
    pub manifests: BTreeMap<Digest, Target>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    pub media_type: Option<String>,
    /// Unix time.
    pub pushed_at_ms: Option<u64>,
}

#[derive(Deserialize)]
struct Document {
    /// Go writes an empty list as `null`.
    manifests: Option<Vec<Entry>>,
}

#[derive(Deserialize, Serialize)]
pub struct Entry {
    #[serde(rename = "mediaType")]
    media_type: Option<String>,
    digest: String,
    size: u64,
    annotations: Option<Box<Annotations>>,
}

#[derive(Default, Deserialize, Serialize)]
struct Annotations {
    /// A tag or a whole reference.
    #[serde(rename = "org.opencontainers.image.ref.name", skip_serializing_if = "Option::is_none")]
    reference: Option<String>,
    #[serde(rename = "io.containerd.image.name", skip_serializing_if = "Option::is_none")]
    image: Option<String>,
    #[serde(rename = "io.containerd.manifest.subject", skip_serializing)]
    subject: Option<String>,
    /// Exact, even if its first component looks like a host.
    #[serde(rename = "vnd.longshore.repository", skip_serializing_if = "Option::is_none")]
    repository: Option<String>,
    #[serde(rename = "vnd.longshore.pushed-at-ms", skip_serializing_if = "Option::is_none")]
    pushed_at_ms: Option<String>,
    /// Marks a referrers index that the export generated for other tools. An import skips it.
    #[serde(rename = "vnd.longshore.generated", skip_serializing_if = "Option::is_none")]
    generated: Option<String>,
    #[serde(skip_serializing)]
    kind: Option<String>,
}

impl Entry {
    /// Without `pushed_at_ms`, the manifest is marked as generated.
    pub fn new(
        (repository, tag): (&RepositoryName, Option<&Tag>),
        media_type: &str,
        digest: Digest,
        size: u64,
        pushed_at_ms: Option<u64>,
    ) -> Entry {
        let reference = tag.map(|tag| format!("{repository}:{tag}"));
        let annotations = Annotations {
            image: Some(reference.clone().unwrap_or_else(|| format!("{repository}@{digest}"))),
            reference,
            subject: None,
            repository: Some(repository.to_string()),
            pushed_at_ms: pushed_at_ms.map(|at_ms| at_ms.to_string()),
            generated: pushed_at_ms.is_none().then(|| "referrers".to_owned()),
            kind: None,
        };
        let (media_type, annotations) = (Some(media_type.to_owned()), Some(Box::new(annotations)));
        Entry { media_type, digest: digest.to_string(), size, annotations }
    }

    /// For a tag whose push time is unknown.
    pub fn undated(mut self) -> Entry {
        self.annotations.iter_mut().for_each(|annotations| annotations.pushed_at_ms = None);
        self
    }

    /// An entry for a manifest that a source has outside its index. `name` is a whole reference.
    pub fn unlisted(digest: Digest, name: Option<&str>) -> Entry {
        let annotations = Annotations { image: name.map(str::to_owned), ..Annotations::default() };
        Entry { media_type: None, digest: digest.to_string(), size: 0, annotations: Some(Box::new(annotations)) }
    }

    /// Like [`Entry::unlisted`], for the repository of `subject`.
    pub fn unlisted_referrer(digest: Digest, subject: Digest) -> Entry {
        let annotations = Annotations { subject: Some(subject.to_string()), ..Annotations::default() };
        Entry { annotations: Some(Box::new(annotations)), ..Entry::unlisted(digest, None) }
    }

    pub fn digest(&self) -> Option<Digest> {
        Digest::parse(&self.digest).ok()
    }

    /// True for the image of a `cosign save`, as opposed to its signatures.
    pub fn is_cosign_image(&self) -> bool {
        matches!(self.cosign_kind(), Some("image" | "imageIndex"))
    }

    fn cosign_kind(&self) -> Option<&str> {
        self.annotations.as_ref()?.kind.as_ref()?.strip_prefix(COSIGN_KIND)
    }

    fn name(&self) -> (Option<&str>, Option<&str>) {
        self.annotations.as_ref().map_or((None, None), |annotations| annotations.name())
    }
}

/// Builds an image index with one entry per line.
#[derive(Default)]
pub struct Builder(String);

impl Builder {
    pub fn push(&mut self, entry: &impl Serialize) {
        self.0 += if self.0.is_empty() { "\n" } else { ",\n" };
        self.0 += &serde_json::to_string(entry).expect("a descriptor has only string keys");
    }

    pub fn bytes(&self) -> u64 {
        self.0.len() as u64
    }

    pub fn finish(mut self) -> String {
        self.0.insert_str(0, &format!(r#"{{"schemaVersion":2,"mediaType":"{OCI_INDEX}","manifests":["#));
        self.0 + "\n]}\n"
    }
}

impl Annotations {
    /// The repository and the tag, where the entry has them.
    fn name(&self) -> (Option<&str>, Option<&str>) {
        let reference = self.reference.as_deref().filter(|text| !text.is_empty());
        // regctl writes `ocidir://PATH:TAG` if the image came from another layout.
        let image = self.image.as_deref().filter(|text| !text.is_empty() && !text.contains("://"));
        let Some(text) = image.or(reference.filter(|text| text.contains(['/', ':', '@']))) else {
            return (self.repository.as_deref(), reference);
        };
        let (repository, tag) = split_reference(text);
        match self.repository.as_deref() {
            // containerd keeps annotations when it renames an image.
            Some(exact) if text.split([':', '@']).next() == Some(exact) => (Some(exact), tag),
            _ if Digest::parse(text).is_ok() => (None, None),
            _ => (repository, tag),
        }
    }
}

/// Splits `[HOST/]REPOSITORY[:TAG][@DIGEST]` by Docker's rules, and drops the host.
fn split_reference(text: &str) -> (Option<&str>, Option<&str>) {
    let (name, default_tag) = text.split_once('@').map_or((text, Some("latest")), |(name, _)| (name, None));
    let name = match name.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => path,
        _ => name,
    };
    let (repository, tag) = name.split_once(':').map_or((name, default_tag), |(name, tag)| (name, Some(tag)));
    (Some(repository).filter(|name| !name.is_empty()), tag)
}

/// [`entries`], and then [`group`].
pub fn parse(body: &[u8], default: &str) -> Result<BTreeMap<String, Repository>, Error> {
    group(entries(body)?, default)
}

pub fn entries(body: &[u8]) -> Result<Vec<Entry>, Error> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let document: Document = serde_json::from_slice(body).map_err(|error| Error::Json(error.to_string()))?;
    Ok(document.manifests.unwrap_or_default())
}

/// The repository and the tag of each of cosign's signatures, attestations and SBOMs, by entry number. cosign looks for
/// them under a tag that it derives from the image's digest, but it saves no tags.
fn cosign_tags(entries: &[Entry]) -> BTreeMap<usize, (Option<String>, String)> {
    let mut latest = entries.iter().find(|entry| entry.is_cosign_image());
    let mut images = BTreeMap::new();
    // Tools that save several images give an image and its signatures the same name, in any order.
    for image in entries.iter().filter(|entry| entry.is_cosign_image() && entry.name() != (None, None)) {
        images.insert(image.name(), image);
    }
    let mut tags = BTreeMap::new();
    for (number, entry) in (1..).zip(entries) {
        if entry.is_cosign_image() {
            latest = Some(entry);
        }
        let suffix = match entry.cosign_kind() {
            Some("sigs") => "sig",
            Some("atts") => "att",
            Some("sboms") => "sbom",
            _ => continue,
        };
        if let Some(image) = images.get(&entry.name()).copied().or(latest) {
            let tag = format!("{}.{suffix}", image.digest.replace(':', "-"));
            tags.insert(number, (image.name().0.map(str::to_owned), tag));
        }
    }
    tags
}

/// Groups the entries by repository name, which is not validated. An entry with only a tag goes to `default`. So does
/// an entry without any name, unless its subject is known or the layout has exactly one repository.
pub fn group(entries: Vec<Entry>, default: &str) -> Result<BTreeMap<String, Repository>, Error> {
    if entries.len() > ITEMS_MAX {
        return Err(Error::TooLong);
    }
    let cosign_tags = cosign_tags(&entries);
    let (mut repositories, mut unnamed) = (BTreeMap::<String, Repository>::new(), Vec::new());
    for (number, entry) in (1..).zip(entries) {
        let digest = Digest::parse(&entry.digest).map_err(|error| Error::Digest(number, error))?;
        let annotations = entry.annotations.unwrap_or_default();
        let pushed_at_ms = annotations.pushed_at_ms.as_ref().and_then(|text| text.parse().ok());
        let target = Target { media_type: entry.media_type.filter(|text| !text.is_empty()), pushed_at_ms };
        let derived = cosign_tags.get(&number).map(|(name, tag)| (name.as_deref(), Some(tag.as_str())));
        match derived.unwrap_or_else(|| annotations.name()) {
            _ if annotations.generated.is_some() => {}
            (None, None) => unnamed.push((digest, target, annotations.subject.and_then(|text| text.parse().ok()))),
            (name, tag) if name.iter().chain(&tag).any(|text| text.len() > NAME_BYTES_MAX) => {
                return Err(Error::Name(number));
            }
            (name, tag) => {
                let repository = repositories.entry(name.unwrap_or(default).to_owned()).or_default();
                if let Some(tag) = tag {
                    repository.tags.entry(tag.to_owned()).or_default().insert(digest, target.clone());
                }
                repository.manifests.entry(digest).or_insert(target);
            }
        }
    }
    place_unnamed(&mut repositories, unnamed, default);
    Ok(repositories)
}

fn place_unnamed(
    repositories: &mut BTreeMap<String, Repository>,
    unnamed: Vec<(Digest, Target, Option<Digest>)>,
    default: &str,
) {
    let only = repositories.keys().next().filter(|_| repositories.len() == 1).cloned();
    let wanted: BTreeSet<_> = unnamed.iter().map(|(digest, _, subject)| subject.unwrap_or(*digest)).collect();
    let mut owners = BTreeMap::new();
    for (name, repository) in &*repositories {
        let held = repository.manifests.keys().filter(|digest| wanted.contains(digest));
        owners.extend(held.map(|digest| (*digest, name.clone())));
    }
    for (digest, target, subject) in unnamed {
        let name = owners.get(&subject.unwrap_or(digest)).or(only.as_ref()).map_or(default, String::as_str);
        repositories.entry(name.to_owned()).or_default().manifests.entry(digest).or_insert(target);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::proptest;
    use serde_json::{Value, json};

    use super::*;

    const REFERENCE: &str = "org.opencontainers.image.ref.name";
    const IMAGE: &str = "io.containerd.image.name";

    fn digest(number: u8) -> Digest {
        Digest::Sha256([number; 32])
    }

    fn parse_annotated(annotations: &[Value]) -> BTreeMap<String, Repository> {
        let mut index = Builder::default();
        for (number, annotations) in (0..).zip(annotations) {
            index.push(&json!({ "digest": digest(number).to_string(), "size": 1, "annotations": annotations }));
        }
        parse(index.finish().as_bytes(), "default").unwrap()
    }

    #[test]
    fn names_of_other_tools_are_understood() {
        for (annotations, repository, tag) in [
            (json!({ REFERENCE: "v1.2" }), "default", Some("v1.2")),
            (json!({ REFERENCE: "app:v1" }), "app", Some("v1")),
            (json!({ REFERENCE: "localhost:5000/team/app" }), "team/app", Some("latest")),
            (json!({ REFERENCE: format!("example.com/app@{}", digest(0)) }), "app", None),
            (json!({ REFERENCE: "v1", IMAGE: "example.com/team/app:v1" }), "team/app", Some("v1")),
            (json!({ REFERENCE: "v1", IMAGE: "ocidir://images:v1" }), "default", Some("v1")),
            (json!({ IMAGE: digest(0).to_string() }), "default", None),
            (json!({ IMAGE: "renamed:v1", "vnd.longshore.repository": "app" }), "renamed", Some("v1")),
            (Value::Null, "default", None),
        ] {
            let (name, content) = parse_annotated(&[annotations]).pop_first().unwrap();
            assert_eq!((name.as_str(), content.tags.keys().next().map(String::as_str)), (repository, tag));
        }
    }

    #[test]
    fn unnamed_entry_joins_the_only_repository() {
        assert_eq!(parse_annotated(&[Value::Null, json!({ REFERENCE: "app:v1" })])["app"].manifests.len(), 2);
    }

    #[test]
    fn unnamed_referrer_joins_its_subject() {
        let referrer = json!({ "io.containerd.manifest.subject": digest(1).to_string() });
        let parsed = parse_annotated(&[json!({ IMAGE: "api:v1" }), json!({ IMAGE: "web:v1" }), referrer]);
        assert!(parsed["web"].manifests.contains_key(&digest(2)));
    }

    #[test]
    fn signatures_and_attestations_of_cosign_get_their_tags() {
        for image in ["image", "imageIndex"] {
            let kinds = [image, "sigs", "atts"].map(|kind| json!({ "kind": format!("{COSIGN_KIND}{kind}") }));
            let repository = &parse_annotated(&kinds)["default"];
            let tag = |suffix: &str| format!("sha256-{}.{suffix}", digest(0).hex());
            assert!(repository.tags[&tag("sig")].contains_key(&digest(1)));
            assert!(repository.tags[&tag("att")].contains_key(&digest(2)));
            assert_eq!((repository.tags.len(), repository.manifests.len()), (2, 3));
        }
    }

    #[test]
    fn named_signature_belongs_to_the_image_of_that_name() {
        let entry = |kind: &str, name: &str| json!({ "kind": format!("{COSIGN_KIND}{kind}"), REFERENCE: name });
        let parsed = parse_annotated(&[entry("image", "api:v1"), entry("image", "web:v1"), entry("sigs", "api:v1")]);
        assert!(parsed["api"].tags["v1"].keys().eq([&digest(0)]));
        assert!(parsed["api"].tags[&format!("sha256-{}.sig", digest(0).hex())].contains_key(&digest(2)));
    }

    #[test]
    fn repeated_tag_keeps_all_targets() {
        let parsed = parse_annotated(&[json!({ IMAGE: "a.example.com/app" }), json!({ IMAGE: "b.example.com/app" })]);
        assert_eq!(parsed["app"].tags["latest"].len(), 2);
    }

    proptest! {
        #[test]
        fn exported_names_round_trip(name in "(localhost|[a-z]\\.io|sha256)(/[a-z]){0,2}", tag in "[a-f]{64}|v[._]1") {
            let mut index = Builder::default();
            let parsed = (RepositoryName::parse(&name).unwrap(), Tag::parse(&tag).unwrap());
            index.push(&Entry::new((&parsed.0, Some(&parsed.1)), OCI_INDEX, digest(1), 2, Some(3)));
            let parsed = parse(index.finish().as_bytes(), "default").unwrap();
            assert_eq!(parsed[&name].tags[&tag][&digest(1)].pushed_at_ms, Some(3));
        }
    }
}
