//! The `manifest.json` of `docker save`, which podman, crane and kaniko also write. It names the files of each image,
//! but has no image manifests, so those are built here.

use domain::Digest;
use domain::media_type::OCI_MANIFEST;
use serde::Deserialize;

use crate::compressed::Compression;
use crate::tarball::normalize;

pub const MANIFEST_FILE: &str = "manifest.json";
const IMAGES_MAX: usize = 100_000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("it is not a list of images: {0:.200}")]
    Json(String),
    #[error("{0}")]
    Path(String),
    #[error("it has more than {IMAGES_MAX} images")]
    TooLong,
}

/// Paths stay inside the archive. Names are not validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    pub config: String,
    pub layers: Vec<String>,
    /// Each is `[HOST/]REPOSITORY:TAG`. Empty for an image that was saved by its id or digest.
    pub names: Vec<String>,
}

/// Go writes an empty list as `null`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    config: String,
    layers: Option<Vec<String>>,
    repo_tags: Option<Vec<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blob {
    pub digest: Digest,
    pub size: u64,
    pub compression: Option<Compression>,
}

pub fn parse(body: &[u8]) -> Result<Vec<Image>, Error> {
    let entries: Option<Vec<Entry>> = serde_json::from_slice(body).map_err(|error| Error::Json(error.to_string()))?;
    let entries = entries.unwrap_or_default();
    if entries.len() > IMAGES_MAX {
        return Err(Error::TooLong);
    }
    let inside = |path: &String| normalize(path.as_bytes()).map_err(|error| Error::Path(error.to_string()));
    let mut images = Vec::new();
    for entry in entries {
        let layers = entry.layers.iter().flatten().map(inside).collect::<Result<_, _>>()?;
        images.push(Image { config: inside(&entry.config)?, layers, names: entry.repo_tags.unwrap_or_default() });
    }
    Ok(images)
}

/// The digests of the uncompressed layers, if an image's config has them.
pub fn diff_ids(config: &[u8]) -> Option<Vec<Digest>> {
    #[derive(Deserialize)]
    struct Config {
        rootfs: RootFs,
    }
    #[derive(Deserialize)]
    struct RootFs {
        diff_ids: Vec<String>,
    }
    let config: Config = serde_json::from_slice(config).ok()?;
    config.rootfs.diff_ids.iter().map(|text| Digest::parse(text).ok()).collect()
}

/// The text must never change: importing an archive again would move its tags.
pub fn manifest(config: &Blob, layers: &[Blob]) -> String {
    let descriptor = |kind: &str, Blob { digest, size, .. }: &Blob| {
        format!(r#"{{"mediaType":"application/vnd.oci.image.{kind}","digest":"{digest}","size":{size}}}"#)
    };
    let layer = |blob: &Blob| match blob.compression {
        None => descriptor("layer.v1.tar", blob),
        Some(Compression::Gzip) => descriptor("layer.v1.tar+gzip", blob),
        Some(Compression::Zstd) => descriptor("layer.v1.tar+zstd", blob),
    };
    let config = descriptor("config.v1+json", config);
    let layers = layers.iter().map(layer).collect::<Vec<_>>().join(",");
    format!(r#"{{"schemaVersion":2,"mediaType":"{OCI_MANIFEST}","config":{config},"layers":[{layers}]}}"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_lists_are_empty_and_paths_are_normalized() {
        let images = parse(br#"[{"Config":"./a.json","RepoTags":null,"Layers":["./b//layer.tar"]}]"#).unwrap();
        assert_eq!(images, [Image { config: "a.json".into(), layers: vec!["b/layer.tar".into()], names: vec![] }]);
    }

    #[test]
    fn path_that_leaves_the_archive_is_refused() {
        for body in [r#"[{"Config":"../a.json"}]"#, r#"[{"Config":"a.json","Layers":["/layer.tar"]}]"#] {
            assert!(matches!(parse(body.as_bytes()), Err(Error::Path(_))), "{body}");
        }
    }

    #[test]
    fn built_manifest_keeps_its_digest() {
        let blob = |number, compression| Blob { digest: Digest::Sha256([number; 32]), size: 5, compression };
        let body = manifest(&blob(1, None), &[blob(2, None), blob(3, Some(Compression::Gzip))]);
        assert_eq!(domain::manifest::parse(body.as_bytes(), None).unwrap().children.len(), 3);
        assert_eq!(
            domain::Algorithm::Sha256.digest(body.as_bytes()).hex(),
            "faf63970fa78e63991c201c3366f8100e60c164d5277ff2e3e22c6ea7a1e2777"
        );
    }
}
