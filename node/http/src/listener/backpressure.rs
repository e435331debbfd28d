//! Polls a streamed response only when its connection can send the next piece immediately. hyper would otherwise buffer
//! several pieces for each slow client.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};

use axum::body::Body;
use bytes::Bytes;
use futures_util::task::AtomicWaker;
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;

/// Tells the responses of one connection whether its socket is full.
#[derive(Debug, Default)]
pub(super) struct Backpressure {
    /// The responses that wait for the socket. `None` while the socket is writable.
    blocked: Mutex<Option<Vec<Waker>>>,
}

impl Backpressure {
    pub(super) fn is_blocked(&self) -> bool {
        self.blocked.lock().is_some()
    }

    pub(super) fn block(&self) {
        self.blocked.lock().get_or_insert_default();
    }

    pub(super) fn unblock(&self) {
        let waiting = self.blocked.lock().take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    fn poll_writable(&self, cx: &Context<'_>) -> Poll<()> {
        let mut blocked = self.blocked.lock();
        let Some(waiting) = &mut *blocked else { return Poll::Ready(()) };
        if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            waiting.push(cx.waker().clone());
        }
        Poll::Pending
    }

    /// A body of known size is in memory already, and is returned as it is.
    pub(super) fn apply(self: Arc<Self>, body: Body) -> Body {
        if body.size_hint().exact().is_some() {
            return body;
        }
        Body::new(GatedBody { body, connection: self, last_piece: Arc::default() })
    }
}

struct GatedBody {
    body: Body,
    connection: Arc<Backpressure>,
    last_piece: Arc<PieceState>,
}

#[derive(Default)]
struct PieceState {
    is_unsent: AtomicBool,
    waker: AtomicWaker,
}

/// Data that wakes its response when hyper has written and dropped it.
struct Piece(Bytes, Arc<PieceState>);

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.1.is_unsent.store(false, Ordering::Release);
        self.1.waker.wake();
    }
}

impl http_body::Body for GatedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let is_unsent = || self.last_piece.is_unsent.load(Ordering::Acquire);
        if is_unsent() {
            self.last_piece.waker.register(cx.waker());
            // The piece may have been dropped before the registration.
            if is_unsent() {
                return Poll::Pending;
            }
        }
        ready!(self.connection.poll_writable(cx));
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let track = |data| {
            self.last_piece.is_unsent.store(true, Ordering::Release);
            Bytes::from_owner(Piece(data, self.last_piece.clone()))
        };
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(track))))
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
    use futures_util::{FutureExt as _, StreamExt as _, stream};

    use super::*;

    #[test]
    fn next_piece_waits_until_the_last_is_sent_and_the_socket_is_writable() {
        let connection = Arc::new(Backpressure::default());
        let pieces = stream::repeat_with(|| Ok::<_, std::io::Error>("piece"));
        let mut body = connection.clone().apply(Body::from_stream(pieces)).into_data_stream();
        let first = body.next().now_or_never().expect("the first piece is ready");
        assert!(body.next().now_or_never().is_none(), "the first piece is not sent yet");
        connection.block();
        drop(first);
        assert!(body.next().now_or_never().is_none(), "the socket is full");
        connection.unblock();
        assert!(body.next().now_or_never().is_some());
    }
}
