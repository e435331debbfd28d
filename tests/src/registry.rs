//! An OCI registry client for tests. It talks to one region, or to several round-robin.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use http::{Method, StatusCode};
use tokio::time::Instant;

use crate::client::{Client, HttpRequest, HttpResponse, Payload, SendError, StreamingResponse};
use crate::content::Content;
use crate::image::{Blob, Image, Manifest};
use crate::wait;

/// Timeout for transferring one large body.
const BODY_TIMEOUT: Duration = Duration::from_secs(300);
/// The `Accept` header of manifest pulls.
const ACCEPT: &str = "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json";

/// Why a registry operation failed.
#[derive(Clone, Debug)]
pub enum RegistryError {
    /// The request had no effect and can be retried: it was not sent, or got a 503 or 429.
    Unavailable(String),
    /// The request may have taken effect: it got a 504, or the connection broke.
    Unknown(String),
    /// A response that a correct single registry would not send here.
    Unexpected(String),
}

impl RegistryError {
    pub fn is_retryable(&self) -> bool {
        !matches!(self, RegistryError::Unexpected(_))
    }
}

impl From<SendError> for RegistryError {
    fn from(failure: SendError) -> RegistryError {
        match failure {
            SendError::NotSent(text) => RegistryError::Unavailable(text),
            SendError::Unknown(text) => RegistryError::Unknown(text),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PullResult {
    /// The manifest was marked as possibly stale.
    pub is_stale: bool,
}

/// A client of one or more regions.
pub struct Registry {
    clients: Vec<Client>,
    cursor: AtomicUsize,
    /// The `Authorization` header of every request.
    authorization: Option<String>,
}

impl Registry {
    /// A client of one region.
    pub fn at(address: impl Into<String>) -> Registry {
        Registry::round_robin([address])
    }

    /// A client that sends each request to the next region.
    pub fn round_robin<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Registry {
        let clients: Vec<Client> = addresses.into_iter().map(Client::new).collect();
        assert!(!clients.is_empty(), "a registry client needs at least one address");
        Registry { clients, cursor: AtomicUsize::new(0), authorization: None }
    }

    /// Sends this `Authorization` header with every request.
    #[must_use]
    pub fn with_authorization(self, authorization: impl Into<String>) -> Registry {
        Registry { authorization: Some(authorization.into()), ..self }
    }

    /// Exchanges the credentials for bearer tokens. See [`Client::with_tokens`].
    #[must_use]
    pub fn with_tokens(self) -> Registry {
        Registry { clients: self.clients.into_iter().map(Client::with_tokens).collect(), ..self }
    }

    fn authorize(&self, request: HttpRequest) -> HttpRequest {
        match &self.authorization {
            Some(value) => request.header("authorization", value),
            None => request,
        }
    }

    fn client(&self) -> &Client {
        let cursor = self.cursor.fetch_add(1, Ordering::Relaxed);
        &self.clients[cursor % self.clients.len()]
    }

    /// Sends a request without checking the response.
    pub async fn send(&self, request: HttpRequest) -> Result<HttpResponse, SendError> {
        self.client().send(self.authorize(request)).await
    }

    /// Sends a request and leaves the response body unread.
    pub async fn open(&self, request: HttpRequest) -> Result<StreamingResponse, SendError> {
        self.client().open(self.authorize(request)).await
    }

    /// Streams a request body. Uses chunked transfer encoding unless the request sets `Content-Length`.
    pub async fn open_stream(
        &self,
        request: HttpRequest,
        pieces: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<StreamingResponse, SendError> {
        self.client().open_stream(self.authorize(request), pieces).await
    }

    /// Sends a request and fails on any status other than `expected`.
    pub async fn expect(&self, request: HttpRequest, expected: StatusCode) -> Result<HttpResponse, RegistryError> {
        let description = format!("{} {}", request.method, request.path);
        let response = self.send(request).await?;
        check_status(&description, expected, response)
    }

    /// Opens an upload session and returns its location.
    pub async fn start_upload(&self, repository: &str) -> Result<String, RegistryError> {
        let request = HttpRequest::new(Method::POST, format!("/v2/{repository}/blobs/uploads/"));
        let response = self.expect(request, StatusCode::ACCEPTED).await?;
        Ok(response.header("location").to_owned())
    }

    /// Uploads a blob: POST, then one PUT.
    pub async fn push_blob(&self, repository: &str, blob: &Blob) -> Result<HttpResponse, RegistryError> {
        let location = self.start_upload(repository).await?;
        let payload = match blob {
            Blob::Generated(content) => Payload::Generated(content.clone()),
            Blob::Literal(bytes) => Payload::Literal(bytes.clone()),
        };
        self.finish_upload(&location, &blob.digest(), payload).await
    }

    /// Completes an upload with the closing PUT.
    pub async fn finish_upload(
        &self,
        location: &str,
        digest: &str,
        payload: Payload,
    ) -> Result<HttpResponse, RegistryError> {
        let request =
            HttpRequest::new(Method::PUT, with_digest(location, digest)).payload(payload).with_timeout(BODY_TIMEOUT);
        let request = request.header("content-type", "application/octet-stream");
        let response = self.expect(request, StatusCode::CREATED).await?;
        let reported = response.header("docker-content-digest");
        if reported == digest {
            Ok(response)
        } else {
            Err(RegistryError::Unexpected(format!("closing PUT of {digest} returned digest {reported:?}")))
        }
    }

    /// Uploads `bytes` at `offset` and returns the next location.
    pub async fn patch(&self, location: &str, offset: u64, bytes: Bytes) -> Result<String, RegistryError> {
        let last = offset + bytes.len() as u64 - 1;
        let request = HttpRequest::new(Method::PATCH, location)
            .header("content-range", format!("{offset}-{last}"))
            .header("content-type", "application/octet-stream")
            .payload(Payload::Literal(bytes))
            .with_timeout(BODY_TIMEOUT);
        let response = self.expect(request, StatusCode::ACCEPTED).await?;
        let range = response.header("range");
        if range != format!("0-{last}") {
            return Err(RegistryError::Unexpected(format!("PATCH up to {last} returned range {range:?}")));
        }
        Ok(response.header("location").to_owned())
    }

    /// Uploads a blob in chunks: POST, PATCHes, an empty PUT.
    pub async fn push_chunks(
        &self,
        repository: &str,
        content: &Content,
        chunk: u64,
    ) -> Result<HttpResponse, RegistryError> {
        let mut location = self.start_upload(repository).await?;
        let mut offset = 0;
        while offset < content.len() {
            let end = (offset + chunk).min(content.len());
            location = self.patch(&location, offset, content.slice(offset..end)).await?;
            offset = end;
        }
        self.finish_upload(&location, content.digest(), Payload::Empty).await
    }

    /// Puts a manifest under a tag or its digest.
    pub async fn put_manifest(
        &self,
        repository: &str,
        reference: &str,
        manifest: &Manifest,
    ) -> Result<HttpResponse, RegistryError> {
        let request = HttpRequest::new(Method::PUT, format!("/v2/{repository}/manifests/{reference}"))
            .header("content-type", manifest.media_type)
            .payload(Payload::Literal(manifest.body.clone()));
        self.expect(request, StatusCode::CREATED).await
    }

    /// Pushes the blobs and then the manifest. Returns the response to the manifest PUT.
    pub async fn push_image(&self, repository: &str, tag: &str, image: &Image) -> Result<HttpResponse, RegistryError> {
        for blob in &image.blobs {
            self.push_blob(repository, blob).await?;
        }
        self.put_manifest(repository, tag, &image.manifest).await
    }

    /// Like [`Registry::push_image`], but retries each step. `timeout` covers the entire push.
    pub async fn push_image_with_retries(
        &self,
        repository: &str,
        tag: &str,
        image: &Image,
        timeout: Duration,
    ) -> Result<HttpResponse, RegistryError> {
        let deadline = Instant::now() + timeout;
        for blob in &image.blobs {
            retry_until(deadline, || self.push_blob(repository, blob)).await?;
        }
        retry_until(deadline, || self.put_manifest(repository, tag, &image.manifest)).await
    }

    /// Gets a manifest.
    pub async fn manifest(&self, repository: &str, reference: &str) -> Result<HttpResponse, RegistryError> {
        let path = format!("/v2/{repository}/manifests/{reference}");
        self.expect(HttpRequest::new(Method::GET, path).header("accept", ACCEPT), StatusCode::OK).await
    }

    /// Pulls a blob and verifies its digest and length.
    pub async fn pull_blob(&self, repository: &str, digest: &str, len: u64) -> Result<(), RegistryError> {
        let path = format!("/v2/{repository}/blobs/{digest}");
        let open = self.open(HttpRequest::new(Method::GET, &path)).await?;
        if open.status != StatusCode::OK {
            let response = open.read_all().await?;
            return check_status(&format!("GET {path}"), StatusCode::OK, response).map(drop);
        }
        let hashed = tokio::time::timeout(BODY_TIMEOUT, open.hash_body())
            .await
            .map_err(|_| RegistryError::Unknown(format!("GET {path}: timed out reading the body")))?;
        if !hashed.is_complete {
            return Err(RegistryError::Unknown(format!(
                "GET {path}: the body was truncated after {} bytes",
                hashed.len
            )));
        }
        if hashed.sha256 != digest || hashed.len != len {
            return Err(RegistryError::Unexpected(format!(
                "GET {path}: the complete body of {} bytes has digest {}",
                hashed.len, hashed.sha256
            )));
        }
        Ok(())
    }

    /// Pulls an image by tag or digest and compares every byte.
    pub async fn pull_image(
        &self,
        repository: &str,
        reference: &str,
        image: &Image,
    ) -> Result<PullResult, RegistryError> {
        let response = self.manifest(repository, reference).await?;
        if response.body != image.manifest.body {
            let reported = response.header("docker-content-digest");
            return Err(RegistryError::Unexpected(format!(
                "{repository}:{reference} is {reported}, not {}",
                image.manifest.digest
            )));
        }
        if response.header("content-type") != image.manifest.media_type {
            return Err(RegistryError::Unexpected(format!(
                "{repository}:{reference} has type {}",
                response.header("content-type")
            )));
        }
        for blob in &image.blobs {
            self.pull_blob(repository, &blob.digest(), blob.len()).await?;
        }
        Ok(PullResult { is_stale: response.is_marked_stale() })
    }

    /// Like [`Registry::pull_image`], but retries until `timeout`.
    pub async fn pull_image_with_retries(
        &self,
        repository: &str,
        reference: &str,
        image: &Image,
        timeout: Duration,
    ) -> Result<PullResult, RegistryError> {
        retry_until(Instant::now() + timeout, || self.pull_image(repository, reference, image)).await
    }

    /// Lists the tags with a single request.
    pub async fn tags(&self, repository: &str) -> Result<Vec<String>, RegistryError> {
        let request = HttpRequest::new(Method::GET, format!("/v2/{repository}/tags/list"));
        let response = self.expect(request, StatusCode::OK).await?;
        let body: serde_json::Value = serde_json::from_slice(&response.body)
            .map_err(|error| RegistryError::Unexpected(format!("tag list: {error}")))?;
        let tags = body["tags"].as_array().ok_or_else(|| RegistryError::Unexpected(format!("tag list: {body}")))?;
        Ok(tags.iter().filter_map(|tag| tag.as_str().map(str::to_owned)).collect())
    }
}

/// Repeats `step` on retryable errors until `deadline`. A bucket's throttling is repeated only once and without a
/// pause if `LONGSHORE_TEST_UNRELIABLE_BUCKETS` is set, as containerd would.
pub async fn retry_until<T, F, Fut>(deadline: Instant, mut step: F) -> Result<T, RegistryError>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, RegistryError>>,
{
    let is_strict = std::env::var_os("LONGSHORE_TEST_UNRELIABLE_BUCKETS").is_some();
    let mut was_throttled = false;
    loop {
        match step().await {
            Err(RegistryError::Unavailable(text)) if is_strict && text.contains("SlowDown") => {
                if std::mem::replace(&mut was_throttled, true) {
                    return Err(RegistryError::Unavailable(text));
                }
            }
            Err(error) if error.is_retryable() && Instant::now() < deadline => wait::retry_pause().await,
            done => return done,
        }
    }
}

/// Appends the `digest` parameter to an upload location.
pub fn with_digest(location: &str, digest: &str) -> String {
    let separator = if location.contains('?') { '&' } else { '?' };
    format!("{location}{separator}digest={digest}")
}

/// Fails unless the response has the `expected` status. The error says whether the request may have taken effect.
pub fn check_status(
    description: &str,
    expected: StatusCode,
    response: HttpResponse,
) -> Result<HttpResponse, RegistryError> {
    if response.status == expected {
        return Ok(response);
    }
    let text = format!("{description}: {} {}", response.status, response.text());
    match response.status {
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
            if response.header("retry-after").is_empty() =>
        {
            Err(RegistryError::Unexpected(format!("{text} (without Retry-After)")))
        }
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => Err(RegistryError::Unavailable(text)),
        StatusCode::GATEWAY_TIMEOUT => Err(RegistryError::Unknown(text)),
        _ => Err(RegistryError::Unexpected(text)),
    }
}
