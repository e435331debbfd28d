//! The online garbage collection loop. The leader proposes blobs that have been unreferenced for the grace period, and
//! the state machine checks each one again. Every node also purges its own abandoned uploads. All ages are in cluster
//! time.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, WatchTopic};
use domain::injected::{Bug, is_active};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use state::command::Command;
use state::view::GcCandidates;
use tokio::sync::{Notify, oneshot};
use tracing::{debug, info, warn};

use super::grace::TickHistory;
use super::{eviction, retention};
use crate::context::Context;
use crate::context::cluster::{Cluster as _, blocking};
use crate::metadata::Metadata;
use crate::model::error::BoxError;

/// Blob entries and blobs per command. Each can touch about ten rows, and a command may touch a thousand.
const BATCH_SIZE: usize = 64;
/// Minimum interval between cluster time updates to the blob store.
const TIME_UPDATE_INTERVAL_MS: u64 = 500;
const INTERVAL_MS_MIN: u64 = 1_000;
const INTERVAL_MS_MAX: u64 = 600_000;

/// The interval between runs, given that items expire at `age_ms`.
fn interval_ms(configured: Option<u64>, age_ms: u64) -> u64 {
    configured.unwrap_or_else(|| (age_ms / 4).clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX)).max(1)
}

/// When this node runs garbage collection and retention.
#[derive(Default)]
pub struct GcSchedule {
    due: Mutex<Option<Instant>>,
    requests: Mutex<Vec<oneshot::Sender<Result<(), String>>>>,
    requested: Notify,
}

impl GcSchedule {
    /// Time until the next scheduled run, or zero during one. Only the leader's scheduled runs delete anything.
    pub fn next_run(&self) -> Option<Duration> {
        self.due.lock().map(|due| due.saturating_duration_since(clock::now()))
    }

    /// Starts a run and waits for it. The run continues if the caller is cancelled.
    ///
    /// This is safe on a follower: it sees ticks later than the leader, which only lengthens the grace period, and the
    /// state machine checks each deletion again.
    #[boxed]
    pub async fn run_now(&self) -> Result<(), String> {
        let (sender, result) = oneshot::channel();
        self.requests.lock().retain(|request| !request.is_closed());
        self.requests.lock().push(sender);
        self.requested.notify_one();
        result.await.unwrap_or_else(|_| Err("the run was interrupted".to_owned()))
    }
}

/// Runs until shutdown.
pub(crate) async fn run(context: Context, metadata: Metadata, schedule: Arc<GcSchedule>) {
    let mut changes = metadata.reads.watch(WatchTopic::Applied);
    let (started, mut ticks) = (clock::now(), TickHistory::default());
    let mut last = started;
    loop {
        // Reread the grace period, because the policy can change at any time.
        let age_ms = grace_ms(&metadata).unwrap_or(u64::MAX).min(context.config.upload_expiry_ms);
        let retention_ms = metadata.reads.local_view().and_then(|view| view.shortest_retention_ms()).ok().flatten();
        let age_ms = age_ms.min(retention_ms.unwrap_or(u64::MAX));
        let due = last + Duration::from_millis(interval_ms(context.config.collect_every_ms, age_ms));
        *schedule.due.lock() = Some(due);
        tokio::select! {
            () = context.tasks.cancelled() => return,
            () = tokio::time::sleep_until(due) => {}
            () = schedule.requested.notified() => {}
            // The blob store timestamps new uploads with the last cluster time that it was given.
            _ = changes.changed() => tokio::time::sleep(Duration::from_millis(TIME_UPDATE_INTERVAL_MS)).await,
        }
        observe_time(&context, &mut ticks, started);
        let requests = std::mem::take(&mut *schedule.requests.lock());
        let is_requested = !requests.is_empty();
        if clock::now() < due && !is_requested {
            continue;
        }
        last = clock::now();
        if let Err(error) = expire_uploads(&context, &ticks, clock::elapsed_ms(started)).await {
            warn!(code = "abandoned_upload_scan_failed", %error, "could not scan for abandoned uploads");
        }
        let ticks_at_start = ticks.clone();
        let work = async {
            let collected = if !is_requested && !metadata.reads.quorum().is_leader {
                Ok(())
            } else {
                collect(&metadata, &ticks_at_start, clock::elapsed_ms(started), is_requested).await
            };
            let retained = retention::run(&metadata, is_requested).await;
            let evicted = if is_requested { eviction::enforce_all(&metadata).await.map(drop) } else { Ok(()) };
            let surplus = eviction::collect_surplus(&metadata, is_requested).await.map(drop);
            collected.and(retained).and(evicted).and(surplus)
        };
        // A run can take hours. Meanwhile, new uploads still need the current time.
        let result = tokio::select! {
            result = work => result,
            () = follow_time(&context, &mut ticks, started) => return,
        };
        let result = result.map_err(|error| error.to_string());
        if let Err(error) = &result {
            debug!(%error, "garbage collection or retention failed; will continue on the next run");
        }
        for request in requests {
            request.send(result.clone()).ok();
        }
    }
}

fn observe_time(context: &Context, ticks: &mut TickHistory, started: Instant) {
    if let Ok(now_ms) = context.cluster.time_ms() {
        context.blobs.set_cluster_time(now_ms);
        ticks.observe(now_ms, clock::elapsed_ms(started));
    }
}

/// Observes the cluster time until shutdown.
async fn follow_time(context: &Context, ticks: &mut TickHistory, started: Instant) {
    let interval = Duration::from_millis(TIME_UPDATE_INTERVAL_MS);
    while tokio::time::timeout(interval, context.tasks.cancelled()).await.is_err() {
        observe_time(context, ticks, started);
    }
}

fn grace_ms(metadata: &Metadata) -> Option<u64> {
    metadata.reads.local_view().ok()?.meta().ok()?.map(|meta| meta.gc_grace_ms)
}

async fn expire_uploads(context: &Context, ticks: &TickHistory, monotonic_ms: u64) -> Result<(), BoxError> {
    let now_ms = context.cluster.time_ms()?;
    // Like rows, uploads carry the time of the tick before their last use.
    let last_expired = ticks.expiry_cutoff(context.config.upload_expiry_ms, now_ms, monotonic_ms);
    let age_ms = last_expired.map_or(u64::MAX, |cutoff_ms| now_ms.saturating_sub(cutoff_ms + 1));
    let purged = context.blobs.expire_uploads(now_ms, age_ms).await;
    if purged > 0 {
        info!(purged, "abandoned uploads purged");
    }
    Ok(())
}

/// Collects all garbage whose grace period had ended when the run began. Later garbage waits for the next run, so that
/// a steady supply cannot keep retention from running.
async fn collect(
    metadata: &Metadata,
    ticks: &TickHistory,
    monotonic_ms: u64,
    is_requested: bool,
) -> Result<(), BoxError> {
    let cluster_ms = metadata.time_ms()?;
    let mut previous = GcCandidates::default();
    while is_requested || metadata.reads.quorum().is_leader {
        let Some(meta) = metadata.reads.local_view()?.meta()? else { return Ok(()) };
        let grace_ms = if is_active(Bug::CollectAtOnce) { 0 } else { meta.gc_grace_ms };
        let Some(limit_ms) = ticks.expiry_cutoff(grace_ms, cluster_ms, monotonic_ms) else { return Ok(()) };
        let handle = metadata.clone();
        let candidates = blocking(move || handle.reads.local_view()?.gc_candidates(limit_ms, BATCH_SIZE)).await?;
        // Getting the same candidates again means that the state machine rejected them.
        if candidates.is_empty() || candidates == previous {
            return Ok(());
        }
        previous = candidates.clone();
        let GcCandidates { blob_entries, blobs, tags, manifests: _ } = candidates;
        let counts = (blob_entries.len(), blobs.len(), tags.len());
        metadata.writes.propose(Origin::system(), Command::CollectGarbage { blob_entries, blobs }).await?;
        info!(blob_entries = counts.0, blobs = counts.1, deleted_tags = counts.2, "garbage collection proposed");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_is_clamped_quarter_of_expiry_age() {
        assert_eq!(interval_ms(None, 8_000), 2_000);
        assert_eq!(interval_ms(None, 100), 1_000);
        assert_eq!(interval_ms(None, 24 * 60 * 60 * 1_000), 600_000);
        assert_eq!(interval_ms(Some(50), 100), 50);
    }
}
