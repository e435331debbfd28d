//! Queries to a source, their answers, and how long an answer may be reused.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::{Digest, Reference, Revision, Tag};
use runtime::clock::{self, Instant};
use state::rows::Referrer;

use crate::health::{BACKOFF_FIRST, BACKOFF_MAX, Failure};
use crate::settings::Settings;

/// The largest tag list or referrers list, as counted by [`Found::bytes`].
pub(crate) const LIST_BYTES_MAX: usize = 16 * 1024 * 1024;
/// When storing a manifest is tried again.
const STORE_RETRY: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Query {
    Manifest(Reference),
    /// Downloads a manifest without storing it. The lookups of all its tags and of its digest share one download.
    Body(Digest),
    Tags,
    Referrers(Digest),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Mode {
    /// Reuses an answer until it expires.
    Cached,
    Refresh,
    /// Like `Refresh`, but stops at the reserve of the rate limit.
    Warm,
}

/// A manifest that matches its digest and is well-formed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) digest: Digest,
    pub(crate) media_type: String,
    pub(crate) body: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// The source has not answered yet.
    Unknown,
    /// The source answered 404.
    Missing,
    Stored(Digest),
    /// A manifest or tag that is not in the replicated state.
    Unstored(Content),
    /// Sorted and distinct.
    Tags(Arc<[Tag]>),
    /// Sorted by digest and distinct.
    Referrers(Arc<[Referrer]>),
}

impl Found {
    /// Estimated heap size, which is more than the size on the wire.
    pub(crate) fn bytes(&self) -> usize {
        let length = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let referrer =
            |row: &Referrer| 200 + row.media_type.len() + length(&row.artifact_type) + length(&row.annotations);
        match self {
            Found::Unknown | Found::Missing | Found::Stored(_) => 0,
            Found::Unstored(content) => content.body.len(),
            Found::Tags(tags) => tags.iter().map(|tag| tag_bytes(tag.as_str())).sum(),
            Found::Referrers(rows) => rows.iter().map(referrer).sum(),
        }
    }

    /// How long the answer is reused. `is_kept` means that the cluster still has its own copy.
    pub(crate) fn lifetime(&self, settings: &Settings, is_kept: bool) -> Duration {
        match self {
            Found::Unknown => Duration::ZERO,
            Found::Missing if !is_kept => settings.negative_ttl(),
            // An image is often signed just after it was pushed.
            Found::Referrers(rows) if rows.is_empty() => settings.ttl().min(settings.negative_ttl()),
            Found::Unstored(_) => settings.ttl().min(STORE_RETRY),
            Found::Missing | Found::Stored(_) | Found::Tags(_) | Found::Referrers(_) => settings.ttl(),
        }
    }
}

pub(crate) fn tag_bytes(tag: &str) -> usize {
    tag.len() + 32
}

/// How long a cached copy is served after a failed check of it.
pub(crate) fn failure_lifetime(failure: &Failure, settings: &Settings) -> Duration {
    if failure.should_back_off() {
        // The backoff of the repository or the source decides after that.
        return BACKOFF_FIRST;
    }
    failure.retry_after.unwrap_or(settings.ttl()).clamp(BACKOFF_FIRST, BACKOFF_MAX)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    /// After a failure, the result of the last successful lookup.
    pub(crate) found: Found,
    pub(crate) failure: Option<Failure>,
    /// The state at this revision includes what the lookup stored or deleted.
    pub(crate) revision: Revision,
    /// The answer is good for requests that arrived up to this time.
    pub(crate) expires: Instant,
}

impl Answer {
    pub(crate) fn new(found: Found, expires: Instant) -> Self {
        Answer { found, failure: None, revision: Revision(0), expires }
    }

    pub(crate) fn failed(failure: Failure) -> Self {
        Answer { failure: Some(failure), ..Answer::new(Found::Unknown, clock::now()) }
    }

    pub(crate) fn is_refusal(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.is_refusal)
    }

    /// Falls back to an earlier result if this answer has none. An outage therefore does not end a refusal.
    pub(crate) fn or_earlier(mut self, earlier: Option<Answer>) -> Self {
        if let (Found::Unknown, Some(earlier)) = (&self.found, earlier) {
            if earlier.is_refusal() && !self.is_refusal() {
                self.failure = earlier.failure;
            }
            self.found = earlier.found;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_lifetimes_match_the_manual() {
        let seconds = |found: Found, is_kept| found.lifetime(&Settings::default(), is_kept).as_secs();
        assert_eq!(seconds(Found::Stored(Digest::Sha256([1; 32])), true), 300);
        assert_eq!((seconds(Found::Missing, true), seconds(Found::Missing, false)), (300, 30));
        assert_eq!(seconds(Found::Referrers(Arc::default()), false), 30);
    }

    #[test]
    fn retry_after_cannot_suspend_checks_for_long() {
        let failure = Failure { retry_after: Some(Duration::MAX), ..Failure::other("") };
        assert_eq!(failure_lifetime(&failure, &Settings::default()), BACKOFF_MAX);
    }
}
