//! Counts a client's traffic, and tracks the registry's rate limit.

use std::time::Duration;

use http::HeaderMap;
use runtime::clock::Instant;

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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhausted_budget_expires() {
        let (mut usage, mut headers, now) = (Usage::default(), HeaderMap::new(), runtime::clock::now());
        headers.insert("ratelimit-remaining", "0;w=21600".parse().unwrap());
        usage.record_budget(&headers, now);
        assert!(usage.budget(now).unwrap().is_below_reserve());
        assert_eq!(usage.budget(now + BUDGET_AGE_MAX), None);
    }
}
