//! Separates a peer's distance from the time that packets to it spend in queues.

use std::collections::VecDeque;
use std::time::Duration;

use runtime::clock::Instant;

/// The distance grows only if this many probes in a row show it on an idle link.
const IDLE_SAMPLES: usize = 3;

#[derive(Clone, Copy)]
struct Sample {
    round_trip: Duration,
    /// Includes the unknown offset between the two clocks, so only differences have a meaning.
    one_way_us: i128,
}

impl Sample {
    fn min(self, other: Sample) -> Sample {
        Sample { round_trip: self.round_trip.min(other.round_trip), one_way_us: self.one_way_us.min(other.one_way_us) }
    }
}

/// The probes of one connection.
pub(crate) struct DelayEstimator {
    epoch: Instant,
    /// When each unanswered probe was sent.
    pub(crate) unanswered: VecDeque<Instant>,
    fastest: Option<Sample>,
    idle_samples: Vec<Sample>,
}

impl DelayEstimator {
    pub(crate) fn new(now: Instant) -> Self {
        DelayEstimator { epoch: now, unanswered: VecDeque::new(), fastest: None, idle_samples: Vec::new() }
    }

    /// The round trip without queues.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.fastest.map(|sample| sample.round_trip)
    }

    pub(crate) fn needs_more_samples(&self) -> bool {
        self.fastest.is_none() || !self.idle_samples.is_empty()
    }

    /// Returns how long the oldest unanswered probe was queued on its way to the peer.
    pub(crate) fn record_reply(&mut self, received_us: u64, is_idle: bool, now: Instant) -> Option<Duration> {
        let sent = self.unanswered.pop_front()?;
        let one_way_us = i128::from(received_us) - (sent - self.epoch).as_micros() as i128;
        let sample = Sample { round_trip: now - sent, one_way_us };
        self.idle_samples.push(sample);
        if !is_idle {
            self.idle_samples.clear();
        } else if self.idle_samples.len() == IDLE_SAMPLES {
            self.fastest = self.idle_samples.drain(..).reduce(Sample::min);
        }
        let fastest = *self.fastest.insert(self.fastest.map_or(sample, |fastest| fastest.min(sample)));
        // The one-way delay ignores the queue in the other direction, and the round trip ignores the drift of clocks.
        let one_way = Duration::from_micros(u64::try_from(one_way_us - fastest.one_way_us).unwrap_or(u64::MAX));
        Some(one_way.min(sample.round_trip - fastest.round_trip))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The queueing delay of the last probe, and the distance. Each probe has its one-way delay and its round trip.
    fn measure_ms(probes: &[(u64, u64)], is_idle: bool) -> (u128, u128) {
        let start = runtime::clock::now();
        let mut estimator = DelayEstimator::new(start);
        let mut queued = None;
        for (there, round_trip) in probes {
            estimator.unanswered.push_back(start);
            queued = estimator.record_reply(there * 1000, is_idle, start + Duration::from_millis(*round_trip));
        }
        (queued.unwrap().as_millis(), estimator.round_trip().unwrap().as_millis())
    }

    #[test]
    fn only_a_queue_towards_the_peer_counts() {
        assert_eq!(measure_ms(&[(50, 100), (90, 140)], false), (40, 100));
        assert_eq!(measure_ms(&[(50, 100), (50, 140)], false), (0, 100), "the queue is on the way back");
        assert_eq!(measure_ms(&[(50, 100), (90, 100)], false), (0, 100), "the peer's clock runs fast");
    }

    #[test]
    fn distance_grows_only_while_the_link_is_idle() {
        let probes = [[(1, 2); 3], [(50, 100); 3]].concat();
        assert_eq!(measure_ms(&probes, true).1, 100);
        assert_eq!(measure_ms(&probes, false).1, 2);
    }
}
