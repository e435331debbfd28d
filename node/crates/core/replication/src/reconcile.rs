//! Reconciles this node's disk with the metadata, at startup and on request. `anti_entropy` also compares the disk with
//! other members, and `scrub` verifies its contents.
//!
//! A node corrects only its own store, and only after this process's `OpenStore` entry is applied:
//!
//! - A row without a file is reported as lost, unless so many are missing that the disk is probably unmounted.
//! - A file without a row is an orphan, which the deletion guard adopts, keeps or deletes. The sweep at startup deletes
//!   none, because a client may still complete its upload.

pub(crate) mod anti_entropy;
pub(crate) mod scrub;

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::CachedBlob;
use consensus::WatchTopic;
use domain::Digest;
use parking_lot::Mutex;
use runtime::{Backoff, clock};
use state::command::ReplicaRef;
use tokio::sync::Notify;
use tracing::{error, info, warn};

use crate::context::Context;
use crate::context::cluster::blocking;
use crate::deletion_guard::{Age, DeletionGuard, Pass, Scan};
use crate::health::ReplicaHealth;
use crate::metadata::Metadata;
use crate::model::error::BoxError;
use crate::model::findings::ReconcileReport;

use anti_entropy::AntiEntropy;

const PAGE_SIZE: usize = 500;
/// Pause between pages, which leaves disk bandwidth for clients during startup.
const PAGE_PAUSE_MS: u64 = 20;
/// The same while the inventory is not cached, when every file of a page is probed.
const PROBED_PAGE_PAUSE_MS: u64 = 200;
/// Maximum missing replicas that a pass keeps in memory.
const LOST_MAX: usize = 10_000;
/// Minimum interval between rechecks of corrupt last replicas.
const RECHECK_INTERVAL_MS: u64 = 1_000;
/// Delay before retrying a failed pass, for example without quorum.
const RETRY_MS: u64 = 30_000;
const SWEEP_RETRY_MS: u64 = 2_000;

type Result<T> = std::result::Result<T, BoxError>;

/// The result of comparing one page of this store's rows with its files.
struct CheckedPage {
    held: u64,
    missing: Vec<ReplicaRef>,
    /// `None` on the last page.
    last: Option<Digest>,
}

#[derive(Clone)]
pub(crate) struct Reconciler {
    pub(crate) deletion_guard: Arc<DeletionGuard>,
    pub(crate) sweeping: Arc<tokio::sync::Mutex<()>>,
    pub(crate) context: Context,
    pub(crate) health: Arc<ReplicaHealth>,
    pub(crate) metadata: Metadata,
    pub(crate) trigger: Arc<Notify>,
    pub(crate) report: Arc<Mutex<ReconcileReport>>,
}

impl Reconciler {
    /// Reconciles at startup and on each trigger. Sweeps periodically, because uploads can leave orphans at any time.
    pub(crate) async fn run(self, anti_entropy: AntiEntropy) {
        let Reconciler { deletion_guard, context, health, metadata, trigger, report, .. } = &self;
        let work = async {
            metadata.writes.wait_for_claim().await;
            let is_first_start = !deletion_guard.adopted.is_cancelled();
            if is_first_start || deletion_guard.is_unconfirmed() {
                self.adopt_found_files().await;
                self.reconcile_local(is_first_start && metadata.reads.is_recovered()).await;
            } else {
                self.reconcile_local(false).await;
                self.sweep(Age::Recent).await;
            }
            let on_request = async {
                loop {
                    trigger.notified().await;
                    self.rescan().await;
                    self.reconcile_local(false).await;
                    // The operator may just have confirmed their loss.
                    health.recheck_last_replicas().await;
                    anti_entropy.compare_all().await;
                    report.lock().completed_runs += 1;
                    self.sweep(Age::Recent).await;
                }
            };
            let sweeping = async {
                loop {
                    tokio::select! {
                        () = tokio::time::sleep(Duration::from_millis(context.config.sweep_after_ms)) => {}
                        () = deletion_guard.sweep_requested.notified() => {}
                    }
                    self.sweep(Age::Unexplained).await;
                    if let Err(error) = sweep_pull_cache(context).await {
                        warn!(code = "pull_cache_scan_failed", %error, "could not scan the pull cache");
                    }
                }
            };
            tokio::join!(on_request, sweeping, self.watch_last_replicas());
        };
        context.tasks.token().run_until_cancelled(work).await;
    }

    /// The inventory does not reflect files that were deleted externally until it is rescanned.
    async fn rescan(&self) {
        if let Err(error) = self.context.blobs.rescan().await {
            warn!(code = "inventory_check_failed", %error, "could not rescan the blob store's inventory");
        }
    }

    /// Rechecks corrupt last replicas whenever holders change.
    async fn watch_last_replicas(&self) {
        let mut changes = self.context.cluster.watch(WatchTopic::Holders);
        loop {
            self.health.recheck_last_replicas().await;
            tokio::time::sleep(Duration::from_millis(RECHECK_INTERVAL_MS)).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Repeats until all missing replicas are reported or the loss budget is exceeded.
    ///
    /// Restored rows are expected to name files that are gone, so `is_restored` lifts the budget. So does a store that
    /// has gone backwards.
    async fn reconcile_local(&self, mut is_restored: bool) {
        let watermark = &self.deletion_guard.watermark;
        loop {
            if watermark.check().await.is_ok() && watermark.take_store_rollback() {
                is_restored = true;
                self.rescan().await;
            }
            match self.report_missing(is_restored).await {
                Ok(true) => {}
                Ok(false) => return self.health.mark_reconciled(),
                Err(error) => {
                    warn!(
                        code = "reconciliation_failed",
                        %error,
                        "could not reconcile local replicas with metadata; will retry"
                    )
                }
            }
            tokio::time::sleep(Duration::from_millis(RETRY_MS)).await;
        }
    }

    /// Reports this store's replicas whose file is missing. Returns `true` if another pass is needed.
    async fn report_missing(&self, is_restored: bool) -> Result<bool> {
        let Reconciler { health, report, .. } = self;
        let started = clock::now();
        let mut last = None;
        let mut held = 0;
        let mut missing: Vec<ReplicaRef> = Vec::new();
        let mut missing_count = 0;
        loop {
            let page = self.check_page(last).await?;
            held += page.held;
            missing_count += page.missing.len() as u64;
            missing.extend(page.missing.into_iter().take(LOST_MAX - missing.len()));
            last = page.last;
            if last.is_none() {
                break;
            }
        }
        {
            let mut report = report.lock();
            (report.held, report.missing, report.duration_ms) = (held, missing_count, clock::elapsed_ms(started));
        }
        health.record_missing(&missing);
        if is_restored && (missing_count > 0 || health.needs_confirmation()) {
            health.confirm_loss();
        }
        if missing_count > 0 && !health.admit_missing(missing_count, held) {
            error!(
                code = "too_many_missing_copies",
                missing = missing_count,
                held,
                "too many replicas are missing; check that the store's disk is mounted, or run `cluster-cli sync \
                 --confirm-loss --node HOST:PORT` to refetch them"
            );
            return Ok(false);
        }
        info!(missing = missing_count, held, "reconciled local replicas with metadata");
        if missing_count > 0 {
            warn!(code = "copies_missing", missing = missing_count, held, "replicas are missing; will refetch them");
        }
        let unlisted = missing_count - missing.len() as u64;
        if unlisted == 0 {
            missing.into_iter().for_each(|copy| health.report_lost(copy.digest, copy.replica));
            return Ok(false);
        }
        let last = missing.last().map(|copy| copy.digest);
        health.report_all_lost(missing).await;
        self.report_rest(last, unlisted).await?;
        Ok(true)
    }

    /// Finds the missing replicas after `last` again, and reports them page by page. The loss budget has admitted only
    /// `count` of them.
    async fn report_rest(&self, mut last: Option<Digest>, mut count: u64) -> Result<()> {
        while count > 0 && last.is_some() {
            let mut page = self.check_page(last).await?;
            page.missing.truncate(usize::try_from(count).unwrap_or(usize::MAX));
            count -= page.missing.len() as u64;
            last = page.last;
            self.health.report_all_lost(page.missing).await;
        }
        Ok(())
    }

    /// Checks the replicas after `last`, and pauses if more follow.
    async fn check_page(&self, last: Option<Digest>) -> Result<CheckedPage> {
        let Reconciler { context, metadata, .. } = self;
        let store = metadata.reads.identity().store;
        let handle = metadata.clone();
        let page = blocking(move || {
            let view = handle.reads.local_view()?;
            let mut page = Vec::new();
            for (digest, copy) in view.held_by(store, last.as_ref(), PAGE_SIZE)? {
                page.push((digest, copy, view.blob(&digest)?.map(|blob| blob.size)));
            }
            Ok(page)
        })
        .await?;
        let recorded = page.iter().filter_map(|(digest, copy, size)| Some((*digest, *copy, (*size)?))).collect();
        let unlisted = context.blobs.missing_from_inventory(recorded).await?;
        let mut missing = Vec::new();
        for (digest, copy, size) in unlisted {
            let exists = context.blobs.probe(digest, copy, size).await?;
            // The replica may have been replaced and deleted since the page was read.
            let reads = metadata.reads.clone();
            if !exists && blocking(move || reads.local_view()?.replica_in(&digest, store)).await? == Some(copy) {
                missing.push(ReplicaRef { digest, replica: copy });
            }
        }
        let last = page.get(PAGE_SIZE - 1).map(|(digest, ..)| *digest);
        if last.is_some() {
            let pause_ms = if context.blobs.inventory_is_cached() { PAGE_PAUSE_MS } else { PROBED_PAGE_PAUSE_MS };
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
        Ok(CheckedPage { held: page.len() as u64, missing, last })
    }

    /// Protects and adopts the files that the node finds after a restore, recovery or join. This comes before the
    /// search for missing replicas, because adoption replaces stale rows.
    async fn adopt_found_files(&self) {
        while !self.deletion_guard.adopted.is_cancelled()
            && let Err(error) = self.deletion_guard.list_found_files().await
        {
            info!(%error, "could not list the store's files; will retry");
            tokio::time::sleep(Duration::from_millis(SWEEP_RETRY_MS)).await;
        }
        self.sweep(Age::Recent).await;
        self.deletion_guard.adopted.cancel();
    }

    /// Retries the sweep until it succeeds.
    async fn sweep(&self, age: Age) {
        let mut backoff = Backoff::new(Duration::from_millis(SWEEP_RETRY_MS), Duration::from_millis(RETRY_MS));
        while let Err(error) = self.sweep_all(age).await {
            info!(%error, "sweep for orphaned replicas failed; will retry");
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Passes every orphan through the deletion guard.
    async fn sweep_all(&self, age: Age) -> Result<()> {
        // Concurrent sweeps would skip the files that the other has claimed, and miscount.
        let _sweeping = self.sweeping.lock().await;
        let mut cursor = None;
        let mut pass = Pass::default();
        loop {
            let found = self.context.blobs.inventory(cursor, PAGE_SIZE).await?;
            let Some((digest, copy, _)) = found.last() else { break };
            cursor = Some((*digest, *copy));
            // Filter with local state first, so that most replicas need no linearizable read.
            let view = self.metadata.reads.local_view()?;
            let blobs = self.context.blobs.clone();
            let claim_orphans = move || {
                let mut claims = Vec::new();
                for (digest, copy, size) in found {
                    if view.replica_in(&digest, blobs.store())? != Some(copy) {
                        claims.extend(blobs.claim_removal(digest, copy).map(|removal| (removal, size)));
                    }
                }
                Ok(claims)
            };
            self.deletion_guard.settle(blocking(claim_orphans).await?, age, &mut pass).await?;
            tokio::time::sleep(Duration::from_millis(PAGE_PAUSE_MS)).await;
        }
        if pass.deleted > 0 {
            info!(swept = pass.deleted, "sweep for orphaned replicas finished");
        }
        self.deletion_guard.decide_unknown_files(&mut pass).await?;
        self.deletion_guard.publish(Scan::Orphans, pass);
        Ok(())
    }
}

/// Evicts cached blobs that have been deleted or now have a local replica.
pub(crate) async fn sweep_pull_cache(context: &Context) -> Result<()> {
    for CachedBlob { digest, is_from_bucket } in context.blobs.cached_blobs().await? {
        let cluster = context.cluster.clone();
        let info = blocking(move || cluster.blob_info(&digest)).await?;
        if info.blob.is_none() || info.local_replica.is_some() && !is_from_bucket {
            context.blobs.evict_cached(digest).await?;
        }
    }
    Ok(())
}
