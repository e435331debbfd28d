//! Remembers a registry's 429 responses, and decides which requests wait for them. Does no I/O.

use std::collections::HashMap;
use std::time::Duration;

use runtime::clock::Instant;

/// A limit is forgotten this long after its last pause.
const MEMORY: Duration = Duration::from_secs(15);
/// A limit on this many scopes, with no success in between, is the limit of the whole registry.
const SCOPES_OF_SHARED_LIMIT: usize = 3;
const SCOPES_MAX: usize = 1024;

/// Requests that a registry may limit separately. A pause of one class delays no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// Manifest downloads. Docker Hub limits only these.
    Pull,
    /// Checks for a manifest or a blob.
    Head,
    Referrers,
    Other,
}

struct Limit {
    /// The first 429 since the last success.
    first: Instant,
    last: Instant,
    /// The end of the last `Retry-After`.
    until: Instant,
}

/// The limits of one class, by token scope.
#[derive(Default)]
struct Limits {
    scopes: HashMap<String, Limit>,
    last_success: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Throttle([Limits; 4]);

impl Throttle {
    /// Returns the time since which the scope has been limited without a break.
    pub(crate) fn record_limit(&mut self, class: Class, scope: &str, pause: Duration, now: Instant) -> Instant {
        let scopes = &mut self.0[class as usize].scopes;
        scopes.retain(|_, limit| now < limit.until + MEMORY);
        let first = scopes.remove(scope).map_or(now, |limit| limit.first);
        if scopes.len() < SCOPES_MAX {
            scopes.insert(scope.to_owned(), Limit { first, last: now, until: now + pause });
        }
        first
    }

    /// A request that was sent before a 429 does not end its pause.
    pub(crate) fn record_success(&mut self, class: Class, scope: &str, now: Instant) {
        let limits = &mut self.0[class as usize];
        limits.last_success = Some(now);
        limits.scopes.retain(|key, limit| now < limit.until + if key == scope { Duration::ZERO } else { MEMORY });
        if let Some(limit) = limits.scopes.get_mut(scope) {
            limit.first = now;
        }
    }

    /// How long a request must still wait.
    pub(crate) fn pause(&self, class: Class, scope: &str, now: Instant) -> Option<Duration> {
        let Limits { scopes, last_success } = &self.0[class as usize];
        let unbroken = scopes.values().filter(|limit| now < limit.until && Some(limit.last) > *last_success);
        let ends = Vec::from_iter(unbroken.map(|limit| limit.until));
        let shared = ends.iter().min().copied().filter(|_| ends.len() >= SCOPES_OF_SHARED_LIMIT);
        let own = scopes.get(scope).map(|limit| limit.until);
        own.max(shared).filter(|end| now < *end).map(|end| end - now)
    }

    /// True if the scope's manifests, blobs or tags were limited at `since` or later.
    pub(crate) fn was_limited(&self, scope: &str, since: Instant) -> bool {
        [Class::Pull, Class::Head, Class::Other].into_iter().any(|class| {
            let is_recent = |limit: &Limit| since <= limit.until;
            self.0[class as usize].scopes.get(scope).is_some_and(is_recent) || self.pause(class, scope, since).is_some()
        })
    }
}

#[cfg(test)]
mod tests {
    use runtime::clock;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pause_ends_after_retry_after() {
        let mut throttle = Throttle::default();
        let now = clock::now();
        throttle.record_limit(Class::Pull, "a", SECOND * 8, now);
        throttle.record_success(Class::Pull, "a", now + SECOND);
        assert_eq!(throttle.pause(Class::Pull, "a", now + SECOND * 3), Some(SECOND * 5));
        assert_eq!(throttle.pause(Class::Pull, "a", now + SECOND * 8), None);
    }

    #[test]
    fn pause_spreads_only_while_no_repository_succeeds() {
        let mut throttle = Throttle::default();
        let now = clock::now();
        for scope in ["a", "b", "c"] {
            assert_eq!(throttle.pause(Class::Pull, "d", now), None);
            throttle.record_limit(Class::Pull, scope, SECOND * 8, now);
        }
        assert_eq!(throttle.pause(Class::Pull, "d", now), Some(SECOND * 8));
        assert_eq!(throttle.pause(Class::Other, "a", now), None);
        throttle.record_success(Class::Pull, "e", now + SECOND);
        assert_eq!(throttle.pause(Class::Pull, "d", now + SECOND), None);
    }

    #[test]
    fn limit_lasts_until_a_success_or_a_quiet_time() {
        let mut throttle = Throttle::default();
        let start = clock::now();
        let at = |seconds: u32| start + SECOND * seconds;
        throttle.record_limit(Class::Other, "a", Duration::ZERO, at(0));
        assert_eq!(throttle.record_limit(Class::Other, "a", Duration::ZERO, at(5)), at(0));
        throttle.record_success(Class::Other, "a", at(6));
        assert_eq!(throttle.record_limit(Class::Other, "a", Duration::ZERO, at(7)), at(7));
        assert_eq!(throttle.record_limit(Class::Other, "a", Duration::ZERO, at(60)), at(60));
    }
}
