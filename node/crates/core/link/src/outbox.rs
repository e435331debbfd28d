//! Decides which stream's bytes go next, and on which connection.

mod stream;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use domain::limits::BULK_MESSAGE_BYTES;
use proto::link::{ProbeRequest, Segment, StreamState};
use runtime::clock::Instant;

use self::stream::{OutgoingStream, SMALL_BYTES};
use crate::activity::Activity;
use crate::controller::{CONNECTION_BYTES_MIN, CONNECTIONS_MIN, Controller, Limit, SEGMENT_BYTES_MIN};
use crate::meter::{Meter, Speed};
use crate::ports::Ports;

pub(crate) const SEGMENT_BYTES_MAX: u64 = 128 << 10;
/// Unacknowledged segments on one connection.
pub(crate) const CONNECTION_SEGMENTS_MAX: usize = 256;
/// A connection is replaced after this long without an acknowledgement that it owes.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Segments may leave this much ahead of the rate. Ask for more at least twice in this time.
pub(crate) const BURST: Duration = Duration::from_millis(10);
/// After a longer pause, the link measures its rates again.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Added connections are closed after this long without traffic.
const IDLE_MAX: Duration = Duration::from_mins(5);

struct SentSegment {
    stream: u64,
    offset: u64,
    length: u64,
    sent_at: Instant,
}

#[derive(Default)]
struct Connection {
    sent: VecDeque<SentSegment>,
    in_flight: u64,
    acked: Meter,
    /// What `acked` had counted at the last acknowledgement or tick.
    recent_bytes: u64,
    acked_at: Option<Instant>,
    /// Other connections repeat its segments, and it gets no more until it has delivered them.
    is_stalled: bool,
}

impl Connection {
    fn segments(&self) -> impl Iterator<Item = (u64, u64)> {
        self.sent.iter().map(|sent| (sent.stream, sent.offset))
    }
}

/// The stream was closed because its link has failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LinkFailed;

pub(crate) struct Outbox {
    pub(crate) controller: Controller,
    pub(crate) speed: Speed,
    streams: BTreeMap<u64, OutgoingStream>,
    connections: BTreeMap<u64, Connection>,
    ports: Ports,
    /// The streams and offsets of the segments to send again.
    repeats: BTreeSet<(u64, u64)>,
    virtual_time: u64,
    /// The smoothed time from sending a segment to its acknowledgement.
    latency: Duration,
    /// The last acknowledgement, or the end of the last pause.
    active_at: Instant,
    /// Since when an acknowledgement has been due.
    waiting_since: Option<Instant>,
    limit: Option<Limit>,
    /// When the rate allows the next segment.
    send_at: Instant,
    is_receiver_full: bool,
}

impl Outbox {
    pub(crate) fn new(now: Instant) -> Self {
        Outbox {
            controller: Controller::new(now),
            speed: Speed::default(),
            streams: BTreeMap::new(),
            connections: BTreeMap::new(),
            ports: Ports::default(),
            repeats: BTreeSet::new(),
            virtual_time: 0,
            latency: Duration::ZERO,
            active_at: now,
            waiting_since: None,
            limit: None,
            send_at: now,
            is_receiver_full: false,
        }
    }

    /// Begins a stream whose first `offset` bytes were sent on its own call.
    pub(crate) fn open(&mut self, id: u64, activity: Arc<Activity>, offset: u64) {
        self.streams.insert(id, OutgoingStream::new(activity, offset, self.is_receiver_full));
    }

    pub(crate) fn close(&mut self, id: u64) {
        self.streams.remove(&id);
        self.is_receiver_full &= self.has_streams();
    }

    pub(crate) fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    pub(crate) fn busy_streams(&self) -> u64 {
        self.streams.values().filter(|stream| stream.is_busy()).count() as u64
    }

    pub(crate) fn has_urgent_bytes(&self) -> bool {
        self.streams.values().any(|stream| stream.is_busy() && stream.activity.is_urgent())
    }

    /// Ready once the stream can take more bytes or, with `should_flush`, once all of them are acknowledged.
    pub(crate) fn poll(&mut self, id: u64, should_flush: bool, waker: &Waker) -> Poll<Result<(), LinkFailed>> {
        // Acknowledgements come in bursts. A stream whose queue runs empty in one loses its turn to a lower priority.
        let queue_max = (self.controller.window() / self.busy_streams().max(1)).min(4 * BULK_MESSAGE_BYTES as u64);
        let stream = self.streams.get_mut(&id).ok_or(LinkFailed)?;
        let is_flushed = stream.queue.is_empty() && stream.unacked.is_empty();
        let has_space = stream.queue.is_empty() || stream.can_send() && stream.queued_bytes < queue_max;
        if is_flushed || has_space && !should_flush {
            return Poll::Ready(Ok(()));
        }
        stream.writer = Some(waker.clone());
        Poll::Pending
    }

    pub(crate) fn write(&mut self, id: u64, data: Bytes, now: Instant) {
        if now >= self.active_at + PAUSE_MIN && self.busy_streams() == 0 {
            self.controller.restart(now);
            self.active_at = now;
        }
        if let Some(stream) = self.streams.get_mut(&id).filter(|_| !data.is_empty()) {
            stream.queued_bytes += data.len() as u64;
            stream.queue.push_back(data);
        }
    }

    pub(crate) fn add_connection(&mut self, id: u64) {
        self.connections.insert(id, Connection::default());
    }

    pub(crate) fn remove_connection(&mut self, id: u64) {
        self.repeats.extend(self.connections.remove(&id).iter().flat_map(Connection::segments));
    }

    fn healthy_connections(&self) -> impl Iterator<Item = (&u64, &Connection)> {
        self.connections.iter().filter(|(_, connection)| !connection.is_stalled)
    }

    /// The emptiest connection that has space, and a segment size for it. Each may hold what it has recently delivered
    /// in one recovery time, so slow ones get little.
    fn choose_connection(&self, now: Instant) -> Option<(u64, u64)> {
        let usable = self.controller.connections;
        let assumed = if self.controller.has_rates(now) { 0 } else { self.controller.window() / usable as u64 };
        let limit = |connection: &Connection| connection.recent_bytes.max(assumed) + CONNECTION_BYTES_MIN;
        let (id, connection) = self
            .healthy_connections()
            .take(usable)
            .filter(|(_, it)| it.in_flight < limit(it) && it.sent.len() < CONNECTION_SEGMENTS_MAX)
            .min_by_key(|(_, it)| it.in_flight * 1024 / limit(it))?;
        let bytes = (limit(connection) / 6).min(self.controller.window() / 48);
        Some((*id, bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)))
    }

    /// The next segment and its connection. Call this after each change, until it returns `None`.
    pub(crate) fn next_segment(&mut self, now: Instant) -> Option<(u64, Segment)> {
        let in_flight = self.healthy_connections().map(|(_, connection)| connection.in_flight).sum();
        let chosen = self.choose_segment(in_flight, now);
        self.limit = chosen.as_ref().err().copied().flatten();
        let (id, segment) = chosen.ok()?;
        let connection = self.connections.get_mut(&id)?;
        let length = segment.data.len() as u64;
        self.send_at = self.send_at.max(now) + Duration::from_secs_f64(length as f64 / self.controller.rate());
        connection.in_flight += length;
        connection.sent.push_back(SentSegment { stream: segment.stream, offset: segment.offset, length, sent_at: now });
        Some((id, segment))
    }

    /// Fails without a limit if there is nothing to send.
    fn choose_segment(&mut self, in_flight: u64, now: Instant) -> Result<(u64, Segment), Option<Limit>> {
        if self.repeats.is_empty() && !self.streams.values().any(OutgoingStream::can_send) {
            return Err(None);
        }
        if now + BURST < self.send_at {
            return Err(Some(Limit::Rate));
        }
        let has_space = in_flight < self.controller.window();
        let (connection, bytes_max) =
            has_space.then(|| self.choose_connection(now)).flatten().ok_or(Limit::InFlight)?;
        while let Some((stream, offset)) = self.repeats.pop_first() {
            if let Some(data) = self.streams.get(&stream).and_then(|stream| stream.unacked.get(&offset)) {
                return Ok((connection, Segment { stream, offset, data: data.clone() }));
            }
        }
        let ready = self.streams.iter_mut().filter(|(_, stream)| stream.can_send());
        let (id, stream) = ready.min_by_key(|(_, stream)| stream.virtual_time).ok_or(None)?;
        // A stream that was idle has saved up no share.
        self.virtual_time = self.virtual_time.max(stream.virtual_time);
        stream.virtual_time = self.virtual_time;
        let (offset, data) = stream.take(bytes_max).ok_or(None)?;
        Ok((connection, Segment { stream: *id, offset, data }))
    }

    /// Records the acknowledgement of a connection's oldest segment.
    pub(crate) fn record_ack(&mut self, id: u64, state: &StreamState, now: Instant) {
        let period = self.controller.recovery_time();
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Some(SentSegment { stream, offset, length, sent_at }) = connection.sent.pop_front() else { return };
        connection.in_flight -= length;
        connection.acked.record(length, period, now);
        connection.recent_bytes = connection.acked.bytes(period, now);
        connection.acked_at = Some(now);
        connection.is_stalled &= !connection.sent.is_empty();
        self.latency = (self.latency * 15 + (now - sent_at)) / 16;
        self.controller.record_ack(length, now);
        if self.controller.is_saturated {
            self.speed.record(length, self.active_at.max(sent_at), now);
        }
        self.active_at = now;
        self.waiting_since = None;
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.unacked.remove(&offset);
            if stream.unacked.is_empty() {
                stream.wake();
            }
        }
        self.record_state(state, now);
    }

    pub(crate) fn record_state(&mut self, state: &StreamState, now: Instant) {
        let window = self.controller.window();
        let unread: u64 = self.streams.values().map(OutgoingStream::unread).sum();
        if let Some(stream) = self.streams.get_mut(&state.stream) {
            stream.record_state(state, self.controller.recovery_time() * 2, window, now);
            // The receiver is slower than the link, so more bytes would only fill its memory.
            if unread > window.max(SMALL_BYTES) {
                stream.wait_for_reader();
            }
            self.is_receiver_full = state.is_full;
        }
    }

    /// Lists the streams for a probe. Those that wait on a moving link are marked as making progress.
    pub(crate) fn probe(&self, now: Instant) -> ProbeRequest {
        let mut probe = ProbeRequest::default();
        for (id, stream) in &self.streams {
            if stream.is_busy() && now < self.active_at + PAUSE_MIN {
                *stream.activity.progressed_at.lock() = now;
                probe.queued.push(*id);
            } else if stream.is_busy() || stream.unconsumed() > 0 {
                probe.unconsumed.push(*id);
            }
        }
        probe
    }

    /// Handles timeouts, and returns the connections to close.
    pub(crate) fn tick(&mut self, now: Instant) -> Vec<u64> {
        if self.busy_streams() == 0 {
            self.waiting_since = None;
        } else if now >= *self.waiting_since.get_or_insert(now) + SILENCE_MAX * 2 {
            // The replacements of the connections were silent too.
            std::mem::take(&mut self.streams).values_mut().for_each(OutgoingStream::wake);
        } else {
            self.controller.tick(self.limit, now);
        }
        if now >= self.active_at + IDLE_MAX {
            self.controller.connections = CONNECTIONS_MIN;
            self.controller.kept_connections = CONNECTIONS_MIN;
        }
        let period = self.controller.recovery_time();
        let overdue_after = self.latency.max(period * 2 / 3) * 3 / 2;
        let mut closed = Vec::new();
        for (index, (id, connection)) in self.connections.iter_mut().enumerate() {
            connection.recent_bytes = connection.acked.bytes(period, now);
            let Some(oldest) = connection.sent.front().map(|segment| segment.sent_at) else {
                closed.extend((index >= self.controller.open_connections()).then_some(*id));
                continue;
            };
            let silence = now - connection.acked_at.map_or(oldest, |last| last.max(oldest));
            let is_overdue = now >= oldest + overdue_after * if silence >= period * 2 / 3 { 1 } else { 2 };
            if silence >= SILENCE_MAX {
                closed.push(*id);
            } else if is_overdue && !connection.is_stalled {
                connection.is_stalled = true;
                self.repeats.extend(connection.segments());
            }
        }
        closed.iter().for_each(|id| self.remove_connection(*id));
        let is_working = !self.connections.is_empty() && self.waiting_since.is_none_or(|at| now < at + SILENCE_MAX / 2);
        let wanted = self.controller.open_connections();
        self.ports.observe(self.connections.len(), wanted, is_working.then_some(self.active_at), now);
        self.controller.allowed_connections = self.ports.connections_max();
        closed
    }
}
