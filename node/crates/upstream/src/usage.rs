//! Counts a client's traffic, and tracks the registry's rate limit.

use std::time::Duration;

use http::HeaderMap;
use runtime::clock::Instant;

use crate::error::Error;
use crate::parse;

/// An older budget is forgotten. Otherwise work that stopped for it would never send the request that updates it.
const BUDGET_AGE_MAX: Duration = Duration::from_secs(300);
const RESERVE_WITHOUT_LIMIT: u64 = 10;

/// Totals since the client was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Includes token requests and redirects.
    pub requests: u64,
    pub manifest_heads: u64,
    pub manifest_gets: u64,
    pub blob_gets: u64,
    pub bytes_received: u64,
    pub bytes_sent: u64,
    pub resumes: u64,
    pub token_requests: u64,
    pub rate_limited: u64,
    /// Failed calls, except those answered with 404.
    pub failures: u64,
}

/// The pulls that the registry still allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    pub remaining: u64,
    pub limit: Option<u64>,
    pub window: Option<Duration>,
}

impl Budget {
    /// True within the last tenth of the limit, which background work leaves to clients.
    pub fn is_below_reserve(&self) -> bool {
        self.remaining <= self.limit.map_or(RESERVE_WITHOUT_LIMIT, |limit| limit / 10)
    }
}

#[derive(Default)]
pub(crate) struct Usage {
    pub(crate) counters: Counters,
    /// With its expiry.
    budget: Option<(Budget, Instant)>,
    /// The last 429 and the end of its `Retry-After`: for other requests, and for manifest downloads. Docker Hub limits
    /// only the latter, so revalidation and blob downloads can continue.
    pauses: [Option<(Error, Instant)>; 2],
}

impl Usage {
    pub(crate) fn record_budget(&mut self, headers: &HeaderMap, now: Instant) {
        let read = |name: &str| parse::rate_limit(headers.get(name)?.to_str().ok()?);
        if let Some((remaining, window)) = read("ratelimit-remaining") {
            let budget = Budget { remaining, window, limit: read("ratelimit-limit").map(|(limit, _)| limit) };
            self.budget = Some((budget, now + window.unwrap_or(BUDGET_AGE_MAX).min(BUDGET_AGE_MAX)));
        }
    }

    pub(crate) fn budget(&self, now: Instant) -> Option<Budget> {
        self.budget.filter(|(_, expiry)| now < *expiry).map(|(budget, _)| budget)
    }

    pub(crate) fn pause(&mut self, is_pull: bool, error: &Error, now: Instant) {
        self.counters.rate_limited += 1;
        self.pauses[usize::from(is_pull)] = error.retry_after.map(|delay| (error.clone(), now + delay));
    }

    pub(crate) fn check_pause(&self, is_pull: bool, now: Instant) -> Result<(), Error> {
        match &self.pauses[usize::from(is_pull)] {
            Some((error, end)) if now < *end => Err(Error { retry_after: Some(*end - now), ..error.clone() }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn exhausted_budget_expires() {
        let (mut usage, mut headers, now) = (Usage::default(), HeaderMap::new(), runtime::clock::now());
        headers.insert("ratelimit-remaining", "0;w=21600".parse().unwrap());
        usage.record_budget(&headers, now);
        assert!(usage.budget(now).unwrap().is_below_reserve());
        assert_eq!(usage.budget(now + BUDGET_AGE_MAX), None);
    }

    #[test]
    fn pause_ends_after_retry_after() {
        let (mut usage, now, delay) = (Usage::default(), runtime::clock::now(), Duration::from_secs(8));
        usage.pause(true, &Error { retry_after: Some(delay), ..Error::new(ErrorKind::RateLimited, "") }, now);
        assert_eq!(usage.check_pause(true, now + delay / 2).unwrap_err().retry_after, Some(delay / 2));
        assert_eq!(usage.check_pause(true, now + delay), Ok(()));
    }
}
