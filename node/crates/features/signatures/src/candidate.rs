//! Finds the layers of a manifest that may hold a signature.
//!
//! cosign 3 stores a Sigstore bundle as the layer of a referrer. cosign 2 stores one "simple signing" payload per layer
//! and the signature in the layer's annotations. Its manifest is a referrer or has the tag `sha256-HEX.sig`.

use domain::{Digest, Tag};
use serde::Deserialize;

use crate::error::{BLOB_BYTES_MAX, Refusal};

/// For one manifest. Older layers are ignored.
pub const CANDIDATES_MAX: usize = 10_000;

const BUNDLE_TYPE_PREFIX: &str = "application/vnd.dev.sigstore.bundle";
const SIMPLE_SIGNING_TYPE: &str = "application/vnd.dev.cosign.simplesigning.v1+json";
const SIMPLE_SIGNING_REFERRER_TYPE: &str = "application/vnd.dev.cosign.artifact.sig.v1+json";

/// A layer that may hold a signature.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub blob: Digest,
    /// As declared by the manifest.
    pub size: u64,
    pub(crate) format: Format,
}

#[derive(Clone, Debug)]
pub(crate) enum Format {
    Bundle,
    SimpleSigning(Annotations),
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Annotations {
    /// In base64.
    #[serde(rename = "dev.cosignproject.cosign/signature")]
    pub(crate) signature: Option<String>,
    /// In PEM.
    #[serde(rename = "dev.sigstore.cosign/certificate")]
    pub(crate) certificate: Option<String>,
    /// In JSON.
    #[serde(rename = "dev.sigstore.cosign/bundle")]
    pub(crate) log_entry: Option<String>,
    /// In JSON.
    #[serde(rename = "dev.sigstore.cosign/rfc3161timestamp")]
    pub(crate) timestamp: Option<String>,
}

#[derive(Default, Deserialize)]
struct Manifest {
    layers: Vec<Layer>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Layer {
    media_type: String,
    digest: String,
    size: u64,
    annotations: Option<Annotations>,
}

impl Candidate {
    /// Refuses a blob that is too large to be read.
    pub fn check_size(&self) -> Result<(), Refusal> {
        if self.size > BLOB_BYTES_MAX { Err(Refusal::TooLarge { size: self.size }) } else { Ok(()) }
    }

    fn from_layer(layer: Layer) -> Option<Candidate> {
        let format = match layer.media_type.as_str() {
            SIMPLE_SIGNING_TYPE => Format::SimpleSigning(layer.annotations.unwrap_or_default()),
            other if other.starts_with(BUNDLE_TYPE_PREFIX) => Format::Bundle,
            _ => return None,
        };
        Some(Candidate { blob: Digest::parse(&layer.digest).ok()?, size: layer.size, format })
    }
}

/// The layers that may hold a signature, newest first. Empty if `manifest` is anything else.
pub fn candidates(manifest: &[u8]) -> Vec<Candidate> {
    let manifest: Manifest = serde_json::from_slice(manifest).unwrap_or_default();
    manifest.layers.into_iter().rev().filter_map(Candidate::from_layer).take(CANDIDATES_MAX).collect()
}

/// True if cosign stores signatures in referrers of this artifact type.
pub fn is_signature_type(artifact_type: &str) -> bool {
    artifact_type == SIMPLE_SIGNING_REFERRER_TYPE || artifact_type.starts_with(BUNDLE_TYPE_PREFIX)
}

/// The tag under which cosign 2 stores the signatures of `image`. A SHA-512 digest is too long for one.
pub fn signature_tag(image: &Digest) -> Option<Tag> {
    Tag::parse(&format!("{}-{}.sig", image.algorithm().name(), image.hex())).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sizes(layers: impl Iterator<Item = (u64, &'static str)>) -> Vec<u64> {
        let digest = Digest::Sha256([1; 32]).to_string();
        let layers: Vec<_> =
            layers.map(|(size, kind)| json!({ "mediaType": kind, "digest": digest, "size": size })).collect();
        candidates(json!({ "layers": layers }).to_string().as_bytes()).iter().map(|found| found.size).collect()
    }

    #[test]
    fn only_signature_layers_are_listed_newest_first() {
        let types = [
            SIMPLE_SIGNING_TYPE,
            "application/vnd.oci.image.layer.v1.tar",
            "application/vnd.dsse.envelope.v1+json",
            "application/vnd.dev.sigstore.bundle.v0.3+json",
        ];
        assert_eq!(sizes((0..).zip(types)), [3, 0]);
        assert!(candidates(b"{\"manifests\":[]}").is_empty());
        assert!(candidates(b"\xff").is_empty());
    }

    #[test]
    fn oldest_layers_beyond_the_limit_are_ignored() {
        let found = sizes((0..=CANDIDATES_MAX as u64).map(|size| (size, SIMPLE_SIGNING_TYPE)));
        assert_eq!((found.len(), found.last()), (CANDIDATES_MAX, Some(&1)));
    }

    #[test]
    fn signature_tag_is_named_after_the_digest() {
        let tag = signature_tag(&Digest::Sha256([0xab; 32])).unwrap();
        assert_eq!(tag.as_str(), format!("sha256-{}.sig", "ab".repeat(32)));
        assert_eq!(signature_tag(&Digest::Sha512([0xab; 64])), None);
    }
}
