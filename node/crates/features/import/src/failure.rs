//! Why a step of an import failed, and whether to repeat it.

use std::time::Duration;

use registry::ingest;
use state::outcome::{Refusal, RemoteRefusal};

/// Attempts of a step whose source fails temporarily.
const ATTEMPTS_MAX: u32 = 6;
const FIRST_DELAY: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(60);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Failure {
    /// The source lacks the object.
    Missing(String),
    /// The source lists a tag or referrer, but answers that it does not exist.
    Unavailable(String),
    /// The source refuses what a verification would compare.
    Unchecked(String),
    /// The image is blocked, or it is deployed here. That is reported, but is no failure.
    Skipped(String),
    /// Repeating the step now would not help.
    Permanent(String),
    Transient(String),
    /// The source's rate limit, or this cluster, needs time.
    #[display("{reason}")]
    Wait {
        reason: String,
        retry_after: Option<Duration>,
    },
    /// No image can be copied now. The pass resumes later from its checkpoint.
    Outage(String),
    /// A delta relies on a blob that the cluster lacks. This ends the pass.
    MissingBase(String),
    /// Another region has to run the pass, because of the placements of these repositories.
    #[display("this region is outside the placement")]
    Misplaced(Vec<String>),
}

impl std::error::Error for Failure {}

impl Failure {
    /// True if the pass reports the image and continues.
    pub(crate) fn is_confined_to_image(&self) -> bool {
        use Failure::{Missing, Permanent, Skipped, Transient, Unavailable, Unchecked};
        matches!(self, Missing(_) | Unavailable(_) | Unchecked(_) | Permanent(_) | Skipped(_) | Transient(_))
    }

    pub(crate) fn is_permanent(&self) -> bool {
        use Failure::{Missing, MissingBase, Permanent, Skipped, Unavailable, Unchecked};
        matches!(self, Missing(_) | Unavailable(_) | Unchecked(_) | Permanent(_) | Skipped(_) | MissingBase(_))
    }

    /// Names the object that failed.
    pub(crate) fn about(self, object: std::fmt::Arguments<'_>) -> Failure {
        match self {
            Failure::Missing(_) => Failure::Missing(format!("{object} is missing at the source")),
            Failure::Permanent(reason) => Failure::Permanent(format!("{object}: {reason}")),
            Failure::Transient(reason) => Failure::Transient(format!("{object}: {reason}")),
            other => other,
        }
    }
}

impl From<tokio::task::JoinError> for Failure {
    fn from(error: tokio::task::JoinError) -> Self {
        Failure::Transient(error.to_string())
    }
}

impl From<state::view::Error> for Failure {
    fn from(error: state::view::Error) -> Self {
        Failure::Outage(error.to_string())
    }
}

impl From<ingest::Error> for Failure {
    fn from(error: ingest::Error) -> Self {
        use RemoteRefusal::{Deleted, Finished, NotFound, StaleClaim, TagConflict, TagDeleted};
        use ingest::Error::{Content, Refused, Source, Storage, Unavailable};
        let reason = error.to_string();
        match error {
            Storage { .. } | Refused(Refusal::Fenced | Refusal::Remote(StaleClaim | Finished | NotFound(_))) => {
                Failure::Outage(reason)
            }
            Unavailable { .. } | Refused(Refusal::TooOld | Refusal::NotYetDurable { .. }) => {
                Failure::Wait { reason, retry_after: Some(Duration::from_secs(1)) }
            }
            // A client or garbage collection was faster. The next attempt reads the new state.
            Refused(
                Refusal::Precondition { .. }
                | Refusal::UnknownDigests { .. }
                | Refusal::Remote(TagConflict { .. } | TagDeleted { .. } | Deleted),
            )
            | Source { .. } => Failure::Transient(reason),
            Refused(Refusal::Deployed { .. } | Refusal::Blocked(_)) => Failure::Skipped(reason),
            Refused(_) | Content { .. } => Failure::Permanent(reason),
        }
    }
}

/// The retries that one step has left.
pub(crate) struct RetryBudget {
    failures: u32,
    waits: u32,
    wait_left: Duration,
}

impl RetryBudget {
    pub(crate) fn new(wait_max: Duration) -> Self {
        RetryBudget { failures: 0, waits: 0, wait_left: wait_max }
    }

    /// The delay before the next attempt, or `None` to stop.
    pub(crate) fn next_delay(&mut self, failure: &Failure) -> Option<Duration> {
        match failure {
            Failure::Transient(_) => {
                self.failures += 1;
                (self.failures < ATTEMPTS_MAX).then(|| backoff(FIRST_DELAY, self.failures))
            }
            Failure::Wait { retry_after, .. } => {
                self.waits += 1;
                let delay = retry_after.unwrap_or_else(|| backoff(Duration::from_secs(1), self.waits));
                let delay = delay.clamp(FIRST_DELAY, RETRY_AFTER_MAX);
                self.wait_left = self.wait_left.checked_sub(delay)?;
                Some(delay)
            }
            _ => None,
        }
    }
}

/// Doubles `first` with each further failure, up to a minute.
pub(crate) fn backoff(first: Duration, failures: u32) -> Duration {
    first.saturating_mul(1 << failures.saturating_sub(1).min(16)).min(DELAY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays_ms(failure: &Failure) -> Vec<u128> {
        let mut budget = RetryBudget::new(Duration::from_secs(100));
        std::iter::from_fn(|| budget.next_delay(failure)).map(|delay| delay.as_millis()).collect()
    }

    #[test]
    fn only_transient_failures_are_retried_with_backoff() {
        assert_eq!(delays_ms(&Failure::Transient(String::new())), [100, 200, 400, 800, 1600]);
        assert!(delays_ms(&Failure::Permanent(String::new())).is_empty());
    }

    #[test]
    fn retry_after_is_followed_until_the_wait_limit() {
        let limited = Failure::Wait { reason: String::new(), retry_after: Some(Duration::from_secs(10)) };
        assert_eq!(delays_ms(&limited), [10_000; 10]);
    }
}
