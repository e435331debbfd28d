//! The sending side of one body.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use proto::link::StreamState;
use runtime::clock::Instant;

use super::SEGMENT_BYTES_MAX;
use crate::activity::{Activity, Priority};
use crate::inbox::{BUFFERED_BYTES_MAX, STREAM_BYTES_MIN};
use crate::meter::Meter;

/// A stream counts as small up to this length. So many bytes may also be unconsumed before the receiver has shown how
/// fast it reads.
pub(super) const SMALL_BYTES: u64 = 4 << 20;

pub(super) struct OutgoingStream {
    pub(super) activity: Arc<Activity>,
    pub(super) queue: VecDeque<Bytes>,
    pub(super) queued_bytes: u64,
    /// Segments by offset, kept until one of their copies is acknowledged.
    pub(super) unacked: BTreeMap<u64, Bytes>,
    /// The stream with the lowest virtual time goes next, as in weighted fair queueing.
    pub(super) virtual_time: u64,
    pub(super) writer: Option<Waker>,
    sent: u64,
    consumed: u64,
    consumption: Meter,
    /// The limit of the bytes that are sent but not consumed.
    credit: u64,
}

impl OutgoingStream {
    pub(super) fn new(activity: Arc<Activity>, offset: u64, is_receiver_full: bool) -> Self {
        OutgoingStream {
            activity,
            queue: VecDeque::new(),
            queued_bytes: 0,
            unacked: BTreeMap::new(),
            virtual_time: 0,
            writer: None,
            sent: offset,
            consumed: offset,
            consumption: Meter::default(),
            credit: if is_receiver_full { STREAM_BYTES_MIN } else { SMALL_BYTES },
        }
    }

    pub(super) fn can_send(&self) -> bool {
        !self.queue.is_empty() && self.unconsumed() < self.credit
    }

    /// True if the stream waits for the link, and not for its writer or its reader.
    pub(super) fn is_busy(&self) -> bool {
        self.can_send() || !self.unacked.is_empty()
    }

    pub(super) fn unconsumed(&self) -> u64 {
        self.sent - self.consumed
    }

    /// The bytes that have arrived in order, and wait only for their reader.
    pub(super) fn unread(&self) -> u64 {
        self.unacked.first_key_value().map_or(self.sent, |(offset, _)| *offset).saturating_sub(self.consumed)
    }

    /// Sends little more until the next state, if the reader is behind.
    pub(super) fn wait_for_reader(&mut self) {
        if self.unread() > SEGMENT_BYTES_MAX {
            self.credit = STREAM_BYTES_MIN;
        }
    }

    /// Cuts the next segment, and returns it with its offset.
    pub(super) fn take(&mut self, bytes_max: u64) -> Option<(u64, Bytes)> {
        let next = self.queue.front_mut()?;
        let segments = next.len().div_ceil(bytes_max as usize);
        let data = next.split_to(next.len().div_ceil(segments));
        self.queue.pop_front_if(|rest| rest.is_empty());
        let length = data.len() as u64;
        let offset = self.sent;
        let cost_per_byte = match *self.activity.priority.lock() {
            Priority::Urgent if offset < SMALL_BYTES => 1,
            Priority::Urgent => 8,
            Priority::Background => 256,
        };
        self.virtual_time += length * cost_per_byte;
        self.sent += length;
        self.queued_bytes -= length;
        self.unacked.insert(offset, data.clone());
        self.wake();
        Some((offset, data))
    }

    /// The credit follows what the reader has consumed within `period`, so a slow one occupies little memory.
    pub(super) fn record_state(&mut self, state: &StreamState, period: Duration, window: u64, now: Instant) {
        let consumed = state.consumed.clamp(self.consumed, self.sent);
        self.consumption.record(consumed - self.consumed, period, now);
        self.consumed = consumed;
        // A reader that waits for a late segment is not slow.
        let is_waiting = consumed > 0 && self.unacked.contains_key(&consumed);
        let earned = SMALL_BYTES + 3 * self.consumption.bytes(period, now).max(if is_waiting { window } else { 0 });
        self.credit = if state.is_full { STREAM_BYTES_MIN } else { earned.min(BUFFERED_BYTES_MAX) };
        if let Some(is_urgent) = state.is_urgent {
            if is_urgent && !self.activity.is_urgent() {
                self.virtual_time = 0;
            }
            *self.activity.priority.lock() = Priority::urgent_if(is_urgent);
        }
    }

    pub(super) fn wake(&mut self) {
        self.writer.take().into_iter().for_each(Waker::wake);
    }
}
