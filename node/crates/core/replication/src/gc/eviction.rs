//! The leader evicts images from caches and from prefixes with a size limit, and deleted blobs that violate a quota or
//! residency. It purges removed caches, and deletes the records of ended imports. Every node also shrinks the caches
//! before they fill its disk.

use std::time::Duration;

use consensus::{Origin, WatchTopic};
use futures_util::future::try_join_all;
use runtime::clock;
use state::command::{Command, Eviction, EvictionRule, RemoteChange};
use tracing::{debug, info};

use crate::context::Context;
use crate::context::cluster::blocking;
use crate::metadata::Metadata;
use crate::model::error::BoxError;

/// Plans per rule and run. The rest waits for the next run.
const PLANS_MAX: usize = 100;
/// Surplus blobs per command.
const SURPLUS_BATCH_SIZE: usize = 64;
/// Time for the pulls that preceded a plan to reach the log, where they protect their images. Nodes report each second.
const REPORT_DELAY: Duration = Duration::from_millis(1_500);
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The pause after a scan is this many times its duration, so that scans use at most 5% of a core.
const PAUSE_PER_SCAN: u32 = 20;
/// Pause between steps, so that other proposals are not starved.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// Longest wait for a log entry, after which failed work is retried.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(30);
const SPACE_CHECK_PAUSE: Duration = Duration::from_secs(2);
/// Caches leave a tenth of the disk outside its reserve to pushes, but no more than this.
const HEADROOM_BYTES_MAX: u64 = 4 << 30;

/// Runs until shutdown.
pub(crate) async fn run(context: Context, metadata: Metadata) {
    tokio::select! {
        () = context.tasks.cancelled() => {}
        () = repeat_after_changes(&metadata, || run_round(&metadata)) => {}
        () = repeat_after_changes(&metadata, || collect_surplus(&metadata, false)) => {}
        () = keep_room_for_pushes(&context, &metadata) => {}
    }
}

/// `round` returns the time that its scan took.
async fn repeat_after_changes<F>(metadata: &Metadata, round: impl Fn() -> F)
where
    F: Future<Output = Result<Duration, BoxError>>,
{
    let mut changes = metadata.reads.watch(WatchTopic::Applied);
    loop {
        let scan_time = round().await.inspect_err(|error| debug!(%error, "eviction or cleanup failed; will retry"));
        tokio::time::sleep(PAUSE_MIN.max(scan_time.unwrap_or_default() * PAUSE_PER_SCAN)).await;
        tokio::time::timeout(IDLE_WAIT_MAX, changes.changed()).await.ok();
    }
}

async fn keep_room_for_pushes(context: &Context, metadata: &Metadata) {
    loop {
        let started = clock::now();
        if let Err(error) = shrink_caches(context, metadata).await {
            debug!(%error, "could not shrink the caches; will retry");
        }
        let pause = (clock::now() - started) * PAUSE_PER_SCAN;
        tokio::time::sleep(pause.clamp(SPACE_CHECK_PAUSE, IDLE_WAIT_MAX)).await;
    }
}

async fn shrink_caches(context: &Context, metadata: &Metadata) -> Result<(), BoxError> {
    if !context.blobs.is_on_disk() || metadata.reads.local_view()?.eviction_rules()?.is_empty() {
        return Ok(());
    }
    let space = context.blobs.space();
    let headroom = (space.total.saturating_sub(space.reserve) / 10).min(HEADROOM_BYTES_MAX);
    let wanted = space.reserve.saturating_add(headroom);
    if space.free >= wanted {
        return Ok(());
    }
    // Reading the space starts a new measurement, which includes the previous eviction.
    tokio::time::sleep(PAUSE_MIN).await;
    let reclaimable: u64 = context.blobs.reclaimable().iter().map(|(_, bytes)| bytes).sum();
    let free = context.blobs.space().free + reclaimable;
    if free >= wanted {
        return Ok(());
    }
    let reads = metadata.reads.clone();
    let region = reads.region();
    let plan =
        move || reads.local_view()?.plan_cache_shrinking(region, space.reserve.saturating_sub(free), wanted - free);
    let evictions = blocking(plan).await?;
    if !evictions.is_empty() {
        info!(free, wanted, "disk is nearly full; evicting cached images");
    }
    propose(metadata, &evictions).await
}

async fn propose(metadata: &Metadata, evictions: &[Eviction]) -> Result<(), BoxError> {
    for group in evictions.chunks(super::retention::concurrency(metadata)) {
        try_join_all(group.iter().map(|eviction| propose_in_order(metadata, eviction))).await?;
    }
    Ok(())
}

/// An index must be evicted before its platforms.
async fn propose_in_order(metadata: &Metadata, eviction: &Eviction) -> Result<(), BoxError> {
    for batch in eviction.batches() {
        let command = Command::Remote(RemoteChange::Evict(Box::new(batch)));
        metadata.writes.propose(Origin::new("retention"), command).await?;
    }
    Ok(())
}

async fn run_round(metadata: &Metadata) -> Result<Duration, BoxError> {
    while metadata.reads.quorum().is_leader {
        let step = metadata.reads.local_view()?.next_remote_cleanup()?;
        let Some(step) = step else { return enforce_all(metadata).await };
        metadata.writes.propose(Origin::system(), Command::Remote(step)).await?;
        tokio::time::sleep(STEP_PAUSE).await;
    }
    Ok(Duration::ZERO)
}

/// Collects the deleted blobs that violate a quota or residency. Returns the time that the last scan took.
pub(super) async fn collect_surplus(metadata: &Metadata, is_requested: bool) -> Result<Duration, BoxError> {
    if !is_requested && !metadata.reads.quorum().is_leader {
        return Ok(Duration::ZERO);
    }
    let mut previous = Vec::new();
    for _ in 0..PLANS_MAX {
        let (started, reads) = (clock::now(), metadata.reads.clone());
        let blobs = blocking(move || reads.local_view()?.surplus_blobs(SURPLUS_BATCH_SIZE)).await?;
        if blobs.is_empty() || blobs == previous {
            return Ok(started.elapsed());
        }
        previous.clone_from(&blobs);
        metadata.writes.propose(Origin::system(), Command::CollectGarbage { blob_entries: Vec::new(), blobs }).await?;
        info!(blobs = previous.len(), "early garbage collection proposed for a quota or residency");
    }
    Ok(Duration::ZERO)
}

/// Returns the time that one scan of all rules takes.
pub(super) async fn enforce_all(metadata: &Metadata) -> Result<Duration, BoxError> {
    let mut scan_time = Duration::ZERO;
    for rule in metadata.reads.local_view().and_then(|view| view.eviction_rules())? {
        let started = clock::now();
        let first = plan(metadata, &rule).await?;
        scan_time += clock::now() - started;
        if !first.is_empty() {
            tokio::time::sleep(REPORT_DELAY).await;
            // Retention goes first, as in a preview. It may also free enough space.
            super::retention::run_policies(metadata, [rule.prefix.clone()].into(), false).await?;
            enforce(metadata, &rule).await?;
        }
    }
    Ok(scan_time)
}

async fn plan(metadata: &Metadata, rule: &EvictionRule) -> Result<Vec<Eviction>, BoxError> {
    let (reads, rule) = (metadata.reads.clone(), rule.clone());
    Ok(blocking(move || reads.local_view()?.plan_eviction(&rule)).await?)
}

/// Plans again, because the reported pulls may have changed the order.
async fn enforce(metadata: &Metadata, rule: &EvictionRule) -> Result<(), BoxError> {
    let mut previous = Vec::new();
    for _ in 0..PLANS_MAX {
        let started = clock::now();
        let evictions = plan(metadata, rule).await?;
        let plan_time = started.elapsed();
        // Getting the same plan again means that the state machine rejected it.
        if evictions.is_empty() || evictions == previous {
            break;
        }
        propose(metadata, &evictions).await?;
        let manifests: usize = evictions.iter().map(|eviction| eviction.manifests.len()).sum();
        info!(prefix = rule.prefix, manifests, "eviction proposed");
        previous = evictions;
        // Under steady pushes, every plan finds more to evict.
        tokio::time::sleep(plan_time * super::retention::PAUSE_FACTOR).await;
    }
    Ok(())
}
