//! Records which images are used, for retention, eviction and the statistics.
//!
//! Reads are buffered in memory and proposed in batches, early if the buffer fills up. A manifest is reported again
//! only after a fraction of the retention period has passed, or if its use changes the order of eviction.
//! A crash loses the last two seconds of reads.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use consensus::{Origin, WatchTopic};
use domain::limits::REPORT_DIGESTS_MAX;
use domain::{Digest, RepositoryName};
use itertools::Itertools as _;
use parking_lot::Mutex;
use runtime::{Tasks, clock};
use state::view::{Error, Extent, Part, View};
use state::{Command, PULL_REPORTS_PER_WINDOW};
use tokio::sync::Notify;
use tracing::debug;

use crate::pull_counts::{PullCounter, PullKind};
use crate::read::{MetadataClient, blocking};

/// Maximum manifests and blobs buffered between reports. Reaching half of it triggers a report.
const PENDING_MAX: usize = 40_000;
const INTERVAL_MS_MIN: u64 = 200;
const INTERVAL_MS_MAX: u64 = 2_000;
/// Eviction waits slightly longer than this for reports.
const EVICTION_INTERVAL_MS: u64 = 1_000;
/// Finding the intervals reads every rule. With this pause after it, a long series of changes shares those reads.
const PAUSE_PER_RULE: Duration = Duration::from_micros(50);
const READ_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Bounds for the time between the reports of an edge site.
const SITE_INTERVAL_MS_MIN: u64 = 1_000;
const SITE_INTERVAL_MS_MAX: u64 = 3_600_000;

/// The sequence number of the last read, and the extent of a blob's read. A manifest has none.
type Reads = HashMap<Part, (u64, Option<Extent>)>;

/// The manifests and blobs that were read since the last report.
#[derive(Clone)]
pub(crate) struct PullTracker {
    inner: Arc<Inner>,
    pub(crate) counts: Arc<PullCounter>,
}

#[derive(Default)]
struct Inner {
    /// True if any policy or cache uses pull times.
    is_enabled: AtomicBool,
    site_interval_ms: AtomicU64,
    sequence: AtomicU64,
    pending: Mutex<Reads>,
    flush: Notify,
    /// The manifests of the previous report. Locked during a report, so that reports stay in order.
    reported: tokio::sync::Mutex<HashSet<Part>>,
}

impl PullTracker {
    pub(crate) fn new(counts: Arc<PullCounter>) -> Self {
        PullTracker { inner: Arc::default(), counts }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.inner.is_enabled.load(Ordering::Relaxed)
    }

    pub(crate) fn site_interval_ms(&self) -> u64 {
        self.inner.site_interval_ms.load(Ordering::Relaxed).clamp(SITE_INTERVAL_MS_MIN, SITE_INTERVAL_MS_MAX)
    }

    /// `blob` is `None` for a manifest.
    pub(crate) fn record(&self, repository: &RepositoryName, digest: Digest, blob: Option<Extent>) {
        let mut pending = self.inner.pending.lock();
        if pending.len() < PENDING_MAX {
            let read = pending.entry((repository.clone(), digest)).or_default();
            *read = (self.inner.sequence.fetch_add(1, Ordering::Relaxed), read.1.max(blob));
        }
        if pending.len() >= PENDING_MAX / 2 {
            self.inner.flush.notify_one();
        }
    }

    /// Reports until shutdown.
    pub(crate) async fn run(self, metadata: MetadataClient, tasks: Tasks) {
        let mut changes = metadata.reads.watch(WatchTopic::Cluster);
        let mut last = clock::now();
        loop {
            let intervals = metadata.reads.local_view().and_then(|view| report_intervals_ms(&view));
            let Intervals { retention_ms, eviction_ms, rules } = intervals.unwrap_or_default();
            let next_read = clock::now() + (PAUSE_PER_RULE * rules).min(READ_PAUSE_MAX);
            let shortest_ms = retention_ms.into_iter().chain(eviction_ms).min();
            self.inner.is_enabled.store(shortest_ms.is_some(), Ordering::Relaxed);
            self.inner.site_interval_ms.store(retention_ms.unwrap_or(u64::MAX), Ordering::Relaxed);
            let interval_ms = shortest_ms.unwrap_or(INTERVAL_MS_MAX);
            let due = last + Duration::from_millis(interval_ms.clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX));
            tokio::select! {
                () = tasks.cancelled() => return,
                () = tokio::time::sleep_until(due) => {}
                () = self.inner.flush.notified() => {}
                changed = async {
                    tokio::time::sleep_until(next_read).await;
                    changes.changed().await
                } => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
            }
            last = clock::now();
            self.report(&metadata).await;
        }
    }

    /// Proposes the uses that are due. False if a batch has failed, which is then buffered for the next report.
    pub(crate) async fn report(&self, metadata: &MetadataClient) -> bool {
        let mut reported = self.inner.reported.lock().await;
        let pending = std::mem::take(&mut *self.inner.pending.lock());
        let manifests = pending.iter().filter(|(_, (_, blob))| blob.is_none()).map(|(manifest, _)| manifest.clone());
        let mut pulled = std::mem::replace(&mut *reported, manifests.collect());
        if pending.is_empty() {
            return true;
        }
        pulled.extend(reported.iter().cloned());
        let (reads, counts) = (metadata.reads.clone(), self.counts.clone());
        let due = blocking(move || select_due(&reads.local_view()?, pending, &pulled, &counts)).await;
        let Ok(Ok(due)) = due else { return false };
        let mut is_reported = true;
        for manifests in due.chunks(REPORT_DIGESTS_MAX) {
            let command = Command::RecordPulls { manifests: manifests.to_vec() };
            if let Err(error) = metadata.writes.propose(Origin::system(), command).await {
                debug!(manifests = manifests.len(), error = %error, "could not report pulls; will retry");
                manifests.iter().for_each(|(repository, digest)| self.record(repository, *digest, None));
                is_reported = false;
            }
        }
        is_reported
    }
}

/// The shortest intervals that retention and expiry, and that eviction, need. `None` if they use no pull times.
#[derive(Default)]
struct Intervals {
    retention_ms: Option<u64>,
    eviction_ms: Option<u64>,
    /// The number of rules that were read.
    rules: u32,
}

fn report_intervals_ms(view: &View) -> Result<Intervals, Error> {
    let evictions = view.eviction_rules()?;
    let retentions = view.all_retentions()?;
    let ages = view.expiry_ages_ms()?;
    let rules = u32::try_from(retentions.len() + ages.len() + view.team_policy_count()?).unwrap_or(u32::MAX);
    let periods = retentions.into_iter().flat_map(|(_, rules)| [rules.pulled_ms, rules.untagged_ms]);
    let shortest_ms = periods.flatten().chain(ages.into_iter().map(|(_, age_ms)| age_ms)).min();
    let unused = evictions.iter().filter_map(|rule| rule.limits.unused_ms).map(|ms| ms / PULL_REPORTS_PER_WINDOW);
    let eviction_ms = unused.chain(evictions.first().map(|_| EVICTION_INTERVAL_MS)).min();
    Ok(Intervals { retention_ms: shortest_ms.map(|ms| ms / PULL_REPORTS_PER_WINDOW), eviction_ms, rules })
}

/// Also adds the images that are used only through a part to the statistics.
fn select_due(view: &View, pending: Reads, pulled: &HashSet<Part>, counts: &PullCounter) -> Result<Vec<Part>, Error> {
    let pending = Vec::from_iter(pending.into_iter().sorted_by_key(|(_, (sequence, _))| *sequence));
    let reads = Vec::from_iter(pending.iter().map(|(part, (_, blob))| (part.clone(), blob.unwrap_or(Extent::Whole))));
    let mut uses = view.owners_in_use(&reads, pulled)?;
    uses.iter().for_each(|((repository, digest), _)| counts.record(repository.clone(), *digest, PullKind::Indirect));
    let manifests = pending.into_iter().enumerate().filter(|(_, (_, (_, blob)))| blob.is_none());
    uses.extend(manifests.map(|(position, (manifest, _))| (manifest, position)));
    uses.sort_by(|one, other| (one.1, &one.0).cmp(&(other.1, &other.0)));
    let mut uses = Vec::from_iter(uses.into_iter().rev().map(|(manifest, _)| manifest).unique());
    uses.reverse();
    view.pulls_to_report(uses)
}
