//! Enforces a vote lease that is longer than openraft's own. Performs no I/O.
//!
//! Heartbeats and votes reach openraft through a queue, so a check outside it is not atomic with either. A lease is
//! therefore extended only if no vote or campaign was in progress while the heartbeat was being handled.

use std::time::Duration;

use parking_lot::Mutex;
use runtime::clock::{self, Instant};

#[derive(Default)]
pub(super) struct Extension(Mutex<State>);

#[derive(Default)]
struct State {
    until: Option<Instant>,
    permits: usize,
    last_released: Option<Instant>,
}

/// Allows one vote or campaign. Hold it until the request is in openraft's queue.
pub(crate) struct VotePermit<'a>(&'a Extension);

impl Extension {
    /// Refuses permits for `duration` from `received_at`. Returns false if a vote may have followed that heartbeat.
    pub(super) fn extend(&self, received_at: Instant, duration: Duration) -> bool {
        let mut state = self.0.lock();
        // Recorded in either case, so that a stream of vote requests cannot keep the lease short.
        state.until = state.until.max(Some(received_at + duration));
        state.permits == 0 && state.last_released < Some(received_at)
    }

    pub(super) fn permit(&self) -> Option<VotePermit<'_>> {
        let mut state = self.0.lock();
        if state.until > Some(clock::now()) {
            return None;
        }
        state.permits += 1;
        Some(VotePermit(self))
    }
}

impl Drop for VotePermit<'_> {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.permits -= 1;
        state.last_released = Some(clock::now());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn lease_holds_after_timing_is_shortened() {
        let extension = Extension::default();
        assert!(extension.extend(clock::now(), SECOND * 4));
        assert!(extension.extend(clock::now(), SECOND * 2));
        advance(SECOND * 3).await;
        assert!(extension.permit().is_none());
        advance(SECOND).await;
        assert!(extension.permit().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeat_that_overlaps_a_vote_gets_no_extension() {
        let (extension, received_at) = (Extension::default(), clock::now());
        let permit = extension.permit().unwrap();
        assert!(!extension.extend(received_at, SECOND));
        drop(permit);
        advance(SECOND).await;
        assert!(!extension.extend(received_at, SECOND));
        assert!(extension.extend(clock::now(), SECOND));
    }
}
