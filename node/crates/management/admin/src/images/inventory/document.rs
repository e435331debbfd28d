//! The fields of manifests and config blobs that the inventory displays, and the kinds of artifact that they describe.

use std::collections::BTreeMap;

use domain::Digest;
use itertools::Itertools as _;
use serde::{Deserialize, Deserializer};

use crate::local::inventory_index::bundles::Statement;
use crate::local::inventory_index::platforms::Platform;

pub(super) const IMAGE_CONFIGS: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];

/// Parts of media types and in-toto predicate types. The first match decides.
const KINDS: [(&str, &[&str]); 4] = [
    ("sbom", &["spdx", "cyclonedx", "syft", "sbom"]),
    ("signature", &["signature", "simplesigning", "cosign.artifact.sig", "cosign/sign/", "sigstore.bundle"]),
    ("attestation", &["in-toto", "dsse", "attestation", "provenance"]),
    ("chart", &["cncf.helm.config"]),
];

/// The annotations in which BuildKit, cosign and Sigstore bundles say what a statement is about.
const PREDICATE_ANNOTATIONS: [&str; 3] =
    ["in-toto.io/predicate-type", "predicateType", "dev.sigstore.bundle.predicateType"];

type Annotations = BTreeMap<String, String>;

/// A push does not validate every field. One with an unexpected type reads as absent.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    let raw = <&serde_json::value::RawValue>::deserialize(deserializer)?;
    Ok(serde_json::from_str(raw.get()).unwrap_or_default())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Descriptor {
    #[serde(deserialize_with = "or_default")]
    pub(super) media_type: String,
    pub(super) digest: String,
    #[serde(deserialize_with = "or_default")]
    pub(super) size: u64,
    #[serde(deserialize_with = "or_default")]
    pub(super) platform: Platform,
    #[serde(deserialize_with = "or_default")]
    pub(super) annotations: Annotations,
}

impl Descriptor {
    pub(super) fn digest(&self) -> Option<Digest> {
        Digest::parse(&self.digest).ok()
    }

    /// The manifest that this child of an index describes, if it is a BuildKit attestation.
    pub(super) fn attested(&self) -> Option<Digest> {
        self.annotations.get("vnd.docker.reference.type").filter(|kind| *kind == "attestation-manifest")?;
        Digest::parse(self.annotations.get("vnd.docker.reference.digest")?).ok()
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Document {
    #[serde(deserialize_with = "or_default")]
    artifact_type: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) config: Option<Descriptor>,
    #[serde(deserialize_with = "or_default")]
    pub(super) layers: Vec<Descriptor>,
    /// The layers of a schema 1 image, topmost first.
    #[serde(deserialize_with = "or_default")]
    fs_layers: Vec<Schema1Layer>,
    /// `None` unless this is an index.
    #[serde(deserialize_with = "or_default")]
    pub(super) manifests: Option<Vec<Descriptor>>,
    #[serde(deserialize_with = "or_default")]
    pub(super) annotations: Annotations,
    /// The kind and type of a bundle, if its manifest's claim to be a signature is wrong or unconfirmed.
    #[serde(skip)]
    corrected: Option<(&'static str, String)>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Schema1Layer {
    blob_sum: String,
}

/// What an image consists of.
pub(crate) struct Outline {
    /// Lowest first, with repetitions.
    pub(crate) layers: Vec<Digest>,
    /// The entries of an index that are no attestations, each with its platform if it names one.
    pub(crate) platforms: Vec<(Digest, String)>,
}

impl Outline {
    pub(crate) fn parse(body: &[u8]) -> Outline {
        let document = Document::parse(body);
        let entries = document.manifests.iter().flatten().filter(|entry| entry.attested().is_none());
        Outline {
            layers: document.layers.iter().filter_map(Descriptor::digest).collect(),
            platforms: entries.filter_map(|entry| Some((entry.digest()?, entry.platform.name()))).collect(),
        }
    }
}

impl Document {
    pub(super) fn parse(body: &[u8]) -> Document {
        let mut document: Document = serde_json::from_slice(body).unwrap_or_default();
        let describe = |layer: &Schema1Layer| Descriptor { digest: layer.blob_sum.clone(), ..Descriptor::default() };
        document.layers.extend(document.fs_layers.iter().rev().map(describe));
        document
    }

    /// The config blob, if it is of a type that names a platform.
    pub(super) fn image_config(&self) -> Option<Digest> {
        self.config.as_ref().filter(|config| IMAGE_CONFIGS.contains(&config.media_type.as_str()))?.digest()
    }

    /// The recognized kinds, each with the type that shows it. Layers can differ, as in an SBOM with provenance.
    pub(super) fn artifact_kinds(&self) -> Vec<(&'static str, &str)> {
        if let Some((kind, artifact_type)) = &self.corrected {
            return vec![(*kind, artifact_type.as_str())];
        }
        let own_type = self.artifact_type.as_ref().or(self.config.as_ref().map(|config| &config.media_type));
        let own = classify(own_type.map_or("", String::as_str), &self.annotations);
        let has_predicate = self.layers.iter().any(|layer| predicate(&layer.annotations).is_some());
        if let Some(own) = own.filter(|_| !has_predicate) {
            return vec![own];
        }
        let layers = self.layers.iter().filter_map(|layer| classify(&layer.media_type, &layer.annotations));
        layers.unique_by(|(kind, _)| *kind).collect()
    }

    /// The layer of a Sigstore bundle whose manifest claims to be a signature.
    pub(super) fn claimed_bundle(&self) -> Option<&Descriptor> {
        let layer = self.layers.first().filter(|layer| signatures::is_signature_type(&layer.media_type))?;
        (self.kind() == "signature").then_some(layer)
    }

    /// Replaces that claim with what the bundle contains.
    pub(super) fn correct(&mut self, statement: Statement) {
        let Some(layer) = self.claimed_bundle() else { return };
        let corrected = match statement {
            Statement::Predicate(predicate) if predicate == signatures::SIGNATURE_PREDICATE => return,
            Statement::Predicate(predicate) => {
                let kind = classify(&predicate, &Annotations::new()).map(|(kind, _)| kind);
                (kind.filter(|kind| *kind == "sbom").unwrap_or("attestation"), predicate)
            }
            // Only the gate verifies signatures, and it explains what is wrong with this one.
            Statement::Malformed => return,
            Statement::Unread if layer.size > signatures::BLOB_BYTES_MAX => ("attestation", layer.media_type.clone()),
            Statement::Unread => ("artifact", layer.media_type.clone()),
        };
        self.corrected = Some(corrected);
    }

    /// The layers to download from a manifest that is known to hold an SBOM. Unless some of them say that they are one,
    /// as among BuildKit's statements, all are.
    pub(super) fn sbom_layers(&self) -> Vec<&Descriptor> {
        let is_sbom =
            |layer: &&Descriptor| matches!(classify(&layer.media_type, &layer.annotations), Some(("sbom", _)));
        let marked = self.layers.iter().filter(is_sbom).collect_vec();
        if marked.is_empty() { self.layers.iter().collect() } else { marked }
    }

    pub(super) fn kind(&self) -> &'static str {
        match self.artifact_kinds().first() {
            Some((kind, _)) => kind,
            None if self.manifests.is_some() => "index",
            None if self.artifact_type.is_none() && self.image_config().is_some() => "image",
            None if !self.fs_layers.is_empty() => "image",
            None => "artifact",
        }
    }
}

fn predicate(annotations: &Annotations) -> Option<&str> {
    PREDICATE_ANNOTATIONS.iter().find_map(|name| annotations.get(*name)).map(String::as_str)
}

fn classify<'a>(media_type: &'a str, annotations: &'a Annotations) -> Option<(&'static str, &'a str)> {
    let predicate = predicate(annotations);
    let text = predicate.unwrap_or(media_type);
    let known = KINDS.iter().find(|(_, parts)| parts.iter().any(|part| text.contains(part)));
    Some((known.map(|(kind, _)| *kind).or(predicate.and(Some("attestation")))?, text))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn recognizes_common_artifacts() {
        let config = |media_type| json!({ "mediaType": media_type, "digest": Digest::Sha256([1; 32]).to_string() });
        let with_layer = |media_type| json!({ "config": config(IMAGE_CONFIGS[0]), "layers": [config(media_type)] });
        let bundle = |predicate| {
            let annotations = json!({ "dev.sigstore.bundle.predicateType": predicate });
            json!({ "artifactType": "application/vnd.dev.sigstore.bundle.v0.3+json", "annotations": annotations })
        };
        for (kind, manifest) in [
            ("image", with_layer("application/vnd.oci.image.layer.v1.tar+gzip")),
            ("signature", with_layer("application/vnd.dev.cosign.simplesigning.v1+json")),
            ("attestation", with_layer("application/vnd.dsse.envelope.v1+json")),
            ("signature", json!({ "config": config("application/vnd.cncf.notary.signature") })),
            ("signature", bundle("https://sigstore.dev/cosign/sign/v1")),
            ("sbom", bundle("https://cyclonedx.org/bom")),
            ("attestation", bundle("https://example.com/review/v1")),
            ("chart", json!({ "config": config("application/vnd.cncf.helm.config.v1+json") })),
            ("index", json!({ "manifests": [] })),
            ("artifact", json!({ "artifactType": "text/plain" })),
        ] {
            assert_eq!(Document::parse(manifest.to_string().as_bytes()).kind(), kind, "{manifest}");
        }
    }

    #[test]
    fn statement_inside_a_bundle_overrides_its_annotations() {
        let bundle = "application/vnd.dev.sigstore.bundle.v0.3+json";
        let annotations = json!({ "dev.sigstore.bundle.predicateType": signatures::SIGNATURE_PREDICATE });
        let predicate = |predicate: &str| Statement::Predicate(predicate.to_owned());
        for (kind, size, statement) in [
            ("signature", 1, predicate(signatures::SIGNATURE_PREDICATE)),
            ("attestation", 1, predicate("https://openvex.dev/ns")),
            ("attestation", 1, predicate("https://example.com/signature")),
            ("sbom", 1, predicate("https://spdx.dev/Document")),
            ("artifact", 1, Statement::Unread),
            ("attestation", signatures::BLOB_BYTES_MAX + 1, Statement::Unread),
        ] {
            let layers = [json!({ "mediaType": bundle, "size": size })];
            let manifest = json!({ "artifactType": bundle, "annotations": annotations, "layers": layers });
            let mut document = Document::parse(manifest.to_string().as_bytes());
            document.correct(statement);
            assert_eq!(document.kind(), kind);
        }
    }

    #[test]
    fn sbom_is_told_from_the_statements_beside_it() {
        let layer = |digest, predicate| json!({ "digest": digest, "annotations": { "predicateType": predicate } });
        let statements = json!([layer("a", "https://slsa.dev/provenance/v1"), layer("b", "https://spdx.dev/Document")]);
        for (layers, expected) in [(statements, "b"), (json!([{ "digest": "c", "mediaType": "text/plain" }]), "c")] {
            let document = Document::parse(json!({ "layers": layers }).to_string().as_bytes());
            assert_eq!(document.sbom_layers().iter().map(|layer| &layer.digest).join(" "), expected);
        }
    }

    #[test]
    fn malformed_field_does_not_hide_the_others() {
        let body = br#"{"annotations":null,"manifests":[{"platform":7},{"platform":{"os":"linux","variant":""}}]}"#;
        let platforms =
            Document::parse(body).manifests.unwrap().iter().map(|child| child.platform.name()).collect_vec();
        assert_eq!(platforms, ["", "linux"]);
    }
}
