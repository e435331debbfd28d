//! The steps of a job that pushes an image of its own.

use std::sync::Arc;

use bytes::Bytes;
use http::Method;

use super::fleet::LAYERS;
use super::message::{Body, OCTET_STREAM, Request};
use super::outcome::Failure;
use super::progress::{PIECE_BYTES, Progress};
use super::session::Session;
use crate::content::{Content, Sha256, sha256};
use crate::image::{MANIFEST, config_and_manifest};
use crate::registry::with_digest;

/// containerd repeats a request immediately after a 429.
const MANIFEST_ATTEMPTS: usize = 5;
/// A layer ends with its number.
const SUFFIX_BYTES: u64 = size_of::<u64>() as u64;

/// Generates the layers of all jobs. They differ only in a suffix, so the rest is allocated and hashed once.
pub(super) struct Builds {
    repository: String,
    prefix: Vec<Bytes>,
    prefix_hash: Sha256,
}

#[derive(Clone)]
struct Layer {
    digest: String,
    pieces: Vec<Bytes>,
    length: usize,
}

impl Builds {
    pub(super) fn new(repository: &str, layer_bytes: u64) -> Builds {
        let content = Content::new(0, layer_bytes.saturating_sub(SUFFIX_BYTES)).bytes();
        let mut prefix_hash = Sha256::default();
        prefix_hash.update(&content);
        let prefix = content.chunks(PIECE_BYTES).map(|piece| content.slice_ref(piece)).collect();
        Builds { repository: repository.to_owned(), prefix, prefix_hash }
    }

    fn layer(&self, number: usize) -> Layer {
        let suffix = Bytes::copy_from_slice(&(number as u64).to_be_bytes());
        let mut hash = self.prefix_hash.clone();
        hash.update(&suffix);
        let mut pieces = self.prefix.clone();
        pieces.push(suffix);
        Layer { digest: hash.finish(), length: pieces.iter().map(Bytes::len).sum(), pieces }
    }
}

pub(super) async fn run(progress: Arc<Progress>, builds: Arc<Builds>, job: usize) -> Result<(), Failure> {
    let repository = builds.repository.as_str();
    let layers: [Layer; LAYERS] = std::array::from_fn(|layer| builds.layer(job * LAYERS + layer));
    // Half of the jobs stream a PATCH of unknown length, as dockerd does. The others send one PUT, as containerd does.
    let is_streamed = job.is_multiple_of(2);
    let session = Session::log_in(progress, repository, "push,pull").await?;
    let push = |session: Session, layer: usize| push_layer(session, builds.clone(), layers[layer].clone(), is_streamed);
    let mut session = session.for_each_layer(push).await?;

    let descriptors = layers.map(|layer| (layer.digest, layer.length as u64));
    let (config, manifest) = config_and_manifest(job as u64, &descriptors);
    let digest = sha256(&config);
    let location = start_upload(&mut session, repository, &digest).await?;
    send_put(&mut session, "config PUT", with_digest(&location, &digest), OCTET_STREAM, config).await?;
    session.response(&[201]).await?;
    for attempt in 1..=MANIFEST_ATTEMPTS {
        let step = if attempt == 1 { "manifest PUT" } else { "repeated manifest PUT" };
        let target = format!("/v2/{repository}/manifests/job-{job}");
        send_put(&mut session, step, target, MANIFEST, manifest.body.clone()).await?;
        let statuses: &[u16] = if attempt < MANIFEST_ATTEMPTS { &[201, 429] } else { &[201] };
        if session.response(statuses).await?.0.status == 201 {
            break;
        }
    }
    Ok(())
}

async fn push_layer(
    mut session: Session,
    builds: Arc<Builds>,
    layer: Layer,
    is_streamed: bool,
) -> Result<Session, Failure> {
    let Layer { digest, pieces, length } = layer;
    let location = start_upload(&mut session, &builds.repository, &digest).await?;
    let closing = |location: &str| Request::new("layer PUT", Method::PUT, with_digest(location, &digest));
    let request = if is_streamed {
        Request { body: Body::Streamed, ..Request::new("layer PATCH", Method::PATCH, location) }
    } else {
        Request { body: Body::Sized { content_type: OCTET_STREAM, length }, ..closing(&location) }
    };
    session.send(request).await?;
    let progress = session.progress.clone();
    let mut transfer = progress.begin_transfer().await;
    for piece in pieces {
        transfer.throttle(piece.len()).await;
        if !session.write(piece).await? {
            break;
        }
    }
    if is_streamed {
        let (patched, _) = session.response(&[202]).await?;
        session.send(Request { step: "closing PUT", ..closing(&patched.location) }).await?;
    }
    let (created, _) = session.response(&[201]).await?;
    session.check(created.digest == digest, "wrong digest")?;
    Ok(session)
}

/// Checks that the repository lacks the blob, and returns the location of a new upload.
async fn start_upload(session: &mut Session, repository: &str, digest: &str) -> Result<String, Failure> {
    let head = Request::new("blob HEAD", Method::HEAD, format!("/v2/{repository}/blobs/{digest}"));
    session.request(head, &[404]).await?;
    let post = Request::new("upload POST", Method::POST, format!("/v2/{repository}/blobs/uploads/"));
    let (started, _) = session.request(post, &[202]).await?;
    Ok(started.location)
}

async fn send_put(
    session: &mut Session,
    step: &'static str,
    target: String,
    content_type: &'static str,
    content: Bytes,
) -> Result<(), Failure> {
    let body = Body::Sized { content_type, length: content.len() };
    session.send(Request { step, method: Method::PUT, target, body }).await?;
    session.write(content).await.map(drop)
}
