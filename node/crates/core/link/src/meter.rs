//! Measures throughput.

use std::collections::VecDeque;
use std::time::Duration;

use runtime::clock::Instant;

/// Counts the bytes of a sliding period.
#[derive(Default)]
pub(crate) struct Meter(VecDeque<(Instant, u64)>);

impl Meter {
    const BUCKETS: u32 = 16;

    pub(crate) fn record(&mut self, bytes: u64, period: Duration, now: Instant) {
        while self.0.pop_front_if(|(start, _)| *start + period < now).is_some() {}
        match self.0.back_mut() {
            Some((start, sum)) if now < *start + period / Self::BUCKETS => *sum += bytes,
            _ => self.0.push_back((now, bytes)),
        }
    }

    pub(crate) fn bytes(&self, period: Duration, now: Instant) -> u64 {
        let oldest = now.checked_sub(period);
        self.0.iter().filter(|(start, _)| Some(*start) >= oldest).map(|(_, bytes)| bytes).sum()
    }
}

/// The average speed over the last few seconds in which bytes were waiting to move. Idle time does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Speed {
    bytes: f64,
    busy: Duration,
    measured_at: Option<Instant>,
}

impl Speed {
    const AVERAGED_OVER: Duration = Duration::from_secs(2);
    /// Fewer bytes show the round trip rather than the speed, unless they took long.
    const BYTES_MIN: f64 = 512.0 * 1024.0;
    /// An older measurement decides nothing, so that a peer that was slow gets another chance.
    const AGE_MAX: Duration = Duration::from_mins(10);

    /// Records bytes that were awaited from `since`. Concurrent transfers count their common time once.
    pub fn record(&mut self, bytes: u64, since: Instant, now: Instant) {
        let waited = now - self.measured_at.map_or(since, |last| last.max(since));
        let kept = self.busy.min(Self::AVERAGED_OVER.saturating_sub(waited));
        if kept < self.busy {
            self.bytes *= kept.div_duration_f64(self.busy);
        }
        *self = Speed { bytes: self.bytes + bytes as f64, busy: kept + waited, measured_at: Some(now) };
    }

    /// The last measurement, in bytes per second.
    pub fn latest(&self) -> Option<f64> {
        let is_known = self.bytes >= Self::BYTES_MIN || self.busy >= Self::AVERAGED_OVER / 2;
        (is_known && !self.busy.is_zero()).then(|| self.bytes / self.busy.as_secs_f64())
    }

    /// Like [`Speed::latest`], if the measurement is recent, and has outlasted TCP's slow start.
    pub fn sustained(&self, now: Instant) -> Option<f64> {
        self.latest().filter(|_| self.busy >= Self::AVERAGED_OVER && self.age(now) < Self::AGE_MAX)
    }

    pub fn age(&self, now: Instant) -> Duration {
        self.measured_at.map_or(Duration::MAX, |last| now - last)
    }
}

#[cfg(test)]
mod tests {
    use runtime::clock;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn idle_time_does_not_lower_the_speed() {
        let start = clock::now();
        let mut speed = Speed::default();
        speed.record(1000, start, start + SECOND);
        speed.record(1000, start + SECOND * 60, start + SECOND * 61);
        assert_eq!(speed.latest(), Some(1000.0));
    }

    #[test]
    fn concurrent_transfers_add_up() {
        let start = clock::now();
        let mut speed = Speed::default();
        speed.record(1000, start, start + SECOND);
        speed.record(1000, start, start + SECOND);
        assert_eq!(speed.latest(), Some(2000.0));
    }

    #[test]
    fn short_or_old_measurement_is_not_sustained() {
        let start = clock::now();
        let mut speed = Speed::default();
        speed.record(1000, start, start + SECOND);
        assert_eq!(speed.sustained(start + SECOND), None);
        speed.record(1000, start, start + SECOND * 2);
        assert_eq!(speed.sustained(start + SECOND * 2), Some(1000.0));
        assert_eq!(speed.sustained(start + SECOND * 2 + Speed::AGE_MAX), None);
    }
}
