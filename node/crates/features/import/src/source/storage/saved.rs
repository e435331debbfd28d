//! Adds to a layout the images that tools save outside `index.json`: those of `docker save`, of skopeo's `dir:`, and
//! the referrers of `cosign save`.

use std::collections::{BTreeMap, BTreeSet};

use archive::compressed::Compression;
use archive::docker::{self, Blob, Image, MANIFEST_FILE};
use archive::index::Entry;
use archive::layout::{DOCUMENT_BYTES_MAX, parse_blob_path};
use bytes::Bytes;
use domain::limits::MANIFEST_BYTES_MAX;
use domain::manifest::{self, Manifest};
use domain::{Algorithm, Digest};
use runtime::spawn_blocking;

use super::files::{File, Files, confined, optional};
use super::unlisted;
use crate::failure::Failure;

const CONFIG_BYTES_MAX: u64 = 64 << 20;

#[derive(Default)]
pub(super) struct Saved {
    /// Manifests that have no file of their own, or why an image has no manifest.
    pub(super) manifests: BTreeMap<Digest, Result<Bytes, Failure>>,
    /// Blobs that are not in `blobs/`.
    pub(super) paths: BTreeMap<Digest, String>,
    /// Files are named by their digest alone, as in skopeo's `dir:`.
    pub(super) is_flat: bool,
    /// The digest and the first name of each image whose manifest was built here.
    pub(super) computed: Vec<(Digest, Option<String>)>,
    /// By path, because images share layers.
    layers: BTreeMap<String, Blob>,
}

/// The config and the distinct layers of an image, in the form of a parsed manifest's children.
fn parts(config: &Blob, layers: &[Blob]) -> Vec<(Digest, u64)> {
    let mut seen = BTreeSet::new();
    let blobs = std::iter::once(config).chain(layers).filter(|blob| seen.insert(blob.digest));
    blobs.map(|blob| (blob.digest, blob.size)).collect()
}

/// The manifests that `entries` list, directly or through an index.
fn reachable<'a>(entries: &[Entry], stored: &'a [(Digest, Manifest)]) -> BTreeMap<Digest, &'a Manifest> {
    let mut remaining: BTreeMap<_, _> = stored.iter().map(|(digest, manifest)| (*digest, manifest)).collect();
    let mut pending: Vec<_> = entries.iter().filter_map(Entry::digest).collect();
    let mut found = BTreeMap::new();
    while let Some(digest) = pending.pop() {
        if let Some(manifest) = remaining.remove(&digest) {
            pending.extend(manifest.children.iter().map(|child| child.digest));
            found.insert(digest, manifest);
        }
    }
    found
}

/// The referrers, of any depth, of the images that `entries` list.
fn referrers(entries: &[Entry], stored: &[(Digest, Manifest)]) -> Vec<Entry> {
    let mut by_subject = BTreeMap::<Digest, Vec<Digest>>::new();
    for (digest, manifest) in stored {
        if let Some(subject) = &manifest.subject {
            by_subject.entry(subject.digest).or_default().push(*digest);
        }
    }
    let mut found = Vec::new();
    for image in entries.iter().filter_map(Entry::digest) {
        let mut pending = vec![image];
        while let Some(subject) = pending.pop() {
            let attached = by_subject.remove(&subject).unwrap_or_default();
            found.extend(attached.iter().map(|digest| Entry::unlisted_referrer(*digest, image)));
            pending.extend(attached);
        }
    }
    found
}

impl Saved {
    /// Adds the missing images to `entries`, which are those of the index.
    pub(super) async fn read(files: &Files, entries: &mut Vec<Entry>) -> Result<Saved, Failure> {
        let mut saved = Saved::default();
        if entries.iter().any(Entry::is_cosign_image) {
            let stored = unlisted::manifests(files).await?;
            let attached = referrers(entries, &stored);
            entries.extend(attached);
        } else if let Some(file) = optional(files.open(MANIFEST_FILE).await)? {
            let body = file.read(DOCUMENT_BYTES_MAX).await?;
            if entries.is_empty() && body.trim_ascii_start().starts_with(b"{") {
                saved.add_flat_image(&file, entries).await?;
                return Ok(saved);
            }
            match spawn_blocking(move || docker::parse(&body)).await? {
                Ok(images) => saved.add_images(files, images, entries).await?,
                Err(error) if entries.is_empty() => return Err(file.invalid(&error)),
                // The index suffices, and another tool may use the same file name.
                Err(_) => {}
            }
        }
        Ok(saved)
    }

    async fn add_flat_image(&mut self, file: &File, entries: &mut Vec<Entry>) -> Result<(), Failure> {
        let body = file.read(MANIFEST_BYTES_MAX as u64).await?;
        let digest = manifest::digest_of(Algorithm::Sha256, &body);
        self.manifests.insert(digest, Ok(body));
        self.is_flat = true;
        entries.push(Entry::unlisted(digest, None));
        Ok(())
    }

    async fn add_images(
        &mut self,
        files: &Files,
        mut images: Vec<Image>,
        entries: &mut Vec<Entry>,
    ) -> Result<(), Failure> {
        // An index that has any entries has the named images. Docker may leave out the others.
        images.retain(|image| entries.is_empty() || image.names.is_empty());
        if images.is_empty() {
            return Ok(());
        }
        let stored = unlisted::manifests(files).await?;
        let config_of = |manifest: &Manifest| manifest.children.first().map(|config| config.digest);
        let listed: BTreeSet<Digest> = reachable(entries, &stored).into_values().filter_map(config_of).collect();
        images.retain(|image| parse_blob_path(&image.config).is_none_or(|config| !listed.contains(&config)));
        let mut by_parts = BTreeMap::new();
        for (digest, manifest) in &stored {
            let children: Vec<_> = manifest.children.iter().map(|child| (child.digest, child.size)).collect();
            by_parts.insert(children, *digest);
        }
        for image in images {
            let digest = match confined(self.describe(files, &image).await)? {
                Ok((config, layers)) => match by_parts.get(&parts(&config, &layers)) {
                    Some(digest) => *digest,
                    None => self.add_computed(&image, docker::manifest(&config, &layers)),
                },
                Err(error) => self.add_broken(&image, &error),
            };
            entries.extend(image.names.iter().map(|name| Entry::unlisted(digest, Some(name.as_str()))));
            entries.extend(image.names.is_empty().then(|| Entry::unlisted(digest, None)));
        }
        Ok(())
    }

    fn add_computed(&mut self, image: &Image, body: String) -> Digest {
        let digest = Algorithm::Sha256.digest(body.as_bytes());
        self.manifests.insert(digest, Ok(body.into()));
        self.computed.push((digest, image.names.first().cloned()));
        digest
    }

    /// The digest is a placeholder, under which the pass finds the error and reports it for this image only.
    fn add_broken(&mut self, image: &Image, error: &Failure) -> Digest {
        let digest = Algorithm::Sha256.digest(image.config.as_bytes());
        self.manifests.insert(digest, Err(Failure::Permanent(error.to_string())));
        digest
    }

    /// Returns the config and the layers.
    async fn describe(&mut self, files: &Files, image: &Image) -> Result<(Blob, Vec<Blob>), Failure> {
        let file = files.open(&image.config).await?;
        let body = file.read(CONFIG_BYTES_MAX).await?;
        let (digest, diff_ids) =
            spawn_blocking(move || (Algorithm::Sha256.digest(&body), docker::diff_ids(&body))).await?;
        if named_digest(&image.config).is_some_and(|named| named != digest) {
            return Err(file.invalid(&format!("it is corrupt, its content hashes to {digest}")));
        }
        if diff_ids.as_ref().is_some_and(|ids| ids.len() != image.layers.len()) {
            return Err(file.invalid(&format!("it does not have as many layers as {MANIFEST_FILE} lists")));
        }
        self.paths.insert(digest, image.config.clone());
        let mut layers = Vec::new();
        for (number, path) in image.layers.iter().enumerate() {
            layers.push(self.describe_layer(files, path, diff_ids.as_ref().map(|ids| ids[number])).await?);
        }
        Ok((Blob { digest, size: file.size, compression: None }, layers))
    }

    /// Reads the layer only if the archive does not state its digest. Copying checks it either way.
    async fn describe_layer(&mut self, files: &Files, path: &str, diff_id: Option<Digest>) -> Result<Blob, Failure> {
        if let Some(blob) = self.layers.get(path) {
            return Ok(*blob);
        }
        let file = files.open(path).await?;
        let compression = Compression::detect(&file.read_at(0, Compression::MAGIC_BYTES).await?);
        let size = file.size;
        let digest = match diff_id.filter(|_| compression.is_none()).or_else(|| parse_blob_path(path)) {
            Some(digest) => digest,
            None => file.digest().await?,
        };
        let blob = Blob { digest, size, compression };
        self.paths.insert(digest, path.to_owned());
        self.layers.insert(path.to_owned(), blob);
        Ok(blob)
    }
}

/// A config is saved as `HEX.json`, `sha256:HEX` or `blobs/sha256/HEX`.
fn named_digest(path: &str) -> Option<Digest> {
    let hex = path.rsplit(['/', ':']).next()?.trim_end_matches(".json");
    Digest::parse(&format!("sha256:{hex}")).ok()
}
