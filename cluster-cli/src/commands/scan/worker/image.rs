//! Downloads one platform's image as an OCI layout, which Trivy reads without a network.

use std::path::{Path, PathBuf};

use archive::layout::{INDEX_FILE, VERSION, VERSION_FILE, blob_path};
use domain::limits::MANIFEST_BYTES_MAX;
use domain::media_type::OCI_MANIFEST;
use domain::{Algorithm, Digest};
use itertools::Itertools as _;
use scans::protocol::Outcome;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::fs;

use super::error::Error;
use super::registry::{Registry, parse_digest};

const CONFIG_TYPES: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];
const LAYER_TYPE_PREFIXES: [&str; 2] = ["application/vnd.oci.image.layer.", "application/vnd.docker.image.rootfs."];

/// The fields that Trivy needs. The layout has only these, so it has no layer URLs to follow.
#[derive(Debug, Deserialize)]
struct Manifest {
    config: Descriptor,
    layers: Vec<Descriptor>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    #[serde(default)]
    media_type: String,
    digest: String,
    size: u64,
}

impl Manifest {
    /// Fails with the reason why this is not a container image.
    fn parse(body: &[u8]) -> Result<Manifest, String> {
        let manifest: Manifest =
            serde_json::from_slice(body).map_err(|_| "the manifest has no config and layers".to_owned())?;
        if !CONFIG_TYPES.contains(&manifest.config.media_type.as_str()) {
            return Err(format!("not a container image: its config is {}", manifest.config.media_type));
        }
        let is_readable = |media_type: &str| {
            LAYER_TYPE_PREFIXES.iter().any(|prefix| media_type.starts_with(prefix))
                && !media_type.ends_with("encrypted")
        };
        if let Some(layer) = manifest.layers.iter().find(|layer| !is_readable(&layer.media_type)) {
            return Err(format!("the scanner cannot read a layer of type {}", layer.media_type));
        }
        Ok(manifest)
    }
}

pub(super) enum Download {
    /// Their files, starting with the lowest.
    Layers(Vec<PathBuf>),
    Unscannable(Outcome, String),
}

/// Fills the directory `layout`.
pub(super) async fn download(
    registry: &Registry,
    repository: &str,
    digest: Digest,
    layout: &Path,
    bytes_max: u64,
) -> Result<Download, Error> {
    let body = registry.read(&format!("/v2/{repository}/manifests/{digest}"), MANIFEST_BYTES_MAX).await?;
    if domain::manifest::digest_of(digest.algorithm(), &body) != digest {
        return Err(Error::Failed(format!("the download of {digest} has another digest")));
    }
    let Manifest { config, layers } = match Manifest::parse(&body) {
        Ok(manifest) => manifest,
        Err(reason) => return Ok(Download::Unscannable(Outcome::Unsupported, reason)),
    };
    let blobs: Vec<&Descriptor> = layers.iter().chain([&config]).unique_by(|blob| blob.digest.clone()).collect();
    if blobs.iter().map(|blob| blob.size).fold(0, u64::saturating_add) > bytes_max {
        return Err(Error::Failed("the image is larger than the worker's --disk limit".to_owned()));
    }
    for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
        fs::create_dir_all(layout.join("blobs").join(algorithm.name())).await?;
    }
    for blob in blobs {
        let digest = parse_digest(&blob.digest)?;
        let path = format!("/v2/{repository}/blobs/{digest}");
        let result = registry.download(&path, digest, &layout.join(blob_path(&digest)), blob.size).await;
        if matches!(result, Err(Error::Gone(_))) {
            return Ok(Download::Unscannable(
                Outcome::Incomplete,
                format!("the blob {digest} is not in this registry"),
            ));
        }
        result?;
    }
    write_manifest(layout, &config, &layers).await?;
    let files = layers.iter().map(|layer| parse_digest(&layer.digest).map(|digest| layout.join(blob_path(&digest))));
    Ok(Download::Layers(files.collect::<Result<_, _>>()?))
}

/// Writes an image of one empty layer, with a history text of that length. With `None`, the layer's file is left out,
/// so that Trivy fails unless it finds the layer in its cache.
pub(super) async fn write_placeholder(layout: &Path, history_bytes: Option<usize>) -> Result<(), Error> {
    const EMPTY_TAR: &[u8] = &[0; 1024];
    let describe = |media_type: &str, content: &[u8]| Descriptor {
        media_type: media_type.to_owned(),
        digest: Algorithm::Sha256.digest(content).to_string(),
        size: content.len() as u64,
    };
    let layer = describe("application/vnd.oci.image.layer.v1.tar", EMPTY_TAR);
    let history = json!([{"created_by": "x".repeat(history_bytes.unwrap_or_default())}]);
    let config = json!({"history": history, "rootfs": {"type": "layers", "diff_ids": [layer.digest]}}).to_string();
    fs::create_dir_all(layout.join("blobs/sha256")).await?;
    fs::write(layout.join(blob_path(&Algorithm::Sha256.digest(config.as_bytes()))), &config).await?;
    if history_bytes.is_some() {
        fs::write(layout.join(blob_path(&Algorithm::Sha256.digest(EMPTY_TAR))), EMPTY_TAR).await?;
    }
    write_manifest(layout, &describe(CONFIG_TYPES[0], config.as_bytes()), &[layer]).await
}

async fn write_manifest(layout: &Path, config: &Descriptor, layers: &[Descriptor]) -> Result<(), Error> {
    let body = json!({"schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": config, "layers": layers}).to_string();
    let digest = Algorithm::Sha256.digest(body.as_bytes());
    let entry = json!({"mediaType": OCI_MANIFEST, "digest": digest.to_string(), "size": body.len()});
    fs::write(layout.join(blob_path(&digest)), body).await?;
    fs::write(layout.join(INDEX_FILE), json!({"schemaVersion": 2, "manifests": [entry]}).to_string()).await?;
    Ok(fs::write(layout.join(VERSION_FILE), VERSION).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(config: &str, layer: &str) -> Result<Manifest, String> {
        let descriptor =
            |media_type| json!({"mediaType": media_type, "digest": "", "size": 1, "urls": ["http://a.test"]});
        Manifest::parse(json!({"config": descriptor(config), "layers": [descriptor(layer)]}).to_string().as_bytes())
    }

    #[test]
    fn only_container_images_are_scanned_and_urls_are_dropped() {
        let foreign = parse(CONFIG_TYPES[1], "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip").unwrap();
        assert!(!json!(foreign.layers).to_string().contains("a.test"));
        assert!(parse("application/vnd.cncf.helm.config.v1+json", "application/vnd.oci.image.layer.v1.tar").is_err());
        assert!(parse(CONFIG_TYPES[0], "application/vnd.in-toto+json").is_err());
        assert!(parse(CONFIG_TYPES[0], "application/vnd.oci.image.layer.v1.tar+gzip+encrypted").is_err());
        assert!(Manifest::parse(br#"{"schemaVersion": 1, "fsLayers": []}"#).is_err());
    }
}
