//! Monotonic time for deadlines, and wall time. Replicated decisions use cluster time instead, because wall clocks can
//! jump and differ between nodes. The wall clock is used for:
//!
//! - timestamps in audit records, events and status, and for numbering the incarnation in disaster recovery;
//! - the validity of tokens, certificates, signed redirects, webhook and DNSSEC signatures, and DNS cookies;
//! - scheduling: scrubbing, bandwidth hours, pull cache eviction and `Retry-After` dates;
//! - the leader's lease, as a second check beside the monotonic clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Tokio's clock, so that measurements agree with timers even when a test pauses time.
pub use tokio::time::Instant;

/// The current monotonic time.
pub fn now() -> Instant {
    Instant::now()
}

/// Milliseconds since the Unix epoch, or 0 if the clock is set before it.
#[expect(clippy::disallowed_methods, reason = "this is the one place that reads the wall clock")]
pub fn wall_ms() -> u64 {
    #[cfg(feature = "simulated")]
    if let Some(simulated_ms) = crate::simulated::with_machine(|machine| machine.wall_ms()) {
        return simulated_ms;
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// True if a stored wall time is further ahead of `now_ms` than synchronized clocks differ, so one clock was wrong.
pub fn is_future(stored_ms: u64, now_ms: u64) -> bool {
    const SKEW_MS_MAX: u64 = 5_000;
    stored_ms > now_ms.saturating_add(SKEW_MS_MAX)
}

/// The age of a stored wall time. A time in the future counts as infinitely old, so that it delays no work.
pub fn age_ms(stored_ms: u64, now_ms: u64) -> u64 {
    if is_future(stored_ms, now_ms) { u64::MAX } else { now_ms.saturating_sub(stored_ms) }
}

/// Whole milliseconds since `start`, for log fields.
pub fn elapsed_ms(start: Instant) -> u64 {
    u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX)
}
