//! Body wrappers. Request bodies get an idle timeout and are drained when rejected. Response bodies can be observed as
//! they stream.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use domain::limits::BLOB_BYTES_MAX;
use futures_util::{Stream, StreamExt};
use http::{HeaderMap, StatusCode, Version, header};
use http_body::{Body as _, Frame, SizeHint};
use registry::upload::BodyError;
use runtime::{TaskKind, Tasks};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;

use super::connection_limit::StreamGuard;
use super::deadline::ResponseTimer;
use super::error::{ApiError, Code};
use super::pools::RequestPermit;

/// How much of a rejected body is read, so that the client receives the response instead of a connection reset.
const DRAIN_BYTES_MAX: usize = 16 * 1024 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A long drain continues for up to this long, while the client keeps a minimum rate.
const LONG_DRAIN_TIMEOUT: Duration = Duration::from_mins(10);
/// The bytes that a long drain must receive within each [`DRAIN_TIMEOUT`].
const LONG_DRAIN_STEP_BYTES: usize = 256 * 1024;
/// The time limit for a body that is read before authentication.
const UNAUTHENTICATED_TIME_MAX: Duration = Duration::from_secs(10);

/// A request body as a stream that fails if the client idles too long or disconnects.
///
/// If dropped early, it is drained in the background for a limited time while the response is sent. An unread body
/// whose client expects `100 Continue` is not drained, because that would ask the client to send it.
pub(super) struct RequestBody {
    body: Option<Body>,
    /// `None` for a chunked body, which may still be empty.
    pub(super) content_length: Option<u64>,
    /// Set while waiting for the client.
    idle: Option<Pin<Box<Sleep>>>,
    idle_max: Duration,
    tasks: Tasks,
    is_untouched: bool,
    waits_for_continue: bool,
    has_long_drain: bool,
    /// Set if the body was dropped before its end. The response must then carry `Connection: close` (RFC 9112 §9.6).
    pub(super) abandoned: Arc<AtomicBool>,
    pub(super) timer: ResponseTimer,
}

impl RequestBody {
    pub(super) fn new(body: Body, headers: &HeaderMap, idle_max: Duration, tasks: Tasks) -> Self {
        let content_length = headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        RequestBody {
            content_length,
            idle: None,
            idle_max,
            tasks,
            is_untouched: true,
            waits_for_continue: headers.contains_key(header::EXPECT),
            has_long_drain: false,
            abandoned: Arc::default(),
            timer: ResponseTimer::new(!body.is_end_stream(), content_length),
            body: Some(body),
        }
    }

    /// Drains a rejected body to its announced end, because Python's HTTP/1 client reads the response only after it has
    /// sent the whole body. Other clients stop sending when they see the response.
    pub(super) fn with_long_drain(mut self, version: Version) -> Self {
        self.has_long_drain =
            version < Version::HTTP_2 && self.content_length.is_some_and(|length| length <= BLOB_BYTES_MAX);
        self
    }

    /// The length, if it is known before the body is read.
    pub(super) fn length(&self) -> Option<u64> {
        if self.is_empty() { Some(0) } else { self.content_length }
    }

    /// The most that collecting this body can buffer, given its limit.
    pub(super) fn buffered_bytes_max(&self, bytes_max: usize) -> usize {
        self.length().and_then(|length| usize::try_from(length).ok()).map_or(bytes_max, |length| length.min(bytes_max))
    }

    /// True only if the body is known to be empty.
    pub(super) fn is_empty(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    /// Buffers the body of an unauthenticated request. It needs no memory budget, because the number of such requests
    /// is bounded.
    pub(super) async fn collect_unauthenticated(self, bytes_max: usize) -> Result<Bytes, ApiError> {
        let collecting = self.collect(bytes_max, &[], Duration::ZERO);
        let seconds = UNAUTHENTICATED_TIME_MAX.as_secs();
        let (status, problem) = match tokio::time::timeout(UNAUTHENTICATED_TIME_MAX, collecting).await {
            Ok(Ok((bytes, _))) => return Ok(bytes),
            Ok(Err(CollectError::TooLarge { .. })) => {
                (StatusCode::BAD_REQUEST, format!("is larger than {bytes_max} bytes"))
            }
            Ok(Err(_)) => (StatusCode::BAD_REQUEST, "is incomplete; send it again".to_owned()),
            Err(_) => (StatusCode::REQUEST_TIMEOUT, format!("did not arrive within {seconds}s")),
        };
        Err(ApiError::new(status, Code::Unsupported, format!("the request body {problem}")))
    }

    /// Buffers a body of up to `bytes_max`, taking one permit per byte from each budget. Permits are taken as data
    /// arrives, so a client cannot exhaust a budget by merely announcing a length. Each piece waits up to
    /// `budget_timeout` for its permits.
    pub(super) async fn collect(
        mut self,
        bytes_max: usize,
        budgets: &[&Arc<Semaphore>],
        budget_timeout: Duration,
    ) -> Result<(Bytes, Vec<OwnedSemaphorePermit>), CollectError> {
        if let Some(content_length) = self.content_length.filter(|content_length| *content_length > bytes_max as u64) {
            return Err(CollectError::TooLarge { given: usize::try_from(content_length).unwrap_or(usize::MAX) });
        }
        let mut buffer = BytesMut::new();
        let mut shares = Vec::new();
        for budget in budgets {
            shares.push(reserve(budget, 0, budget_timeout).await?);
        }
        while let Some(piece) = self.next().await {
            let piece = piece.map_err(CollectError::Interrupted)?;
            if buffer.len() + piece.len() > bytes_max {
                return Err(CollectError::TooLarge { given: buffer.len() + piece.len() });
            }
            for (share, budget) in shares.iter_mut().zip(budgets) {
                share.merge(reserve(budget, piece.len(), budget_timeout).await?);
            }
            if buffer.is_empty() && self.is_empty() {
                return Ok((piece, shares));
            }
            buffer.extend_from_slice(&piece);
        }
        Ok((buffer.freeze(), shares))
    }
}

async fn reserve(budget: &Arc<Semaphore>, bytes: usize, wait: Duration) -> Result<OwnedSemaphorePermit, CollectError> {
    let bytes = u32::try_from(bytes).map_err(|_| CollectError::Busy)?;
    let acquired = tokio::time::timeout(wait, budget.clone().acquire_many_owned(bytes)).await;
    acquired.ok().and_then(Result::ok).ok_or(CollectError::Busy)
}

#[derive(Debug)]
pub(super) enum CollectError {
    TooLarge {
        /// Bytes announced, or received so far.
        given: usize,
    },
    /// The memory budget is exhausted.
    Busy,
    /// The client disconnected or timed out.
    Interrupted(BodyError),
}

impl Stream for RequestBody {
    type Item = Result<Bytes, BodyError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        this.is_untouched = false;
        let Some(body) = this.body.as_mut() else { return Poll::Ready(None) };
        this.timer.budget.record_poll();
        let item = loop {
            match Pin::new(&mut *body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => {
                    this.idle = None;
                    if let Ok(data) = frame.into_data() {
                        this.timer.budget.record_read(data.len() as u64);
                        return Poll::Ready(Some(Ok(data)));
                    }
                }
                Poll::Ready(Some(Err(error))) => break Some(Err(BodyError::from_client(error.to_string()))),
                Poll::Ready(None) => break None,
                Poll::Pending => {
                    let idle = this.idle.get_or_insert_with(|| Box::pin(tokio::time::sleep(this.idle_max)));
                    if idle.as_mut().poll(cx).is_pending() {
                        return Poll::Pending;
                    }
                    let detail = format!("the client sent nothing for {} s", this.idle_max.as_secs());
                    break Some(Err(BodyError::from_client(detail)));
                }
            }
        };
        this.body = None;
        this.timer.record_end();
        Poll::Ready(item)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.timer.record_end();
        let Some(body) = self.body.take().filter(|body| !body.is_end_stream()) else { return };
        // A request sent right after an abandoned body was sometimes never read, for unknown reasons. Close the
        // connection.
        self.abandoned.store(true, Ordering::Relaxed);
        if self.is_untouched && self.waits_for_continue {
            return;
        }
        self.tasks.spawn(TaskKind::Request, "drain body", drain(body, self.has_long_drain));
    }
}

/// The connection is closed when this returns.
async fn drain(mut body: Body, is_long: bool) {
    if !is_long {
        discard(&mut body, DRAIN_BYTES_MAX).await;
        return;
    }
    let deadline = runtime::clock::now() + LONG_DRAIN_TIMEOUT;
    while discard(&mut body, LONG_DRAIN_STEP_BYTES).await && runtime::clock::now() < deadline {}
}

/// Discards more than `bytes`. Returns false if the body ends or [`DRAIN_TIMEOUT`] passes before that.
async fn discard(body: &mut Body, bytes: usize) -> bool {
    let discarding = async {
        let mut discarded = 0;
        while discarded <= bytes
            && let Some(Ok(frame)) = std::future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await
        {
            discarded += frame.data_ref().map_or(0, Bytes::len);
        }
        discarded > bytes
    };
    tokio::time::timeout(DRAIN_TIMEOUT, discarding).await.unwrap_or(false)
}

/// Observes a body's progress, or just holds a resource until the body is dropped.
pub trait BodyObserver: Unpin {
    /// Called for each frame with its data length.
    fn on_data(&mut self, _bytes: u64) {}
    /// Called when the body has ended normally.
    fn on_end(&mut self) {}
}

/// Holds a request's permit while its response streams.
impl BodyObserver for Arc<RequestPermit> {}
impl BodyObserver for StreamGuard {}

/// A body with an observer, which is dropped together with the body however the transfer ends.
pub struct ObservedBody<W> {
    pub body: Body,
    pub observer: W,
}

impl<W: BodyObserver> http_body::Body for ObservedBody<W> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => self.observer.on_data(frame.data_ref().map_or(0, |data| data.len() as u64)),
            Poll::Ready(None) => self.observer.on_end(),
            Poll::Ready(Some(Err(_))) | Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(pieces: Vec<Bytes>, tasks: &Tasks) -> RequestBody {
        let pieces = futures_util::stream::iter(pieces.into_iter().map(Ok::<_, std::io::Error>));
        RequestBody::new(Body::from_stream(pieces), &HeaderMap::new(), Duration::from_mins(1), tasks.clone())
    }

    #[tokio::test]
    async fn budget_is_charged_for_received_bytes() {
        let tasks = Tasks::new();
        let budget = Arc::new(Semaphore::new(5));
        let pieces = || vec![Bytes::from_static(b"ab"), Bytes::from_static(b"c")];
        let collected = body(pieces(), &tasks).collect(10, &[&budget], Duration::ZERO).await;
        let Ok((bytes, share)) = collected else { panic!("failed to collect the body") };
        assert_eq!((bytes.as_ref(), share[0].num_permits(), budget.available_permits()), (&b"abc"[..], 3, 2));
        let refused = body(pieces(), &tasks).collect(10, &[&budget], Duration::ZERO).await;
        assert!(matches!(refused, Err(CollectError::Busy)));
        assert_eq!(budget.available_permits(), 2);
        drop(share);
        let refused = body(pieces(), &tasks).collect(2, &[&budget], Duration::ZERO).await;
        assert!(matches!(refused, Err(CollectError::TooLarge { given: 3 })));
        assert_eq!(budget.available_permits(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn long_drain_has_a_minimum_rate_and_a_deadline() {
        for (piece_bytes, expected) in [(1, DRAIN_TIMEOUT), (LONG_DRAIN_STEP_BYTES, LONG_DRAIN_TIMEOUT)] {
            let pieces = futures_util::stream::repeat(Bytes::from(vec![0; piece_bytes])).take(1000);
            let pieces = pieces.then(|piece| async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                Ok::<_, std::io::Error>(piece)
            });
            let started = runtime::clock::now();
            drain(Body::from_stream(pieces), true).await;
            assert_eq!(started.elapsed().as_secs(), expected.as_secs());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn dripping_unauthenticated_body_times_out() {
        let drip = futures_util::stream::iter(0..60_u8).then(|byte| async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok::<_, std::io::Error>(vec![byte])
        });
        let body = RequestBody::new(Body::from_stream(drip), &HeaderMap::new(), Duration::from_mins(1), Tasks::new());
        let failure = body.collect_unauthenticated(100).await.expect_err("the body takes a minute to arrive");
        assert_eq!(failure.into_response().status(), StatusCode::REQUEST_TIMEOUT);
    }
}
