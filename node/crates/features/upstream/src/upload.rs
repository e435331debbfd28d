//! Mounts and uploads blobs, in one request or in chunks.
//!
//! Source: OCI distribution-spec, "Pushing blobs".

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use boxed::boxed;
use bytes::Bytes;
use domain::{Digest, RepositoryName};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use http::{Method, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;
use runtime::clock;
use tls::Url;

use crate::blob::PROGRESS_BYTES_MIN;
use crate::chunking::{Plan, UploadLimit};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Responder};
use crate::parse;
use crate::response::Response;
use crate::throttle::Class;
use crate::transport::Request;

/// After the last byte, a registry gets one more timeout for each this many bytes, to hash and move the blob.
const COMMIT_BYTES_PER_TIMEOUT: u64 = 256 * 1024 * 1024;
/// Consecutive failed chunks after which an upload is abandoned.
const RESUMES_MAX: u32 = 3;
/// An upload that has progress to lose has a retry window this many times longer.
const RETRY_WINDOW_FACTOR: u32 = 10;

/// The bytes of a blob that is being uploaded.
pub trait BlobReader: Sync {
    /// `range` is not empty. A part may be read again after a failed request.
    fn read(&self, range: Range<u64>) -> BoxFuture<'_, io::Result<BoxStream<'static, io::Result<Bytes>>>>;
}

/// An open upload session.
pub struct Upload {
    name: RepositoryName,
    digest: Digest,
    size: u64,
    /// Each response may name another.
    location: Url,
    /// The bytes that the registry has accepted.
    offset: u64,
    chunk_bytes_min: u64,
}

impl Client {
    /// Returns `None` if the blob was mounted. A mount that fails or has no effect becomes an upload.
    #[boxed]
    pub async fn start_upload(
        &self,
        name: &RepositoryName,
        digest: &Digest,
        size: u64,
        mount_from: Option<&RepositoryName>,
    ) -> Result<Option<Upload>, Error> {
        if let Some(from) = mount_from {
            let mut url = self.repository_url(name, "blobs/uploads/");
            url.set_query(Some(&format!("mount={digest}&from={}{from}", self.0.registry.namespace)));
            let scope = format!("{} {}", self.scope(from, "pull"), self.scope(name, "pull,push"));
            let response = match self.post(url, &scope).await {
                Err(error) if error.demands_pause() => return Err(error),
                result => result.ok(),
            };
            let is_announced = response.as_ref().is_some_and(|response| response.status == StatusCode::CREATED);
            if is_announced && self.has_blob(name, digest, size).await? {
                return Ok(None);
            }
            let opened = response.filter(|_| !is_announced).map(|it| Upload::opened_by(&it, name, digest, size));
            if let Some(Ok(upload)) = opened {
                return Ok(Some(upload));
            }
        }
        self.open_session(name, digest, size).await.map(Some)
    }

    async fn open_session(&self, name: &RepositoryName, digest: &Digest, size: u64) -> Result<Upload, Error> {
        match self.post(self.repository_url(name, "blobs/uploads/"), &self.scope(name, "pull,push")).await {
            Err(error) if error.is_not_found() => {
                Err(error.with_advice(&format!("this registry may need the repository `{name}` to be created first")))
            }
            result => Upload::opened_by(&result?, name, digest, size),
        }
    }

    async fn post(&self, url: Url, scope: &str) -> Result<Response, Error> {
        self.send_and_drain(Request::new(Method::POST, url).header("content-length", 0), scope).await
    }

    /// Sends the whole blob, and updates `limit` if the registry refuses requests of some size. After an error, start
    /// another upload.
    #[boxed]
    pub async fn finish_upload(
        &self,
        mut upload: Upload,
        blob: &dyn BlobReader,
        limit: &UploadLimit,
    ) -> Result<(), Error> {
        let mut plan = Plan::new(upload.size, limit, upload.chunk_bytes_min);
        while let Err(error) = Box::pin(self.transfer(&mut upload, &plan, blob)).await {
            plan.adapt(error, upload.offset).map_err(|error| self.record_failure(error))?;
            // A refused request may have left some of its bytes in the session.
            upload = self.open_session(&upload.name, &upload.digest, upload.size).await?;
        }
        plan.record_success(limit);
        Ok(())
    }

    async fn transfer(&self, upload: &mut Upload, plan: &Plan, blob: &dyn BlobReader) -> Result<(), Error> {
        let mut resumes = 0;
        while plan.is_chunked() && upload.offset < upload.size {
            let end = upload.size.min(upload.offset + plan.request_bytes);
            match self.send_part(upload, Method::PATCH, end, blob).await {
                Ok(response) => {
                    upload.advance(&response, end);
                    resumes = 0;
                }
                Err(error) if error.kind == ErrorKind::Unavailable && upload.offset > 0 && resumes < RESUMES_MAX => {
                    resumes += 1;
                    // By default 0.3, 0.6 and 0.9 s.
                    tokio::time::sleep(self.0.transport.timeout / 100 * resumes).await;
                    self.ask_for_offset(upload, end).await;
                }
                Err(error) => return Err(error),
            }
        }
        self.send_part(upload, Method::PUT, upload.size, blob).await.map(drop)
    }

    /// Learns how much of a failed chunk has arrived. Without a usable answer, the whole chunk is sent again.
    async fn ask_for_offset(&self, upload: &mut Upload, chunk_end: u64) {
        let request = Request::new(Method::GET, upload.location.clone());
        let Ok(response) = self.send(request, &self.scope(&upload.name, "pull,push")).await else { return };
        let offset = response.header("range").and_then(parse::uploaded_bytes);
        if let Some(offset) = offset.filter(|offset| (upload.offset..=chunk_end).contains(offset)) {
            upload.advance(&response, offset);
        }
    }

    /// Sends the bytes from the upload's offset to `end`. PUT completes the upload.
    async fn send_part(
        &self,
        upload: &Upload,
        method: Method,
        end: u64,
        blob: &dyn BlobReader,
    ) -> Result<Response, Error> {
        let mut request = Request::new(method, upload.location.clone());
        if request.method == Method::PUT {
            request.url.query_pairs_mut().append_pair("digest", &upload.digest.to_string());
        } else {
            request = request.header("content-range", format!("{}-{}", upload.offset, end - 1));
        }
        let request = request.header("content-type", "application/octet-stream");
        let part = Part { upload, request: request.header("content-length", end - upload.offset), end, blob };
        let scope = self.scope(&upload.name, "pull,push");
        let window = self.retry_window() * if upload.offset > 0 { RETRY_WINDOW_FACTOR } else { 1 };
        let error = match self.throttled(Class::Other, &scope, window, || self.send_renewing(&part, &scope)).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        // The token or the session expired, so another upload can succeed.
        let has_expired = error.responder == Responder::Registry
            && (error.is_not_found() || (error.kind == ErrorKind::Denied && error.status == Some(401)));
        Err(if has_expired { Error { kind: ErrorKind::Unavailable, ..error } } else { error })
    }

    /// A token can expire during a long upload.
    async fn send_renewing(&self, part: &Part<'_>, scope: &str) -> Result<Response, Error> {
        let started = clock::now();
        let mut request = part.request.clone();
        self.authorize(&mut request, scope, None).await?;
        let error = match Box::pin(self.send_body(&request, part)).await {
            Err(error) if matches!(error.status, Some(401 | 403)) => error,
            result => return result,
        };
        let Some(used) = request.authorization().map(str::to_owned) else {
            if error.status != Some(401) || self.0.auth.login.is_anonymous() {
                return Err(error);
            }
            let error = Error { kind: ErrorKind::Misconfigured, ..error };
            return Err(error.with_advice("its upload location has another address; check its external URL setting"));
        };
        self.authorize(&mut request, scope, Some(started)).await?;
        if request.authorization() == Some(used.as_str()) {
            return Err(error);
        }
        Box::pin(self.send_body(&request, part)).await
    }

    async fn send_body(&self, request: &Request, part: &Part<'_>) -> Result<Response, Error> {
        let Upload { digest, offset, size, .. } = *part.upload;
        let unreadable = move |error: &io::Error| {
            let message = format!("cannot read blob {digest}: {error}");
            Error { responder: Responder::Local, ..Error::new(ErrorKind::Unavailable, message) }
        };
        let pieces = if offset < part.end {
            part.blob.read(offset..part.end).await.map_err(|error| unreadable(&error))?
        } else {
            stream::empty().boxed()
        };
        let progress = Arc::new(BodyProgress::default());
        let observer = progress.clone();
        let pieces = Mutex::new(pieces.inspect(move |piece| match piece {
            Ok(bytes) => _ = observer.sent.fetch_add(bytes.len() as u64, Ordering::Relaxed),
            Err(error) => *observer.read_error.lock() = Some(unreadable(error)),
        }));
        // The lock makes the stream `Sync`, as the HTTP client requires.
        let frames = stream::poll_fn(move |context| pieces.lock().poll_next_unpin(context)).map_ok(Frame::data);
        let body = Some(tls::web_body(StreamBody::new(frames)));
        let committed = if request.method == Method::PUT { size } else { 0 };
        let result = tokio::select! {
            biased;
            result = self.0.transport.send_once(request, &request.url, false, body) => result,
            error = self.wait_for_stall(&progress.sent, part.end - offset, committed) => Err(error),
        };
        self.count(|counters| counters.bytes_sent += progress.sent.load(Ordering::Relaxed));
        let mut response = result.map_err(|error| progress.read_error.lock().take().unwrap_or(error))?;
        if !response.status.is_success() {
            return Err(response.into_error(request.secrets()).await);
        }
        response.drain().await;
        Ok(response)
    }

    async fn wait_for_stall(&self, sent: &AtomicU64, length: u64, committed: u64) -> Error {
        let mut before = 0;
        let mut commit_periods = 1 + committed / COMMIT_BYTES_PER_TIMEOUT;
        loop {
            tokio::time::sleep(self.0.transport.timeout).await;
            let now = sent.load(Ordering::Relaxed);
            if now >= length && commit_periods > 0 {
                commit_periods -= 1;
            } else if now - before < PROGRESS_BYTES_MIN {
                let message = format!("the upload to {} stalled after {now} of {length} bytes", self.url());
                return Error { responder: Responder::Local, ..Error::new(ErrorKind::Unavailable, message) };
            }
            before = now;
        }
    }
}

impl Upload {
    fn opened_by(response: &Response, name: &RepositoryName, digest: &Digest, size: u64) -> Result<Upload, Error> {
        let chunk_bytes_min = response.header("oci-chunk-min-length").and_then(|text| text.parse().ok()).unwrap_or(0);
        Ok(Upload {
            name: name.clone(),
            digest: *digest,
            size,
            location: response.location()?,
            offset: 0,
            chunk_bytes_min,
        })
    }

    /// The `Range` of an accepted chunk is not checked, because the digest at the end checks more.
    fn advance(&mut self, response: &Response, offset: u64) {
        self.offset = offset;
        if let Ok(location) = response.location() {
            self.location = location;
        }
    }
}

/// One request of an upload, with the bytes from the upload's offset to `end`.
struct Part<'a> {
    upload: &'a Upload,
    request: Request,
    end: u64,
    blob: &'a dyn BlobReader,
}

/// What the HTTP client has taken from a request's body.
#[derive(Default)]
struct BodyProgress {
    sent: AtomicU64,
    read_error: Mutex<Option<Error>>,
}
