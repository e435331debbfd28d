//! Moves the body of a call into segments at its sender, and out of them at its receiver.
//!
//! The call itself stays open until the last segment is acknowledged. Its status, its cancellation and the loss of its
//! connection therefore work as for any other call.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use domain::limits::BULK_MESSAGE_BYTES;
use http_body::Frame;
use runtime::clock::{self, Instant};
use tonic::Status;
use tonic::body::Body;

use crate::activity::Activity;
use crate::link::Link;

/// While a link is opening, a body waits beyond this length. Bytes that have entered one lossy connection would take
/// longer than the handshakes.
const OPENING_BYTES_MAX: u64 = 16 << 10;
const OPENING_WAIT_MAX: Duration = Duration::from_millis(1500);
const OPENING_POLL: Duration = Duration::from_millis(10);

type NextFrame = Option<Result<Frame<Bytes>, Status>>;

fn data_of(frame: &NextFrame) -> Option<&Bytes> {
    frame.as_ref()?.as_ref().ok()?.data_ref()
}

pub(crate) struct SentBody {
    inner: Body,
    link: Arc<Link>,
    stream: u64,
    activity: Arc<Activity>,
    /// The bytes that were sent on the call itself.
    inline_bytes: u64,
    is_striped: bool,
    /// Taken from `inner`, but not passed on yet.
    held: Option<NextFrame>,
    started: Instant,
    pause: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl SentBody {
    pub(crate) fn wrap(inner: Body, link: Arc<Link>, stream: u64, activity: Arc<Activity>) -> Body {
        let started = clock::now();
        Body::new(SentBody {
            inner,
            link,
            stream,
            activity,
            inline_bytes: 0,
            is_striped: false,
            held: None,
            started,
            pause: None,
        })
    }
}

impl http_body::Body for SentBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<NextFrame> {
        let this = self.get_mut();
        loop {
            if let Some(pause) = &mut this.pause {
                ready!(pause.as_mut().poll(cx));
                this.pause = None;
            }
            if this.held.is_none() {
                this.held = Some(ready!(Pin::new(&mut this.inner).poll_frame(cx)));
            }
            let data = this.held.as_ref().and_then(data_of).cloned();
            let length = data.as_ref().map_or(0, |data| data.len() as u64);
            let mut state = this.link.state.lock();
            let now = clock::now();
            state.used_at = Some(now);
            if !this.is_striped && state.is_striped() {
                this.is_striped = true;
                state.outbox.open(this.stream, this.activity.clone(), this.inline_bytes);
            }
            if this.is_striped {
                let ready = ready!(state.outbox.poll(this.stream, data.is_none(), cx.waker()));
                ready.map_err(|_| Status::unavailable("the data connections between the two nodes have failed"))?;
                let Some(data) = data else { return Poll::Ready(this.held.take().flatten()) };
                this.held = None;
                state.outbox.write(this.stream, data, now);
                state.dispatch(now);
                this.link.has_work.notify_one();
            } else if state.is_opening
                && this.inline_bytes + length > OPENING_BYTES_MAX
                && now < this.started + OPENING_WAIT_MAX
            {
                this.pause = Some(Box::pin(tokio::time::sleep(OPENING_POLL)));
            } else {
                this.inline_bytes += length;
                *this.activity.progressed_at.lock() = now;
                return Poll::Ready(this.held.take().flatten());
            }
        }
    }

    /// A response that has only a status must end with its headers.
    fn is_end_stream(&self) -> bool {
        !self.is_striped && self.held.is_none() && self.inner.is_end_stream()
    }
}

impl Drop for SentBody {
    fn drop(&mut self) {
        if self.is_striped {
            self.link.state.lock().outbox.close(self.stream);
        }
    }
}

pub(crate) struct ReceivedBody {
    inner: Body,
    link: Arc<Link>,
    stream: u64,
    /// Set for a download. The speed of an upload depends on its client, so it says nothing about the link.
    activity: Option<Arc<Activity>>,
    offset: u64,
    received_at: Instant,
    /// The end of `inner`, which follows the segments that arrived before it.
    end: Option<NextFrame>,
}

impl ReceivedBody {
    pub(crate) fn wrap(inner: Body, link: Arc<Link>, stream: u64, activity: Option<Arc<Activity>>) -> Body {
        link.shared.inbox.lock().open(stream, activity.clone());
        Body::new(ReceivedBody { inner, link, stream, activity, offset: 0, received_at: clock::now(), end: None })
    }

    fn deliver(&mut self, data: Bytes) -> Poll<NextFrame> {
        *self.link.shared.received_bytes.lock().entry(self.link.peer).or_default() += data.len() as u64;
        let mut state = self.link.state.lock();
        let now = clock::now();
        state.used_at = Some(now);
        if let Some(activity) = &self.activity {
            *activity.progressed_at.lock() = now;
            activity.received_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
            // The first bytes show how long the peer needs to open the blob.
            if self.offset >= BULK_MESSAGE_BYTES as u64 / 4 {
                state.receive_speed.record(data.len() as u64, self.received_at, now);
            }
        }
        self.offset += data.len() as u64;
        self.received_at = now;
        Poll::Ready(Some(Ok(Frame::data(data))))
    }
}

impl http_body::Body for ReceivedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<NextFrame> {
        let this = self.get_mut();
        loop {
            let segment = this.link.shared.inbox.lock().take(this.stream, this.offset, cx.waker());
            if let Some(data) = segment.map_err(|_| Status::resource_exhausted("the receive buffers are full"))? {
                return this.deliver(data);
            }
            if let Some(end) = this.end.take() {
                return Poll::Ready(end);
            }
            let frame = ready!(Pin::new(&mut this.inner).poll_frame(cx));
            match data_of(&frame) {
                Some(data) => return this.deliver(data.clone()),
                None => this.end = Some(frame),
            }
        }
    }
}

impl Drop for ReceivedBody {
    fn drop(&mut self) {
        self.link.shared.inbox.lock().close(self.stream);
    }
}
