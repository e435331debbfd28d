//! Background tasks of a store: they reconcile the inventory, sweep staging, reclaim space and monitor the bucket.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use domain::ReplicaId;
use runtime::threads::expect_long_step;
use runtime::{TaskKind, Tasks};

use crate::bucket::{Bucket, BucketConfig};
use crate::staging::journal;
use crate::store::{Config, Store};
use crate::transfer::Transfers;
use crate::upload;

/// The stall allowance for opening the cache. sled replays its whole log without reporting progress.
const OPENING_MAX: Duration = Duration::from_secs(5 * 60);
/// How long the first reconciliation waits until it may delete orphaned chunk hashes.
const PERMISSION_WAIT_MAX: Duration = Duration::from_secs(10);
/// Inventory entries per page.
const PAGE: usize = 2_000;
/// Pause between the steps of a reconciliation, which leaves the disk and the processor to clients after a start.
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// How often staging is swept.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// How often caches are trimmed and the disk reserve is restored.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(30);
/// How often a failing bucket is tested for recovery.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The backoff limit for capability checks. The backoff starts at `RETRY_INTERVAL`.
const CHECK_BACKOFF_MAX: Duration = Duration::from_secs(60);

pub(crate) fn spawn(transfers: &Arc<Transfers>, config: &Config, tasks: &Tasks) {
    if let Some((bucket, config)) = transfers.store.bucket.clone().zip(config.bucket.clone()) {
        let (store, stop) = (Arc::clone(&transfers.store), tasks.token());
        tasks.spawn(TaskKind::Worker, "bucket watch", async move {
            let watching =
                async { tokio::join!(check_capabilities(&store, &bucket, &config), poll_recovery(&store, &bucket)) };
            stop.run_until_cancelled(watching).await;
        });
    }
    let (transfers, store, stop) = (Arc::clone(transfers), Arc::clone(&transfers.store), tasks.token());
    let cache = kv::cache::Config { directory: config.index.clone(), cache_bytes: config.index_cache_bytes };
    tasks.spawn(TaskKind::Worker, "blob inventory", async move {
        let opening = move |store: &Store| {
            expect_long_step(OPENING_MAX);
            store.inventory.open(&cache)
        };
        log_failure("open inventory", store.run(opening).await);
        let mut may_delete = store.may_delete.subscribe();
        let permitted = async { may_delete.wait_for(|may_delete| *may_delete).await.is_ok() };
        stop.run_until_cancelled(tokio::time::timeout(PERMISSION_WAIT_MAX, permitted)).await;
        let mut next_sweep = runtime::clock::now();
        let mut is_reconciled = false;
        while !stop.is_cancelled() {
            if !is_reconciled {
                is_reconciled = log_failure("reconcile inventory", reconcile_inventory(&store).await.map(|_| ()));
            }
            if is_reconciled && store.may_delete() {
                let cleaned = store.run_io(|store| store.backend.clean_up(&|ids| classify_uploads(store, ids)));
                log_failure("clean up multipart uploads", cleaned.await);
            }
            let trimmed = store.run_io(|store| store.quarantine.trim().and(store.disk.restore_reserve()));
            log_failure("trim quarantine and restore disk reserve", trimmed.await);
            store.chunk_cache.remove_expired();
            // Check that even an idle bucket is reachable and still holds this store.
            log_failure("check store identity", store.run_io(|store| store.backend.identity().map(drop)).await);
            if runtime::clock::now() >= next_sweep {
                next_sweep = runtime::clock::now() + SWEEP_INTERVAL;
                let sweeping = Arc::clone(&transfers);
                let swept = store.run_io(move |store| sweeping.sweep().and(store.pull_cache.trim()));
                log_failure("sweep staging and trim pull cache", swept.await);
            }
            stop.run_until_cancelled(tokio::time::sleep(CLEANUP_INTERVAL)).await;
        }
        log_failure("close inventory", store.run(|store| store.inventory.close()).await);
    });
}

/// Rechecks the bucket's capabilities until that succeeds. Startup does not wait for it, so the node serves pulls while
/// its bucket is down.
async fn check_capabilities(store: &Arc<Store>, bucket: &Bucket, config: &BucketConfig) {
    let mut backoff = RETRY_INTERVAL;
    loop {
        let (bucket, config) = (bucket.clone(), config.clone());
        match store.run_io(move |store| bucket.recheck_capabilities(&config, &store.layout, store.identity.store)).await
        {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(
                    code = "bucket_capability_probe_failed",
                    %error,
                    "failed to probe object store capabilities; will retry"
                )
            }
        }
        tokio::time::sleep(backoff).await;
        backoff = CHECK_BACKOFF_MAX.min(backoff * 2);
    }
}

async fn poll_recovery(store: &Arc<Store>, bucket: &Bucket) {
    loop {
        tokio::time::sleep(RETRY_INTERVAL).await;
        let bucket = bucket.clone();
        // The circuit breakers record the outcome, and the node's status reports it.
        drop(store.run_io(move |_| bucket.probe_recovery()).await);
    }
}

/// Returns which of `wanted` are in the inventory, and which replicas staged uploads may still commit. The uploads
/// are read first, so one that finishes in between shows up in the inventory.
fn classify_uploads(
    store: &Store,
    wanted: &BTreeSet<ReplicaId>,
) -> io::Result<(BTreeSet<ReplicaId>, BTreeSet<ReplicaId>)> {
    let pending = &journal::saved_uploads(&store.layout)? | &upload::finalized_copy_ids(&store.layout)?;
    let (mut found, mut last) = (BTreeSet::new(), None);
    while !wanted.is_subset(&pending) {
        let page = store.inventory.page(last, PAGE)?;
        found.extend(page.iter().map(|(_, copy, _)| *copy).filter(|copy| wanted.contains(copy)));
        match page.last() {
            Some((digest, copy, _)) if page.len() == PAGE => last = Some((*digest, *copy)),
            _ => break,
        }
    }
    Ok((found, pending))
}

/// Reconciles the inventory with storage, and returns the number of corrections.
pub(crate) async fn reconcile_inventory(store: &Arc<Store>) -> io::Result<u64> {
    let mut progress = store.run_io(|store| store.inventory.start_reconciliation()).await?;
    // A crash can leave the bytes of a finalized upload in staging, and their chunk hashes already in place.
    let finalized = Arc::new(store.run_io(|store| upload::finalized_copy_ids(&store.layout)).await.unwrap_or_default());
    loop {
        let finalized = Arc::clone(&finalized);
        let step = store.run_io(move |store| {
            let stop = store.tasks.token();
            let is_pinned =
                |digest, copy| !store.may_delete() || store.pins.is_pinned(digest, copy) || finalized.contains(&copy);
            store.inventory.reconcile(&mut progress, &|| stop.is_cancelled(), &is_pinned)?;
            Ok(progress)
        });
        progress = step.await?;
        if progress.is_finished || store.tasks.token().is_cancelled() {
            return Ok(progress.corrected);
        }
        tokio::time::sleep(STEP_PAUSE).await;
    }
}

/// Logs an error, and returns true on success.
fn log_failure(step: &str, result: io::Result<()>) -> bool {
    if let Err(error) = &result {
        tracing::warn!(code = "inventory_step_failed", step, %error, "blob store maintenance failed");
    }
    result.is_ok()
}
