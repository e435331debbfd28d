//! Writes to a remote registry. Blobs are uploaded in one request, because some registries refuse chunks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use domain::manifest::digest_of;
use domain::{Digest, Reference, RepositoryName};
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use http::{Method, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;
use runtime::clock;
use tls::{Url, WebBody};

use crate::blob::PROGRESS_BYTES_MIN;
use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::transport::Request;

/// After the last byte, a registry gets one more timeout for each this many bytes, to hash and move the blob.
const COMMIT_BYTES_PER_TIMEOUT: u64 = 256 * 1024 * 1024;

/// An open upload session.
pub struct Upload {
    /// Includes the blob's digest.
    url: Url,
    scope: String,
}

impl Client {
    /// Returns `None` if the blob was mounted. A refused mount falls back to an upload.
    pub async fn start_upload(
        &self,
        name: &RepositoryName,
        digest: &Digest,
        mount_from: Option<&RepositoryName>,
    ) -> Result<Option<Upload>, Error> {
        match self.open_session(name, digest, mount_from).await {
            Err(error) if mount_from.is_some() && !error.is_retryable() => self.open_session(name, digest, None).await,
            result => result,
        }
    }

    async fn open_session(
        &self,
        name: &RepositoryName,
        digest: &Digest,
        mount_from: Option<&RepositoryName>,
    ) -> Result<Option<Upload>, Error> {
        let (mut url, mut scope) = (self.repository_url(name, "blobs/uploads/"), self.scope(name, "pull,push"));
        if let Some(from) = mount_from {
            url.set_query(Some(&format!("mount={digest}&from={}{from}", self.0.registry.namespace)));
            scope = format!("{} {scope}", self.scope(from, "pull"));
        }
        let mut response = self.send(Request::new(Method::POST, url).header("content-length", 0), &scope).await?;
        response.drain().await;
        if mount_from.is_some() && response.status == StatusCode::CREATED {
            return Ok(None);
        }
        let mut url = response.location()?;
        url.query_pairs_mut().append_pair("digest", &digest.to_string());
        Ok(Some(Upload { url, scope }))
    }

    /// Sends the whole blob. After an error, start another upload.
    pub async fn finish_upload(
        &self,
        upload: Upload,
        size: u64,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), Error> {
        let (sent, body) = (Arc::new(AtomicU64::new(0)), Mutex::new(body));
        let counter = sent.clone();
        // The lock makes the stream `Sync`, as the HTTP client requires.
        let frames = stream::poll_fn(move |context| body.lock().poll_next_unpin(context)).map_ok(move |chunk| {
            counter.fetch_add(chunk.len() as u64, Ordering::Relaxed);
            Frame::data(chunk)
        });
        let result = tokio::select! {
            biased;
            result = Box::pin(self.put_blob(upload, size, WebBody::wrap(StreamBody::new(frames)))) => result,
            error = self.wait_for_stall(&sent, size) => Err(error),
        };
        self.count(|counters| counters.bytes_sent += sent.load(Ordering::Relaxed));
        result.map_err(|error| self.record_failure(error, false))
    }

    async fn put_blob(&self, Upload { url, scope }: Upload, size: u64, body: WebBody) -> Result<(), Error> {
        let request = Request::new(Method::PUT, url).header("content-type", "application/octet-stream");
        let mut request = request.header("content-length", size);
        self.authorize(&mut request, &scope, None).await?;
        let mut response = self.0.transport.send_once(&request, &request.url, false, Some(body)).await?;
        if response.status.is_success() {
            response.drain().await;
            return Ok(());
        }
        let error = response.into_error(request.secrets()).await;
        if request.credential.is_none() && error.status == Some(401) && !self.0.auth.login.is_anonymous() {
            let error = Error { kind: ErrorKind::Misconfigured, ..error };
            return Err(error.with_advice("its upload location has another address; check its external URL setting"));
        }
        if error.status == Some(401) {
            self.authorize(&mut request, &scope, Some(clock::now())).await?;
        }
        // The token or the session expired, so another upload can succeed.
        Err(if matches!(error.status, Some(401 | 404)) {
            Error { kind: ErrorKind::Unavailable, ..error }
        } else {
            error
        })
    }

    async fn wait_for_stall(&self, sent: &AtomicU64, size: u64) -> Error {
        let (mut before, mut commit_periods) = (0, 1 + size / COMMIT_BYTES_PER_TIMEOUT);
        loop {
            tokio::time::sleep(self.0.transport.timeout).await;
            let now = sent.load(Ordering::Relaxed);
            if now >= size && commit_periods > 0 {
                commit_periods -= 1;
            } else if now - before < PROGRESS_BYTES_MIN {
                let message = format!("the upload to {} stalled after {now} of {size} bytes", self.url());
                return Error::new(ErrorKind::Unavailable, message);
            }
            before = now;
        }
    }

    /// Fails if the registry reports that it stored other bytes.
    pub async fn put_manifest(
        &self,
        name: &RepositoryName,
        reference: &Reference,
        media_type: &str,
        body: Bytes,
    ) -> Result<(), Error> {
        let request = Request::new(Method::PUT, self.repository_url(name, &format!("manifests/{reference}")));
        let mut response = self.send(request.body(media_type, body.clone()), &self.scope(name, "pull,push")).await?;
        response.drain().await;
        let stored = response.header("docker-content-digest").and_then(|text| Digest::parse(text).ok());
        if let Some(stored) = stored.filter(|stored| *stored != digest_of(stored.algorithm(), &body)) {
            return Err(response.error(ErrorKind::Invalid, format!("changed the manifest, and stored it as {stored}")));
        }
        Ok(())
    }

    /// Deletes a tag or a manifest. Succeeds if it is already gone.
    pub async fn delete_manifest(&self, name: &RepositoryName, reference: &Reference) -> Result<(), Error> {
        let request = Request::new(Method::DELETE, self.repository_url(name, &format!("manifests/{reference}")));
        match self.send(request, &self.scope(name, "delete")).await {
            Err(error) if error.status == Some(501) => Err(Error { kind: ErrorKind::Rejected, ..error }),
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }
}
