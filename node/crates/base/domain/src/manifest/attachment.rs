//! Recognizes the manifests of signatures and attestations by their content. A `subject`, a tag or an artifact type
//! proves nothing, because any image can have one.
//!
//! The state machine depends on these functions, so their results must never change.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::Digest;

const SIMPLE_SIGNING: &str = "application/vnd.dev.cosign.simplesigning.v1+json";
const SIGNATURE_ANNOTATION: &str = "dev.cosignproject.cosign/signature";
/// Followed by a version.
const BUNDLE_PREFIX: &str = "application/vnd.dev.sigstore.bundle";
const TEXT_LAYERS: [&str; 11] = [
    "application/jose+json",
    "application/openvex+json",
    "application/spdx+json",
    "application/vnd.cyclonedx+json",
    "application/vnd.cyclonedx+xml",
    "application/vnd.dsse.envelope.v1+json",
    "application/vnd.in-toto+json",
    "application/vnd.syft+json",
    "text/spdx",
    "text/spdx+json",
    "text/spdx+xml",
];
/// Notation's binary signature envelope.
const COSE_LAYER: &str = "application/cose";
/// The beginnings of config types that no container runtime accepts.
const ARTIFACT_CONFIGS: [&str; 4] = [
    "application/vnd.cncf.notary.signature",
    "application/vnd.dev.cosign.artifact.",
    "application/vnd.oci.empty.v1+json",
    BUNDLE_PREFIX,
];

/// A manifest whose layers all have the media type of a signature, an attestation or an SBOM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attachment {
    /// Its config makes runtimes refuse it.
    Artifact,
    /// It has an image's config, as cosign 2 and BuildKit write it. Some runtimes unpack a layer whatever its type, so
    /// only the content of the layers can tell it from a disguised image. Real ones are text.
    ImageShaped { layers: Vec<Digest> },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: String,
    digest: String,
    annotations: Option<BTreeMap<String, String>>,
}

impl Descriptor {
    fn is_text_attachment(&self) -> bool {
        if self.media_type == SIMPLE_SIGNING {
            return self.annotations.as_ref().is_some_and(|all| all.contains_key(SIGNATURE_ANNOTATION));
        }
        self.media_type.starts_with(BUNDLE_PREFIX) || TEXT_LAYERS.contains(&self.media_type.as_str())
    }
}

/// `None` for any other manifest, for one without layers, and for an index.
pub fn classify(body: &[u8]) -> Option<Attachment> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Image {
        schema_version: u64,
        config: Descriptor,
        layers: Vec<Descriptor>,
    }
    let Image { schema_version, config, layers } = serde_json::from_slice(body).ok()?;
    let is_artifact = ARTIFACT_CONFIGS.iter().any(|start| config.media_type.starts_with(start));
    let is_attached = |layer: &Descriptor| layer.is_text_attachment() || is_artifact && layer.media_type == COSE_LAYER;
    // Clients read the layers of schema 1 from another field.
    if schema_version != 2 || layers.is_empty() || !layers.iter().all(is_attached) {
        return None;
    }
    if is_artifact {
        return Some(Attachment::Artifact);
    }
    let layers: Option<Vec<Digest>> = layers.iter().map(|layer| Digest::parse(&layer.digest).ok()).collect();
    layers.map(|layers| Attachment::ImageShaped { layers })
}

/// The children that an index lists only for the platform `unknown/unknown`, which no runtime selects.
pub fn unselectable_children(index: &[u8]) -> BTreeSet<Digest> {
    #[derive(Deserialize)]
    struct Platform {
        os: Option<String>,
        architecture: Option<String>,
    }
    #[derive(Deserialize)]
    struct Entry {
        digest: String,
        platform: Option<Platform>,
    }
    #[derive(Deserialize)]
    struct Index {
        manifests: Vec<Entry>,
    }
    let is_unknown = |platform: Platform| {
        platform.os.as_deref() == Some("unknown") && platform.architecture.as_deref() == Some("unknown")
    };
    let mut unselectable = BTreeSet::new();
    let mut selectable = BTreeSet::new();
    for entry in serde_json::from_slice::<Index>(index).into_iter().flat_map(|index| index.manifests) {
        let children = if entry.platform.is_some_and(is_unknown) { &mut unselectable } else { &mut selectable };
        children.extend(Digest::parse(&entry.digest).ok());
    }
    &unselectable - &selectable
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const IMAGE_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
    const EMPTY_CONFIG: &str = "application/vnd.oci.empty.v1+json";
    const BUNDLE: &str = "application/vnd.dev.sigstore.bundle.v0.3+json";
    const TAR: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

    fn digest(number: u8) -> Digest {
        crate::Algorithm::Sha256.digest(&[number])
    }

    fn descriptor(media_type: &str) -> Value {
        json!({ "mediaType": media_type, "digest": digest(1).to_string(), "size": 1 })
    }

    fn kind(config: &str, layers: &[Value]) -> Option<Attachment> {
        classify(json!({ "schemaVersion": 2, "config": descriptor(config), "layers": layers }).to_string().as_bytes())
    }

    #[test]
    fn only_layer_types_make_an_attachment() {
        let mut signed = descriptor(SIMPLE_SIGNING);
        signed["annotations"] = json!({ SIGNATURE_ANNOTATION: "c2ln" });
        let image_shaped = Some(Attachment::ImageShaped { layers: vec![digest(1)] });
        assert_eq!(kind(EMPTY_CONFIG, &[descriptor(BUNDLE)]), Some(Attachment::Artifact));
        assert_eq!(kind(IMAGE_CONFIG, &[signed]), image_shaped);
        assert_eq!(kind("application/octet-stream", &[descriptor(BUNDLE)]), image_shaped);
        assert_eq!(kind(IMAGE_CONFIG, &[descriptor(SIMPLE_SIGNING)]), None);
        assert_eq!(kind(IMAGE_CONFIG, &[descriptor(COSE_LAYER)]), None);
        assert_eq!(kind(EMPTY_CONFIG, &[descriptor(BUNDLE), descriptor(TAR)]), None);
        assert_eq!(kind(EMPTY_CONFIG, &[]), None);
    }

    #[test]
    fn child_that_is_also_listed_for_a_platform_is_selectable() {
        let entry = |number, os: &str| {
            let platform = json!({ "os": os, "architecture": "unknown" });
            json!({ "digest": digest(number).to_string(), "platform": platform })
        };
        let without_platform = json!({ "digest": digest(3).to_string() });
        let entries = [entry(1, "unknown"), entry(2, "unknown"), entry(2, "linux"), without_platform];
        let index = json!({ "manifests": entries }).to_string();
        assert_eq!(unselectable_children(index.as_bytes()), BTreeSet::from([digest(1)]));
    }
}
