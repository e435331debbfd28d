//! How long an upload may be paused for its receivers. Pure.
//!
//! A client's response timer starts when its last byte enters the socket buffers, long before this node reads that
//! byte. Pauses are therefore free only while the client certainly has more to send. Over the last buffer's worth of a
//! body, they are limited, unless the client has no such timer.

use std::time::Duration;

use domain::limits::SOCKET_BUFFER_BYTES;

/// The longest single pause, so that a cancellation, or a node that forwards the request, never waits for long.
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// The total pause allowed once the client may have sent its last byte, if the request also has data to commit.
const FINAL_PAUSES: Duration = Duration::from_secs(10);
/// With an unknown length, any byte may be the last. Such a body earns its final pauses per socket buffer of data, and
/// accumulates at most this much.
const SAVED_MAX: Duration = Duration::from_secs(2);

/// The remaining pause time of one request.
#[derive(Debug)]
pub(super) struct PauseBudget {
    /// Unread body bytes, if the client declared a length.
    remaining: Option<u64>,
    has_timeout: bool,
    final_pauses: Duration,
    left: Duration,
}

impl PauseBudget {
    /// See [`super::UploadRequest`] for `wait_max`.
    pub(super) fn new(length: Option<u64>, is_closing: bool, wait_max: Option<Duration>) -> Self {
        let longest = wait_max.unwrap_or(FINAL_PAUSES);
        // A streamed chunk and the empty PUT after it each do only half of the work, so they have more time to spare.
        let is_streamed = if is_closing { length == Some(0) } else { length.is_none() };
        let final_pauses = if is_streamed { longest } else { longest.min(FINAL_PAUSES) };
        let left = if length.is_some() { final_pauses } else { SAVED_MAX };
        PauseBudget { remaining: length, has_timeout: wait_max.is_some(), final_pauses, left }
    }

    fn is_pause_free(&self) -> bool {
        !self.has_timeout || self.remaining.is_some_and(|remaining| remaining > SOCKET_BUFFER_BYTES)
    }

    pub(super) fn record_read(&mut self, bytes: u64) {
        match &mut self.remaining {
            Some(remaining) => *remaining = remaining.saturating_sub(bytes),
            None => {
                let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
                let buffer_bytes = u32::try_from(SOCKET_BUFFER_BYTES).unwrap_or(u32::MAX);
                let earned = self.final_pauses.saturating_mul(bytes) / buffer_bytes;
                self.left = (self.left + earned).min(SAVED_MAX);
            }
        }
    }

    pub(super) fn record_pause(&mut self, pause: Duration) {
        if !self.is_pause_free() {
            self.left = self.left.saturating_sub(pause);
        }
    }

    /// The longest pause before the next read.
    pub(super) fn next_pause(&self) -> Duration {
        if self.is_pause_free() { PAUSE_MAX } else { self.left.min(PAUSE_MAX) }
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
    const WAIT_MAX: Duration = Duration::from_secs(15);

    /// Pauses as long as allowed after each chunk. Returns the time paused before and after the client sent its last
    /// byte.
    fn pause_always(mut budget: PauseBudget) -> (Duration, Duration) {
        let (mut before, mut after) = (Duration::ZERO, Duration::ZERO);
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
        let (before, after) = pause_always(PauseBudget::new(Some(BODY), true, Some(WAIT_MAX)));
        assert!(before > Duration::from_secs(1_000), "{before:?}");
        assert_eq!(after, FINAL_PAUSES);
    }

    #[test]
    fn body_of_unknown_length_is_slowed_but_keeps_the_same_bound() {
        let (before, after) = pause_always(PauseBudget::new(None, true, Some(WAIT_MAX)));
        assert!(before >= FINAL_PAUSES * 4, "{before:?}");
        assert!(after <= FINAL_PAUSES + SAVED_MAX, "{after:?}");
    }

    #[test]
    fn streamed_chunk_and_its_closing_request_use_the_whole_wait() {
        let (before, after) = pause_always(PauseBudget::new(None, false, Some(WAIT_MAX)));
        assert!(before >= WAIT_MAX * 4, "{before:?}");
        assert!(after <= WAIT_MAX + SAVED_MAX, "{after:?}");
        assert_eq!(PauseBudget::new(Some(0), true, Some(WAIT_MAX)).final_wait(), WAIT_MAX);
    }

    #[test]
    fn short_response_deadline_shortens_the_pauses() {
        let wait_max = Duration::from_secs(1);
        assert_eq!(pause_always(PauseBudget::new(Some(BODY), true, Some(wait_max))).1, wait_max);
    }

    #[test]
    fn client_without_a_timeout_is_paused_freely_to_its_last_byte() {
        let (before, after) = pause_always(PauseBudget::new(None, false, None));
        assert!(before + after >= PAUSE_MAX * u32::try_from(BODY / CHUNK).unwrap());
    }
}
