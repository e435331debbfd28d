//! An upload of a large blob, which a test can hold before its last bytes, interrupt and resume.

use std::ops::Range;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use http::{Method, StatusCode};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use crate::client::{HttpRequest, HttpResponse};
use crate::content::{Content, PIECE_BYTES};
use crate::registry::{Registry, RegistryError, check_status, with_digest};

/// How long containerd waits for a response after the end of its request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// A server that reads no piece for this long has hung.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The requests that carry a blob.
#[derive(Clone, Copy, Debug)]
pub enum Style {
    /// A PATCH of unknown length and an empty PUT, as dockerd and podman send them.
    StreamedPatch,
    /// One PUT with `Content-Length`, as containerd sends it.
    SinglePut,
}

/// An open upload session. No method retries.
pub struct Upload<'a> {
    pub registry: &'a Registry,
    /// The wait for a response after the end of a body.
    pub response_timeout: Duration,
    content: Content,
    location: String,
}

impl<'a> Upload<'a> {
    pub async fn open(registry: &'a Registry, repository: &str, content: &Content) -> Result<Self, RegistryError> {
        let location = registry.start_upload(repository).await?;
        Ok(Upload { registry, response_timeout: RESPONSE_TIMEOUT, content: content.clone(), location })
    }

    /// Sends the content from `offset`, and closes the upload. The last piece waits for `hold`.
    pub async fn finish(&mut self, style: Style, offset: u64, hold: impl Future) -> Result<(), RegistryError> {
        let rest = offset..self.content.len();
        match style {
            Style::StreamedPatch => {
                let request = HttpRequest::new(Method::PATCH, &self.location);
                let response = self.stream(request, rest, hold).await?;
                self.accept_patch(response)?;
                self.close().await
            }
            Style::SinglePut => {
                let request = self.closing_put().header("content-length", (rest.end - offset).to_string());
                check_status("PUT", StatusCode::CREATED, self.stream(request, rest, hold).await?).map(drop)
            }
        }
    }

    /// Sends one chunk, which must not be empty.
    pub async fn patch(&mut self, range: Range<u64>) -> Result<(), RegistryError> {
        let response = self.stream(self.chunk(&range), range, async {}).await?;
        self.accept_patch(response)
    }

    /// Announces the rest of the content, but closes the connection after `range`. The last piece waits for `hold`.
    pub async fn interrupt(&self, range: Range<u64>, hold: impl Future) {
        assert!(range.end < self.content.len(), "an interrupted request lacks some bytes");
        self.stream(self.chunk(&(range.start..self.content.len())), range, hold).await.ok();
    }

    /// Sends the first `length` bytes as a PATCH of unknown length, and then closes the connection.
    pub async fn break_after(&self, length: u64) {
        let (sent, is_sent) = oneshot::channel::<()>();
        let content = self.content.clone();
        let starts = (0..length).step_by(PIECE_BYTES as usize);
        let pieces = stream::iter(starts.map(move |start| content.slice(start..length.min(start + PIECE_BYTES))));
        let stall = stream::once(async move {
            drop(sent);
            std::future::pending().await
        });
        tokio::select! {
            _ = self.registry.open_stream(HttpRequest::new(Method::PATCH, &self.location), pieces.chain(stall)) => {}
            _ = is_sent => {}
        }
    }

    /// The offset at which the server expects the next byte, or `None` if it does not know the session.
    pub async fn offset(&self) -> Result<Option<u64>, RegistryError> {
        let request = HttpRequest::new(Method::GET, &self.location).with_timeout(self.response_timeout);
        let response = self.registry.send(request).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let response = check_status("GET", StatusCode::NO_CONTENT, response)?;
        match response.header("range").strip_prefix("0-").and_then(|last| last.parse::<u64>().ok()) {
            Some(0) => Ok(Some(0)),
            Some(last) => Ok(Some(last + 1)),
            None => Err(RegistryError::Unexpected(format!("the upload's status has no range: {response:?}"))),
        }
    }

    pub async fn close(&self) -> Result<(), RegistryError> {
        let request = self.closing_put().with_timeout(self.response_timeout);
        self.registry.expect(request, StatusCode::CREATED).await.map(drop)
    }

    pub async fn cancel(&self) -> Result<(), RegistryError> {
        self.registry.expect(HttpRequest::new(Method::DELETE, &self.location), StatusCode::NO_CONTENT).await.map(drop)
    }

    fn closing_put(&self) -> HttpRequest {
        HttpRequest::new(Method::PUT, with_digest(&self.location, self.content.digest()))
    }

    fn chunk(&self, range: &Range<u64>) -> HttpRequest {
        HttpRequest::new(Method::PATCH, &self.location)
            .header("content-range", format!("{}-{}", range.start, range.end - 1))
            .header("content-length", (range.end - range.start).to_string())
    }

    fn accept_patch(&mut self, response: HttpResponse) -> Result<(), RegistryError> {
        // An interrupted request can still move the offset after the server has reported it.
        if response.status == StatusCode::RANGE_NOT_SATISFIABLE {
            return Err(RegistryError::Unavailable(format!("PATCH: {}", response.text())));
        }
        check_status("PATCH", StatusCode::ACCEPTED, response)?.header("location").clone_into(&mut self.location);
        Ok(())
    }

    async fn stream(
        &self,
        request: HttpRequest,
        range: Range<u64>,
        hold: impl Future,
    ) -> Result<HttpResponse, RegistryError> {
        let (sender, receiver) = mpsc::channel(1);
        let feed_until_timeout = async move {
            let mut hold = Some(hold);
            for start in range.clone().step_by(PIECE_BYTES as usize) {
                let end = range.end.min(start + PIECE_BYTES);
                if let Some(hold) = hold.take_if(|_| end == range.end) {
                    hold.await;
                }
                if sender.send_timeout(self.content.slice(start..end), STALL_TIMEOUT).await.is_err() {
                    tokio::time::sleep(self.response_timeout).await;
                    return format!("the server stopped reading before offset {start}");
                }
            }
            drop(sender);
            tokio::time::sleep(self.response_timeout).await;
            format!("no response within {:?} of the last byte", self.response_timeout)
        };
        let request = request.header("content-type", "application/octet-stream").with_timeout(Duration::MAX);
        tokio::select! {
            response = self.registry.open_stream(request, ReceiverStream::new(receiver)) => {
                Ok(response?.read_all().await?)
            }
            reason = feed_until_timeout => Err(RegistryError::Unknown(reason)),
        }
    }
}
