//! Measures replication lag: the time from when a blob is wanted until it is stored locally.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::Digest;
use parking_lot::Mutex;
use runtime::DurationHistogram;
use runtime::clock::{self, Instant};
use runtime::histogram::HistogramSnapshot;

/// Cluster time advances in ticks, so it can overstate an interval by this much.
const STEP_MAX: Duration = Duration::from_mins(1);
/// Beyond this many tracked blobs, the table is cleared and lag is estimated from cluster time.
const SEEN_MAX: usize = 10_000;

#[derive(Default)]
pub(crate) struct LagTracker {
    /// When this process first saw each blob's wanted row.
    seen: Mutex<BTreeMap<Digest, Instant>>,
    histogram: DurationHistogram,
}

impl LagTracker {
    /// Starts timing the blobs that are not tracked yet.
    pub(super) fn observe(&self, wanted: impl Iterator<Item = Digest>) {
        let (mut seen, now) = (self.seen.lock(), clock::now());
        if seen.len() > SEEN_MAX {
            seen.clear();
        }
        for digest in wanted {
            seen.entry(digest).or_insert(now);
        }
    }

    /// The time since this process first saw the blob's wanted row.
    pub(super) fn elapsed(&self, digest: &Digest) -> Duration {
        self.seen.lock().entry(*digest).or_insert_with(clock::now).elapsed()
    }

    /// Records the lag of a fetched blob. `by_cluster_time` is the age of its wanted row.
    pub(super) fn record(&self, digest: &Digest, by_cluster_time: Duration, fetch_duration: Duration) {
        let seen = self.seen.lock().remove(digest).map_or(fetch_duration, |at| at.elapsed());
        self.histogram.record(estimate(seen.max(fetch_duration), by_cluster_time));
    }

    pub(crate) fn snapshot(&self) -> HistogramSnapshot {
        self.histogram.snapshot()
    }
}

/// Uses the local measurement unless cluster time shows that the blob was wanted much earlier.
fn estimate(seen: Duration, by_cluster_time: Duration) -> Duration {
    seen.max(by_cluster_time.saturating_sub(STEP_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tick_granularity_does_not_count_as_lag() {
        let s = Duration::from_secs;
        assert_eq!(estimate(s(1), s(45)), s(1), "cluster time had not ticked before the push");
        assert_eq!(estimate(s(2), s(0)), s(2));
        assert_eq!(estimate(s(1), s(3600)), s(3540), "the process started after the blob was wanted");
    }

    #[test]
    fn lag_is_at_least_fetch_duration() {
        let (lag, digest) = (LagTracker::default(), Digest::Sha256([1; 32]));
        lag.observe([digest].into_iter());
        lag.record(&digest, Duration::ZERO, Duration::from_secs(3));
        assert!(lag.seen.lock().is_empty());
        let snapshot = lag.snapshot();
        assert!(snapshot.count == 1 && (3.0..4.0).contains(&snapshot.sum), "{snapshot:?}");
    }
}
