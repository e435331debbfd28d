//! Tries each holder once per round, and decides whether to start another round after all have failed. Does no I/O.

use std::time::Duration;

use domain::{Digest, NodeId};
use itertools::Itertools as _;

use super::network::SourceError;
use crate::model::error::FetchError;

/// The pause before the first retry round. It doubles with each round.
const PAUSE_MS: u64 = 250;
const PAUSE_MS_MAX: u64 = 2_000;
/// Retry rounds after a failure, once some data has been delivered.
const FAILURE_ROUNDS: u32 = 3;
/// Retry rounds while a holder is busy: a few seconds before the first byte, and about a minute after it.
const BUSY_ROUNDS: u32 = 4;
const BUSY_ROUNDS_STARTED: u32 = 32;

/// The attempts made since data was last received.
#[derive(Debug, Default)]
pub(crate) struct Failover {
    /// Holders that failed in this round.
    tried: Vec<(NodeId, SourceError)>,
    retries: u32,
}

impl Failover {
    pub(crate) fn record_failure(&mut self, node: NodeId, error: SourceError) {
        self.tried.push((node, error));
    }

    /// The first of these holders that has not failed in this round.
    pub(crate) fn next_untried(&self, ordered: Vec<NodeId>) -> Option<NodeId> {
        ordered.into_iter().find(|node| self.failure_of(*node).is_none())
    }

    /// Why the node failed in this round.
    pub(crate) fn failure_of(&self, node: NodeId) -> Option<&SourceError> {
        self.tried.iter().find(|(other, _)| *other == node).map(|(_, error)| error)
    }

    /// True if the node was busy in this round, and has been so only for a few seconds.
    pub(crate) fn is_briefly_busy(&self, node: NodeId) -> bool {
        self.retries < BUSY_ROUNDS && matches!(self.failure_of(node), Some(SourceError::Busy(_)))
    }

    /// Called when data arrives.
    pub(crate) fn reset(&mut self) {
        *self = Failover::default();
    }

    /// True if every source has answered that it cannot supply the blob.
    pub(crate) fn has_only_bad_replicas(&self) -> bool {
        self.tried.iter().all(|(_, error)| matches!(error, SourceError::BadReplica(_)))
    }

    /// True if any holder failed only because it was busy.
    fn is_busy(&self) -> bool {
        self.tried.iter().any(|(_, error)| matches!(error, SourceError::Busy(_)))
    }

    /// Starts the next round and returns the pause before it, or `None` to give up. A read that has started gets more
    /// retries, because a client may be in the middle of a response.
    pub(crate) fn next_round(&mut self, has_started: bool) -> Option<Duration> {
        let limit = match (self.is_busy(), has_started) {
            (true, true) => BUSY_ROUNDS_STARTED,
            (true, false) => BUSY_ROUNDS,
            (false, true) => FAILURE_ROUNDS,
            (false, false) => 0,
        };
        if self.retries >= limit {
            return None;
        }
        let pause_ms = (PAUSE_MS << self.retries.min(10)).min(PAUSE_MS_MAX);
        self.retries += 1;
        self.tried.clear();
        Some(Duration::from_millis(pause_ms))
    }

    /// The error to return when giving up.
    pub(crate) fn error(&self, digest: Digest, peer_name: impl Fn(NodeId) -> String) -> FetchError {
        let detail = self.describe_failures(peer_name);
        if self.is_busy() { FetchError::Busy { digest, detail } } else { FetchError::Unreachable { digest, detail } }
    }

    fn describe_failures(&self, peer_name: impl Fn(NodeId) -> String) -> String {
        self.tried.iter().map(|(node, error)| format!("{}: {error}", peer_name(*node))).join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    /// The total backoff if every attempt fails with `error`.
    fn total_backoff(error: &SourceError, has_started: bool) -> Duration {
        let mut failover = Failover::default();
        let mut total = Duration::ZERO;
        loop {
            failover.record_failure(A, error.clone());
            match failover.next_round(has_started) {
                Some(pause) => total += pause,
                None => return total,
            }
        }
    }

    #[test]
    fn busy_holder_is_retried_longer_than_unreachable_one() {
        let (busy, gone) = (SourceError::Busy("full".to_owned()), SourceError::Unreachable("gone".to_owned()));
        assert_eq!(total_backoff(&gone, false), Duration::ZERO, "fail fast before the first byte");
        assert_eq!(total_backoff(&gone, true), Duration::from_millis(1_750));
        assert_eq!(total_backoff(&busy, false), Duration::from_millis(3_750));
        assert!(total_backoff(&busy, true) > Duration::from_secs(50));
    }

    #[test]
    fn tries_each_holder_once_per_round_and_resets_on_progress() {
        let mut failover = Failover::default();
        failover.record_failure(A, SourceError::BadReplica("bad".to_owned()));
        assert_eq!(failover.next_untried(vec![A, B]), Some(B));
        failover.record_failure(B, SourceError::Busy("full".to_owned()));
        assert_eq!((failover.next_untried(vec![A, B]), failover.is_busy()), (None, true));
        assert_eq!(
            failover.describe_failures(|node| if node == A { "oslo" } else { "lima" }.to_owned()),
            "oslo: bad; lima: full"
        );
        assert_eq!(failover.next_round(true), Some(Duration::from_millis(250)));
        assert_eq!(failover.next_untried(vec![A, B]), Some(A));
        failover.record_failure(A, SourceError::Busy("full".to_owned()));
        assert_eq!(failover.next_round(true), Some(Duration::from_millis(500)));
        failover.reset();
        failover.record_failure(A, SourceError::Busy("full".to_owned()));
        assert_eq!(failover.next_round(true), Some(Duration::from_millis(250)));
    }
}
