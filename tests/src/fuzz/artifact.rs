//! Manifests that count as artifacts, which no container runtime runs.

use domain::manifest::artifact::is_artifact;
use serde_json::{Value, json};

/// The config or a layer of an image turns any artifact into an image.
pub fn check(bytes: &[u8]) {
    if !is_artifact(bytes) {
        return;
    }
    let manifest: Value = serde_json::from_slice(bytes).expect("an artifact is JSON");
    let mut layers = manifest["layers"].as_array().cloned().unwrap_or_default();
    layers.push(json!({ "mediaType": "application/vnd.oci.image.layer.v1.tar+gzip" }));
    let config = json!({ "mediaType": "application/vnd.docker.container.image.v1+json" });
    for (key, value) in [("layers", Value::Array(layers)), ("config", config)] {
        let mut image = manifest.clone();
        image[key] = value;
        assert!(!is_artifact(image.to_string().as_bytes()), "{image}");
    }
}
