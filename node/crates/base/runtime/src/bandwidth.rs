//! Shares a bandwidth limit between transfers, by giving each the next free period of time.

use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::{self, Instant};

#[derive(Default)]
pub struct BandwidthLimiter {
    reserved_until: Mutex<Option<Instant>>,
}

impl BandwidthLimiter {
    /// Reserves the period that `bytes` take at `rate` bytes per second, which must be above zero. Up to `burst` of
    /// idle time counts towards it.
    pub fn reserve(&self, bytes: u64, rate: u64, burst: Duration) -> Range<Instant> {
        let now = clock::now();
        let earliest = now.checked_sub(burst).unwrap_or(now);
        let mut until = self.reserved_until.lock();
        let start = until.map_or(now, |until| until.max(earliest));
        start..*until.insert(start + Duration::from_secs_f64(bytes as f64 / rate as f64))
    }

    /// True until the last reserved period ends.
    pub fn is_throttling(&self) -> bool {
        self.reserved_until.lock().is_some_and(|until| clock::now() < until)
    }
}
