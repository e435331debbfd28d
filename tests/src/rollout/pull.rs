//! The image of a rollout, and the steps of a machine that pulls it.

use std::sync::Arc;

use bytes::Bytes;
use http::Method;

use super::fleet::LAYERS;
use super::message::Request;
use super::outcome::Failure;
use super::progress::{PIECE_BYTES, Progress};
use super::session::Session;
use crate::cluster::WAIT_TIMEOUT;
use crate::image::{Blob, Image};
use crate::registry::{Registry, RegistryError};

pub(super) const TAG: &str = "v1";

/// The image that machines pull, with its content in memory.
#[derive(Clone, Debug)]
pub struct Release {
    pub(super) repository: String,
    pub(super) image: Image,
    /// The digest and content of the config, and then of each layer.
    pub(super) blobs: Vec<(String, Bytes)>,
}

impl Release {
    /// Releases with different seeds share no blobs.
    pub fn new(repository: &str, seed: u64, layer_bytes: u64) -> Release {
        let image = Image::new(seed, &[layer_bytes; LAYERS]);
        let blobs = image.blobs.iter().map(|blob| match blob {
            Blob::Generated(content) => (blob.digest(), content.bytes()),
            Blob::Literal(bytes) => (blob.digest(), bytes.clone()),
        });
        Release { repository: repository.to_owned(), blobs: blobs.collect(), image }
    }

    /// The total size of the blobs.
    pub fn bytes(&self) -> u64 {
        self.image.blobs.iter().map(Blob::len).sum()
    }

    pub async fn push_to(&self, registry: &Registry) -> Result<(), RegistryError> {
        registry.push_image_with_retries(&self.repository, TAG, &self.image, WAIT_TIMEOUT).await.map(drop)
    }

    fn request(&self, step: &'static str, method: Method, kind: &str, reference: &str) -> Request {
        Request::new(step, method, format!("/v2/{}/{kind}/{reference}", self.repository))
    }
}

pub(super) async fn run(progress: Arc<Progress>, release: Arc<Release>) -> Result<(), Failure> {
    let mut session = Session::log_in(progress, &release.repository, "pull").await?;
    let manifest = &release.image.manifest;
    let (head, _) = session.request(release.request("manifest HEAD", Method::HEAD, "manifests", TAG), &[200]).await?;
    session.check(head.digest == manifest.digest, "wrong digest")?;
    let request = release.request("manifest GET", Method::GET, "manifests", &manifest.digest);
    let (_, body) = session.request(request, &[200]).await?;
    session.check(body == manifest.body, "wrong content")?;
    let (digest, config) = &release.blobs[0];
    let (_, body) = session.request(release.request("config GET", Method::GET, "blobs", digest), &[200]).await?;
    session.check(body == *config, "wrong content")?;
    session.for_each_layer(move |session, layer| pull_layer(session, release.clone(), layer)).await.map(drop)
}

async fn pull_layer(mut session: Session, release: Arc<Release>, layer: usize) -> Result<Session, Failure> {
    let (digest, content) = &release.blobs[1 + layer];
    session.send(release.request("layer GET", Method::GET, "blobs", digest)).await?;
    let head = session.response_head(&[200]).await?;
    session.check(head.length == content.len(), "wrong length")?;
    let progress = session.progress.clone();
    let mut transfer = progress.begin_transfer().await;
    for piece in content.chunks(PIECE_BYTES) {
        transfer.throttle(piece.len()).await;
        session.read_expecting(piece).await?;
    }
    Ok(session)
}
