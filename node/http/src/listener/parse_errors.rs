//! Adds an OCI error body to the responses that hyper itself sends for oversized or malformed request headers.
//!
//! hyper sends these without a body and without calling a handler, but clients expect one error format. This module
//! recognizes them as writes that occur while no handler response is in progress, and replaces them.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::StatusCode;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use crate::body::BodyObserver;
use crate::caching;
use crate::connection_limit::ConnectionActivity;
use crate::error::{ApiError, Code};
use crate::framing::HEADERS_TOO_LARGE;

/// Limits for draining a rejected request. Closing without draining would reset the connection before the client reads
/// the response.
const DRAIN_BYTES_MAX: usize = 1024 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Tracks whether a handler response is in progress on a connection.
#[derive(Debug)]
pub(super) struct ResponseTracker {
    active: AtomicUsize,
    /// All handler responses have been written completely.
    idle: AtomicBool,
    /// Bytes read of a request that has not reached its handler yet.
    head_bytes: AtomicUsize,
    activity: Arc<ConnectionActivity>,
}

/// Marks a response as in progress until its body is dropped.
#[derive(Debug)]
pub(super) struct ResponseGuard(Arc<ResponseTracker>);

impl ResponseTracker {
    pub(super) fn new(activity: Arc<ConnectionActivity>) -> Arc<Self> {
        Arc::new(ResponseTracker {
            active: AtomicUsize::new(0),
            idle: AtomicBool::new(true),
            head_bytes: AtomicUsize::new(0),
            activity,
        })
    }

    pub(super) fn begin(self: &Arc<Self>) -> ResponseGuard {
        self.active.fetch_add(1, Ordering::Relaxed);
        self.idle.store(false, Ordering::Relaxed);
        self.head_bytes.store(0, Ordering::Relaxed);
        self.activity.mark_busy();
        ResponseGuard(self.clone())
    }

    pub(super) fn record_read(&self, bytes: usize) {
        if self.is_idle() {
            self.head_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    pub(super) fn head_bytes(&self) -> usize {
        self.head_bytes.load(Ordering::Relaxed)
    }

    fn is_idle(&self) -> bool {
        self.idle.load(Ordering::Relaxed)
    }

    /// hyper flushes once it has written all buffered output.
    fn on_flush(&self) {
        if self.active.load(Ordering::Relaxed) == 0 && !self.idle.swap(true, Ordering::Relaxed) {
            self.activity.mark_idle();
        }
    }
}

impl BodyObserver for ResponseGuard {}

impl Drop for ResponseGuard {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The response that is written instead of hyper's.
struct Replacement {
    bytes: Vec<u8>,
    sent: usize,
    /// Length of hyper's response.
    original_len: usize,
    closed: bool,
    drained: usize,
    drain_timeout: Pin<Box<Sleep>>,
}

impl Replacement {
    fn new(response: &[u8], is_head: bool) -> Option<Self> {
        let mut bytes = rewrite(response)?;
        if is_head && let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            // A HEAD response keeps its `Content-Length` but has no body.
            bytes.truncate(end + 4);
        }
        let drain_timeout = Box::pin(tokio::time::sleep(DRAIN_TIMEOUT));
        Some(Replacement { bytes, sent: 0, original_len: response.len(), closed: false, drained: 0, drain_timeout })
    }

    /// Writes the replacement and drains the request. Returns the original length, so that hyper considers its write
    /// complete.
    fn poll<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        while let Some(rest) = self.bytes.get(self.sent..).filter(|rest| !rest.is_empty()) {
            match ready!(Pin::new(&mut *stream).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.sent += sent,
            }
        }
        if !self.closed {
            ready!(Pin::new(&mut *stream).poll_shutdown(cx))?;
            self.closed = true;
        }
        while self.drained < DRAIN_BYTES_MAX && self.drain_timeout.as_mut().poll(cx).is_pending() {
            let mut bytes = [0; 4096];
            let mut buffer = ReadBuf::new(&mut bytes);
            match ready!(Pin::new(&mut *stream).poll_read(cx, &mut buffer)) {
                Ok(()) if !buffer.filled().is_empty() => self.drained += buffer.filled().len(),
                Ok(()) | Err(_) => break,
            }
        }
        Poll::Ready(Ok(self.original_len))
    }
}

/// Adds an OCI error body. Returns `None` if `response` is not a complete 4xx header block.
fn rewrite(response: &[u8]) -> Option<Vec<u8>> {
    let head = std::str::from_utf8(response).ok()?.strip_suffix("\r\n\r\n")?;
    let code = head.strip_prefix("HTTP/1.1 ").or_else(|| head.strip_prefix("HTTP/1.0 "))?.get(..3)?;
    let status = StatusCode::from_bytes(code.as_bytes()).ok().filter(StatusCode::is_client_error)?;
    let message = match status {
        StatusCode::URI_TOO_LONG => "the URL is too long",
        StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => HEADERS_TOO_LARGE,
        _ => "malformed HTTP/1.1 request",
    };
    let (mut headers, body) = ApiError::new(status, Code::Unsupported, message).into_parts();
    caching::set_default(status, &mut headers);
    let kept = head.split("\r\n").filter(|line| !line.to_ascii_lowercase().starts_with("content-length:"));
    let mut bytes = kept.flat_map(|line| [line, "\r\n"]).collect::<String>().into_bytes();
    for (name, value) in &headers {
        bytes.extend_from_slice(&[name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
    }
    bytes.extend_from_slice(b"\r\n");
    bytes.extend_from_slice(body.as_bytes());
    Some(bytes)
}

/// A stream that replaces hyper's own error responses.
pub(super) struct ErrorRewriter<S> {
    stream: S,
    responses: Arc<ResponseTracker>,
    replacement: Option<Replacement>,
    /// Something was written since the last flush.
    has_written: bool,
    /// The next bytes read start a new request.
    is_between_requests: bool,
    /// The current request starts with `HEAD`.
    is_head: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ErrorRewriter<S> {
    pub(super) fn new(stream: S, responses: Arc<ResponseTracker>) -> Self {
        Self { stream, responses, replacement: None, has_written: false, is_between_requests: true, is_head: false }
    }

    /// Writes the replacement for `bytes`. Returns `None` if they should pass through.
    fn poll_replace(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Option<Poll<io::Result<usize>>> {
        if self.replacement.is_none() && self.responses.is_idle() {
            self.replacement = Replacement::new(bytes, self.is_head);
        }
        let written = self.replacement.as_mut()?.poll(&mut self.stream, cx);
        if written.is_ready() {
            self.replacement = None;
        }
        Some(written)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ErrorRewriter<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        let received = &buffer.filled()[before..];
        if self.is_between_requests && !received.is_empty() {
            self.is_between_requests = false;
            self.is_head = received.starts_with(b"HEAD ");
        }
        read
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ErrorRewriter<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if let Some(written) = self.poll_replace(cx, bytes) {
            return written;
        }
        self.has_written = true;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.responses.is_idle() {
            let bytes: Vec<u8> = pieces.iter().flat_map(|piece| piece.iter().copied()).collect();
            if let Some(written) = self.poll_replace(cx, &bytes) {
                return written;
            }
        }
        self.has_written = true;
        Pin::new(&mut self.stream).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        if matches!(flushed, Poll::Ready(Ok(()))) {
            self.responses.on_flush();
            self.is_between_requests |= std::mem::take(&mut self.has_written) && self.responses.is_idle();
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_4xx_response_is_rewritten() {
        let response =
            b"HTTP/1.1 431 Request Header Fields Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        let text = String::from_utf8(rewrite(response).expect("replaced")).expect("text");
        assert!(text.starts_with("HTTP/1.1 431 Request Header Fields Too Large\r\nconnection: close\r\n"), "{text}");
        assert!(text.contains("\r\ndocker-distribution-api-version: registry/2.0\r\n"), "{text}");
        assert!(text.contains("\r\ncache-control: no-store\r\n"), "{text}");
        let (head, body) = text.split_once("\r\n\r\n").expect("header terminator");
        assert!(head.contains(&format!("content-length: {}", body.len())) && !head.contains("length: 0"), "{text}");
        assert!(body.starts_with(r#"{"errors":[{"code":"UNSUPPORTED""#), "{body}");
        for other in [&b"HTTP/1.1 100 Continue\r\n\r\n"[..], b"HTTP/1.1 200 OK\r\n\r\n", b"HTTP/1.1 400 Bad\r\n", b"x"]
        {
            assert!(rewrite(other).is_none());
        }
    }

    #[test]
    fn handler_response_is_active_until_flushed() {
        let responses = ResponseTracker::new(Arc::new(ConnectionActivity::new(runtime::clock::now())));
        assert!(responses.is_idle());
        let guard = responses.begin();
        responses.on_flush();
        assert!(!responses.is_idle(), "the body is not finished");
        drop(guard);
        assert!(!responses.is_idle(), "the response may still be buffered");
        responses.on_flush();
        assert!(responses.is_idle());
    }
}
