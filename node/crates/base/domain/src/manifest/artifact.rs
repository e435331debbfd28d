//! Recognizes manifests that no container runtime runs, such as Helm charts. An `artifactType` proves nothing, because
//! runtimes ignore it. Some also ignore the type of the config, and others the types of the layers.
//!
//! The state machine depends on this function, so its results must never change.

use serde_json::Value;

use crate::Algorithm;
use crate::media_type::OCI_MANIFEST;

/// The beginnings of the config and layer types of container images.
const IMAGE_TYPES: [&str; 7] = [
    "application/vnd.docker.container.",
    "application/vnd.docker.distribution.",
    "application/vnd.docker.image.",
    "application/vnd.docker.plugin.",
    "application/vnd.erofs",
    "application/vnd.oci.image.",
    "application/vnd.sylabs.",
];
const EMPTY_CONFIGS: [&str; 2] = ["application/vnd.oci.empty.v1+json", "application/vnd.unknown.config.v1+json"];

/// True for an OCI manifest that has neither the config nor a layer of a container image.
pub fn is_artifact(body: &[u8]) -> bool {
    let manifest: Value = serde_json::from_slice(body).unwrap_or_default();
    let media_type = |descriptor: &Value| descriptor["mediaType"].as_str().unwrap_or_default().to_ascii_lowercase();
    let is_image_type = |name: &str| name.is_empty() || IMAGE_TYPES.iter().any(|start| name.starts_with(start));
    let config = media_type(&manifest["config"]);
    // `oras push` gives files the type of an image layer, and a config that names no root file system.
    let has_empty_config = EMPTY_CONFIGS.contains(&config.as_str())
        && manifest["config"]["digest"] == Algorithm::Sha256.digest(b"{}").to_string().as_str();
    let is_file = |layer: &Value| {
        !is_image_type(&media_type(layer))
            || has_empty_config && layer["annotations"]["org.opencontainers.image.title"].is_string()
    };
    manifest["schemaVersion"] == 2
        && ["", OCI_MANIFEST].contains(&media_type(&manifest).as_str())
        // Docker takes a generic type, such as `application/json`, for an image's config.
        && config.starts_with("application/vnd.")
        && !is_image_type(&config)
        && manifest["layers"].as_array().into_iter().flatten().all(is_file)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const HELM: &str = "application/vnd.cncf.helm.config.v1+json";
    const CHART: &str = "application/vnd.cncf.helm.chart.content.v1.tar+gzip";
    const TAR: &str = "application/vnd.oci.image.layer.v1.tar";

    #[test]
    fn any_part_of_an_image_rules_out_an_artifact() {
        for (config, content, layer, expected) in [
            (HELM, "chart", CHART, true),
            (EMPTY_CONFIGS[0], "{}", TAR, true),
            (EMPTY_CONFIGS[0], "image", TAR, false),
            (HELM, "{}", TAR, false),
            (HELM, "image", "application/vnd.docker.image.rootfs.diff.tar.gzip", false),
            (HELM, "image", "", false),
            ("application/vnd.oci.image.config.v1+json", "image", CHART, false),
            ("application/octet-stream", "image", CHART, false),
        ] {
            let digest = Algorithm::Sha256.digest(content.as_bytes()).to_string();
            let layer = json!({ "mediaType": layer, "annotations": { "org.opencontainers.image.title": "a" } });
            let mut manifest = json!({
                "schemaVersion": 2,
                "artifactType": HELM,
                "config": { "mediaType": config, "digest": digest },
                "layers": [{ "mediaType": CHART }, layer],
            });
            assert_eq!(is_artifact(manifest.to_string().as_bytes()), expected, "{manifest}");
            manifest["mediaType"] = json!("application/vnd.docker.distribution.manifest.v2+json");
            assert!(!is_artifact(manifest.to_string().as_bytes()));
        }
    }
}
