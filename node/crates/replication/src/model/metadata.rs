//! Results of metadata queries about blobs, their holders and their durability.

use blobs::handle::{BucketSection, ReplicaDescriptor};
use domain::{Digest, NodeId, RegionId, ReplicaId, Revision};
use state::rows::{self, Placement};

/// One blob's metadata at one revision, from this node's point of view.
#[derive(Clone, Debug, Default)]
pub(crate) struct BlobInfo {
    /// `None` if the blob does not exist.
    pub(crate) blob: Option<rows::Blob>,
    pub(crate) local_replica: Option<ReplicaId>,
    /// Another region's replica that this node can read through a shared bucket.
    pub(crate) shared_replica: Option<SharedBucketReplica>,
    /// Nodes that hold the blob in other stores.
    pub(crate) holders: Vec<NodeId>,
    /// The cluster time since which this region has wanted the blob, if it does.
    pub(crate) wanted_since_ms: Option<u64>,
    pub(crate) revision: Revision,
}

impl BlobInfo {
    pub(crate) fn is_wanted(&self) -> bool {
        self.wanted_since_ms.is_some()
    }

    /// True if the blob is in this node's store or in its shared bucket.
    pub(crate) fn is_local(&self) -> bool {
        self.local_replica.is_some() || self.shared_replica.is_some()
    }

    /// The replica to read without a peer, preferring this node's own store.
    pub(crate) fn readable_replica(&self, digest: Digest) -> Option<ReplicaDescriptor> {
        let blob = self.blob.as_ref()?;
        match (self.local_replica, self.shared_replica) {
            (Some(copy), _) => Some(replica_ref(digest, copy, blob)),
            (None, Some(SharedBucketReplica { copy, section, .. })) => {
                Some(ReplicaDescriptor { section: Some(section), ..replica_ref(digest, copy, blob) })
            }
            (None, None) => None,
        }
    }
}

/// A replica in another region's part of a shared bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SharedBucketReplica {
    pub(crate) copy: ReplicaId,
    pub(crate) section: BucketSection,
    /// The store no longer has a node, so the regions that read it report its losses.
    pub(crate) is_inherited: bool,
}

/// Classifies the holders of a wanted blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HolderStatus {
    /// No open store holds the blob.
    Lost,
    /// Only this region holds it. Reported only for the first region that wants the blob, to avoid double counting.
    SoleHolder(RegionId),
    /// Several regions hold it, or its sole holder was already counted.
    Other,
}

/// One page of a scan for single-region blobs that a backfill has not reached yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BackfillScanPage {
    /// The holder and size in bytes of each such blob.
    pub(crate) sole_replicas: Vec<(RegionId, u64)>,
    /// The cursor for the next page. `None` on the last page.
    pub(crate) last: Option<Digest>,
}

/// A node of another region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    pub(crate) shares_bucket: bool,
    pub(crate) is_paused: bool,
    /// The peer's region counts towards durability.
    pub(crate) is_ready: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DurabilityRequirement {
    /// The number of ready regions that must hold each blob.
    pub need: u32,
    /// A region that must be among the holders, unless it is not ready.
    pub required_region: Option<RegionId>,
    /// Regions outside this placement do not count.
    pub placement: Placement,
}

impl DurabilityRequirement {
    /// Requires any `need` regions.
    pub fn any_regions(need: u32) -> Self {
        DurabilityRequirement { need, ..DurabilityRequirement::default() }
    }
}

/// The nodes to which an upload can be streamed to meet its repository's durability policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaTargets {
    /// Replicas required in addition to this region's.
    pub(crate) needed: usize,
    /// One node for each other storage location that counts towards durability, best first.
    pub(crate) nodes: Vec<NodeId>,
}

/// How a wait for durability ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurabilityStatus {
    /// Every blob is in enough regions, counting reports that are in the log but not applied yet.
    Durable,
    /// The response is due while data is still arriving. The blobs keep their priority.
    Replicating,
    /// Bytes have stopped arriving, too few regions exist, or the deadline has passed.
    Stalled,
}

/// The blobs that do not meet a durability requirement yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shortfall {
    pub(crate) digests: Vec<Digest>,
    /// There are too few regions, even counting those that are still joining.
    pub(crate) is_unsatisfiable: bool,
}

/// The number of replicas recorded for this store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaCount {
    /// A lower bound unless `is_exact` is set.
    pub(crate) held: u64,
    pub(crate) is_exact: bool,
}

/// A region's progress in fetching a set of prioritized blobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FetchProgress {
    /// Bytes of these blobs received by running fetches.
    pub(crate) received: u64,
    /// Bytes of any wanted blob received since process start.
    pub(crate) arrived: u64,
    pub(crate) missing: Vec<Digest>,
}

/// Describes a replica in this node's store for reading.
pub(crate) fn replica_ref(digest: Digest, copy: ReplicaId, blob: &rows::Blob) -> ReplicaDescriptor {
    ReplicaDescriptor { digest, copy, size: blob.size, root: blob.root, section: None }
}
