//! Enforces the configured bandwidth limit for background replication between regions.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::clock::{self, Instant};

use crate::model::config::CHUNK_BYTES;

/// Target request rate at the bandwidth limit. It is lower if a request would be smaller than one chunk.
const REQUESTS_PER_S: u64 = 2;

/// Shared by all background fetches.
pub(crate) struct RateLimiter {
    /// Bytes per second; 0 means unlimited.
    rate: AtomicU64,
    /// When the reservations made so far end.
    reserved_until: Mutex<Option<Instant>>,
}

impl RateLimiter {
    pub(super) fn new(rate: Option<u64>) -> Self {
        RateLimiter { rate: AtomicU64::new(rate.unwrap_or_default()), reserved_until: Mutex::default() }
    }

    /// Sets the limit, in bytes per second, for future reservations.
    pub(crate) fn set_rate(&self, rate: Option<u64>) {
        self.rate.store(rate.unwrap_or_default(), Ordering::Relaxed);
    }

    pub(super) fn rate(&self) -> Option<u64> {
        Some(self.rate.load(Ordering::Relaxed)).filter(|rate| *rate > 0)
    }

    /// The maximum size of a background request, a multiple of the chunk size. Requests are delayed and then read at
    /// full speed, because unread data would fill the shared HTTP/2 window.
    pub(super) fn request_bytes_max(&self) -> u64 {
        self.rate().map_or(u64::MAX, |rate| (rate / REQUESTS_PER_S / CHUNK_BYTES).max(1) * CHUNK_BYTES)
    }

    /// True while a request waits for its turn, or the last one has not used up its time.
    pub(super) fn is_throttling(&self) -> bool {
        self.reserved_until.lock().is_some_and(|until| clock::now() < until)
    }

    /// Reserves bandwidth for `bytes` and returns the time at which the request may start.
    pub(super) fn reserve(&self, bytes: u64) -> Instant {
        let now = clock::now();
        let Some(rate) = self.rate() else { return now };
        let mut until = self.reserved_until.lock();
        let (begin, end) = next_reservation(*until, now, bytes, rate);
        *until = Some(end);
        begin
    }
}

/// Returns the start and end of a reservation. Idle time earns no burst allowance.
fn next_reservation(until: Option<Instant>, now: Instant, bytes: u64, rate: u64) -> (Instant, Instant) {
    let begin = until.map_or(now, |until| until.max(now));
    (begin, begin + Duration::from_secs_f64(bytes as f64 / rate as f64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_size_is_half_a_second_of_chunks() {
        assert_eq!(RateLimiter::new(Some(512 * 1024)).request_bytes_max(), CHUNK_BYTES);
        assert_eq!(RateLimiter::new(Some(100 * CHUNK_BYTES + 7)).request_bytes_max(), 50 * CHUNK_BYTES);
        assert_eq!(RateLimiter::new(None).request_bytes_max(), u64::MAX);
    }

    #[test]
    fn reservations_are_sequential() {
        let start = clock::now();
        let at = |ms| start + Duration::from_millis(ms);
        let (first, used) = next_reservation(None, start, 500, 1000);
        assert_eq!((first, used), (start, at(500)));
        let (second, used) = next_reservation(Some(used), at(10), 1000, 1000);
        assert_eq!((second, used), (at(500), at(1500)));
        assert_eq!(
            next_reservation(Some(used), at(9000), 1000, 1000),
            (at(9000), at(10_000)),
            "idle time is not carried over"
        );
    }
}
