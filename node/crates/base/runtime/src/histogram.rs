//! A lock-free histogram of durations, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bound of the first bucket. Each further bound is twice the previous one.
const FIRST_BOUND_US: u64 = 1000;
/// The number of finite buckets. The last one ends at about 70 minutes.
const FINITE_BUCKETS: usize = 23;

/// Recording a duration costs two atomic additions.
#[derive(Debug, Default)]
pub struct DurationHistogram {
    buckets: [AtomicU64; FINITE_BUCKETS + 1],
    sum_us: AtomicU64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct HistogramSnapshot {
    /// Each bucket's upper bound in seconds, and its non-cumulative count. The last bound is infinite.
    pub buckets: Vec<(f64, u64)>,
    pub count: u64,
    /// The total duration in seconds.
    pub sum: f64,
}

impl DurationHistogram {
    pub fn record(&self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = (0..FINITE_BUCKETS).find(|bucket| us <= FIRST_BOUND_US << bucket).unwrap_or(FINITE_BUCKETS);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    pub fn snapshot(&self) -> HistogramSnapshot {
        let seconds = |us| Duration::from_micros(us).as_secs_f64();
        let bounds = (0..FINITE_BUCKETS).map(|bucket| seconds(FIRST_BOUND_US << bucket)).chain([f64::INFINITY]);
        let counts = self.buckets.each_ref().map(|count| count.load(Ordering::Relaxed));
        let sum = seconds(self.sum_us.load(Ordering::Relaxed));
        HistogramSnapshot { buckets: bounds.zip(counts).collect(), count: counts.iter().sum(), sum }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_fall_into_buckets_that_double() {
        let histogram = DurationHistogram::default();
        for ms in [0, 1, 2, 3, 1000, 10_000_000] {
            histogram.record(Duration::from_millis(ms));
        }
        let HistogramSnapshot { buckets, count, sum } = histogram.snapshot();
        let filled: Vec<(f64, u64)> = buckets.iter().copied().filter(|(_, count)| *count > 0).collect();
        assert_eq!(filled, [(0.001, 2), (0.002, 1), (0.004, 1), (1.024, 1), (f64::INFINITY, 1)]);
        assert_eq!((count, buckets.len()), (6, 24));
        assert!((sum - 10_001.006).abs() < 1e-6, "{sum}");
    }
}
