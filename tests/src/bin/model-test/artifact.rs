//! What a tag can point to, and how a client pushes and pulls it.

use std::rc::Rc;

use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::content::Content;
use tests::image::{Blob, Image, Manifest};
use tests::registry::{Registry, RegistryError, check_status};
use tests::source_registry::{SourceRegistry, referrer};
use tests::upload::Upload;

pub(crate) const LAYER_BYTES: u64 = 10_000;
/// Differs from every other size, so that no other kind of image has such a layer.
const BASE_LAYER_BYTES: u64 = LAYER_BYTES + 1;
/// More than two checkpoints of 16 MiB.
pub(crate) const LARGE_LAYER_BYTES: u64 = 36_000_000;

/// An image, an index with its platforms, or a signature.
pub(crate) struct Artifact {
    /// Names the artifact in the transcript.
    pub(crate) label: String,
    pub(crate) manifest: Manifest,
    pub(crate) images: Vec<Image>,
    /// The digest of the signed manifest, if this is a signature.
    pub(crate) subject: Option<String>,
}

impl Artifact {
    fn single(label: String, image: Image, subject: Option<String>) -> Rc<Artifact> {
        Rc::new(Artifact { label, manifest: image.manifest.clone(), images: vec![image], subject })
    }

    pub(crate) fn image(id: u64, bytes: u64) -> Rc<Artifact> {
        Artifact::single(format!("image-{id}"), Image::new(id, &[bytes]), None)
    }

    /// All of these images share their first layer.
    pub(crate) fn on_base_layer(id: u64) -> Rc<Artifact> {
        let layers = [Content::new(0, LAYER_BYTES), Content::new(id, LAYER_BYTES)];
        Artifact::single(format!("image-{id}-on-base"), Image::from_layers(id, &layers), None)
    }

    /// No other image has its layer, until [`Artifact::derived`] gets the next id.
    pub(crate) fn base(id: u64) -> Rc<Artifact> {
        Artifact::single(format!("base-{id}"), Image::from_layers(id, &[Content::new(id, BASE_LAYER_BYTES)]), None)
    }

    /// Adds a layer to the [`Artifact::base`] with the previous id.
    pub(crate) fn derived(id: u64) -> Rc<Artifact> {
        let layers = [Content::new(id - 1, BASE_LAYER_BYTES), Content::new(id, BASE_LAYER_BYTES)];
        Artifact::single(format!("derived-{id}"), Image::from_layers(id, &layers), None)
    }

    pub(crate) fn index(id: u64) -> Rc<Artifact> {
        let images = vec![Image::new(id, &[LAYER_BYTES]), Image::new(!id, &[LAYER_BYTES])];
        let manifest = Manifest::index(&[&images[0].manifest, &images[1].manifest]);
        Rc::new(Artifact { label: format!("index-{id}"), manifest, images, subject: None })
    }

    /// A referrer names its subject in its manifest. Any other signature is attached only by its tag.
    pub(crate) fn signature(id: u64, subject: &Artifact, is_referrer: bool) -> Rc<Artifact> {
        let image = if is_referrer { referrer(&subject.manifest, id) } else { Image::new(id, &[64]) };
        let kind = if is_referrer { "referrer" } else { "signature" };
        Artifact::single(format!("{kind}-of-{}", subject.label), image, Some(subject.digest().to_owned()))
    }

    pub(crate) fn digest(&self) -> &str {
        &self.manifest.digest
    }

    pub(crate) fn blobs(&self) -> impl Iterator<Item = String> {
        self.images.iter().flat_map(|image| &image.blobs).map(Blob::digest)
    }

    /// The size of all manifests and blobs.
    pub(crate) fn bytes(&self) -> u64 {
        let manifests = self.platforms().chain([&self.manifest]).map(|manifest| manifest.body.len() as u64);
        self.images.iter().flat_map(|image| &image.blobs).map(Blob::len).chain(manifests).sum()
    }

    fn platforms(&self) -> impl Iterator<Item = &Manifest> {
        self.images.iter().map(|image| &image.manifest).filter(|manifest| manifest.digest != self.digest())
    }

    pub(crate) async fn push(&self, registry: &Registry, repository: &str, tag: &str) -> Result<(), RegistryError> {
        for blob in self.images.iter().flat_map(|image| &image.blobs) {
            match blob {
                Blob::Generated(layer) if layer.len() == LARGE_LAYER_BYTES => {
                    push_with_interruption(registry, repository, layer).await?
                }
                _ => drop(registry.push_blob(repository, blob).await?),
            }
        }
        for platform in self.platforms() {
            registry.put_manifest(repository, &platform.digest, platform).await?;
        }
        registry.put_manifest(repository, tag, &self.manifest).await.map(drop)
    }

    /// Pushes as crane does: nothing if the tag has this digest, and otherwise only the blobs that HEAD does not find.
    pub(crate) async fn push_missing(
        &self,
        registry: &Registry,
        repository: &str,
        tag: &str,
    ) -> Result<(), RegistryError> {
        let exists = async |path: String, digest: &str| {
            let request = HttpRequest::new(Method::HEAD, format!("/v2/{repository}/{path}"));
            let request = request.header("user-agent", "go-containerregistry");
            let response = registry.send(request.header("accept", self.manifest.media_type)).await?;
            if response.status == StatusCode::NOT_FOUND {
                return Ok(false);
            }
            check_status(&path, StatusCode::OK, response).map(|found| found.header("docker-content-digest") == digest)
        };
        if exists(format!("manifests/{tag}"), self.digest()).await? {
            return Ok(());
        }
        for blob in self.images.iter().flat_map(|image| &image.blobs) {
            if !exists(format!("blobs/{}", blob.digest()), &blob.digest()).await? {
                registry.push_blob(repository, blob).await?;
            }
        }
        registry.put_manifest(repository, tag, &self.manifest).await.map(drop)
    }

    /// Stores the artifact in the other registry, as a client of that registry would.
    pub(crate) async fn publish(&self, remote: &SourceRegistry, repository: &str, tag: &str) {
        for image in &self.images {
            remote.push_image(repository, &image.manifest.digest, image).await;
        }
        remote.put_manifest(repository, tag, &self.manifest).await;
    }

    /// Pulls every platform, and compares every byte.
    pub(crate) async fn pull(&self, registry: &Registry, repository: &str) -> Result<(), RegistryError> {
        for image in &self.images {
            registry.pull_image(repository, &image.manifest.digest, image).await?;
        }
        Ok(())
    }
}

/// Breaks the connection in the second chunk, and resumes at the offset that the registry reports.
async fn push_with_interruption(registry: &Registry, repository: &str, layer: &Content) -> Result<(), RegistryError> {
    let mut upload = Upload::open(registry, repository, layer).await?;
    upload.patch(0..LAYER_BYTES).await?;
    upload.interrupt(LAYER_BYTES..layer.len() * 2 / 3, async {}).await;
    match upload.offset().await? {
        Some(offset) if offset >= LAYER_BYTES => upload.patch(offset..layer.len()).await?,
        offset => {
            return Err(RegistryError::Unexpected(format!("acknowledged bytes are lost; the offset is {offset:?}")));
        }
    }
    upload.close().await
}
