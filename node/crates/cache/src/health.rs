//! Failures of a source, the backoff that follows them, and this node's counters.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use runtime::clock::Instant;
use upstream::ErrorKind;

pub(crate) const BACKOFF_FIRST: Duration = Duration::from_secs(1);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// HTTP 429. All other kinds are HTTP 503.
    RateLimited,
    /// No response arrived.
    Unreachable,
    /// A server error, or an address that leads back to this cluster.
    Outage,
    /// Repeating a rejected password can lock the account.
    LoginRejected,
    /// Concerns only this request.
    Failed,
}

/// Why a source could not answer. It never means that the content does not exist.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub kind: FailureKind,
    pub message: String,
    pub retry_after: Option<Duration>,
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, message: impl ToString) -> Self {
        Failure { kind, message: message.to_string(), retry_after: None }
    }

    pub(crate) fn other(message: impl ToString) -> Self {
        Failure::new(FailureKind::Failed, message)
    }

    /// The upstream client observes rate limits itself, separately for each class of request.
    pub(crate) fn should_back_off(&self) -> bool {
        matches!(self.kind, FailureKind::Unreachable | FailureKind::Outage | FailureKind::LoginRejected)
    }
}

impl From<state::view::Error> for Failure {
    fn from(error: state::view::Error) -> Self {
        Failure::other(error)
    }
}

impl From<&upstream::Error> for FailureKind {
    fn from(error: &upstream::Error) -> Self {
        match error.kind {
            ErrorKind::RateLimited => FailureKind::RateLimited,
            ErrorKind::Unavailable if error.status.is_none() => FailureKind::Unreachable,
            ErrorKind::Unavailable | ErrorKind::Misconfigured => FailureKind::Outage,
            // A 403 may concern only one repository.
            ErrorKind::Denied if !error.is_repository_hidden() && error.status != Some(403) => {
                FailureKind::LoginRejected
            }
            _ => FailureKind::Failed,
        }
    }
}

/// What this node has recently seen of a source.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The last delay. Zero after a success.
    delay: Duration,
    backoff: Option<(Instant, Failure)>,
    /// With its Unix time.
    pub(crate) last_failure: Option<(u64, Failure)>,
    pub(crate) last_success_ms: u64,
}

impl Health {
    pub(crate) fn backing_off(&self, now: Instant) -> Option<Failure> {
        self.backoff.as_ref().filter(|(until, _)| now < *until).map(|(_, failure)| failure.clone())
    }

    /// Requests that fail together count once.
    pub(crate) fn back_off(&mut self, failure: &Failure, now: Instant) {
        if failure.should_back_off() && self.backing_off(now).is_none() {
            self.delay = (self.delay * 2).clamp(BACKOFF_FIRST, BACKOFF_MAX);
            self.backoff = Some((now + self.delay, failure.clone()));
        }
    }

    pub(crate) fn end_backoff(&mut self) {
        (self.delay, self.backoff) = (Duration::ZERO, None);
    }

    /// The last failure, unless a success followed it.
    pub(crate) fn current_failure(&self) -> Option<&Failure> {
        self.last_failure.as_ref().filter(|(at_ms, _)| *at_ms > self.last_success_ms).map(|(_, failure)| failure)
    }
}

/// Counted since this node started.
#[derive(Debug, Default)]
pub struct Stats {
    pub hits: AtomicU64,
    pub misses: AtomicU64,
    pub stale: AtomicU64,
    pub errors: AtomicU64,
    pub blob_hits: AtomicU64,
    pub blob_misses: AtomicU64,
    pub blob_bytes: AtomicU64,
    pub not_stored: AtomicU64,
}

pub(crate) fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use runtime::clock;

    use super::*;

    #[test]
    fn backoff_doubles_once_per_round_up_to_its_limit() {
        let (mut health, mut now) = (Health::default(), clock::now());
        for seconds in [1, 2, 4, 8, 16, 30, 30] {
            for _ in 0..3 {
                health.back_off(&Failure::new(FailureKind::Outage, "503"), now);
            }
            now += Duration::from_secs(seconds);
            assert!(health.backing_off(now - Duration::from_millis(1)).is_some());
            assert!(health.backing_off(now).is_none());
        }
    }

    #[test]
    fn one_bad_image_causes_no_backoff() {
        let (mut health, now) = (Health::default(), clock::now());
        health.back_off(&Failure::other("wrong digest"), now);
        assert!(health.backing_off(now).is_none());
    }
}
