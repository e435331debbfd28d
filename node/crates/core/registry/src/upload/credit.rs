//! Flow control for a forwarded body, on the owner's side.
//!
//! An overloaded owner reads most bodies slowly, so that a few can finish. Their unread bytes would fill the HTTP/2
//! connection window, and stall the others. So the owner grants each sender a credit, and takes the bytes off the
//! connection as they arrive. It repeats the credit as a heartbeat, which tells a slow owner from a frozen one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use proto::sessions::{BodyPart, body_part};
use runtime::clock::{self, Instant};
use tokio::sync::{mpsc, watch};
use tonic::Status;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The unread bytes that all forwarded bodies share.
const WINDOWS_BYTES: u64 = 16 * 1024 * 1024;
/// As for a client's HTTP/2 stream on a busy node.
const WINDOW_BYTES_MIN: u64 = 64 * 1024;
/// A window grows beyond this only up to what the session reads in a second, because the client waits for the rest.
const SLOW_WINDOW_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Credit cannot be taken back, so a window grows beyond this only as its body is read.
const FIRST_WINDOW_BYTES_MAX: u64 = 1024 * 1024;
/// The credit is the tighter bound: every message but the last has a byte.
const QUEUED_MESSAGES_MAX: usize = WINDOWS_BYTES as usize + 1;

type Message = Result<BodyPart, Status>;

/// Counts the bodies that are being forwarded to this node. Each holds a clone.
#[derive(Clone, Default)]
pub(super) struct ForwardedBodies(Arc<()>);

impl ForwardedBodies {
    /// Returns the buffered messages. They arrive only while [`Inbox::next_credit`] is polled.
    pub(super) fn receive<P>(&self, parts: P) -> (BoxStream<'static, Message>, Inbox<P>) {
        let (queue, queued) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let (report, read) = watch::channel(0);
        let buffered = stream::unfold((queued, report, 0), |(mut queued, report, bytes)| async move {
            report.send_replace(bytes);
            let message: Message = queued.recv().await?;
            let bytes = bytes + data_length(&message).unwrap_or(0);
            Some((message, (queued, report, bytes)))
        });
        let began = clock::now();
        let heartbeat_at = began + HEARTBEAT_INTERVAL;
        let inbox = Inbox {
            parts,
            queue: Some(queue),
            read,
            received: 0,
            credit: 0,
            began,
            heartbeat_at,
            bodies: self.clone(),
        };
        (buffered.boxed(), inbox)
    }

    fn count(&self) -> u64 {
        Arc::strong_count(&self.0).saturating_sub(1).max(1) as u64
    }
}

/// `None` for a message that ends the body.
fn data_length(message: &Message) -> Option<u64> {
    match message {
        Ok(BodyPart { part: Some(body_part::Part::Data(data)) }) if !data.is_empty() => Some(data.len() as u64),
        _ => None,
    }
}

/// The new credit after `read` bytes of a body, if it is worth a message.
fn raised_credit(credit: u64, read: u64, bodies: u64, age: Duration) -> Option<u64> {
    let share = (WINDOWS_BYTES / bodies).clamp(WINDOW_BYTES_MIN, SLOW_WINDOW_BYTES_MAX.max(read / (age.as_secs() + 1)));
    let window = share.min(FIRST_WINDOW_BYTES_MAX + 2 * read);
    Some(read + window).filter(|raised| *raised >= credit + window / 4)
}

/// Takes the messages of one body off the connection.
pub(super) struct Inbox<P> {
    parts: P,
    /// `None` once the body has ended.
    queue: Option<mpsc::Sender<Message>>,
    /// The bytes that the session has read. It changes whenever the session wants more.
    read: watch::Receiver<u64>,
    received: u64,
    credit: u64,
    began: Instant,
    heartbeat_at: Instant,
    bodies: ForwardedBodies,
}

impl<P: Stream<Item = Message> + Unpin> Inbox<P> {
    /// Buffers messages until the sender should be told its credit. Cancel safe.
    pub(super) async fn next_credit(&mut self) -> u64 {
        loop {
            tokio::select! {
                message = self.parts.next(), if self.queue.is_some() => self.enqueue(message),
                Ok(()) = self.read.changed(), if self.queue.is_some() => {
                    let read = *self.read.borrow_and_update();
                    if let Some(credit) = raised_credit(self.credit, read, self.bodies.count(), self.began.elapsed()) {
                        self.credit = credit;
                        break;
                    }
                }
                () = tokio::time::sleep_until(self.heartbeat_at) => break,
            }
        }
        self.heartbeat_at = clock::now() + HEARTBEAT_INTERVAL;
        self.credit
    }

    fn enqueue(&mut self, message: Option<Message>) {
        let (Some(queue), Some(mut message)) = (self.queue.take(), message) else { return };
        self.received += data_length(&message).unwrap_or(0);
        if self.received > self.credit {
            message = Err(Status::resource_exhausted("the sender exceeded its credit"));
        }
        let has_more = data_length(&message).is_some();
        if queue.try_send(message).is_ok() && has_more {
            self.queue = Some(queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt as _;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    fn data(length: u64) -> Message {
        let bytes = Bytes::from(vec![0; usize::try_from(length).unwrap()]);
        Ok(BodyPart { part: Some(body_part::Part::Data(bytes)) })
    }

    #[test]
    fn windows_shrink_in_a_burst_and_never_close() {
        assert_eq!(raised_credit(0, 0, 1, Duration::from_hours(1)), Some(FIRST_WINDOW_BYTES_MAX));
        assert_eq!(raised_credit(0, 0, 1_000, Duration::from_hours(1)), Some(WINDOW_BYTES_MIN));
        assert_eq!(
            raised_credit(1 << 30, 1 << 30, 1, Duration::from_hours(1)),
            Some((1 << 30) + SLOW_WINDOW_BYTES_MAX)
        );
        assert_eq!(raised_credit(1 << 30, 1 << 30, 1, Duration::from_secs(9)), Some((1 << 30) + WINDOWS_BYTES));
        assert_eq!(
            raised_credit(1 << 30, 1 << 30, 100_000, Duration::from_hours(1)),
            Some((1 << 30) + WINDOW_BYTES_MIN)
        );
        assert_eq!(raised_credit(FIRST_WINDOW_BYTES_MAX, 1, 1, Duration::from_hours(1)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn paused_body_leaves_nothing_on_the_connection_and_gets_heartbeats() {
        let (connection, parts) = mpsc::channel(2);
        let bodies = ForwardedBodies::default();
        let (mut buffered, mut inbox) = bodies.receive(ReceiverStream::new(parts));
        assert_eq!(inbox.next_credit().await, 0, "the session has not asked for the body");
        assert!(buffered.next().now_or_never().is_none());
        let credit = inbox.next_credit().await;
        for _ in 0..2 {
            connection.try_send(data(credit / 2)).unwrap();
        }
        assert_eq!(inbox.next_credit().await, credit);
        assert_eq!(connection.capacity(), 2);
        assert!(buffered.next().await.unwrap().is_ok() && buffered.next().await.unwrap().is_ok());
        assert!(inbox.next_credit().await > credit);
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_beyond_the_credit_are_not_buffered() {
        let (buffered, mut inbox) = ForwardedBodies::default().receive(stream::iter([data(1), data(1)]));
        inbox.next_credit().await;
        assert!(matches!(buffered.collect::<Vec<_>>().await[..], [Err(_)]));
    }
}
