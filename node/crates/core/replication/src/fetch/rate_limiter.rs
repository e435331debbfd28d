//! Enforces the configured bandwidth limit for background replication between regions.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use runtime::BandwidthLimiter;
use runtime::clock::{self, Instant};

use crate::model::config::CHUNK_BYTES;

/// Target request rate at the bandwidth limit. It is lower if a request would be smaller than one chunk.
const REQUESTS_PER_S: u64 = 2;

/// Shared by all background fetches.
pub(crate) struct RateLimiter {
    /// Bytes per second; 0 means unlimited.
    rate: AtomicU64,
    limiter: BandwidthLimiter,
}

impl RateLimiter {
    pub(super) fn new(rate: Option<u64>) -> Self {
        RateLimiter { rate: AtomicU64::new(rate.unwrap_or_default()), limiter: BandwidthLimiter::default() }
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
    pub(crate) fn request_bytes_max(&self) -> u64 {
        self.rate().map_or(u64::MAX, |rate| (rate / REQUESTS_PER_S / CHUNK_BYTES).max(1) * CHUNK_BYTES)
    }

    /// True while a request waits for its turn, or the last one has not used up its time.
    pub(super) fn is_throttling(&self) -> bool {
        self.limiter.is_throttling()
    }

    /// Reserves bandwidth for `bytes` and returns the time at which the request may start.
    pub(crate) fn reserve(&self, bytes: u64) -> Instant {
        self.rate().map_or_else(clock::now, |rate| self.limiter.reserve(bytes, rate, Duration::ZERO).start)
    }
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

    #[tokio::test(start_paused = true)]
    async fn reservations_are_sequential() {
        let limiter = RateLimiter::new(Some(1000));
        let start = clock::now();
        assert_eq!(limiter.reserve(500), start);
        assert_eq!(limiter.reserve(1000), start + Duration::from_millis(500));
        tokio::time::sleep(Duration::from_secs(9)).await;
        assert_eq!(limiter.reserve(1000), clock::now(), "idle time is not carried over");
    }
}
