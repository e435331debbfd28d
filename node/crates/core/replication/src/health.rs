//! Handles corrupt and missing local replicas. Reporting one as lost creates a wanted row, which makes this member
//! refetch the blob.
//!
//! A hash mismatch means corruption. An I/O error may be transient, so the replica is rehashed in the background and
//! counts as corrupt only if that fails too. `loss_budget` limits how many replicas are marked lost; beyond the limit
//! they stay, and reads avoid them. `quarantine` ensures that the last replica of a blob is kept.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use blobs::handle::{ReadError, ReplicaDescriptor};
use domain::{Digest, ReplicaId};
use parking_lot::Mutex;
use runtime::TaskKind;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tracing::{info, warn};

use crate::context::Context;
use crate::model::config::TRACKED_DIGESTS_MAX;
use crate::model::error::FetchError;
use crate::model::findings::{CheckOptions, ReplicaCondition};
use crate::model::metadata::{BlobInfo, replica_ref};
use crate::report::Reporter;

mod confirm;
mod damage;
pub(crate) mod loss_budget;
mod quarantine;
mod refused;
mod reupload;

use loss_budget::LossBudget;

/// How long reads avoid a replica after a read error.
const SUSPECT_MS: u64 = 60_000;
/// Maximum running or queued rehashes. Further replicas are rehashed after their next failed read.
const REHASHES_MAX: usize = 64;

#[derive(Default)]
struct HealthState {
    /// Corrupt or missing replicas that the metadata still lists.
    bad: HashMap<Digest, ReplicaId>,
    /// Replicas with a read error, and the monotonic time until which reads avoid them.
    suspect: HashMap<ReplicaId, u64>,
    /// Replicas being rehashed. Each channel closes on completion.
    rehashing: HashMap<ReplicaId, watch::Receiver<()>>,
    loss_budget: LossBudget,
    /// The store's files have been compared with its rows since the process started.
    is_reconciled: bool,
    damage: damage::Damage,
    refused: refused::RefusedReplicas,
}

impl HealthState {
    /// Returns `false` if the replica was already marked.
    fn mark_bad(&mut self, digest: Digest, copy: ReplicaId) -> bool {
        self.bad.insert(digest, copy) != Some(copy)
    }

    fn clear_bad(&mut self, digest: &Digest, copy: ReplicaId) {
        if self.bad.get(digest) == Some(&copy) {
            self.bad.remove(digest);
        }
    }
}

/// Tracks and repairs the integrity of this store's replicas.
pub struct ReplicaHealth {
    context: Context,
    reporter: Arc<Reporter>,
    state: Mutex<HealthState>,
    /// Replicas found corrupt or missing since process start.
    corrupt_count: AtomicU64,
    /// Notified after a loss is reported, which makes the blob wanted again.
    pub(crate) reported: Notify,
}

impl ReplicaHealth {
    pub(crate) fn new(context: Context, reporter: Arc<Reporter>) -> Arc<Self> {
        let (state, corrupt_count, reported) = Default::default();
        Arc::new(ReplicaHealth { context, reporter, state, corrupt_count, reported })
    }

    pub(crate) fn corrupt_count(&self) -> u64 {
        self.corrupt_count.load(Ordering::Relaxed)
    }

    /// True if no more replicas are marked lost until the operator confirms.
    pub(crate) fn needs_confirmation(&self) -> bool {
        self.state.lock().loss_budget.needs_confirmation()
    }

    /// True while the metadata may list replicas that this store has lost.
    pub(crate) fn has_unreported_losses(&self) -> bool {
        let state = self.state.lock();
        !state.is_reconciled || !state.bad.is_empty() || state.loss_budget.needs_confirmation()
    }

    pub(crate) fn mark_reconciled(&self) {
        self.state.lock().is_reconciled = true;
    }

    /// True if `missing` of `held` replicas may be marked lost. Otherwise the node starts waiting for the operator's
    /// confirmation.
    pub(crate) fn admit_missing(&self, missing: u64, held: u64) -> bool {
        self.state.lock().loss_budget.admit_missing(missing, held, self.context.now_ms())
    }

    /// Reads a blob's metadata. A local replica that is known to be bad is omitted from it and returned separately.
    pub(crate) fn blob_info(&self, digest: &Digest) -> Result<(BlobInfo, Option<ReplicaId>), FetchError> {
        // Read the mark before the metadata, because it is cleared once the metadata no longer lists the replica.
        let bad = self.state.lock().bad.get(digest).copied();
        let info = self.context.blob_info(digest);
        let mut info = info.map_err(|error| FetchError::Local { digest: *digest, detail: error.to_string() })?;
        let bad = bad.filter(|bad| info.local_replica == Some(*bad));
        if bad.is_some() {
            info.local_replica = None;
        }
        Ok((info, bad))
    }

    /// Returns the replacement if a replica was replaced and deleted between the metadata lookup and the read.
    pub(crate) fn find_replacement(
        &self,
        missing: ReplicaDescriptor,
        failure: &ReadError,
    ) -> Option<ReplicaDescriptor> {
        let ReadError::Missing = failure else { return None };
        let (info, _) = self.blob_info(&missing.digest).ok()?;
        let copy = info.local_replica.filter(|copy| *copy != missing.copy)?;
        Some(ReplicaDescriptor { copy, ..missing })
    }

    pub(crate) async fn check_all(
        self: &Arc<Self>,
        digests: &[Digest],
        options: CheckOptions,
    ) -> Result<Vec<ReplicaCondition>, FetchError> {
        let mut findings = Vec::with_capacity(digests.len());
        for digest in digests {
            findings.push(self.check(digest, options).await?);
        }
        Ok(findings)
    }

    /// Checks a local replica. With `repair`, a failure is handled like a failed client read.
    pub(crate) async fn check(
        self: &Arc<Self>,
        digest: &Digest,
        CheckOptions { deep, repair }: CheckOptions,
    ) -> Result<ReplicaCondition, FetchError> {
        let (info, bad) = self.blob_info(digest)?;
        let (Some(blob), Some(copy)) = (info.blob, info.local_replica) else {
            return Ok(if bad.is_some() { ReplicaCondition::Corrupt } else { ReplicaCondition::Absent });
        };
        if self.is_refused(copy) {
            return Ok(ReplicaCondition::Corrupt);
        }
        let stored = replica_ref(*digest, copy, &blob);
        let local = |error: &ReadError| FetchError::Local { digest: *digest, detail: error.to_string() };
        let exists = self.context.blobs.probe(*digest, copy, blob.size).await.map_err(|error| local(&error))?;
        // A corrupt file exists too. Only reading it again can clear it, or justify its repair.
        let is_known_corrupt = self.known_damage(*digest, copy) == Some(ReplicaCondition::Corrupt);
        let deep = deep || repair && is_known_corrupt;
        let read = match (exists, deep) {
            (false, _) => Err(ReadError::Missing),
            (true, false) => Ok(()),
            (true, true) => self.context.blobs.scrub(stored, |_| std::future::ready(())).await,
        };
        let failure = match read {
            Ok(()) if !deep && (is_known_corrupt || self.context.blobs.is_suspect(*digest, copy)) => {
                return Ok(ReplicaCondition::Corrupt);
            }
            Ok(()) => {
                self.record_intact(*digest, copy, deep);
                return Ok(ReplicaCondition::Intact);
            }
            Err(error @ ReadError::Storage { .. }) => return Err(local(&error)),
            Err(failure) => failure,
        };
        if self.find_replacement(stored, &failure).is_some() {
            return Ok(ReplicaCondition::Intact);
        }
        let is_missing = matches!(failure, ReadError::Missing);
        if is_missing || matches!(failure, ReadError::Corrupt { .. }) {
            self.record_damage(*digest, copy, is_missing);
        }
        if repair || matches!(failure, ReadError::Refused { .. }) {
            drop(self.repair(stored, failure).await);
        }
        Ok(if is_missing { ReplicaCondition::Missing } else { ReplicaCondition::Corrupt })
    }

    /// Handles a failed read in a separate task, so that a client disconnect cannot interrupt the repair. The task ends
    /// once it has decided whether to keep the replica.
    pub(crate) fn repair(self: &Arc<Self>, stored: ReplicaDescriptor, failure: ReadError) -> JoinHandle<()> {
        let health = self.clone();
        let repair = async move { health.handle_failure(stored, &failure).await };
        self.context.tasks.spawn(TaskKind::Transfer, "repair replica", repair)
    }

    async fn handle_failure(self: &Arc<Self>, stored: ReplicaDescriptor, failure: &ReadError) {
        let ReplicaDescriptor { digest, copy, size, section, .. } = stored;
        if section.is_some() && !matches!(failure, ReadError::Refused { .. }) {
            return self.handle_shared_failure(digest, copy, failure);
        }
        match failure {
            ReadError::Storage { .. } => {}
            ReadError::Refused { detail } => self.record_refused(stored, detail),
            ReadError::NoChunkHashes => drop(self.start_rehash(stored)),
            ReadError::Unreadable { .. } => {
                self.mark_suspect(copy);
                drop(self.start_rehash(stored));
            }
            ReadError::Missing => {
                if matches!(self.context.blobs.probe(digest, copy, size).await, Ok(false)) {
                    self.mark_lost(stored, failure).await;
                }
            }
            ReadError::Corrupt { .. } => self.mark_lost(stored, failure).await,
        }
    }

    /// Handles a failed read of another member's replica in a shared bucket. That member repairs it. If its store no
    /// longer has a node, this node reports the loss. The owner may also be down, so the status lists the replica.
    fn handle_shared_failure(self: &Arc<Self>, digest: Digest, copy: ReplicaId, failure: &ReadError) {
        let is_gone = matches!(failure, ReadError::Missing | ReadError::Corrupt { .. });
        if is_gone {
            // This node never checks the replica again. As a missing one, it is forgotten at the next reconciliation.
            self.record_damage(digest, copy, true);
        }
        let is_inherited =
            |info: BlobInfo| info.shared_replica.is_some_and(|shared| shared.copy == copy && shared.is_inherited());
        if is_gone && self.context.cluster.blob_info(&digest).is_ok_and(is_inherited) {
            warn!(
                code = "inherited_copy_lost",
                %digest,
                %copy,
                error = %failure,
                "replica that a removed region left in the shared bucket is corrupt or missing"
            );
            self.report_lost(digest, copy);
        }
    }

    /// Lifts the loss limit for one hour at the operator's request.
    pub(crate) fn confirm_loss(&self) {
        let mut state = self.state.lock();
        state.loss_budget.confirm(self.context.now_ms());
        state.suspect.clear();
    }

    fn mark_suspect(&self, copy: ReplicaId) {
        let (mut state, now_ms) = (self.state.lock(), self.context.now_ms());
        if state.suspect.len() >= TRACKED_DIGESTS_MAX {
            state.suspect.retain(|_, until_ms| *until_ms > now_ms);
        }
        if state.suspect.len() < TRACKED_DIGESTS_MAX {
            state.suspect.insert(copy, now_ms + SUSPECT_MS);
        }
    }

    /// True if reads should temporarily avoid this replica.
    pub(crate) fn is_suspect(&self, copy: ReplicaId) -> bool {
        let now_ms = self.context.now_ms();
        self.is_refused(copy) || self.state.lock().suspect.get(&copy).is_some_and(|until_ms| *until_ms > now_ms)
    }

    /// Rehashes a replica in the background and rebuilds its chunk hashes. Concurrent calls share one task. The channel
    /// closes on completion.
    fn start_rehash(self: &Arc<Self>, stored: ReplicaDescriptor) -> watch::Receiver<()> {
        let mut state = self.state.lock();
        if let Some(running) = state.rehashing.get(&stored.copy) {
            return running.clone();
        }
        let (sender, done) = watch::channel(());
        if state.rehashing.len() >= REHASHES_MAX {
            return done;
        }
        state.rehashing.insert(stored.copy, done.clone());
        let health = self.clone();
        self.context.tasks.spawn(TaskKind::Transfer, "rehash replica", async move {
            let result = health.context.blobs.rebuild_chunk_hashes(stored).await;
            {
                let mut state = health.state.lock();
                state.rehashing.remove(&stored.copy);
                if result.is_ok() {
                    state.suspect.remove(&stored.copy);
                }
            }
            match result {
                Ok(()) => {
                    info!(digest = %stored.digest, copy = %stored.copy, "replica is intact; chunk hashes rebuilt")
                }
                Err(failure @ ReadError::Unreadable { .. }) => health.mark_lost(stored, &failure).await,
                Err(ReadError::NoChunkHashes) => {}
                Err(failure) => health.handle_failure(stored, &failure).await,
            }
            drop(sender);
        });
        done
    }

    /// Waits until rebuilding the chunk hashes has succeeded or failed.
    pub(crate) async fn await_rehash(self: &Arc<Self>, stored: ReplicaDescriptor) {
        let mut done = self.start_rehash(stored);
        while done.changed().await.is_ok() {}
    }
}
