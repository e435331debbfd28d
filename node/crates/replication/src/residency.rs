//! Removes the temporary copies that this region may no longer have, and finds what remains outside a strict zone.
//! Replicas are only counted here: placement releases them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use consensus::{Reads, WatchTopic};
use domain::{Digest, RegionId};
use parking_lot::Mutex;
use runtime::clock;
use state::view::{self, View, Zones};

use crate::context::Context;
use crate::context::cluster::blocking;
use crate::model::error::BoxError;

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The pause is this many times as long as the last sweep, which bounds the cost of a large cache or zone.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_mins(10);
/// Pending deletions that are examined for each store.
const CONDEMNED_MAX: usize = 10_000;

/// What the last sweep left outside the strict zones.
#[derive(Clone, Debug, Default)]
pub struct ResidencyReport {
    /// The zones that it applied. `None` before the first sweep.
    pub zones: Option<Arc<Zones>>,
    /// Blobs in this node's cache, staging area or quarantine.
    pub temporary: usize,
    /// The number of replicas in each region. Only the leader counts them.
    pub replicas: Option<BTreeMap<RegionId, usize>>,
}

#[derive(Clone)]
pub(crate) struct Sweeper {
    pub(crate) context: Context,
    pub(crate) reads: Reads,
    pub(crate) report: Arc<Mutex<ResidencyReport>>,
}

impl Sweeper {
    pub(crate) async fn run(self) {
        let mut changes = self.reads.watch(WatchTopic::Cluster);
        let sweeping = async {
            self.context.cluster.opened().await;
            loop {
                let started = clock::now();
                let zones = self.reads.zones().ok();
                match self.sweep().await {
                    Ok(report) => *self.report.lock() = report,
                    Err(error) => tracing::debug!(%error, "sweep of temporary copies failed; will retry"),
                }
                let pause = (started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
                let changed = async { while self.reads.zones().ok() == zones && changes.changed().await.is_ok() {} };
                let _timed_out = tokio::time::timeout(pause, changed).await;
            }
        };
        self.context.tasks.token().run_until_cancelled(sweeping).await;
    }

    async fn sweep(&self) -> Result<ResidencyReport, BoxError> {
        let zones = self.reads.zones()?;
        let mut report = ResidencyReport { zones: Some(zones.clone()), ..ResidencyReport::default() };
        report.temporary = self.discard_copies(zones.clone()).await? + self.cancel_uploads(&zones).await;
        if zones.has_strict() && self.reads.quorum().is_leader {
            let view = self.reads.local_view()?;
            report.replicas = Some(blocking(move || count_stray_replicas(&view, &zones)).await?);
        }
        Ok(report)
    }

    /// Discards the copies of barred blobs, and cached copies of deleted ones. Returns how many barred blobs remain.
    async fn discard_copies(&self, zones: Arc<Zones>) -> Result<usize, BoxError> {
        let blobs = &self.context.blobs;
        let region = self.reads.identity().region;
        let cached: Vec<Digest> = blobs.cached_blobs().await?.iter().map(|blob| blob.digest).collect();
        let is_excluded = zones.excluding(region).next().is_some();
        let leftovers = if is_excluded { blobs.leftovers().await? } else { Vec::new() };
        if cached.is_empty() && leftovers.is_empty() {
            return Ok(0);
        }
        let view = self.reads.local_view()?;
        let select = move || {
            let mut barred = view.barred_blobs(&zones, region, &[&cached[..], &leftovers].concat())?;
            let mut unwanted = Vec::new();
            for digest in cached.into_iter().chain(barred.clone()).collect::<BTreeSet<_>>() {
                let is_linked = view.blob(&digest)?.is_some_and(|blob| blob.references > 0);
                // A copy of a blob without replicas may be its last.
                if !is_linked || (barred.contains(&digest) && !view.holders(&digest)?.is_empty()) {
                    unwanted.push((digest, barred.remove(&digest)));
                }
            }
            Ok((unwanted, barred.len()))
        };
        let (unwanted, mut remaining) = blocking(select).await?;
        for (digest, is_barred) in unwanted {
            blobs.evict_cached(digest).await?;
            remaining += usize::from(is_barred && !blobs.discard_leftovers(digest).await?);
        }
        Ok(remaining)
    }

    /// Cancels the uploads that began before their repository became strict. Returns how many are still in use.
    async fn cancel_uploads(&self, zones: &Zones) -> usize {
        let region = self.reads.identity().region;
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

fn count_stray_replicas(view: &View, zones: &Zones) -> Result<BTreeMap<RegionId, usize>, view::Error> {
    let mut strays: BTreeMap<RegionId, BTreeSet<Digest>> = BTreeMap::new();
    for zone in zones.under("").into_iter().filter(|zone| zone.is_strict) {
        for (region, digests) in view.stray_replicas(zones, zone)? {
            strays.entry(region).or_default().extend(digests);
        }
    }
    for store in view.stores()? {
        let condemned: Vec<Digest> = view.condemned(store.id, CONDEMNED_MAX)?.iter().map(|row| row.digest).collect();
        strays.entry(store.region).or_default().extend(view.barred_blobs(zones, store.region, &condemned)?);
    }
    Ok(strays.into_iter().map(|(region, digests)| (region, digests.len())).filter(|(_, count)| *count > 0).collect())
}
