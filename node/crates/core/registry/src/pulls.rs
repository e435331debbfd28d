//! Records manifest pulls for eviction, and for retention policies that keep recently pulled images.
//!
//! Pulls are buffered in memory and proposed in batches, early if the buffer fills up. A manifest is reported again
//! only after a fraction of the retention period has passed, or if its pull changes the order of eviction.
//! A crash loses the last two seconds of pulls.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use consensus::{Origin, WatchTopic};
use domain::limits::REPORT_DIGESTS_MAX;
use domain::{Digest, RepositoryName};
use parking_lot::Mutex;
use runtime::{Tasks, clock};
use state::view::Error;
use state::{Command, PULL_REPORTS_PER_WINDOW, View};
use tokio::sync::Notify;
use tracing::debug;

use crate::read::{MetadataClient, blocking};

/// Maximum manifests buffered between reports. Reaching half of it triggers a report.
const PENDING_MAX: usize = 20_000;
const INTERVAL_MS_MIN: u64 = 200;
const INTERVAL_MS_MAX: u64 = 2_000;
/// Eviction waits slightly longer than this for reports.
const EVICTION_INTERVAL_MS: u64 = 1_000;

/// The sequence number of each manifest's last pull.
type Manifests = HashMap<(RepositoryName, Digest), u64>;

/// The manifests pulled since the last report.
#[derive(Clone, Default)]
pub(crate) struct PullTracker {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    /// True if any retention policy or cache uses pull times.
    is_enabled: AtomicBool,
    sequence: AtomicU64,
    pending: Mutex<Manifests>,
    flush: Notify,
    /// Held during a report, so that reports stay in order.
    reporting: tokio::sync::Mutex<()>,
}

impl PullTracker {
    pub(crate) fn is_enabled(&self) -> bool {
        self.inner.is_enabled.load(Ordering::Relaxed)
    }

    /// Does nothing unless a retention policy or cache uses pull times.
    pub(crate) fn record(&self, repository: &RepositoryName, digest: Digest) {
        if !self.is_enabled() {
            return;
        }
        let mut pending = self.inner.pending.lock();
        if pending.len() < PENDING_MAX {
            pending.insert((repository.clone(), digest), self.inner.sequence.fetch_add(1, Ordering::Relaxed));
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
            let shortest_ms =
                metadata.reads.local_view().and_then(|view| report_interval_ms(&view)).unwrap_or_default();
            self.inner.is_enabled.store(shortest_ms.is_some(), Ordering::Relaxed);
            let interval_ms = shortest_ms.unwrap_or(INTERVAL_MS_MAX);
            let due = last + Duration::from_millis(interval_ms.clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX));
            tokio::select! {
                () = tasks.cancelled() => return,
                () = tokio::time::sleep_until(due) => {}
                () = self.inner.flush.notified() => {}
                changed = changes.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
            }
            last = clock::now();
            self.report(&metadata).await;
        }
    }

    /// Proposes the pulls that are due. A failed batch is buffered for the next report.
    pub(crate) async fn report(&self, metadata: &MetadataClient) {
        let _reporting = self.inner.reporting.lock().await;
        let pending: Manifests = std::mem::take(&mut *self.inner.pending.lock());
        if pending.is_empty() {
            return;
        }
        let reads = metadata.reads.clone();
        let Ok(Ok(due)) = blocking(move || select_due(&reads.local_view()?, pending)).await else { return };
        for manifests in due.chunks(REPORT_DIGESTS_MAX) {
            let command = Command::RecordPulls { manifests: manifests.to_vec() };
            if let Err(error) = metadata.writes.propose(Origin::system(), command).await {
                debug!(manifests = manifests.len(), error = %error, "could not report pulls; will retry");
                manifests.iter().for_each(|(repository, digest)| self.record(repository, *digest));
            }
        }
    }
}

/// The shortest interval that any retention policy or eviction rule needs. `None` if none uses pull times.
fn report_interval_ms(view: &View) -> Result<Option<u64>, Error> {
    let rules = view.eviction_rules()?;
    let periods = view.all_retentions()?.into_iter().filter_map(|(_, retention)| retention.pulled_ms);
    let periods = periods.chain(rules.iter().filter_map(|rule| rule.limits.unused_ms));
    Ok(periods.map(|ms| ms / PULL_REPORTS_PER_WINDOW).chain(rules.first().map(|_| EVICTION_INTERVAL_MS)).min())
}

fn select_due(view: &View, pending: Manifests) -> Result<Vec<(RepositoryName, Digest)>, Error> {
    let mut pulls = Vec::from_iter(pending);
    pulls.sort_by_key(|(_, sequence)| *sequence);
    view.pulls_to_report(pulls.into_iter().map(|(manifest, _)| manifest).collect())
}
