//! Decides how fast a link sends, and over how many connections.
//!
//! TCP still controls each connection. This controller adds what one connection cannot know. It paces all of them
//! together at the link's capacity, so that the network's queue stays short for Raft. It adds connections while each is
//! held back by loss or by its socket buffer.

use std::time::Duration;

use runtime::clock::Instant;

use crate::meter::Meter;

pub(crate) const SEGMENT_BYTES_MIN: u64 = 4 << 10;
/// What a new link is assumed to carry in one round trip.
const INITIAL_BYTES: f64 = 32_768.0;
/// Bytes per second.
const CAPACITY_MIN: f64 = 16_384.0;
/// The link may have become slower during a pause, so it sends only this much before its first acknowledgement.
const WINDOW_AFTER_PAUSE: u64 = 4 << 20;
/// Shared by the busy links of a node, as is [`NODE_CONNECTIONS_MAX`].
const NODE_WINDOW_MAX: u64 = 64 << 20;
/// With less in flight, a connection has too few packets to repair a loss without a timeout.
pub(crate) const CONNECTION_BYTES_MIN: u64 = 32 << 10;
/// These stay open, even if a slow link uses fewer.
pub(crate) const CONNECTIONS_MIN: usize = 8;
pub(crate) const CONNECTIONS_MAX: usize = 64;
const NODE_CONNECTIONS_MAX: usize = 256;
/// The queue may delay packets by a fifth of the round trip, and at least by this much.
const TARGET_DELAY_MIN: Duration = Duration::from_millis(25);
/// After so many rounds without a queue, the rate doubles in each round, as it does on a new link.
const QUIET_ROUNDS_MAX: u32 = 9;
/// New connections need this many rounds for their handshakes and their slow start.
const TRIAL_ROUNDS: u32 = 8;
/// The pause after more connections have not helped.
const TRIAL_PAUSE: Duration = Duration::from_secs(5);
/// How long the link assumes that other traffic fills the queue, before it checks again.
const FOREIGN_DELAY_LIFETIME: Duration = Duration::from_secs(10);

/// What keeps waiting bytes from being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    Rate,
    /// TCP has not delivered the earlier ones.
    InFlight,
}

/// What the node's other links are doing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodeLoad {
    pub(crate) other_busy_links: usize,
    /// Clients wait for another link but not for this one. The two may share the node's uplink.
    pub(crate) should_yield: bool,
}

/// The observations of about one round trip.
#[derive(Default)]
struct Round {
    shortest_delay: Option<Duration>,
    ticks: u32,
    limited_ticks: u32,
    in_flight_ticks: u32,
}

/// The state before connections were added.
#[derive(Clone, Copy)]
struct Trial {
    connections: usize,
    rate: f64,
    rounds: u32,
}

pub(crate) struct Controller {
    pub(crate) round_trip: Duration,
    /// How many connections get segments.
    pub(crate) connections: usize,
    /// The most that have got segments lately. They stay open, because each new connection would take another NAT port.
    pub(crate) kept_connections: usize,
    /// The limit that [`crate::ports`] has found.
    pub(crate) allowed_connections: usize,
    pub(crate) load: NodeLoad,
    /// Bytes waited for the link during most of the last round.
    pub(crate) is_saturated: bool,
    /// Bytes per second. `None` until the first acknowledgement.
    capacity: Option<f64>,
    quiet_rounds: u32,
    started: Instant,
    acked: Meter,
    acked_since_start: u64,
    latest_delay: Duration,
    /// The values of `latest_delay` at the last ticks. A single high one comes from a lost probe or a busy CPU.
    delays: [Duration; 3],
    round: Round,
    round_ends: Instant,
    last_rate: f64,
    /// The highest rate since the delay exceeded its target.
    congested_rate: f64,
    /// The delay that other traffic causes, and until when it is tolerated.
    foreign_delay: Option<(Duration, Instant)>,
    trial: Option<Trial>,
    next_trial: Instant,
}

impl Controller {
    pub(crate) fn new(now: Instant) -> Self {
        Controller {
            round_trip: Duration::ZERO,
            connections: CONNECTIONS_MIN,
            kept_connections: CONNECTIONS_MIN,
            allowed_connections: CONNECTIONS_MAX,
            load: NodeLoad::default(),
            is_saturated: false,
            capacity: None,
            quiet_rounds: QUIET_ROUNDS_MAX,
            started: now,
            acked: Meter::default(),
            acked_since_start: 0,
            latest_delay: Duration::ZERO,
            delays: Default::default(),
            round: Round::default(),
            round_ends: now,
            last_rate: 0.0,
            congested_rate: 0.0,
            foreign_delay: None,
            trial: None,
            next_trial: now,
        }
    }

    /// Called when bytes arrive after a pause.
    pub(crate) fn restart(&mut self, now: Instant) {
        let Controller { round_trip, connections, load, capacity, quiet_rounds, foreign_delay, .. } = *self;
        let Controller { kept_connections, allowed_connections, .. } = *self;
        let new = Controller { kept_connections, allowed_connections, ..Controller::new(now) };
        *self = Controller { round_trip, connections, load, capacity, quiet_rounds, foreign_delay, ..new };
    }

    fn capacity(&self) -> f64 {
        self.capacity.unwrap_or_else(|| INITIAL_BYTES / self.round_trip.max(TARGET_DELAY_MIN).as_secs_f64())
    }

    fn tolerated_delay(&self) -> Duration {
        self.foreign_delay.filter(|_| !self.load.should_yield).map_or(Duration::ZERO, |(delay, _)| delay)
    }

    fn target_delay(&self) -> Duration {
        // On a slow link, one segment alone takes longer than the usual target.
        let segment_time = Duration::from_secs_f64(SEGMENT_BYTES_MIN as f64 / self.capacity());
        (self.round_trip / 5).max(TARGET_DELAY_MIN).max(segment_time) / if self.load.should_yield { 2 } else { 1 }
    }

    /// 0 without a queue, and 1 at the target.
    fn congestion_at(&self, delay: Duration) -> f64 {
        delay.saturating_sub(self.tolerated_delay()).div_duration_f64(self.target_delay())
    }

    fn congestion(&self) -> f64 {
        self.congestion_at(self.delays.into_iter().min().unwrap_or_default())
    }

    /// A round trip with the intended queue.
    pub(crate) fn round_time(&self) -> Duration {
        self.round_trip + self.tolerated_delay() + self.target_delay()
    }

    /// The time in which TCP delivers a segment although a packet is lost. Rates are measured over this period.
    pub(crate) fn recovery_time(&self) -> Duration {
        self.round_time() * 5 / 2
    }

    /// False until the link has been sending for long enough to know its rates.
    pub(crate) fn has_rates(&self, now: Instant) -> bool {
        now >= self.started + self.round_trip + self.recovery_time()
    }

    /// Bytes per second. Above the capacity, the rate builds a queue or finds more capacity, and below it drains one.
    /// The two balance at half the target delay. A steeper slope would oscillate, because probes are a round trip old.
    pub(crate) fn rate(&self) -> f64 {
        let gain = 1.08 + 0.02 * f64::from(self.quiet_rounds.pow(2)) - 0.16 * self.congestion();
        self.capacity() * gain.max(0.5)
    }

    /// The limit of the unacknowledged bytes.
    pub(crate) fn window(&self) -> u64 {
        let needed = (self.capacity() * self.recovery_time().as_secs_f64() * 1.25) as u64;
        let share = NODE_WINDOW_MAX / (self.load.other_busy_links as u64 + 1);
        let allowed = share.min(WINDOW_AFTER_PAUSE + 2 * self.acked_since_start);
        needed.max(self.connections as u64 * 2 * SEGMENT_BYTES_MIN).min(allowed)
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.kept_connections.min(self.allowed_connections).max(CONNECTIONS_MIN)
    }

    pub(crate) fn record_delay(&mut self, delay: Duration) {
        self.latest_delay = delay;
        self.round.shortest_delay = Some(self.round.shortest_delay.map_or(delay, |shortest| shortest.min(delay)));
    }

    pub(crate) fn record_ack(&mut self, bytes: u64, now: Instant) {
        self.acked.record(bytes, self.recovery_time(), now);
        self.acked_since_start += bytes;
        // A short period follows growth quickly, but overestimates when a repaired loss releases a burst of segments.
        if self.is_growing() {
            let period = self.round_time() * 3 / 4;
            self.capacity = Some(self.capacity().max(self.acked.bytes(period, now) as f64 / period.as_secs_f64()));
        }
    }

    fn is_growing(&self) -> bool {
        self.quiet_rounds == QUIET_ROUNDS_MAX
    }

    /// Call this several times in each round, while bytes are waiting or in flight.
    pub(crate) fn tick(&mut self, limit: Option<Limit>, now: Instant) {
        self.delays = [self.delays[1], self.delays[2], self.latest_delay];
        if self.congestion() > 0.6 {
            self.quiet_rounds = 0;
        }
        self.round.ticks += 1;
        self.round.limited_ticks += u32::from(limit.is_some());
        self.round.in_flight_ticks += u32::from(limit == Some(Limit::InFlight));
        if now < self.round_ends {
            return;
        }
        self.round_ends = now + self.round_time();
        self.foreign_delay.take_if(|(_, until)| now >= *until);
        let Round { shortest_delay, ticks, limited_ticks, in_flight_ticks } = std::mem::take(&mut self.round);
        let is_quiet = shortest_delay.is_some_and(|delay| self.congestion_at(delay) < 0.25) && self.congestion() < 0.4;
        self.quiet_rounds =
            (self.quiet_rounds + u32::from(is_quiet && limited_ticks * 2 > ticks)).min(QUIET_ROUNDS_MAX);
        self.is_saturated = limited_ticks * 2 > ticks && self.has_rates(now);
        if self.is_saturated {
            let rate = self.acked.bytes(self.recovery_time(), now) as f64 / self.recovery_time().as_secs_f64();
            let is_tcp_behind = in_flight_ticks * 2 > ticks;
            if is_tcp_behind || !self.is_growing() {
                self.capacity = Some((self.capacity() * 0.75 + rate * 0.25).max(CAPACITY_MIN));
            }
            self.detect_foreign_queue(shortest_delay.filter(|_| !is_tcp_behind), rate, now);
            // Even a short queue shows that the link is full, if it never drains.
            let has_space =
                shortest_delay.is_some_and(|delay| self.congestion_at(delay) < 0.1) && self.quiet_rounds > 2;
            // During its slow start, TCP gets faster without help.
            let is_steady = rate < std::mem::replace(&mut self.last_rate, rate) * 1.25;
            self.adjust_connections(is_tcp_behind, has_space && is_steady, rate, now);
        }
    }

    /// While its own bytes fill the queue, sending less costs this link no throughput. If it does, other traffic fills
    /// the queue, and yielding to that would starve the link.
    fn detect_foreign_queue(&mut self, delay: Option<Duration>, rate: f64, now: Instant) {
        let Some(delay) = delay.filter(|delay| self.congestion_at(*delay) > 0.6 && !self.load.should_yield) else {
            self.congested_rate = 0.0;
            return;
        };
        self.congested_rate = self.congested_rate.max(rate.min(self.capacity()));
        if rate.max(self.capacity()) < self.congested_rate * 0.7 || self.capacity() <= CAPACITY_MIN {
            self.foreign_delay = Some((delay, now + FOREIGN_DELAY_LIFETIME));
            self.quiet_rounds = QUIET_ROUNDS_MAX * 2 / 3;
            self.congested_rate = 0.0;
        }
    }

    fn adjust_connections(&mut self, is_tcp_behind: bool, may_add: bool, rate: f64, now: Instant) {
        if let Some(trial) = self.trial.take() {
            let has_gained = rate > trial.rate * 1.1;
            if trial.rounds < if has_gained { TRIAL_ROUNDS / 2 } else { TRIAL_ROUNDS } {
                self.trial = Some(Trial { rounds: trial.rounds + 1, ..trial });
                return;
            }
            // A link that has reached its capacity keeps the connections, because CUBIC will slow down again.
            if !has_gained && (is_tcp_behind || self.is_growing()) {
                self.connections = trial.connections;
                self.next_trial = now + TRIAL_PAUSE;
            }
        }
        let share = (NODE_CONNECTIONS_MAX / (self.load.other_busy_links + 1)).min(self.allowed_connections);
        let share = share.clamp(CONNECTIONS_MIN, CONNECTIONS_MAX);
        let filled = (self.window() / CONNECTION_BYTES_MIN).max(1) as usize;
        if is_tcp_behind && may_add && self.connections < share && now >= self.next_trial {
            self.trial = Some(Trial { connections: self.connections, rate, rounds: 1 });
            self.connections *= 2;
        } else if self.quiet_rounds == 0 {
            self.connections = self.connections.min(filled);
        }
        self.connections = self.connections.clamp(filled.min(CONNECTIONS_MIN), share);
        self.kept_connections = self.kept_connections.clamp(self.connections, share);
    }
}
