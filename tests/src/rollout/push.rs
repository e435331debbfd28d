//! The steps of a job that pushes an image of its own.

use std::sync::Arc;

use bytes::Bytes;
use http::Method;

use super::fleet::LAYERS;
use super::message::{Body, Head, OCTET_STREAM, Request};
use super::outcome::Failure;
use super::progress::{PIECE_BYTES, Progress};
use super::session::Session;
use crate::content::{Content, Sha256, sha256};
use crate::image::{MANIFEST, config_and_manifest};
use crate::registry::with_digest;

/// containerd repeats a request immediately after a 429.
const ATTEMPTS_MAX: usize = 5;
/// What Go's HTTP client follows in each attempt.
const REDIRECTS_MAX: usize = 9;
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
    let mut attempts = Attempts::new(format!("/v2/{repository}/manifests/job-{job}"));
    loop {
        let step = if attempts.refusals == 0 { "manifest PUT" } else { "repeated manifest PUT" };
        send_put(&mut session, step, attempts.target.clone(), MANIFEST, manifest.body.clone()).await?;
        if attempts.read_response(&mut session, 201).await?.is_some() {
            return Ok(());
        }
    }
}

/// The repetitions of one request.
struct Attempts {
    first_target: String,
    target: String,
    refusals: usize,
    redirects: usize,
}

impl Attempts {
    fn new(target: String) -> Attempts {
        Attempts { first_target: target.clone(), target, refusals: 0, redirects: 0 }
    }

    /// Returns `None` if the request must be sent again.
    async fn read_response(&mut self, session: &mut Session, success: u16) -> Result<Option<Head>, Failure> {
        let mut statuses = vec![success];
        statuses.extend((self.refusals + 1 < ATTEMPTS_MAX).then_some(429));
        statuses.extend((self.redirects < REDIRECTS_MAX).then_some(307));
        let (head, _) = session.response(&statuses).await?;
        match head.status {
            307 => {
                self.redirects += 1;
                self.target = head.location;
            }
            429 => *self = Attempts { refusals: self.refusals + 1, ..Attempts::new(self.first_target.clone()) },
            _ => return Ok(Some(head)),
        }
        Ok(None)
    }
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
    let mut attempts = Attempts::new(format!("/v2/{repository}/blobs/uploads/"));
    loop {
        let step = if attempts.refusals == 0 { "upload POST" } else { "repeated upload POST" };
        session.send(Request::new(step, Method::POST, attempts.target.clone())).await?;
        if let Some(started) = attempts.read_response(session, 202).await? {
            return Ok(started.location);
        }
    }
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
