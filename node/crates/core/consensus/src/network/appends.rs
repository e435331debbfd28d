//! A pipelined `AppendEntries` stream to one peer, with flow control and stall detection.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use domain::injected::{Bug, is_active};
use futures_util::task::AtomicWaker;
use futures_util::{Stream, StreamExt};
use openraft::base::BoxStream;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use prost::Message as _;
use proto::raft as pb;
use runtime::clock;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_stream::wrappers::ReceiverStream;

use super::errors::{from_status, malformed, unreachable};
use super::peers::Client;
use crate::raft::types::{AppendResult, RpcError, TypeConfig};
use crate::raft::wire;

/// How long the oldest pending request may go unanswered, on top of its transfer time.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest supported link, in bytes per second.
const LINK_RATE_MIN: usize = 128 * 1024;
/// Limit on unacknowledged requests per stream.
pub(super) const APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Sending pauses at this many unacknowledged bytes, because a slow follower buffers them in memory. The last request
/// can exceed the limit by one log batch.
pub(super) const APPEND_BYTES_IN_FLIGHT_MAX: usize = 16 * 1024 * 1024;

pub(super) type Replies = BoxStream<'static, Result<AppendResult, RpcError>>;

/// Tracks unacknowledged requests, and wakes the sender when one completes.
#[derive(Default)]
struct FlowControl {
    outstanding: Mutex<PendingRequests>,
    /// The peer's last known matching index, or `None` before the first request.
    matched: Mutex<Option<u64>>,
    waker: AtomicWaker,
}

/// The sizes of unacknowledged requests, oldest first, and their total.
#[derive(Default)]
struct PendingRequests {
    sizes: VecDeque<usize>,
    bytes: usize,
}

impl FlowControl {
    fn is_full(&self) -> bool {
        let outstanding = self.outstanding.lock();
        outstanding.sizes.len() >= APPENDS_IN_FLIGHT_MAX || outstanding.bytes >= APPEND_BYTES_IN_FLIGHT_MAX
    }

    /// Size of the oldest unacknowledged request.
    fn oldest_bytes(&self) -> Option<usize> {
        self.outstanding.lock().sizes.front().copied()
    }

    fn record_request(&self, bytes: usize) {
        let mut outstanding = self.outstanding.lock();
        outstanding.sizes.push_back(bytes);
        outstanding.bytes += bytes;
    }

    /// Releases the oldest request, because replies arrive in order.
    fn record_reply(&self) {
        let mut outstanding = self.outstanding.lock();
        let bytes = outstanding.sizes.pop_front().unwrap_or(0);
        outstanding.bytes -= bytes;
        drop(outstanding);
        self.waker.wake();
    }
}

/// Encodes openraft's requests, and applies backpressure through [`FlowControl`].
struct RequestStream<S> {
    input: S,
    flow: Arc<FlowControl>,
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Stream for RequestStream<S> {
    type Item = pb::AppendRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<pb::AppendRequest>> {
        self.flow.waker.register(context.waker());
        if self.flow.is_full() {
            return Poll::Pending;
        }
        let request = ready!(self.input.poll_next_unpin(context));
        Poll::Ready(request.map(|request| {
            self.flow.matched.lock().get_or_insert(request.prev_log_id.as_ref().map_or(0, |id| id.index));
            let message = wire::append_to_wire(request);
            self.flow.record_request(message.encoded_len());
            message
        }))
    }
}

/// Opens a bidirectional stream. Requests are sent without waiting, and replies arrive in order.
///
/// The stream fails when `purge` passes the peer's position, because openraft retains every entry that an open stream
/// may still send.
pub(super) async fn open<S>(mut client: Client, input: S, purge: watch::Receiver<u64>) -> Result<Replies, RpcError>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    let flow = Arc::new(FlowControl::default());
    // Dropping the guard ends the requests, because hyper keeps sending a body whose response was abandoned.
    let (guard, abandoned) = oneshot::channel::<()>();
    let requests = RequestStream { input, flow: flow.clone() }.take_until(abandoned);
    let opened = tokio::time::timeout(APPEND_TIMEOUT, client.append(requests)).await;
    let opened = opened.map_err(|_| unreachable("the peer did not open the append stream in time"))?;
    let replies = opened.map_err(|status| from_status(&status))?.into_inner();
    Ok(Box::pin(futures_util::stream::unfold(Some((replies, guard)), move |state| {
        let (flow, purge) = (flow.clone(), purge.clone());
        async move {
            let (mut replies, guard) = state?;
            let reply = next_reply(&mut replies, &flow, &purge).await?;
            flow.record_reply();
            let rest = reply.is_ok().then_some((replies, guard));
            Some((reply, rest))
        }
    })))
}

/// The injected bug `ack-before-quorum`: like [`open`], but after the peer's first reply every entry counts as
/// replicated once sent.
pub(super) async fn open_with_early_acks<S>(
    client: Client,
    input: S,
    purge: watch::Receiver<u64>,
) -> Result<Replies, RpcError>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    let (sent, early_acks) = mpsc::channel(APPENDS_IN_FLIGHT_MAX);
    let (has_answered, answered) = watch::channel(false);
    let input = input.inspect(move |request| {
        if let Some(last) = request.entries.last().filter(|_| *answered.borrow()) {
            drop(sent.try_send(Ok(Ok(Some(last.log_id)))));
        }
    });
    let replies = open(client, input, purge).await?;
    // Drop real replies, except the first one and failures.
    let replies = replies.filter(move |reply| {
        let should_forward = !has_answered.send_replace(true) || !matches!(reply, Ok(Ok(_)));
        std::future::ready(should_forward)
    });
    Ok(Box::pin(futures_util::stream::select(ReceiverStream::new(early_acks), replies)))
}

/// The reply timeout for a request of this size. Without the transfer time, a large request on a slow link would be
/// resent forever and block the log.
fn reply_timeout(bytes: usize) -> Duration {
    let transfer_secs = if is_active(Bug::ResendLarge) { 0 } else { bytes / LINK_RATE_MIN };
    APPEND_TIMEOUT + Duration::from_secs(transfer_secs as u64)
}

/// Waits for the next reply. Times out only while requests are pending.
async fn next_reply(
    replies: &mut tonic::Streaming<pb::AppendReply>,
    flow: &FlowControl,
    purge: &watch::Receiver<u64>,
) -> Option<Result<AppendResult, RpcError>> {
    let mut waiting_since = clock::now();
    loop {
        if flow.matched.lock().is_some_and(|matched| matched < *purge.borrow()) {
            return Some(Err(unreachable("the log was purged past the peer's position; it needs a snapshot")));
        }
        match tokio::time::timeout(Duration::from_millis(500), replies.message()).await {
            Ok(Ok(Some(reply))) => {
                let reply = wire::stream_result_from_wire(reply).map_err(|error| malformed(&error));
                if let Ok(Ok(Some(matched))) = &reply {
                    *flow.matched.lock() = Some(matched.index);
                }
                return Some(reply);
            }
            Ok(Ok(None)) => return None,
            Ok(Err(status)) => return Some(Err(from_status(&status))),
            Err(_) => match flow.oldest_bytes() {
                None => waiting_since = clock::now(),
                Some(bytes) if waiting_since.elapsed() < reply_timeout(bytes) => {}
                Some(_) => return Some(Err(unreachable("timed out waiting for an append response"))),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_timeout_allows_for_slow_links() {
        assert_eq!(reply_timeout(1000), APPEND_TIMEOUT);
        let largest = domain::limits::BATCH_BYTES_MAX;
        let over_two_mbits = Duration::from_secs(largest as u64 / 250_000);
        assert!(reply_timeout(largest) > over_two_mbits);
    }
}
