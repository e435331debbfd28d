//! Removes the temporary copies that this region may no longer have, and finds what remains outside a strict zone.
//! Replicas are only counted here: placement releases them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use consensus::{Reads, WatchTopic};
use domain::{Digest, NodeId};
use parking_lot::Mutex;
use state::view::{ReplicasOutside, Zones};

use crate::context::Context;
use crate::context::cluster::blocking;
use crate::health::ReplicaHealth;
use crate::model::error::BoxError;
use crate::model::findings::ConfirmOptions;
use crate::staged_copies::{self, CopyOwner};

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// For each file and blob entry that a sweep reads. This bounds the cost of a large cache or zone.
const PAUSE_PER_ITEM: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_mins(10);
/// Even a change of the zones waits this multiple of a sweep's duration, so that a series of them shares sweeps.
const CHANGE_PAUSE_FACTOR: u32 = 20;

/// What the last sweep left outside the strict zones.
#[derive(Clone, Debug, Default)]
pub struct ResidencyReport {
    /// The zones that it applied. `None` before the first sweep.
    pub zones: Option<Arc<Zones>>,
    /// Blobs in this node's cache, staging area or quarantine.
    pub temporary: usize,
    /// Only the leader looks for these.
    pub replicas: Option<Arc<ReplicasOutside>>,
    items_read: usize,
}

#[derive(Clone)]
pub(crate) struct Sweeper {
    pub(crate) context: Context,
    pub(crate) health: Arc<ReplicaHealth>,
    pub(crate) reads: Reads,
    pub(crate) report: Arc<Mutex<ResidencyReport>>,
}

impl Sweeper {
    pub(crate) async fn run(self) {
        let mut changes = self.reads.watch(WatchTopic::Cluster);
        let sweeping = async {
            self.context.cluster.opened().await;
            loop {
                let started = runtime::clock::now();
                let zones = self.reads.zones().ok();
                match self.sweep().await {
                    Ok(report) => *self.report.lock() = report,
                    Err(error) => tracing::debug!(%error, "sweep of temporary copies failed; will retry"),
                }
                tokio::time::sleep((started.elapsed() * CHANGE_PAUSE_FACTOR).min(PAUSE_MIN)).await;
                let items = u32::try_from(self.report.lock().items_read).unwrap_or(u32::MAX);
                let pause = (PAUSE_PER_ITEM * items).clamp(PAUSE_MIN, PAUSE_MAX);
                let changed = async { while self.reads.zones().ok() == zones && changes.changed().await.is_ok() {} };
                let _timed_out = tokio::time::timeout(pause, changed).await;
            }
        };
        self.context.tasks.token().run_until_cancelled(sweeping).await;
    }

    async fn sweep(&self) -> Result<ResidencyReport, BoxError> {
        let zones = self.reads.zones()?;
        let has_changed = self.report.lock().zones.as_ref().is_some_and(|previous| *previous != zones);
        if has_changed && zones.excluding(self.reads.region()).next().is_some() {
            self.context.blobs.discard_interrupted_streams().await?;
        }
        let cached: Vec<Digest> = self.context.blobs.cached_blobs().await?.iter().map(|blob| blob.digest).collect();
        let mut items_read = cached.len();
        let temporary = self.cancel_uploads(&zones).await
            + self.discard_staged_copies(&zones).await?
            + self.discard_copies(zones.clone(), cached).await?;
        let mut replicas = None;
        if zones.has_strict() && self.reads.quorum().is_leader {
            let view = self.reads.local_view()?;
            let zones = zones.clone();
            let found = blocking(move || view.replicas_outside(&zones)).await?;
            items_read += found.entries_read;
            replicas = Some(Arc::new(found));
        }
        Ok(ResidencyReport { zones: Some(zones), temporary, replicas, items_read })
    }

    /// Discards the copies of deleted and barred blobs. A copy of a blob with entries may be its last, so it stays
    /// until a holder confirms a replica. Returns how many barred blobs remain.
    async fn discard_copies(&self, zones: Arc<Zones>, cached: Vec<Digest>) -> Result<usize, BoxError> {
        let blobs = &self.context.blobs;
        let region = self.reads.region();
        let is_excluded = zones.excluding(region).next().is_some();
        let leftovers = if is_excluded { blobs.leftovers().await? } else { Vec::new() };
        if cached.is_empty() && leftovers.is_empty() {
            return Ok(0);
        }
        let view = self.reads.local_view()?;
        let select = move || {
            let barred = view.barred_blobs(&zones, region, &[&cached[..], &leftovers].concat())?;
            let mut deleted = BTreeSet::new();
            let mut by_holder: BTreeMap<NodeId, Vec<(Digest, u64)>> = BTreeMap::new();
            for digest in cached.into_iter().chain(barred.clone()).collect::<BTreeSet<_>>() {
                let Some(blob) = view.blob(&digest)?.filter(|blob| blob.references > 0) else {
                    deleted.insert(digest);
                    continue;
                };
                if barred.contains(&digest) {
                    for holder in view.holders(&digest)? {
                        by_holder.entry(holder.node).or_default().push((digest, blob.size));
                    }
                }
            }
            Ok((barred, deleted, by_holder))
        };
        let (mut barred, mut unwanted, by_holder) = blocking(select).await?;
        for (node, mut held) in by_holder {
            held.retain(|(digest, _)| !unwanted.contains(digest));
            if !held.is_empty() {
                let options = ConfirmOptions { deep: false, repair: false, shared: false };
                unwanted.extend(self.health.confirm_at(node, &held, options).await.unwrap_or_default());
            }
        }
        for digest in unwanted {
            blobs.evict_cached(digest).await?;
            if barred.contains(&digest) && blobs.discard_leftovers(digest).await? {
                barred.remove(&digest);
            }
        }
        Ok(barred.len())
    }

    /// Discards the copies of other nodes' uploads, unless they are known to be permitted. Returns how many barred ones
    /// are still arriving.
    async fn discard_staged_copies(&self, zones: &Zones) -> Result<usize, BoxError> {
        let region = self.reads.region();
        if zones.excluding(region).next().is_none() {
            return Ok(0);
        }
        let mut remaining = 0;
        for (copy, owner) in staged_copies::list(&self.context).await? {
            let is_permitted = match owner {
                CopyOwner::Upload(repository) => Some(zones.of(repository.as_str()).permits(region)),
                CopyOwner::Ended | CopyOwner::Unknown => None,
            };
            if is_permitted != Some(true) && !self.context.blobs.discard_staged_copy(copy.session).await? {
                remaining += usize::from(is_permitted == Some(false));
            }
        }
        Ok(remaining)
    }

    /// Cancels the uploads that began before their repository became strict. Returns how many are still in use.
    async fn cancel_uploads(&self, zones: &Zones) -> usize {
        let region = self.reads.region();
        if zones.excluding(region).next().is_none() {
            return 0;
        }
        let mut remaining = 0;
        for upload in self.context.blobs.uploads().await {
            // A committed upload is a replica.
            if !zones.of(upload.status.repository.as_str()).permits(region) && upload.status.committed.is_none() {
                remaining += usize::from(self.context.blobs.cancel_upload(upload.session).await.is_err());
            }
        }
        remaining
    }
}
