//! A narrow interface to `consensus` and the replicated state. It lets fetches, reads and reports be tested with real
//! blob stores but without Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blobs::handle::BucketSection;
use blobs::sketch::Element;
use consensus::{AppliedProposal, ChannelClass, Origin, ProposeError, ReadConsistency, WatchTopic};
use domain::{Digest, NodeId, RegionId, ReplicaId, RepositoryName, Revision};
use futures_util::future::BoxFuture;
use itertools::Itertools as _;
use state::command::{Command, StoreClaim};
use state::rows::{self, FailureDomains, RegionState, ReplicaAccess};
use state::view::{self, View};
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::metadata::Metadata;
use crate::model::config::{FAIR_QUEUE_BLOBS_MAX, FAIR_QUEUE_REPOSITORIES_MAX};
use crate::model::metadata::{
    BackfillScanPage, BlobInfo, DurabilityRequirement, HolderStatus, Peer, ReplicaCount, ReplicaTargets,
    SharedBucketReplica, Shortfall,
};

/// Page size for counting replicas.
const HELD_PAGE: usize = 1_000;

type Result<T, E = view::Error> = std::result::Result<T, E>;

/// Each read method uses a single consistent view.
pub(crate) trait Cluster: Send + Sync + 'static {
    /// Waits until this node's store is open and returns its claim.
    fn opened(&self) -> BoxFuture<'_, StoreClaim>;
    fn blob_info(&self, digest: &Digest) -> Result<BlobInfo>;
    /// The blob and its source according to an upload in the log after `revision`, which may never be applied.
    fn logged_upload(&self, digest: &Digest, revision: Revision) -> Option<(rows::Blob, NodeId)>;
    /// Changes when an upload or a replica report is appended to the local log.
    fn watch_log(&self) -> watch::Receiver<u64>;
    fn node(&self) -> NodeId;
    /// The name of a node's region, for logs and errors. Falls back to the node's id.
    fn peer_name(&self, node: NodeId) -> String;
    /// For each digest, the nodes of other regions that also want it.
    fn other_fetchers(&self, digests: &[Digest]) -> Result<Vec<Vec<NodeId>>>;
    /// Backlog rows of this region after `last`.
    fn wanted(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<rows::BacklogEntry>>;
    /// The missing blobs of the newest tags, for the next few repositories after `after`.
    fn pending_by_repository(&self, after: Option<RepositoryName>) -> Result<BTreeMap<RepositoryName, Vec<Digest>>>;
    /// Regions with a non-empty backlog.
    fn regions_behind(&self) -> Result<Vec<RegionId>>;
    /// A region's backlog rows after `last`, each with its holder status.
    fn backlog(
        &self,
        region: RegionId,
        last: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<(rows::BacklogEntry, HolderStatus)>>;
    /// Scans the blobs after `last` that a backfill has not reached. Skips wanted blobs, which `backlog` covers.
    fn scan_beyond_cursor(&self, last: Option<&Digest>, limit: usize) -> Result<BackfillScanPage>;
    /// Finds the digests that will not meet `requirement` once the local log is applied.
    fn shortfall(&self, digests: &[Digest], requirement: &DurabilityRequirement) -> Result<Shortfall>;
    /// Expands sketch elements, which are digest prefixes, to the digests of existing blobs.
    fn resolve(&self, elements: &[Element]) -> Result<Vec<Digest>>;
    /// This store's recorded replicas after `last`.
    fn held(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<(Digest, ReplicaId, rows::Blob)>>;
    /// Counts this store's recorded replicas, stopping at `limit`.
    fn count_held(&self, limit: u64) -> Result<ReplicaCount>;
    /// The nodes of other regions, excluding witnesses.
    fn peers(&self) -> Result<Vec<Peer>>;
    /// Where to send an upload to this repository.
    fn replica_targets(&self, repository: &RepositoryName) -> Result<ReplicaTargets>;
    /// Cluster time according to the local state.
    fn time_ms(&self) -> Result<u64>;
    /// Cluster time after a linearizable read. `None` without quorum.
    fn linearizable_time_ms(&self) -> BoxFuture<'_, Option<u64>>;
    fn channel(&self, node: NodeId, class: ChannelClass) -> Option<Channel>;
    /// Measured round trip.
    fn round_trip(&self, node: NodeId) -> Option<Duration>;

    /// `None` without a replicated state, and so without residency.
    fn reads(&self) -> Option<&consensus::Reads> {
        None
    }
    /// True if some peer is too distant for the LAN settings.
    fn is_wide_area(&self) -> bool {
        false
    }
    /// True if an operator has paused this region's background replication.
    fn is_paused(&self) -> bool;
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<AppliedProposal, ProposeError>>;
    fn watch(&self, topic: WatchTopic) -> watch::Receiver<u64>;
}

/// Runs a long state read on the blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(read: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let joined = runtime::spawn_blocking(read).await;
    joined.unwrap_or_else(|error| Err(view::Error { detail: error.to_string() }))
}

impl Cluster for Metadata {
    fn opened(&self) -> BoxFuture<'_, StoreClaim> {
        Box::pin(self.writes.wait_for_claim())
    }

    fn blob_info(&self, digest: &Digest) -> Result<BlobInfo> {
        let view = self.reads.local_view()?;
        let own = self.reads.identity();
        let holders = view.holders(digest)?;
        let is_own = |holder: &&rows::Holder| holder.store == own.store && holder.access == ReplicaAccess::Local;
        let local_replica = holders.iter().find(is_own).map(|holder| holder.replica);
        let shared_holder =
            holders.iter().find(|holder| holder.node == own.node && holder.access != ReplicaAccess::Local);
        let shared_replica = shared_holder.map(|holder| locate_shared(&view, holder)).transpose()?;
        // Nodes that only read this node's replica through a shared bucket are no alternative source. This node is its
        // own source for a replica inherited from a removed store.
        let is_inherited = local_replica.is_none() && shared_replica.is_some_and(|replica| replica.is_inherited);
        let is_other = |holder: &&rows::Holder| holder.store != own.store && (holder.node != own.node || is_inherited);
        let nodes = holders.iter().filter(is_other).map(|holder| holder.node).sorted().dedup().collect();
        let wanted_since_ms = view.wanted_since(own.region, digest)?;
        let (blob, revision) = (view.blob(digest)?, view.revision());
        Ok(BlobInfo { blob, local_replica, shared_replica, holders: nodes, wanted_since_ms, revision })
    }

    fn logged_upload(&self, digest: &Digest, revision: Revision) -> Option<(rows::Blob, NodeId)> {
        self.writes.recent_replicas().find(digest, revision).into_iter().find_map(|replica| {
            let (size, root) = replica.upload?;
            Some((rows::Blob { size, root, references: 0, unreferenced_since_ms: None }, replica.node))
        })
    }

    fn watch_log(&self) -> watch::Receiver<u64> {
        self.writes.recent_replicas().watch()
    }

    fn is_paused(&self) -> bool {
        self.reads.local_view().and_then(|view| view.is_paused(self.reads.identity().region)).unwrap_or_default()
    }

    fn peer_name(&self, node: NodeId) -> String {
        let region = self.reads.local_view().ok().and_then(|view| view.region(view.node(node).ok()??.region).ok()?);
        region.map_or_else(|| format!("node {node}"), |region| region.name.to_string())
    }

    fn node(&self) -> NodeId {
        self.reads.identity().node
    }

    fn other_fetchers(&self, digests: &[Digest]) -> Result<Vec<Vec<NodeId>>> {
        let (view, own) = (self.reads.local_view()?, self.reads.identity().region);
        let mut others = view.nodes()?;
        others.retain(|node| !node.removed && node.region != own);
        let other_fetchers = |digest: &Digest| {
            let mut nodes = Vec::new();
            for node in &others {
                if view.is_wanted(node.region, digest)? {
                    nodes.push(node.id);
                }
            }
            Ok(nodes)
        };
        digests.iter().map(other_fetchers).collect()
    }

    fn wanted(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<rows::BacklogEntry>> {
        self.reads.local_view()?.wanted(self.reads.identity().region, last, limit)
    }

    fn pending_by_repository(&self, after: Option<RepositoryName>) -> Result<BTreeMap<RepositoryName, Vec<Digest>>> {
        let (view, region) = (self.reads.local_view()?, self.reads.identity().region);
        view.missing_blobs_by_repository(region, after, FAIR_QUEUE_REPOSITORIES_MAX, FAIR_QUEUE_BLOBS_MAX)
    }

    fn regions_behind(&self) -> Result<Vec<RegionId>> {
        let regions = self.reads.local_view()?.regions()?;
        Ok(regions.iter().filter(|region| region.wanted_blobs > 0).map(|region| region.id).collect())
    }

    fn backlog(
        &self,
        region: RegionId,
        last: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<(rows::BacklogEntry, HolderStatus)>> {
        let view = self.reads.local_view()?;
        let rows = view.wanted(region, last, limit)?;
        let earlier: Vec<_> = view.regions()?.iter().map(|row| row.id).filter(|id| *id < region).collect();
        let held = |digest: &Digest| -> Result<HolderStatus> {
            let holders = view.holders(digest)?;
            let Some(first) = holders.first() else { return Ok(HolderStatus::Lost) };
            if holders.iter().any(|holder| holder.region != first.region) {
                return Ok(HolderStatus::Other);
            }
            for other in &earlier {
                if view.is_wanted(*other, digest)? {
                    return Ok(HolderStatus::Other);
                }
            }
            Ok(HolderStatus::SoleHolder(first.region))
        };
        rows.into_iter().map(|row| Ok((row, held(&row.digest)?))).collect()
    }

    fn scan_beyond_cursor(&self, last: Option<&Digest>, limit: usize) -> Result<BackfillScanPage> {
        let view = self.reads.local_view()?;
        let regions = view.regions()?;
        let is_filling = |region: &&rows::Region| {
            matches!(region.state, RegionState::Joining | RegionState::Backfilling) && region.backfill_blobs > 0
        };
        let filling: Vec<&rows::Region> = regions.iter().filter(is_filling).collect();
        let Some(first) = filling.iter().map(|region| region.backfill_cursor).min() else {
            return Ok(BackfillScanPage::default());
        };
        let mut result = BackfillScanPage::default();
        let page = view.blobs(last.or(first.as_ref()), limit)?;
        for (digest, blob) in &page {
            let holders = view.holders(digest)?;
            let Some(holder) = holders.first().map(|first| first.region) else { continue };
            if holders.iter().any(|other| other.region != holder) {
                continue;
            }
            let mut is_pending = false;
            for region in &filling {
                is_pending |= is_beyond_cursor(region, digest, holder) && view.is_target(region.id, digest)?;
            }
            for region in &regions {
                is_pending = is_pending && !view.is_wanted(region.id, digest)?;
            }
            if is_pending {
                result.sole_replicas.push((holder, blob.size));
            }
        }
        result.last = page.last().map(|(digest, _)| *digest).filter(|_| page.len() == limit);
        Ok(result)
    }

    fn shortfall(&self, digests: &[Digest], requirement: &DurabilityRequirement) -> Result<Shortfall> {
        let DurabilityRequirement { need, required_region, placement } = requirement;
        let view = self.reads.local_view()?;
        let mut regions = view.regions()?;
        regions.retain(|region| placement.includes(region.id) && !region.witness);
        let ready: BTreeSet<_> =
            regions.iter().filter(|region| region.counts_for_durability()).map(|region| region.id).collect();
        let stays = |region: &&rows::Region| region.state != RegionState::Leaving && region.decommission.is_none();
        let locations = view.failure_domains()?;
        let attainable = locations.count(regions.iter().filter(stays).map(|region| region.id));
        let has_quorum = self.reads.quorum().has_quorum;
        let mut shortfall = Shortfall { digests: Vec::new(), is_unsatisfiable: attainable < *need };
        for digest in digests {
            let mut holding: BTreeSet<_> = view.holders(digest)?.iter().map(|holder| holder.region).collect();
            // Without quorum the log makes no progress, so only applied reports count.
            for replica in self.writes.recent_replicas().find(digest, view.revision()).iter().filter(|_| has_quorum) {
                holding.extend(view.node(replica.node)?.map(|node| node.region));
            }
            if !is_durable(&holding, &ready, (*need, &locations), *required_region) {
                shortfall.digests.push(*digest);
            }
        }
        Ok(shortfall)
    }

    fn resolve(&self, elements: &[Element]) -> Result<Vec<Digest>> {
        let view = self.reads.local_view()?;
        let mut found = Vec::new();
        for element in elements {
            found.extend(view.blobs_with_digest_prefix(&element.to_be_bytes())?);
        }
        Ok(found)
    }

    fn held(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<(Digest, ReplicaId, rows::Blob)>> {
        let view = self.reads.local_view()?;
        let mut held = Vec::new();
        for (digest, copy) in view.held_by(self.reads.identity().store, last, limit)? {
            held.extend(view.blob(&digest)?.map(|blob| (digest, copy, blob)));
        }
        Ok(held)
    }

    fn count_held(&self, limit: u64) -> Result<ReplicaCount> {
        let (view, store) = (self.reads.local_view()?, self.reads.identity().store);
        let (mut held, mut last) = (0, None);
        while held < limit {
            let page = view.held_by(store, last.as_ref(), HELD_PAGE)?;
            held += page.len() as u64;
            last = page.last().map(|(digest, _)| *digest);
            if page.len() < HELD_PAGE {
                return Ok(ReplicaCount { held, is_exact: true });
            }
        }
        Ok(ReplicaCount { held, is_exact: false })
    }

    fn peers(&self) -> Result<Vec<Peer>> {
        let region = self.reads.identity().region;
        let view = self.reads.local_view()?;
        let regions = view.regions()?;
        let ready: BTreeSet<_> = regions.iter().filter(|r| r.state == RegionState::Ready).map(|r| r.id).collect();
        let storage_regions: BTreeSet<_> =
            regions.iter().filter(|r| r.id != region && !r.witness).map(|r| r.id).collect();
        let others = view.nodes()?.into_iter().filter(|node| !node.removed && storage_regions.contains(&node.region));
        let locations = view.failure_domains()?;
        let peer = |node: rows::Node| Peer {
            node: node.id,
            shares_bucket: locations.is_same_domain(region, node.region),
            is_paused: view.is_paused(node.region).unwrap_or_default(),
            is_ready: ready.contains(&node.region),
        };
        Ok(others.map(peer).collect())
    }

    fn replica_targets(&self, repository: &RepositoryName) -> Result<ReplicaTargets> {
        let (view, own) = (self.reads.local_view()?, self.reads.identity().region);
        let ((_, policy), (_, placement), locations) =
            (view.policy(repository)?, view.placement(repository)?, view.failure_domains()?);
        let counts = |region: &&rows::Region| region.counts_for_durability() && placement.includes(region.id);
        let counting: Vec<RegionId> = view.regions()?.iter().filter(counts).map(|region| region.id).collect();
        let is_own = |region: RegionId| region == own || locations.is_same_domain(own, region);
        let needed = policy.durability.required_replicas(locations.count(counting.iter().copied()));
        let needed = needed - u32::from(counting.iter().copied().any(is_own));
        let mut ranked = Vec::new();
        for node in view.nodes()?.iter().filter(|node| !node.removed && counting.contains(&node.region)) {
            let round_trip = self.peers.round_trip(node.id).unwrap_or(Duration::MAX);
            ranked.push((view.is_paused(node.region)?, round_trip, node.id, node.region));
        }
        ranked.sort_unstable();
        let (mut regions, mut nodes) = (Vec::new(), Vec::new());
        for (_, _, node, region) in ranked {
            if !is_own(region) && !regions.iter().any(|chosen| locations.is_same_domain(*chosen, region)) {
                regions.push(region);
                nodes.push(node);
            }
        }
        Ok(ReplicaTargets { needed: needed as usize, nodes })
    }

    fn time_ms(&self) -> Result<u64> {
        self.reads.local_view()?.cluster_time_ms()
    }

    fn linearizable_time_ms(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async {
            let view = self.reads.view(ReadConsistency::Linearizable, None).await.ok()?;
            view.cluster_time_ms().ok()
        })
    }

    fn channel(&self, node: NodeId, class: ChannelClass) -> Option<Channel> {
        self.peers.channel(node, class)
    }

    fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.peers.round_trip(node)
    }

    fn reads(&self) -> Option<&consensus::Reads> {
        Some(&self.reads)
    }

    fn is_wide_area(&self) -> bool {
        self.peers.is_wide_area()
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<AppliedProposal, ProposeError>> {
        Box::pin(self.writes.propose(Origin::system(), command))
    }

    fn watch(&self, topic: WatchTopic) -> watch::Receiver<u64> {
        self.reads.watch(topic)
    }
}

/// Locates a replica within the shared bucket.
fn locate_shared(view: &View, holder: &rows::Holder) -> Result<SharedBucketReplica> {
    let region = view.store(holder.store)?.map_or(holder.region, |store| store.region);
    let section = if view.is_root_store(holder.store)? { BucketSection::Top } else { BucketSection::Region(region) };
    Ok(SharedBucketReplica { copy: holder.replica, section, is_inherited: holder.access == ReplicaAccess::Orphaned })
}

/// True if `region` is not the blob's holder and its backfill cursor has not reached the blob.
fn is_beyond_cursor(region: &rows::Region, digest: &Digest, holder: RegionId) -> bool {
    region.id != holder && region.backfill_cursor.is_none_or(|cursor| cursor < *digest)
}

/// Must count replicas in the same way as the state machine.
fn is_durable(
    holding: &BTreeSet<RegionId>,
    ready: &BTreeSet<RegionId>,
    (need, locations): (u32, &FailureDomains),
    required_region: Option<RegionId>,
) -> bool {
    // If the required region is not ready, any other region can replace it.
    let has_required_region =
        required_region.filter(|region| ready.contains(region)).is_none_or(|region| holding.contains(&region));
    has_required_region && locations.count(holding.intersection(ready).copied()) >= need
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backlog_stats::tests::region;

    #[test]
    fn detects_blobs_beyond_backfill_cursor() {
        let filling = region(RegionState::Backfilling, 5, 0);
        let [seen, ahead] = [6, 8].map(|first| Digest::Sha256([first; 32]));
        let other = RegionId(1);
        assert!(is_beyond_cursor(&filling, &ahead, other) && !is_beyond_cursor(&filling, &seen, other));
        assert!(!is_beyond_cursor(&filling, &ahead, filling.id), "the region is the holder");
    }

    #[test]
    fn required_region_must_hold_blob_if_ready() {
        let regions = |ids: &[u32]| ids.iter().copied().map(RegionId).collect::<BTreeSet<_>>();
        let (one, two) = (Some(RegionId(1)), Some(RegionId(2)));
        let (ready, locations) = (regions(&[1, 2]), FailureDomains::default());
        assert!(is_durable(&regions(&[1]), &ready, (1, &locations), one));
        assert!(!is_durable(&regions(&[1]), &ready, (1, &locations), two), "2 has not fetched it yet");
        assert!(is_durable(&regions(&[1, 2]), &ready, (1, &locations), two));
        assert!(is_durable(&regions(&[1]), &regions(&[1]), (1, &locations), two), "2 is not ready");
        assert!(!is_durable(&regions(&[2]), &regions(&[1]), (1, &locations), two), "2 is not ready");
        assert!(is_durable(&regions(&[1]), &ready, (1, &locations), None));
        assert!(!is_durable(&regions(&[1, 3]), &ready, (2, &locations), None));
    }
}
