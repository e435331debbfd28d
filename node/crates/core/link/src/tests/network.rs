//! Runs an outbox and an inbox over a modelled network, in steps of one millisecond.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use proto::link::{Segment, StreamState};
use runtime::clock::{self, Instant};

use crate::activity::{Activity, Priority};
use crate::inbox::Inbox;
use crate::outbox::Outbox;

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(150);
static MESSAGE: [u8; 256 << 10] = [0; _];

enum Event {
    /// TCP has passed a segment on to the bottleneck.
    Sent(u64, Segment),
    Arrived(u64, Segment),
    Acked(u64, StreamState),
    Probed(Duration, Vec<StreamState>),
}

pub(super) struct Stream {
    pub(super) unwritten: u64,
    pub(super) received: u64,
    pub(super) is_read: bool,
    pub(super) has_failed: bool,
    pub(super) at_receiver: Arc<Activity>,
}

/// One bottleneck with an endless queue. Rates are in bytes per second.
pub(super) struct Network {
    pub(super) rate: f64,
    /// What loss or socket buffers leave to one connection.
    pub(super) connection_rate: f64,
    /// All connections together are held to `connection_rate`, without any queue.
    pub(super) is_policed: bool,
    pub(super) foreign_delay: Duration,
    /// Connections with a lower id deliver nothing.
    pub(super) dead_below: u64,
    /// The ports that a NAT gateway has for data connections.
    pub(super) nat_ports: usize,
    closed_at: Vec<Instant>,
    pub(super) outbox: Outbox,
    pub(super) inbox: Inbox,
    pub(super) streams: Vec<Stream>,
    pub(super) now: Instant,
    /// When each connection has sent what it holds.
    pub(super) connections: BTreeMap<u64, Instant>,
    opened: u64,
    policer_free_at: Instant,
    bottleneck_free_at: Instant,
    next_tick: Instant,
    events: BTreeMap<Instant, Vec<Event>>,
}

/// The averages of one run.
#[derive(Debug)]
pub(super) struct Outcome {
    /// The part of the bottleneck's rate that each stream got.
    pub(super) shares: Vec<f64>,
    pub(super) queue: Duration,
}

impl Network {
    pub(super) fn new(rate: f64) -> Network {
        let now = clock::now();
        let mut outbox = Outbox::new(now);
        outbox.controller.round_trip = ROUND_TRIP;
        Network {
            rate,
            connection_rate: rate,
            is_policed: false,
            foreign_delay: Duration::ZERO,
            dead_below: 0,
            nat_ports: usize::MAX,
            closed_at: Vec::new(),
            outbox,
            inbox: Inbox::default(),
            streams: Vec::new(),
            now,
            connections: BTreeMap::new(),
            opened: 0,
            policer_free_at: now,
            bottleneck_free_at: now,
            next_tick: now,
            events: BTreeMap::new(),
        }
    }

    pub(super) fn add_stream(&mut self, priority: Priority, bytes: u64) {
        let id = self.streams.len() as u64;
        let at_receiver = Arc::new(Activity::new(priority, self.now));
        self.outbox.open(id, Arc::new(Activity::new(priority, self.now)), 0);
        self.inbox.open(id, Some(at_receiver.clone()));
        self.streams.push(Stream { unwritten: bytes, received: 0, is_read: true, has_failed: false, at_receiver });
    }

    pub(super) fn run(&mut self, milliseconds: u32) -> Outcome {
        let before = Vec::from_iter(self.streams.iter().map(|stream| stream.received));
        let mut queue = Duration::ZERO;
        for _ in 0..milliseconds {
            self.now += Duration::from_millis(1);
            while let Some(due) = self.events.first_entry().filter(|entry| *entry.key() <= self.now) {
                due.remove().into_iter().for_each(|event| self.handle(event));
            }
            if self.now >= self.next_tick {
                self.tick();
            }
            self.move_bytes();
            queue += self.bottleneck_free_at - self.now;
        }
        let capacity = self.rate * f64::from(milliseconds) / 1000.0;
        let shares =
            self.streams.iter().zip(before).map(|(stream, before)| (stream.received - before) as f64 / capacity);
        Outcome { shares: shares.collect(), queue: queue / milliseconds }
    }

    /// The gateway frees a port two minutes after its connection has closed.
    pub(super) fn used_ports(&self) -> usize {
        self.connections.len() + self.closed_at.iter().filter(|at| self.now < **at + Duration::from_mins(2)).count()
    }

    fn schedule(&mut self, time: Instant, event: Event) {
        self.events.entry(time).or_default().push(event);
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Sent(id, _) if id < self.dead_below => {}
            Event::Sent(id, segment) => {
                let duration = Duration::from_secs_f64(segment.data.len() as f64 / self.rate);
                self.bottleneck_free_at = self.bottleneck_free_at.max(self.now) + duration;
                self.schedule(
                    self.bottleneck_free_at + self.foreign_delay + ROUND_TRIP / 2,
                    Event::Arrived(id, segment),
                );
            }
            Event::Arrived(id, segment) => {
                let state = self.inbox.insert(segment, self.now).unwrap();
                self.schedule(self.now + ROUND_TRIP / 2, Event::Acked(id, state));
            }
            Event::Acked(id, state) => self.outbox.record_ack(id, &state, self.now),
            Event::Probed(delay, states) => {
                self.outbox.controller.record_delay(delay);
                states.iter().for_each(|state| self.outbox.record_state(state, self.now));
            }
        }
    }

    fn tick(&mut self) {
        self.next_tick = self.now + ROUND_TRIP / 4;
        let closed = self.outbox.tick(self.now);
        self.connections.retain(|id, _| !closed.contains(id));
        self.closed_at.extend(closed.iter().map(|_| self.now));
        while self.connections.len() < self.outbox.controller.open_connections() && self.used_ports() < self.nat_ports {
            self.connections.insert(self.opened, self.now);
            self.outbox.add_connection(self.opened);
            self.opened += 1;
        }
        let probe = self.outbox.probe(self.now);
        let listed = probe.queued.iter().chain(&probe.unconsumed);
        let states = listed.filter_map(|id| self.inbox.state(*id, probe.queued.contains(id), self.now)).collect();
        let delay = self.bottleneck_free_at - self.now + self.foreign_delay;
        self.schedule(self.now + delay + ROUND_TRIP, Event::Probed(delay, states));
    }

    fn move_bytes(&mut self) {
        for (id, stream) in (0..).zip(&mut self.streams) {
            while stream.unwritten > 0
                && !stream.has_failed
                && let Poll::Ready(result) = self.outbox.poll(id, false, Waker::noop())
            {
                stream.has_failed = result.is_err();
                let length = stream.unwritten.min(MESSAGE.len() as u64);
                stream.unwritten -= length;
                self.outbox.write(id, Bytes::from_static(&MESSAGE[..length as usize]), self.now);
            }
            while stream.is_read
                && let Some(data) = self.inbox.take(id, stream.received, Waker::noop()).unwrap()
            {
                stream.received += data.len() as u64;
            }
        }
        while let Some((id, segment)) = self.outbox.next_segment(self.now) {
            let free_at =
                if self.is_policed { &mut self.policer_free_at } else { self.connections.get_mut(&id).unwrap() };
            let start = self.now.max(*free_at);
            *free_at = start + Duration::from_secs_f64(segment.data.len() as f64 / self.connection_rate);
            self.schedule(start, Event::Sent(id, segment));
        }
    }
}
