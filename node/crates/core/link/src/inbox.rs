//! Puts the segments from all peers back in order.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use proto::link::{Segment, StreamState};
use runtime::clock::Instant;

use crate::activity::Activity;

/// Above this many unread bytes, senders are told to hold back. One stream never has more on its way.
pub const BUFFERED_BYTES_MAX: u64 = 48 << 20;
/// What a stream may have unconsumed even then, so that other streams cannot block it.
pub(crate) const STREAM_BYTES_MIN: u64 = 256 << 10;
/// Leaves space for the segments that are on their way. A stream that exceeds it fails.
const BUFFERED_BYTES_LIMIT: u64 = 4 * BUFFERED_BYTES_MAX;
/// Includes recently closed streams.
const STREAMS_MAX: usize = 100_000;
/// How long a stream without a reader is remembered after its sender last named it.
const UNREAD_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
struct IncomingStream {
    segments: BTreeMap<u64, Bytes>,
    consumed: u64,
    /// Set while the call is reading. Segments can arrive before it.
    reader: Option<Waker>,
    /// Set if this node made the call.
    activity: Option<Arc<Activity>>,
    /// When the sender last named the stream.
    seen_at: Option<Instant>,
    /// Late segments are dropped.
    is_closed: bool,
}

impl IncomingStream {
    /// Returns the number of freed bytes.
    fn close(&mut self) -> u64 {
        self.is_closed = true;
        std::mem::take(&mut self.segments).values().map(|data| data.len() as u64).sum()
    }
}

/// A sender has exceeded a limit, so bytes were dropped.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Overflow;

#[derive(Default)]
pub(crate) struct Inbox {
    streams: HashMap<u64, IncomingStream>,
    pub(crate) buffered_bytes: u64,
}

impl Inbox {
    pub(crate) fn open(&mut self, id: u64, activity: Option<Arc<Activity>>) {
        let stream = self.streams.entry(id).or_default();
        stream.reader = Some(Waker::noop().clone());
        stream.activity = activity;
    }

    pub(crate) fn close(&mut self, id: u64) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        self.buffered_bytes -= stream.close();
        stream.reader = None;
        if stream.seen_at.is_none() {
            self.streams.remove(&id);
        }
    }

    pub(crate) fn insert(&mut self, segment: Segment, now: Instant) -> Result<StreamState, Overflow> {
        let Segment { stream: id, offset, data } = segment;
        if self.streams.len() >= STREAMS_MAX && !self.streams.contains_key(&id) {
            return Err(Overflow);
        }
        let stream = self.streams.entry(id).or_default();
        let is_new = offset >= stream.consumed && !data.is_empty() && !stream.segments.contains_key(&offset);
        if self.buffered_bytes >= BUFFERED_BYTES_LIMIT {
            self.buffered_bytes -= stream.close();
        } else if is_new && !stream.is_closed {
            self.buffered_bytes += data.len() as u64;
            stream.segments.insert(offset, data);
        }
        if offset == stream.consumed || stream.is_closed {
            stream.reader.iter().for_each(Waker::wake_by_ref);
        }
        self.state(id, true, now).ok_or(Overflow)
    }

    /// Answers the sender's question about a stream.
    pub(crate) fn state(&mut self, id: u64, is_progressing: bool, now: Instant) -> Option<StreamState> {
        let stream = self.streams.get_mut(&id)?;
        stream.seen_at = Some(now);
        if let Some(activity) = stream.activity.as_ref().filter(|_| is_progressing) {
            *activity.progressed_at.lock() = now;
        }
        Some(StreamState {
            stream: id,
            consumed: stream.consumed,
            is_urgent: stream.activity.as_ref().map(|activity| activity.is_urgent()),
            is_full: self.buffered_bytes >= BUFFERED_BYTES_MAX,
        })
    }

    /// Takes the segment at `offset`. If it has not arrived, `waker` is woken when it does.
    pub(crate) fn take(&mut self, id: u64, offset: u64, waker: &Waker) -> Result<Option<Bytes>, Overflow> {
        let stream = self.streams.get_mut(&id).filter(|stream| !stream.is_closed).ok_or(Overflow)?;
        let data = stream.segments.remove(&offset);
        let length = data.as_ref().map_or(0, |data| data.len() as u64);
        self.buffered_bytes -= length;
        stream.consumed = offset + length;
        stream.reader = Some(waker.clone());
        Ok(data)
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        let expired = self.streams.extract_if(|_, stream| {
            stream.reader.is_none() && stream.seen_at.is_none_or(|seen| now >= seen + UNREAD_MAX)
        });
        self.buffered_bytes -= expired.map(|(_, mut stream)| stream.close()).sum::<u64>();
    }
}

#[cfg(test)]
mod tests {
    use runtime::clock;

    use super::*;

    fn insert(inbox: &mut Inbox, offset: u64, data: impl Into<Bytes>) -> StreamState {
        inbox.insert(Segment { stream: 1, offset, data: data.into() }, clock::now()).unwrap()
    }

    #[test]
    fn segments_are_read_once_and_in_order() {
        let mut inbox = Inbox::default();
        insert(&mut inbox, 2, "cd");
        inbox.open(1, None);
        assert_eq!(inbox.take(1, 0, Waker::noop()), Ok(None));
        insert(&mut inbox, 0, "ab");
        insert(&mut inbox, 2, "cd");
        assert_eq!(inbox.take(1, 0, Waker::noop()), Ok(Some("ab".into())));
        assert_eq!(insert(&mut inbox, 0, "ab").consumed, 2);
        assert_eq!(inbox.take(1, 2, Waker::noop()), Ok(Some("cd".into())));
        assert_eq!(inbox.buffered_bytes, 0);
    }

    #[test]
    fn segments_without_a_reader_are_freed() {
        let mut inbox = Inbox::default();
        insert(&mut inbox, 0, "its call never arrives");
        inbox.expire(clock::now() + UNREAD_MAX);
        assert_eq!((inbox.buffered_bytes, inbox.streams.len()), (0, 0));
        inbox.open(1, None);
        insert(&mut inbox, 0, "ab");
        inbox.close(1);
        insert(&mut inbox, 2, "its call was cancelled");
        assert_eq!(inbox.buffered_bytes, 0);
    }

    #[test]
    fn sender_that_ignores_a_full_inbox_loses_its_stream() {
        let mut inbox = Inbox::default();
        inbox.open(1, None);
        let data = Bytes::from(vec![0; 1 << 20]);
        for index in 1..1000 {
            insert(&mut inbox, index << 20, data.clone());
            assert!(inbox.buffered_bytes <= BUFFERED_BYTES_LIMIT);
        }
        assert_eq!(inbox.take(1, 0, Waker::noop()), Err(Overflow));
    }
}
