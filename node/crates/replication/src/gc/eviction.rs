//! The leader evicts images from caches and from prefixes with a size limit, purges removed caches, and deletes the
//! records of ended imports.

use std::time::Duration;

use consensus::{Origin, WatchTopic};
use runtime::clock;
use state::command::{Command, Eviction, EvictionRule, RemoteChange};
use tracing::{debug, info};

use crate::context::Context;
use crate::context::cluster::blocking;
use crate::metadata::Metadata;
use crate::model::error::BoxError;

/// Manifests, and blobs, per command. What exceeds the command's row limit is left for the next plan.
const BATCH_SIZE: usize = 8;
/// Plans per rule and run. The rest waits for the next run.
const PLANS_MAX: usize = 100;
/// Time for the pulls that preceded a plan to reach the log, where they protect their images. Nodes report each second.
const REPORT_DELAY: Duration = Duration::from_millis(1_500);
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The pause after a scan is this many times its duration, so that scans use at most 5% of a core.
const PAUSE_PER_SCAN: u32 = 20;
/// Pause between steps, so that other proposals are not starved.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// Longest wait for a log entry, after which failed work is retried.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Runs until shutdown.
pub(crate) async fn run(context: Context, metadata: Metadata) {
    let mut changes = metadata.reads.watch(WatchTopic::Applied);
    let work = async {
        loop {
            let scan_time = run_round(&metadata).await;
            let scan_time = scan_time.inspect_err(|error| debug!(%error, "eviction or cleanup failed; will retry"));
            tokio::time::sleep(PAUSE_MIN.max(scan_time.unwrap_or_default() * PAUSE_PER_SCAN)).await;
            tokio::time::timeout(IDLE_WAIT_MAX, changes.changed()).await.ok();
        }
    };
    tokio::select! {
        () = context.tasks.cancelled() => {}
        () = work => {}
    }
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

/// Returns the time that one scan of all rules takes.
pub(super) async fn enforce_all(metadata: &Metadata) -> Result<Duration, BoxError> {
    let mut scan_time = Duration::ZERO;
    for rule in metadata.reads.local_view().and_then(|view| view.eviction_rules())? {
        let started = clock::now();
        let first = plan(metadata, &rule).await?;
        scan_time += clock::now() - started;
        if !first.is_empty() {
            tokio::time::sleep(REPORT_DELAY).await;
            enforce(metadata, &rule).await?;
        }
    }
    Ok(scan_time)
}

async fn plan(metadata: &Metadata, rule: &EvictionRule) -> Result<Vec<Eviction>, BoxError> {
    let (reads, rule) = (metadata.reads.clone(), rule.clone());
    Ok(blocking(move || reads.local_view()?.plan_eviction(&rule, None)).await?)
}

/// Plans again, because the reported pulls may have changed the order.
async fn enforce(metadata: &Metadata, rule: &EvictionRule) -> Result<(), BoxError> {
    let mut previous = Vec::new();
    for _ in 0..PLANS_MAX {
        let evictions = plan(metadata, rule).await?;
        // Getting the same plan again means that the state machine rejected it.
        if evictions.is_empty() || evictions == previous {
            break;
        }
        for batch in evictions.iter().flat_map(batches) {
            let command = Command::Remote(RemoteChange::Evict(Box::new(batch)));
            metadata.writes.propose(Origin::new("retention"), command).await?;
        }
        let manifests: usize = evictions.iter().map(|eviction| eviction.manifests.len()).sum();
        info!(prefix = rule.prefix, manifests, "eviction proposed");
        previous = evictions;
    }
    Ok(())
}

fn batches(eviction: &Eviction) -> Vec<Eviction> {
    let empty = Eviction { manifests: Vec::new(), blobs: Vec::new(), ..eviction.clone() };
    let manifests =
        eviction.manifests.chunks(BATCH_SIZE).map(|part| Eviction { manifests: part.to_vec(), ..empty.clone() });
    let blobs = eviction.blobs.chunks(BATCH_SIZE).map(|part| Eviction { blobs: part.to_vec(), ..empty.clone() });
    blobs.chain(manifests).collect()
}
