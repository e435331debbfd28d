//! Exponential backoff with jitter.

use std::time::Duration;

/// Delays that double from `first` up to `max`. Each is randomized to between 50% and 100% of its step.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    attempt: u32,
}

impl Backoff {
    pub fn new(first: Duration, max: Duration) -> Self {
        Backoff { first, max, attempt: 0 }
    }

    pub fn next_delay(&mut self) -> Duration {
        let step = self.first.saturating_mul(1u32 << self.attempt.min(20)).min(self.max);
        self.attempt = self.attempt.saturating_add(1);
        let half = step / 2;
        let spread = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).max(1);
        half + Duration::from_nanos(crate::random::below(spread))
    }

    /// Call this after a success.
    pub fn reset(&mut self) {
        self.attempt = 0;
    }

    /// The number of delays since the last reset.
    pub fn attempts(&self) -> u32 {
        self.attempt
    }
}
