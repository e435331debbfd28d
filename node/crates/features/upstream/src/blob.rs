//! Downloads blobs as streams that resume after a lost connection.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use boxed::boxed;
use bytes::{Buf as _, Bytes};
use domain::{Digest, RepositoryName};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use http::{Method, StatusCode};
use ring::digest::Context;
use runtime::clock;

use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::parse;
use crate::response::Response;
use crate::throttle::Class;
use crate::transport::Request;

pub const BLOB_BYTES_MAX: u64 = 1 << 40;
/// The limit if neither the manifest nor the registry states a size.
const UNSIZED_BYTES_MAX: u64 = 1 << 30;
/// A transfer must advance by this much within each timeout.
pub(crate) const PROGRESS_BYTES_MIN: u64 = 32 * 1024;
/// Consecutive resumes that deliver nothing.
const FAILED_RESUMES_MAX: u32 = 5;
/// Resumes that together deliver less than [`PROGRESS_BYTES_MIN`].
const SHORT_RESUMES_MAX: u32 = 64;
/// Resumes that repeat delivered bytes, because the server ignores `Range`.
const RESTARTS_MAX: u32 = 16;

pub struct Blob {
    /// The size of the whole blob, if it is known.
    pub size: Option<u64>,
    /// Ends after the first error.
    pub body: BoxStream<'static, Result<Bytes, Error>>,
}

impl Client {
    /// The size of a blob. Success also proves that the registry serves the blob in this repository.
    #[boxed]
    pub async fn head_blob(&self, name: &RepositoryName, digest: &Digest) -> Result<u64, Error> {
        let mut is_refused = false;
        match self.size_by_head(name, digest).await {
            Ok(Some(size)) => return Ok(size),
            Ok(None) => {}
            Err(error) if !error.permits_fallback() => return Err(error),
            // Some proxies find a blob only for a GET.
            Err(error) if error.is_not_found() => return self.size_by_get(name, digest).await.map_err(|_| error),
            // ECR Public answers 401, and a signed storage URL may be valid only for GET.
            Err(error) => is_refused = matches!(error.status, Some(401 | 403 | 405 | 501)),
        }
        let size = self.size_by_get(name, digest).await?;
        self.0.refuses_blob_heads.fetch_or(is_refused, Ordering::Relaxed);
        Ok(size)
    }

    /// Whether an upload can be skipped. In doubt it cannot. Fails only if no other request can succeed now.
    #[boxed]
    pub async fn has_blob(&self, name: &RepositoryName, digest: &Digest, size: u64) -> Result<bool, Error> {
        let is_announced = match self.size_by_head(name, digest).await {
            Ok(announced) => announced == Some(size),
            Err(error) if error.is_not_found() => return Ok(false),
            Err(error) if error.demands_pause() || error.is_login_rejected() => return Err(error),
            Err(_) => false,
        };
        // A HEAD may be answered from a database or a cache, after the bytes are gone.
        Ok(match self.size_by_get(name, digest).await {
            Ok(served) => served == size,
            Err(error) => is_announced && !error.is_not_found(),
        })
    }

    /// Like [`Client::has_blob`], but with one request if the blob is there.
    #[boxed]
    pub async fn still_has_blob(&self, name: &RepositoryName, digest: &Digest, size: u64) -> Result<bool, Error> {
        match self.size_by_get(name, digest).await {
            Ok(served) => Ok(served == size),
            Err(error) if error.is_not_found() => Ok(false),
            Err(_) => self.has_blob(name, digest, size).await,
        }
    }

    /// `None` if HEAD gives no credible size.
    async fn size_by_head(&self, name: &RepositoryName, digest: &Digest) -> Result<Option<u64>, Error> {
        if self.0.refuses_blob_heads.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let response = self.request_blob(Method::HEAD, name, digest, None).await?;
        // Some servers report the length of the empty HEAD body.
        let is_possible = |size: &u64| (*size == 0) == is_empty(digest) && *size <= BLOB_BYTES_MAX;
        Ok(response.content_length().filter(is_possible).filter(|_| describes(&response, digest)))
    }

    /// Asks for the first byte, or else for the whole blob without reading it.
    async fn size_by_get(&self, name: &RepositoryName, digest: &Digest) -> Result<u64, Error> {
        let size_of = |response: &Response| extent(response)?.1.filter(|_| describes(response, digest));
        if !is_empty(digest) {
            match self.request_blob(Method::GET, name, digest, Some("bytes=0-0".to_owned())).await {
                Ok(mut response) if response.status == StatusCode::PARTIAL_CONTENT => {
                    response.drain().await;
                    if let Some(size) = size_of(&response) {
                        return Ok(size);
                    }
                }
                Ok(response) => {
                    return size_of(&response).ok_or_else(|| response.invalid(format!("no size for blob {digest}")));
                }
                Err(error) if may_refuse_ranges(&error) => {}
                Err(error) => return Err(error),
            }
        }
        let response = self.request_blob(Method::GET, name, digest, None).await?;
        size_of(&response).ok_or_else(|| response.invalid(format!("no size for blob {digest}")))
    }

    /// Streams a blob. The last bytes are withheld unless the whole blob matches its digest.
    #[boxed]
    pub async fn get_blob(&self, name: &RepositoryName, digest: &Digest, size: Option<u64>) -> Result<Blob, Error> {
        let Blob { size, body } = self.get_blob_unverified(name, digest, size, 0).await?;
        let (client, hasher) = (self.clone(), Some(digest.algorithm().hasher()));
        let verifier = Verifier { client, body, digest: *digest, hasher, remaining: size, withheld: Bytes::new() };
        let body = stream::try_unfold(verifier, |mut it| async { Ok(it.next().await?.map(|chunk| (chunk, it))) });
        Ok(Blob { size, body: body.boxed() })
    }

    /// Streams a blob from `offset`, and checks only its size. For callers that hash the bytes themselves.
    #[boxed]
    pub async fn get_blob_unverified(
        &self,
        name: &RepositoryName,
        digest: &Digest,
        size: Option<u64>,
        offset: u64,
    ) -> Result<Blob, Error> {
        self.count(|counters| counters.blob_gets += 1);
        let size = size.filter(|size| *size != domain::manifest::UNKNOWN_SIZE);
        let mut source = Source { client: self.clone(), name: name.clone(), digest: *digest, size, end: None };
        let (response, position) = source.open(offset).await?;
        if source.size.is_none() {
            // A wrong size would fail the download, and the answer to a GET is the more reliable one.
            let size = match self.size_by_get(name, digest).await {
                Ok(size) => Some(size),
                Err(_) => self.size_by_head(name, digest).await.ok().flatten(),
            };
            source.size = size.filter(|size| (1..=BLOB_BYTES_MAX).contains(size));
        }
        Ok(source.into_blob(response, position, offset))
    }

    /// Streams the part of `range` that the blob has. Returns `None` if the server does not send exactly that part.
    pub(crate) async fn get_blob_range(
        &self,
        name: &RepositoryName,
        digest: &Digest,
        range: Range<u64>,
    ) -> Result<Option<Blob>, Error> {
        let mut source =
            Source { client: self.clone(), name: name.clone(), digest: *digest, size: None, end: Some(range.end) };
        let (response, position) = source.open(range.start).await?;
        let length = source.size.and_then(|size| size.min(range.end).checked_sub(range.start));
        let is_exact = position == range.start && length.is_some() && response.content_length() == length;
        Ok(is_exact.then(|| source.into_blob(response, position, range.start)))
    }

    async fn request_blob(
        &self,
        method: Method,
        name: &RepositoryName,
        digest: &Digest,
        range: Option<String>,
    ) -> Result<Response, Error> {
        let class = if method == Method::HEAD { Class::Head } else { Class::Other };
        let url = self.repository_url(name, &format!("blobs/{digest}"));
        let mut request = Request { class, ..Request::new(method, url) };
        request.headers.extend(range.map(|range| ("range", range)));
        self.send(request, &self.scope(name, "pull")).await
    }
}

fn is_empty(digest: &Digest) -> bool {
    digest.algorithm().digest(b"") == *digest
}

/// False if the response is evidently about something else than the blob.
fn describes(response: &Response, digest: &Digest) -> bool {
    let stated = response.content_digest().filter(|stated| stated.algorithm() == digest.algorithm());
    stated.map_or(!response.is_web_page(), |stated| stated == *digest)
}

/// True if the same request may succeed without its `Range`.
fn may_refuse_ranges(error: &Error) -> bool {
    let is_refusal = error.kind == ErrorKind::Rejected || matches!(error.status, Some(403 | 500 | 501));
    is_refusal && error.permits_fallback() && !error.is_repository_hidden()
}

/// The position of a response's first byte, and the size of the whole blob. `None` for an invalid range.
fn extent(response: &Response) -> Option<(u64, Option<u64>)> {
    match response.header("content-range").and_then(parse::content_range) {
        Some(range) => Some((range.first, range.total)),
        None => (response.status == StatusCode::OK).then(|| (0, response.content_length())),
    }
}

struct Source {
    client: Client,
    name: RepositoryName,
    digest: Digest,
    size: Option<u64>,
    /// Where a partial download ends.
    end: Option<u64>,
}

impl Source {
    fn into_blob(self, response: Response, position: u64, offset: u64) -> Blob {
        let size = self.size;
        let download =
            Download { source: self, response, position, offset, restarts: 0, progress: Progress::default() };
        let body = stream::try_unfold(download, |mut it| async { Ok(it.next().await?.map(|chunk| (chunk, it))) });
        Blob { size, body: body.boxed() }
    }

    /// Returns a response that starts at or before `offset`, and its position. It always asks the registry, because
    /// the signed URL of an earlier redirect may have expired.
    async fn open(&mut self, offset: u64) -> Result<(Response, u64), Error> {
        let Source { client, name, digest, size, end } = self;
        let last = end.map(|end| (end - 1).to_string()).unwrap_or_default();
        let is_partial = offset > 0 || end.is_some();
        let range = is_partial.then(|| format!("bytes={offset}-{last}"));
        let mut result = client.request_blob(Method::GET, name, digest, range).await;
        let usable_extent = |response: &Response| extent(response).filter(|(first, _)| *first <= offset);
        let is_range_broken = match &result {
            Ok(response) => usable_extent(response).is_none(),
            Err(error) => may_refuse_ranges(error),
        };
        if is_partial && is_range_broken {
            result = client.request_blob(Method::GET, name, digest, None).await;
        }
        let response = result?;
        let invalid = |what: String| client.record_failure(response.invalid(what));
        let (first, total) =
            usable_extent(&response).ok_or_else(|| invalid(format!("a wrong range of blob {digest}")))?;
        if let Some((expected, total)) = size.zip(total).filter(|(expected, total)| expected != total) {
            return Err(invalid(format!("{total} bytes for blob {digest}, whose size should be {expected}")));
        }
        *size = size.or(total);
        if *size > Some(BLOB_BYTES_MAX) {
            return Err(invalid(format!("blob {digest}, which exceeds the limit of 1 TiB")).into_permanent());
        }
        Ok((response, first))
    }
}

/// What has happened since the download last advanced by [`PROGRESS_BYTES_MIN`].
#[derive(Default)]
struct Progress {
    bytes: u64,
    /// Excludes the time in which the consumer did not ask for bytes.
    waited: Duration,
    timeouts: u32,
    resumes: u32,
    /// Resumes since the last new byte.
    failed_resumes: u32,
}

struct Download {
    source: Source,
    response: Response,
    /// The position of the response's next byte. Never beyond `offset`.
    position: u64,
    /// The position of the next byte to deliver.
    offset: u64,
    restarts: u32,
    progress: Progress,
}

impl Download {
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        while [self.source.size, self.source.end].into_iter().flatten().all(|end| self.offset < end) {
            match self.read().await {
                Ok(Some(chunk)) if chunk.is_empty() => {}
                Ok(chunk) => return Ok(chunk),
                Err(error) => self.resume(error).await?,
            }
        }
        Ok(None)
    }

    /// Reads one chunk, and drops the part that was already delivered.
    async fn read(&mut self) -> Result<Option<Bytes>, Error> {
        let (start, timeout, Source { digest, size, .. }) = (clock::now(), self.response.timeout, &self.source);
        let Ok(chunk) = tokio::time::timeout(timeout.saturating_sub(self.progress.waited), self.response.chunk()).await
        else {
            self.progress.timeouts += 1;
            self.progress.waited = Duration::ZERO;
            let what = format!("sent less than 32 KiB of blob {digest} in {timeout:?}");
            return Err(self.response.error(ErrorKind::Unavailable, what));
        };
        self.progress.waited += clock::now() - start;
        let Some(mut chunk) = chunk? else {
            let what = format!("ended blob {digest} after only {} bytes", self.position);
            let is_complete = size.is_none() && self.position == self.offset;
            return if is_complete { Ok(None) } else { Err(self.response.error(ErrorKind::Unavailable, what)) };
        };
        let (length, limit) = (chunk.len() as u64, size.unwrap_or(UNSIZED_BYTES_MAX));
        chunk.advance((self.offset - self.position).min(length) as usize);
        self.position += length;
        // Reading the end of the body also returns the connection to the pool.
        let has_excess = self.position == limit
            && matches!(tokio::time::timeout(timeout / 30, self.response.chunk()).await, Ok(Ok(Some(_))));
        if self.position > limit || has_excess {
            return Err(self.response.invalid(format!("more than the limit of {limit} bytes for blob {digest}")));
        }
        if let Some(end) = self.source.end.filter(|end| self.position >= *end) {
            chunk.truncate((end - self.offset) as usize);
            drop(tokio::time::timeout(timeout / 30, self.response.chunk()).await);
        }
        self.offset += chunk.len() as u64;
        self.progress.bytes += length;
        let failed_resumes = if chunk.is_empty() { self.progress.failed_resumes } else { 0 };
        if self.progress.bytes >= PROGRESS_BYTES_MIN {
            self.progress = Progress::default();
        }
        self.progress.failed_resumes = failed_resumes;
        Ok(Some(chunk))
    }

    async fn resume(&mut self, error: Error) -> Result<(), Error> {
        let (mut error, timeout) = (self.source.client.record_failure(error), self.response.timeout);
        // Closes the old connection.
        self.response.body = tls::WebBody::default();
        loop {
            let Progress { timeouts, resumes, failed_resumes, .. } = self.progress;
            let is_exhausted = timeouts > 1
                || resumes >= SHORT_RESUMES_MAX
                || failed_resumes >= FAILED_RESUMES_MAX
                || self.restarts >= RESTARTS_MAX;
            // By default 0, 0.1, 0.4, 0.9 and 1.6 s.
            let delay = error.retry_after.unwrap_or(timeout / 300 * failed_resumes.pow(2));
            if is_exhausted || !error.is_retryable() || delay > timeout {
                return Err(error);
            }
            tokio::time::sleep(delay).await;
            self.progress.resumes += 1;
            self.progress.failed_resumes += 1;
            self.source.client.count(|counters| counters.resumes += 1);
            let start = clock::now();
            match self.source.open(self.offset).await {
                Ok(opened) => {
                    (self.response, self.position) = opened;
                    self.restarts += u32::from(self.position < self.offset);
                    self.progress.waited += clock::now() - start;
                    return Ok(());
                }
                Err(next) => error = next,
            }
            self.progress.timeouts += u32::from(clock::now() - start >= timeout);
        }
    }
}

struct Verifier {
    client: Client,
    body: BoxStream<'static, Result<Bytes, Error>>,
    digest: Digest,
    /// `None` after the end.
    hasher: Option<Context>,
    remaining: Option<u64>,
    /// The latest chunk, if it may be the last.
    withheld: Bytes,
}

impl Verifier {
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(mut hasher) = self.hasher.take() else { return Ok(None) };
        while let Some(mut chunk) = self.body.next().await.transpose()? {
            hasher.update(&chunk);
            self.remaining = self.remaining.map(|remaining| remaining - chunk.len() as u64);
            if self.remaining.is_none_or(|remaining| remaining == 0) {
                std::mem::swap(&mut chunk, &mut self.withheld);
            }
            if !chunk.is_empty() {
                self.hasher = Some(hasher);
                return Ok(Some(chunk));
            }
        }
        let actual = self.digest.algorithm().finish(hasher);
        if actual != self.digest {
            let message =
                format!("{} sent wrong bytes for blob {}: their digest is {actual}", self.client.url(), self.digest);
            return Err(self.client.record_failure(Error::new(ErrorKind::Invalid, message)));
        }
        Ok(Some(std::mem::take(&mut self.withheld)).filter(|chunk| !chunk.is_empty()))
    }
}
