//! Asks the source for the referrers of a manifest. The request is optional: if it fails, the image is copied anyway,
//! and the pass says what it could not read.

use std::collections::HashMap;
use std::time::Duration;

use domain::{Digest, RepositoryName};
use runtime::clock;

use super::listing::Repository;
use super::{Mode, Pass};
use crate::failure::{Failure, RetryBudget};
use crate::source::SourceKind;
use crate::tally::ProblemKind;

/// Consecutive failures after which a pass stops requesting referrers in one repository.
const FAILURES_MAX: u32 = 10;
/// How long a request is repeated, if the source is known to have the API and if it is not.
const RETRY_WINDOW: Duration = Duration::from_secs(60);
const PROBE_RETRY_WINDOW: Duration = Duration::from_secs(4);
const NO_API: &str = "referrers that have no tag, because the source has no referrers API";

/// The repositories whose latest request has failed, with the number of consecutive failures and the last reason.
#[derive(Default)]
pub(super) struct ReferrerFailures(HashMap<RepositoryName, (u32, String)>);

impl ReferrerFailures {
    /// How long to repeat a request, or why not to send it.
    fn retry_window(&self, repository: &RepositoryName, has_api: bool) -> Result<Duration, String> {
        match self.0.get(repository) {
            Some((failures, reason)) if *failures >= FAILURES_MAX => Err(reason.clone()),
            Some(_) => Ok(Duration::ZERO),
            None if has_api => Ok(RETRY_WINDOW),
            None if self.0.is_empty() => Ok(PROBE_RETRY_WINDOW),
            None => Ok(Duration::ZERO),
        }
    }

    fn record(&mut self, repository: &RepositoryName, reason: String) {
        let entry = self.0.entry(repository.clone()).or_default();
        *entry = (entry.0 + 1, reason);
    }
}

impl Pass {
    /// Fails only if the whole source is down.
    pub(super) async fn list_referrers(
        &self,
        repository: &Repository,
        subject: Digest,
    ) -> Result<Vec<Digest>, Failure> {
        let result = match self.retry_window(&repository.source) {
            Ok(retry_window) => self.request_referrers(&repository.source, &subject, retry_window).await?,
            Err(reason) => Err(reason),
        };
        let mut tally = self.tally.lock();
        match result {
            Ok(Some(listed)) => {
                tally.has_referrers_api = true;
                return Ok(listed);
            }
            Ok(None) if self.mode == Mode::Verify && self.source.kind() == SourceKind::Registry => tally.note(NO_API),
            Ok(None) => {}
            // The source has listed referrers before, so signatures could be lost.
            Err(reason) if self.mode == Mode::Verify && tally.has_referrers_api => {
                let reason = format!("its referrers could not be listed: {reason}");
                tally.report(ProblemKind::Unchecked, repository.target.as_str(), &subject.to_string(), &reason);
            }
            Err(reason) if self.mode == Mode::Verify => {
                tally.note_once("referrers that have no tag, because the referrers API failed", &reason);
            }
            Err(reason) => tally.note_once("the referrers API failed, so images may lack signatures or SBOMs", &reason),
        }
        Ok(Vec::new())
    }

    /// The inner error says why the request has failed.
    async fn request_referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
        retry_window: Duration,
    ) -> Result<Result<Option<Vec<Digest>>, String>, Failure> {
        let started = clock::now();
        let mut budget = RetryBudget::new(Duration::ZERO);
        let failure = loop {
            match self.request_within(retry_window, &|| Box::pin(self.ask_referrers(repository, subject))).await {
                Ok(listed) => {
                    self.referrer_failures.lock().0.remove(repository);
                    return Ok(Ok(listed));
                }
                Err(failure) => match budget.next_delay(&failure).filter(|_| started.elapsed() < retry_window) {
                    Some(delay) => tokio::time::sleep(delay).await,
                    None => break failure,
                },
            }
        };
        self.check_outage(&failure).await?;
        self.referrer_failures.lock().record(repository, failure.to_string());
        Ok(Err(failure.to_string()))
    }

    async fn ask_referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Option<Vec<Digest>>, Failure> {
        match self.source.referrers(repository, subject).await {
            // A request that has waited for its turn stops if an earlier one has failed.
            Err(Failure::Wait { reason, .. }) if self.retry_window(repository).unwrap_or_default().is_zero() => {
                Err(Failure::Permanent(reason))
            }
            other => other,
        }
    }

    fn retry_window(&self, repository: &RepositoryName) -> Result<Duration, String> {
        let has_api = self.tally.lock().has_referrers_api;
        self.referrer_failures.lock().retry_window(repository, has_api)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_in_one_repository_do_not_stop_requests_in_another() {
        let [broken, intact] = ["broken", "intact"].map(|name| RepositoryName::parse(name).unwrap());
        let mut failures = ReferrerFailures::default();
        assert_eq!(failures.retry_window(&broken, false), Ok(PROBE_RETRY_WINDOW));
        failures.record(&broken, "500".to_owned());
        assert_eq!(failures.retry_window(&broken, true), Ok(Duration::ZERO));
        (1..FAILURES_MAX).for_each(|_| failures.record(&broken, "500".to_owned()));
        assert_eq!(failures.retry_window(&broken, true), Err("500".to_owned()));
        assert_eq!(failures.retry_window(&intact, true), Ok(RETRY_WINDOW));
        assert_eq!(failures.retry_window(&intact, false), Ok(Duration::ZERO));
    }
}
