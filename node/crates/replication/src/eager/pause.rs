//! How long an upload may be paused for its receivers. Pure.
//!
//! A client's response timer starts when its last byte enters the socket buffers, long before this node reads that
//! byte. Pauses are therefore free only while the client certainly has more to send. Over the last buffer's worth of a
//! body, they are limited.

use std::time::Duration;

use domain::limits::SOCKET_BUFFER_BYTES;

/// The longest single pause, so that a cancellation, or a node that forwards the request, never waits for long.
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// The total pause allowed once the client may have sent its last byte.
const FINAL_PAUSES: Duration = Duration::from_secs(10);
/// With an unknown length, any byte may be the last. Such a body earns `FINAL_PAUSES` per socket buffer of data, and
/// accumulates at most this much.
const SAVED_MAX: Duration = Duration::from_secs(2);

/// The remaining pause time of one request.
#[derive(Debug)]
pub(super) struct PauseBudget {
    /// Unread body bytes, if the client declared a length.
    remaining: Option<u64>,
    left: Duration,
}

impl PauseBudget {
    pub(super) fn new(length: Option<u64>) -> Self {
        PauseBudget { remaining: length, left: if length.is_some() { FINAL_PAUSES } else { SAVED_MAX } }
    }

    fn is_client_sending(&self) -> bool {
        self.remaining.is_some_and(|remaining| remaining > SOCKET_BUFFER_BYTES)
    }

    pub(super) fn record_read(&mut self, bytes: u64) {
        match &mut self.remaining {
            Some(remaining) => *remaining = remaining.saturating_sub(bytes),
            None => {
                let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
                let earned = FINAL_PAUSES * bytes / u32::try_from(SOCKET_BUFFER_BYTES).unwrap_or(u32::MAX);
                self.left = (self.left + earned).min(SAVED_MAX);
            }
        }
    }

    pub(super) fn record_pause(&mut self, pause: Duration) {
        if !self.is_client_sending() {
            self.left = self.left.saturating_sub(pause);
        }
    }

    /// The longest pause before the next read.
    pub(super) fn next_pause(&self) -> Duration {
        if self.is_client_sending() { PAUSE_MAX } else { self.left.min(PAUSE_MAX) }
    }

    /// The longest wait after the body has ended.
    pub(super) fn final_wait(&self) -> Duration {
        self.left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: u64 = 64 * 1024;
    const BODY: u64 = 5 * SOCKET_BUFFER_BYTES;

    /// Pauses as long as allowed after each chunk. Returns the time paused before and after the client sent its last
    /// byte.
    fn pause_always(length: Option<u64>) -> (Duration, Duration) {
        let (mut budget, mut before, mut after) = (PauseBudget::new(length), Duration::ZERO, Duration::ZERO);
        for read in (1..=BODY / CHUNK).map(|count| count * CHUNK) {
            budget.record_read(CHUNK);
            let pause = budget.next_pause();
            budget.record_pause(pause);
            *(if BODY - read > SOCKET_BUFFER_BYTES { &mut before } else { &mut after }) += pause;
        }
        (before, after + budget.final_wait())
    }

    #[test]
    fn body_of_known_length_is_paused_freely_until_it_fits_the_buffers() {
        let (before, after) = pause_always(Some(BODY));
        assert!(before > Duration::from_secs(1_000), "{before:?}");
        assert_eq!(after, FINAL_PAUSES);
    }

    #[test]
    fn body_of_unknown_length_is_slowed_but_keeps_the_same_bound() {
        let (before, after) = pause_always(None);
        assert!(before >= FINAL_PAUSES * 4, "{before:?}");
        assert!(after <= FINAL_PAUSES + SAVED_MAX, "{after:?}");
    }
}
