//! Failures of a source, the backoff that follows them, and this node's counters.
//!
//! A failure concerns one repository, until a request that names no repository fails too.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use domain::RepositoryName;
use runtime::clock::Instant;
use upstream::ErrorKind;

pub(crate) const BACKOFF_FIRST: Duration = Duration::from_secs(1);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Repositories with a backoff of their own, for one source.
const REPOSITORIES_MAX: usize = 1024;
/// With outages in this many repositories and no success in between, the status shows the source as failing.
const FAILING_REPOSITORIES: usize = 3;
/// The longest `Retry-After` for which work that has progress to lose waits.
const RATE_LIMIT_WAIT_MAX: Duration = Duration::from_secs(45);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// HTTP 429.
    RateLimited,
    /// HTTP 403, because repeating the request cannot help. The remaining kinds are HTTP 503.
    Permanent,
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
    /// The source works, and refuses this manifest. A cached copy must not stand in for it.
    pub(crate) is_refusal: bool,
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, message: impl ToString) -> Self {
        Failure { kind, message: message.to_string(), retry_after: None, is_refusal: false }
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
            ErrorKind::Denied if error.is_login_rejected() => FailureKind::LoginRejected,
            _ if error.is_permanent() => FailureKind::Permanent,
            _ => FailureKind::Failed,
        }
    }
}

/// Waits until a rate limit that announces its end has passed. Returns false if it is too long or has no end.
pub(crate) async fn wait_for_rate_limit(retry_after: Option<Duration>) -> bool {
    let Some(delay) = retry_after.filter(|delay| *delay <= RATE_LIMIT_WAIT_MAX) else { return false };
    tokio::time::sleep(delay.max(BACKOFF_FIRST)).await;
    true
}

#[derive(Debug, Default)]
struct Suspension {
    /// The last delay.
    delay: Duration,
    pause: Option<(Instant, Failure)>,
}

impl Suspension {
    fn failure(&self, now: Instant) -> Option<&Failure> {
        self.pause.as_ref().filter(|(until, _)| now < *until).map(|(_, failure)| failure)
    }

    /// Requests that fail together count once.
    fn extend(&mut self, failure: &Failure, now: Instant) {
        if failure.should_back_off() && self.failure(now).is_none() {
            self.delay = (self.delay * 2).clamp(BACKOFF_FIRST, BACKOFF_MAX);
            self.pause = Some((now + self.delay, failure.clone()));
        }
    }
}

/// What this node has recently seen of a source.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// Every client may see its failure, which therefore says nothing about any repository.
    source: Suspension,
    repositories: HashMap<RepositoryName, Suspension>,
    /// The first repositories with an outage since the last success.
    failing: HashSet<RepositoryName>,
    /// What the status shows, if anything is wrong with the source as a whole.
    pub(crate) condition: Option<FailureKind>,
    /// The source is being checked.
    pub(crate) is_checking: bool,
    /// With its Unix time. Only for operators.
    pub(crate) last_failure: Option<(u64, Failure)>,
    pub(crate) last_success_ms: u64,
}

impl Health {
    pub(crate) fn backing_off(&self, repository: &RepositoryName, now: Instant) -> Option<Failure> {
        self.source.failure(now).or_else(|| self.repositories.get(repository)?.failure(now)).cloned()
    }

    pub(crate) fn is_suspended(&self, now: Instant) -> bool {
        self.source.failure(now).is_some()
    }

    pub(crate) fn fail_source(&mut self, failure: &Failure, now: Instant) {
        self.condition = Some(failure.kind);
        self.source.extend(failure, now);
    }

    pub(crate) fn fail_repository(&mut self, repository: &RepositoryName, failure: &Failure, now: Instant) {
        if failure.kind == FailureKind::RateLimited {
            self.condition = Some(failure.kind);
        }
        if !matches!(failure.kind, FailureKind::Unreachable | FailureKind::Outage) {
            return;
        }
        if self.failing.len() < FAILING_REPOSITORIES {
            self.failing.insert(repository.clone());
        }
        if self.failing.len() == FAILING_REPOSITORIES {
            self.condition = Some(failure.kind);
        }
        if self.repositories.len() >= REPOSITORIES_MAX {
            self.repositories.clear();
        }
        self.repositories.entry(repository.clone()).or_default().extend(failure, now);
    }

    /// The source has answered a request for the repository.
    pub(crate) fn recover(&mut self, repository: &RepositoryName) {
        self.source = Suspension::default();
        self.repositories.remove(repository);
        self.failing.clear();
        self.condition = None;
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

    fn name(text: &str) -> RepositoryName {
        RepositoryName::parse(text).expect("valid")
    }

    #[test]
    fn backoff_doubles_once_per_round_up_to_its_limit() {
        let (mut health, mut now) = (Health::default(), clock::now());
        for seconds in [1, 2, 4, 8, 16, 30, 30] {
            for _ in 0..3 {
                health.fail_source(&Failure::new(FailureKind::Outage, "503"), now);
            }
            now += Duration::from_secs(seconds);
            assert!(health.backing_off(&name("app"), now - Duration::from_millis(1)).is_some());
            assert!(health.backing_off(&name("app"), now).is_none());
        }
    }

    #[test]
    fn one_bad_image_causes_no_backoff() {
        let (mut health, now) = (Health::default(), clock::now());
        health.fail_repository(&name("app"), &Failure::other("wrong digest"), now);
        assert!(health.backing_off(&name("app"), now).is_none());
    }

    #[test]
    fn failing_repositories_suspend_no_other() {
        let mut health = Health::default();
        let now = clock::now();
        for repository in ["a", "b", "c"] {
            assert_eq!(health.condition, None);
            health.fail_repository(&name(repository), &Failure::new(FailureKind::Outage, repository), now);
            assert_eq!(health.backing_off(&name(repository), now).unwrap().message, repository);
        }
        assert_eq!(health.condition, Some(FailureKind::Outage));
        assert_eq!(health.backing_off(&name("d"), now), None);
        health.recover(&name("d"));
        assert!(health.condition.is_none() && health.backing_off(&name("a"), now).is_some());
    }
}
