//! Marks corrupt replicas as lost and quarantines them, within the loss budget and never for a blob's last replica.
//!
//! Only the Raft log can decide which replica is the last, because two members may detect corruption at the same time
//! while each still sees the other's row. The node therefore reports the loss first, and quarantines the file once a
//! state that includes the report lists another holder, and that holder confirms its replica. Without a confirmation,
//! the file stays in place and goes to the deletion guard.
//!
//! If there is no other holder, the node reinstates the replica with `ReplicasRecovered`. That takes effect only while
//! the blob has no holder, because a push may have repaired it in the meantime. A corrupt last replica is marked and
//! serves its intact chunks until another member holds the blob again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use blobs::handle::{ReadError, RemovalClaim, ReplicaDescriptor};
use domain::{Digest, NodeId, ReplicaId, Revision};
use futures_util::future::BoxFuture;
use runtime::TaskKind;
use state::command::ReplicaRef;
use tokio::task::JoinHandle;
use tracing::{error, info, warn};

use super::ReplicaHealth;
use super::loss_budget::Verdict;
use crate::context::cluster::blocking;
use crate::model::findings::ConfirmOptions;
use crate::model::metadata::{BlobInfo, replica_ref};
use crate::report::ReportOutcome;

/// How often to check whether a report has been applied locally.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl ReplicaHealth {
    /// Reports a bad replica as lost and quarantines it, unless it is the last one or the loss budget is exhausted.
    pub(super) async fn mark_lost(self: &Arc<Self>, stored: ReplicaDescriptor, failure: &ReadError) {
        let ReplicaDescriptor { digest, copy, .. } = stored;
        // The replica may have been replaced since the metadata was read.
        let Ok(info) = self.context.cluster.blob_info(&digest) else { return };
        if info.local_replica != Some(copy) {
            return;
        }
        let is_missing = matches!(failure, ReadError::Missing);
        if info.holders.is_empty() && !is_missing {
            return self.keep_last(digest, copy).await;
        }
        // Only the first of several concurrent readers handles the failure.
        if !self.state.lock().mark_bad(digest, copy) {
            return;
        }
        if !self.charge_loss_budget(stored).await {
            self.state.lock().clear_bad(&digest, copy);
            self.mark_suspect(copy);
            self.record_damage(digest, copy, is_missing);
            return;
        }
        // Claim the file, so that no other task deletes it before the decision.
        let removal = if is_missing { None } else { self.context.blobs.claim_removal(digest, copy) };
        if removal.is_none() && !is_missing {
            // The replica is pinned by a pending proposal.
            let mut state = self.state.lock();
            state.loss_budget.refund();
            state.clear_bad(&digest, copy);
            return;
        }
        warn!(code = "copy_lost", %digest, %copy, error = %failure, "replica is corrupt or missing; will refetch it");
        self.report_bad(digest, copy, removal);
    }

    /// True if one more replica may be marked lost without the operator's confirmation.
    async fn charge_loss_budget(self: &Arc<Self>, stored: ReplicaDescriptor) -> bool {
        loop {
            let verdict = self.state.lock().loss_budget.charge(self.context.now_ms());
            match verdict {
                Verdict::MarkLost => return true,
                Verdict::Keep => return false,
                Verdict::Stop => {
                    error!(
                        code = "too_many_corrupt_copies",
                        digest = %stored.digest, copy = %stored.copy,
                        "too many replicas became corrupt within an hour; check the store's disk, then run \
                         `cluster-cli sync --confirm-loss --node HOST:PORT` to resume repairs"
                    );
                    return false;
                }
                Verdict::CountFirst(limit) => {
                    let cluster = self.context.cluster.clone();
                    let Ok(count) = blocking(move || cluster.count_held(limit)).await else { return false };
                    self.state.lock().loss_budget.set_replica_count(count, self.context.now_ms());
                }
            }
        }
    }

    /// Reports a missing replica as lost in the background. Reads skip it in the meantime.
    pub(crate) fn report_lost(self: &Arc<Self>, digest: Digest, copy: ReplicaId) {
        if self.state.lock().mark_bad(digest, copy) {
            self.report_bad(digest, copy, None);
        }
    }

    /// Like [`ReplicaHealth::report_lost`] for each replica, and waits for the reports.
    pub(crate) async fn report_all_lost(self: &Arc<Self>, replicas: Vec<ReplicaRef>) {
        let mut reports = Vec::new();
        for ReplicaRef { digest, replica } in replicas {
            if self.state.lock().mark_bad(digest, replica) {
                reports.push(self.report_bad(digest, replica, None));
            }
        }
        futures_util::future::join_all(reports).await;
    }

    /// Reports a replica that is already marked bad, then quarantines or reinstates its file, if it has one.
    fn report_bad(
        self: &Arc<Self>,
        digest: Digest,
        replica: ReplicaId,
        removal: Option<RemovalClaim>,
    ) -> JoinHandle<()> {
        self.corrupt_count.fetch_add(1, Ordering::Relaxed);
        let health = self.clone();
        self.context.tasks.spawn(TaskKind::Transfer, "report loss", async move {
            let outcome = health.reporter.lost(ReplicaRef { digest, replica }).await;
            if let (ReportOutcome::Applied(revision), Some(removal)) = (outcome, removal) {
                health.quarantine_unless_last(removal, revision).await;
            }
            health.state.lock().clear_bad(&digest, replica);
            health.reported.notify_one();
        })
    }

    /// Quarantines a replica that was reported lost, or reinstates it if it was the last.
    async fn quarantine_unless_last(self: &Arc<Self>, removal: RemovalClaim, reported: Revision) {
        let (digest, copy) = removal.replica();
        let Some(info) = self.blob_info_after(&digest, reported).await else { return };
        if info.blob.is_some() && info.local_replica.is_none() && info.holders.is_empty() {
            let is_last = match self.reporter.recovered(ReplicaRef { digest, replica: copy }, removal.into_pin()).await
            {
                ReportOutcome::Applied(revision) => {
                    let Some(info) = self.blob_info_after(&digest, revision).await else { return };
                    info.local_replica == Some(copy)
                }
                ReportOutcome::Refused => true,
                ReportOutcome::Abandoned => return,
            };
            if is_last {
                // Resume serving the intact chunks now, because writing the marker can be slow on a busy disk.
                self.state.lock().clear_bad(&digest, copy);
                return self.keep_last(digest, copy).await;
            }
        } else {
            let is_replaceable = self.is_intact_elsewhere(digest, &info).await;
            drop(removal);
            if !is_replaceable {
                return self.context.unrecorded.push(ReplicaRef { digest, replica: copy });
            }
        }
        if let Err(error) = self.context.blobs.quarantine(digest, copy).await {
            error!(code = "quarantine_failed", %digest, %copy, %error, "could not quarantine corrupt replica");
        }
    }

    /// True if the blob has been deleted, or a listed holder confirms its contents.
    async fn is_intact_elsewhere(self: &Arc<Self>, digest: Digest, info: &BlobInfo) -> bool {
        let Some(blob) = &info.blob else { return true };
        let own = info.local_replica.map(|_| self.context.cluster.node());
        for node in own.into_iter().chain(info.holders.clone()) {
            if self.confirms_contents(node, digest, blob.size).await {
                return true;
            }
        }
        false
    }

    /// Boxed, because a check can start the repair that calls this.
    fn confirms_contents(self: &Arc<Self>, node: NodeId, digest: Digest, size: u64) -> BoxFuture<'_, bool> {
        let options = ConfirmOptions { deep: true, repair: false, shared: false };
        Box::pin(async move { self.confirm_at(node, &[(digest, size)], options).await == Ok(vec![digest]) })
    }

    /// Waits until revision `reported` is applied, then reads the blob's metadata. Returns `None` on shutdown.
    async fn blob_info_after(&self, digest: &Digest, reported: Revision) -> Option<BlobInfo> {
        loop {
            match self.context.cluster.blob_info(digest) {
                Ok(info) if info.revision >= reported => return Some(info),
                Ok(_) | Err(_) if self.context.tasks.token().is_cancelled() => return None,
                Ok(_) | Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Marks and keeps a corrupt replica of a blob that no other open store holds.
    async fn keep_last(&self, digest: Digest, copy: ReplicaId) {
        let was_marked = self.context.blobs.suspects().binary_search(&(digest, copy)).is_ok();
        match self.context.blobs.mark_suspect(digest, copy).await {
            Ok(_) if was_marked => {}
            Ok(_) => error!(
                code = "last_copy_corrupt",
                %digest, %copy,
                "last replica of blob is corrupt and only its intact chunks are served; push the blob again to \
                 repair it"
            ),
            Err(error) => error!(
                code = "corruption_marker_write_failed",
                %digest, %copy, %error,
                "could not write corruption marker for last replica"
            ),
        }
    }

    /// Discards and refetches the corrupt last replicas whose blobs another member now holds.
    pub(crate) async fn recheck_last_replicas(self: &Arc<Self>) {
        // No replica can be marked lost until the operator confirms.
        if self.needs_confirmation() {
            return;
        }
        let (suspects, cluster) = (self.context.blobs.suspects(), self.context.cluster.clone());
        let held_elsewhere = blocking(move || {
            let mut found = Vec::new();
            for (digest, copy) in suspects {
                let info = cluster.blob_info(&digest)?;
                if let Some(blob) = info.blob
                    && info.local_replica == Some(copy)
                    && !info.holders.is_empty()
                {
                    found.push(replica_ref(digest, copy, &blob));
                }
            }
            Ok(found)
        });
        // After a read error, the next change of holders triggers another attempt.
        for stored in held_elsewhere.await.unwrap_or_default() {
            if self.needs_confirmation() {
                return;
            }
            let detail = "previously kept as the last replica, but another region now holds the blob".to_owned();
            self.mark_lost(stored, &ReadError::Corrupt { detail }).await;
        }
    }

    /// Reinstates and rehashes an unrecorded local replica of a blob that no open store holds.
    pub(crate) async fn reinstate(self: &Arc<Self>, stored: ReplicaDescriptor) {
        let ReplicaDescriptor { digest, copy, size, .. } = stored;
        let Some(removal) = self.context.blobs.claim_removal(digest, copy) else { return };
        if !matches!(self.context.blobs.probe(digest, copy, size).await, Ok(true)) {
            return;
        }
        info!(%digest, %copy, "found unrecorded replica of a blob with no holder; reinstating it");
        self.reporter.recovered(ReplicaRef { digest, replica: copy }, removal.into_pin()).await;
        drop(self.start_rehash(stored));
    }
}
