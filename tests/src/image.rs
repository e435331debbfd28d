//! Generates test images and indexes.

use bytes::Bytes;
use serde_json::json;

use crate::content::{Content, sha256};

/// Media type of image manifests.
pub const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// Media type of indexes.
pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";

/// A serialized manifest.
#[derive(Clone, Debug)]
pub struct Manifest {
    pub media_type: &'static str,
    pub body: Bytes,
    /// `sha256:…`
    pub digest: String,
}

impl Manifest {
    pub fn new(media_type: &'static str, body: Bytes) -> Manifest {
        let digest = sha256(&body);
        Manifest { media_type, body, digest }
    }

    /// An index without children, padded to about `len` bytes. Each `number` gives different content.
    pub fn padded_index(number: u64, len: usize) -> Manifest {
        let padding = format!("{number:016x}").repeat(len / 16);
        let annotations = json!({"org.example.words": padding});
        let body = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [], "annotations": annotations});
        Manifest::new(INDEX, Bytes::from(body.to_string()))
    }

    /// A multi-platform index of `children`.
    pub fn index(children: &[&Manifest]) -> Manifest {
        let architectures = ["amd64", "arm64", "riscv64", "s390x"];
        let entries: Vec<_> = children
            .iter()
            .zip(architectures.iter().cycle())
            .map(|(child, architecture)| {
                json!({
                    "mediaType": child.media_type, "digest": child.digest, "size": child.body.len(),
                    "platform": {"os": "linux", "architecture": architecture},
                })
            })
            .collect();
        let body = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries});
        Manifest::new(INDEX, Bytes::from(body.to_string()))
    }
}

/// A manifest and its blobs.
#[derive(Clone, Debug)]
pub struct Image {
    /// Config first, then the layers.
    pub blobs: Vec<Blob>,
    pub manifest: Manifest,
}

/// A config or layer blob.
#[derive(Clone, Debug)]
pub enum Blob {
    Generated(Content),
    Literal(Bytes),
}

impl Blob {
    /// `sha256:…`
    pub fn digest(&self) -> String {
        match self {
            Blob::Generated(content) => content.digest().to_owned(),
            Blob::Literal(bytes) => sha256(bytes),
        }
    }

    pub fn len(&self) -> u64 {
        match self {
            Blob::Generated(content) => content.len(),
            Blob::Literal(bytes) => bytes.len() as u64,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Image {
    /// Generates an image with layers of these sizes. Images with different seeds share no blobs.
    pub fn new(seed: u64, layer_sizes: &[u64]) -> Image {
        let mut layers = Vec::new();
        for (index, size) in layer_sizes.iter().enumerate() {
            layers.push(Content::new(seed.wrapping_mul(1_000_003).wrapping_add(index as u64 + 1), *size));
        }
        Image::from_layers(seed, &layers)
    }

    pub fn from_layers(seed: u64, layers: &[Content]) -> Image {
        let descriptors: Vec<_> = layers.iter().map(|layer| (layer.digest().to_owned(), layer.len())).collect();
        let (config, manifest) = config_and_manifest(seed, &descriptors);
        let blobs = std::iter::once(Blob::Literal(config)).chain(layers.iter().cloned().map(Blob::Generated)).collect();
        Image { blobs, manifest }
    }
}

/// The config and the manifest of an image whose layers have these digests and sizes.
pub(crate) fn config_and_manifest(seed: u64, layers: &[(String, u64)]) -> (Bytes, Manifest) {
    let layer_ids: Vec<_> = layers.iter().map(|(digest, _)| digest).collect();
    let config = json!({
        "architecture": "amd64", "os": "linux", "author": format!("seed {seed}"),
        "rootfs": {"type": "layers", "diff_ids": layer_ids},
    });
    let config = Bytes::from(config.to_string());
    let entries: Vec<_> =
        layers.iter().map(|(digest, size)| json!({"mediaType": LAYER, "digest": digest, "size": size})).collect();
    let manifest = json!({
        "schemaVersion": 2, "mediaType": MANIFEST,
        "config": {"mediaType": CONFIG, "digest": sha256(&config), "size": config.len()},
        "layers": entries,
    });
    (config, Manifest::new(MANIFEST, Bytes::from(manifest.to_string())))
}
