//! Reconciles this node's disk with the metadata, at startup and on request. `anti_entropy` also compares the disk with
//! other regions, and `scrub` verifies its contents.
//!
//! A node corrects only its own store, and only after this process's `OpenStore` entry is applied:
//!
//! - A row without a file is reported as lost, unless so many are missing that the disk is probably unmounted.
//! - A file without a row is an orphan. It is deleted after a linearizable read confirms that, unless it is pinned or
//!   the process is in its first hour.
//! - An orphan of a blob with no holder is reinstated immediately. A crash may have interrupted a repair, or a disk
//!   that was considered lost may have returned.

pub(crate) mod anti_entropy;
pub(crate) mod scrub;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{CachedBlob, RemovalClaim, ReplicaDescriptor};
use consensus::{ReadConsistency, WatchTopic};
use domain::{Digest, ReplicaId, StoreId};
use parking_lot::Mutex;
use runtime::clock;
use state::command::ReplicaRef;
use tokio::sync::Notify;
use tracing::{error, info, warn};

use crate::context::Context;
use crate::context::cluster::blocking;
use crate::health::ReplicaHealth;
use crate::metadata::Metadata;
use crate::model::error::BoxError;
use crate::model::findings::ReconcileReport;
use crate::model::metadata::replica_ref;

use anti_entropy::AntiEntropy;

const PAGE_SIZE: usize = 500;
/// Pause between pages, which leaves disk bandwidth for clients during startup.
const PAGE_PAUSE_MS: u64 = 20;
/// Maximum missing replicas reported per pass.
const LOST_MAX: usize = 10_000;
/// Minimum interval between rechecks of corrupt last replicas.
const RECHECK_INTERVAL_MS: u64 = 1_000;
/// Delay before retrying a failed pass, for example without quorum.
const RETRY_MS: u64 = 30_000;

type Result<T> = std::result::Result<T, BoxError>;
type ReplicaKey = (Digest, ReplicaId);

/// How to treat orphans that are not the last replica of their blob.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OrphanPolicy {
    /// They may belong to an upload that is about to be recorded.
    Keep,
    Delete,
}

#[derive(Clone)]
pub(crate) struct Reconciler {
    pub(crate) context: Context,
    pub(crate) health: Arc<ReplicaHealth>,
    pub(crate) metadata: Metadata,
    pub(crate) trigger: Arc<Notify>,
    pub(crate) report: Arc<Mutex<ReconcileReport>>,
}

impl Reconciler {
    /// Reconciles at startup and on each trigger. Sweeps periodically, because uploads can leave orphans at any time.
    pub(crate) async fn run(self, anti_entropy: AntiEntropy) {
        let Reconciler { context, health, metadata, trigger, report } = &self;
        let work = async {
            metadata.writes.wait_for_claim().await;
            self.reconcile_local().await;
            let on_request = async {
                loop {
                    self.sweep(OrphanPolicy::Keep).await;
                    trigger.notified().await;
                    // The inventory does not reflect files that were deleted externally until it is rescanned.
                    if let Err(error) = context.blobs.rescan().await {
                        warn!(code = "inventory_check_failed", %error, "could not rescan the blob store's inventory");
                    }
                    self.reconcile_local().await;
                    // The operator may just have confirmed their loss.
                    health.recheck_last_replicas().await;
                    anti_entropy.compare_all().await;
                    report.lock().completed_runs += 1;
                }
            };
            let sweeping = async {
                loop {
                    tokio::time::sleep(Duration::from_millis(context.config.sweep_after_ms)).await;
                    self.sweep(OrphanPolicy::Delete).await;
                    if let Err(error) = sweep_pull_cache(context).await {
                        warn!(code = "pull_cache_scan_failed", %error, "could not scan the pull cache");
                    }
                }
            };
            tokio::join!(on_request, sweeping, self.watch_last_replicas());
        };
        context.tasks.token().run_until_cancelled(work).await;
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
    async fn reconcile_local(&self) {
        loop {
            match self.report_missing().await {
                Ok(true) => {}
                Ok(false) => return,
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
    async fn report_missing(&self) -> Result<bool> {
        let Reconciler { context, health, metadata, report, .. } = self;
        let started = clock::now();
        let store = metadata.reads.identity().store;
        let mut last = None;
        let mut held = 0;
        let mut missing: Vec<ReplicaRef> = Vec::new();
        let mut missing_count = 0;
        loop {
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
            held += page.len() as u64;
            let recorded = page.iter().filter_map(|(digest, copy, size)| Some((*digest, *copy, (*size)?))).collect();
            let unlisted = context.blobs.missing_from_inventory(recorded).await?;
            for (digest, copy, size) in unlisted {
                let exists = context.blobs.probe(digest, copy, size).await?;
                // The replica may have been replaced and deleted since the page was read.
                let reads = metadata.reads.clone();
                if !exists && blocking(move || reads.local_view()?.replica_in(&digest, store)).await? == Some(copy) {
                    missing_count += 1;
                    if missing.len() < LOST_MAX {
                        missing.push(ReplicaRef { digest, replica: copy });
                    }
                }
            }
            match page.last() {
                Some((digest, ..)) if page.len() == PAGE_SIZE => last = Some(*digest),
                _ => break,
            }
            tokio::time::sleep(Duration::from_millis(PAGE_PAUSE_MS)).await;
        }
        {
            let mut report = report.lock();
            (report.held, report.missing, report.duration_ms) = (held, missing_count, clock::elapsed_ms(started));
        }
        health.record_missing(&missing);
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
        let more = missing_count > missing.len() as u64;
        for copy in missing {
            health.report_lost(copy.digest, copy.replica);
        }
        Ok(more)
    }

    /// Retries the sweep until it succeeds.
    async fn sweep(&self, policy: OrphanPolicy) {
        while let Err(error) = self.sweep_all(policy).await {
            info!(%error, "sweep for orphaned replicas failed; will retry");
            tokio::time::sleep(Duration::from_millis(RETRY_MS)).await;
        }
    }

    /// Reinstates orphans that are the last replica of their blob, and applies `policy` to the rest.
    async fn sweep_all(&self, policy: OrphanPolicy) -> Result<()> {
        let Reconciler { context, health, metadata, .. } = self;
        let store = metadata.reads.identity().store;
        let mut cursor = None;
        let mut swept = 0u64;
        loop {
            let found = context.blobs.inventory(cursor, PAGE_SIZE).await?;
            let found: Vec<ReplicaKey> = found.into_iter().map(|(digest, copy, _)| (digest, copy)).collect();
            let Some(last) = found.last() else { break };
            cursor = Some(*last);
            // Filter with local state first, so that most replicas need no linearizable read.
            let view = metadata.reads.local_view()?;
            let Orphans { deletable, last_replicas } = find_orphans(view, store, found).await?;
            for copy in last_replicas {
                health.reinstate(copy).await;
            }
            let deletable = if policy == OrphanPolicy::Delete { deletable } else { Vec::new() };
            swept += delete_orphans(&context.blobs, deletable, async |claimed| {
                let view = metadata.reads.view(ReadConsistency::Linearizable, None).await?;
                Ok(find_orphans(view, store, claimed).await?.deletable)
            })
            .await?;
            tokio::time::sleep(Duration::from_millis(PAGE_PAUSE_MS)).await;
        }
        if swept > 0 {
            info!(swept, "sweep for orphaned replicas finished");
        }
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

/// Replicas on disk that the metadata does not list.
#[derive(Default)]
struct Orphans {
    deletable: Vec<ReplicaKey>,
    /// Replicas of existing blobs that no open store holds.
    last_replicas: Vec<ReplicaDescriptor>,
}

async fn find_orphans(view: state::View, store: StoreId, copies: Vec<ReplicaKey>) -> Result<Orphans> {
    blocking(move || {
        let mut found = Orphans::default();
        for (digest, copy) in copies {
            if view.replica_in(&digest, store)? == Some(copy) {
                continue;
            }
            match view.blob(&digest)? {
                Some(blob) if view.holders(&digest)?.is_empty() => {
                    found.last_replicas.push(replica_ref(digest, copy, &blob))
                }
                Some(_) | None => found.deletable.push((digest, copy)),
            }
        }
        Ok(found)
    })
    .await
    .map_err(BoxError::from)
}

/// Deletes the candidates that `confirm` also finds to be orphans, and returns their number.
///
/// Each removal is claimed first. Claiming fails for a pinned replica, whose report is pending, and it prevents new
/// pins. All reports of a claimed replica have therefore completed before `confirm` runs, and its result stays valid
/// until the deletion.
async fn delete_orphans(
    blobs: &blobs::Handle,
    candidates: Vec<ReplicaKey>,
    confirm: impl AsyncFnOnce(Vec<ReplicaKey>) -> Result<Vec<ReplicaKey>>,
) -> Result<u64> {
    let claims = candidates.into_iter().filter_map(|(digest, copy)| blobs.claim_removal(digest, copy));
    let mut claims: BTreeMap<ReplicaKey, RemovalClaim> = claims.map(|removal| (removal.replica(), removal)).collect();
    if claims.is_empty() {
        return Ok(0);
    }
    let deletable: BTreeSet<ReplicaKey> = confirm(claims.keys().copied().collect()).await?.into_iter().collect();
    claims.retain(|copy, _| deletable.contains(copy));
    let mut swept = 0;
    for ((digest, copy), removal) in claims {
        match blobs.delete_claimed(removal).await {
            Ok(()) => {
                swept += 1;
                info!(%digest, %copy, "deleted orphaned replica");
            }
            Err(error) => {
                warn!(code = "orphan_copy_delete_failed", %digest, %copy, %error, "could not delete orphaned replica")
            }
        }
    }
    Ok(swept)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::tests::harness::{Node, TestCluster};

    #[tokio::test(flavor = "multi_thread")]
    async fn replica_recorded_during_sweep_is_kept() {
        let cluster = TestCluster::new();
        let a = Node::start(&cluster, 1).await;
        let bytes = Bytes::from_static(b"recorded in time");
        let (digest, _) = a.push(&cluster, &bytes).await;
        let recorded = cluster.holder(&a, &digest).unwrap();
        let store_replica = async || {
            let session = a.upload(&bytes).await;
            a.context.blobs.complete(session, digest).await.unwrap()
        };
        let (pushed, pin) = store_replica().await;
        let (orphan, unpinned) = store_replica().await;
        drop(unpinned);
        let found = a.context.blobs.inventory(None, 10).await.unwrap();
        assert_eq!(found.len(), 3);
        let candidates = found.into_iter().map(|(digest, copy, _)| (digest, copy)).collect();
        let swept = delete_orphans(&a.context.blobs, candidates, async |claimed| {
            assert!(!claimed.contains(&(digest, pushed.copy)), "a replica with a pending report must not be claimed");
            // Simulate a report that commits after the metadata read but before the deletions.
            drop(pin);
            assert!(
                !a.context.blobs.delete_replica(digest, orphan.copy).await.unwrap(),
                "a claim lasts until the deletion"
            );
            Ok(claimed.into_iter().filter(|(_, copy)| *copy != recorded).collect())
        });
        assert_eq!(swept.await.unwrap(), 1);
        let kept: BTreeSet<ReplicaId> =
            a.context.blobs.inventory(None, 10).await.unwrap().into_iter().map(|(_, copy, _)| copy).collect();
        assert_eq!(kept, BTreeSet::from([recorded, pushed.copy]));
        assert!(a.context.blobs.delete_replica(digest, recorded).await.unwrap(), "unused claims are released");
    }
}
