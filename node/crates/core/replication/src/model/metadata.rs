//! Results of metadata queries about blobs, their holders and their durability.

use std::collections::{BTreeMap, BTreeSet};

use blobs::handle::{BucketSection, ReplicaDescriptor};
use domain::{Digest, Durability, MemberId, NodeId, RegionId, ReplicaId, RepositoryName, Revision};
use state::rows::{self, Placement};
use state::view::{self, View};

use super::handoff::StoreCondition;

/// One blob's metadata at one revision, from this node's point of view.
#[derive(Clone, Debug, Default)]
pub(crate) struct BlobInfo {
    /// `None` if the blob does not exist.
    pub(crate) blob: Option<rows::Blob>,
    pub(crate) local_replica: Option<ReplicaId>,
    /// Another member's replica that this node can read through a shared bucket.
    pub(crate) shared_replica: Option<SharedBucketReplica>,
    /// Nodes that hold the blob in other stores.
    pub(crate) holders: Vec<NodeId>,
    /// The cluster time since which this member has wanted the blob, if it does.
    pub(crate) wanted_since_ms: Option<u64>,
    /// This member should hold the blob as a stand-in.
    pub(crate) is_handoff: bool,
    /// The node with the oldest replica, and the cluster time of that.
    pub(crate) origin: Option<(NodeId, u64)>,
    pub(crate) revision: Revision,
}

impl BlobInfo {
    pub(crate) fn is_wanted(&self) -> bool {
        self.wanted_since_ms.is_some() || self.is_handoff
    }

    /// True if the blob is in this node's store or in its shared bucket.
    pub(crate) fn is_local(&self) -> bool {
        self.local_replica.is_some() || self.shared_replica.is_some()
    }

    pub(crate) fn has_replica(&self) -> bool {
        self.is_local() || !self.holders.is_empty()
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

/// A replica in another member's part of a shared bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SharedBucketReplica {
    pub(crate) copy: ReplicaId,
    pub(crate) section: BucketSection,
    /// The node of the replica's store.
    pub(crate) owner: Option<NodeId>,
}

impl SharedBucketReplica {
    /// True if the store no longer has a node, so that the members that read it report its losses.
    pub(crate) fn is_inherited(&self) -> bool {
        self.owner.is_none()
    }
}

/// Classifies the holders of a wanted blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HolderStatus {
    /// No open store holds the blob.
    Lost,
    /// The blob is under-replicated, and only these members of one region hold it. Reported only for the first member
    /// whose fetch would change that, to avoid double counting.
    SoleHolders(Vec<MemberId>),
    /// The blob is not under-replicated, or was already counted.
    Other,
}

/// One page of a scan for under-replicated blobs that a backfill has not reached yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BackfillScanPage {
    /// Each holder of each such blob, with the blob's size in bytes.
    pub(crate) sole_replicas: Vec<(MemberId, u64)>,
    /// The cursor for the next page. `None` on the last page.
    pub(crate) last: Option<Digest>,
}

/// One page of a scan for referenced blobs that no member holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnheldPage {
    /// Each with its size in bytes.
    pub(crate) blobs: Vec<(Digest, u64)>,
    /// The cursor for the next page. `None` on the last page.
    pub(crate) last: Option<Digest>,
}

/// The node of a member, as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    pub(crate) region: RegionId,
    /// It is another member of this node's region.
    pub(crate) is_sibling: bool,
    /// It is another member in this node's bucket.
    pub(crate) shares_bucket: bool,
    /// Its store has only a part of its region's blobs, because it shares a bucket with siblings.
    pub(crate) has_partial_store: bool,
    pub(crate) is_paused: bool,
    /// Its member has finished its backfill.
    pub(crate) is_ready: bool,
    pub(crate) is_witness: bool,
    /// It is cordoned, and has a sibling that can take its place.
    pub(crate) is_cordoned: bool,
}

/// How messages and logs name a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerName {
    pub(crate) region: String,
    pub(crate) member: String,
}

/// The settings of a repository from which [`rows::FailureDomains::for_blobs`] derives the replicas that it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DurabilityRequirement {
    pub durability: Durability,
    pub placement: Placement,
    pub allows_stand_ins: bool,
}

impl DurabilityRequirement {
    pub fn of(view: &View, repository: &RepositoryName) -> Result<Self, view::Error> {
        Ok(DurabilityRequirement {
            durability: view.policy(repository)?.1.durability,
            placement: view.placement(repository)?.1,
            allows_stand_ins: view.allows_stand_ins(repository.as_str())?,
        })
    }

    /// Requires any `need` regions.
    pub fn any_regions(need: u32) -> Self {
        DurabilityRequirement {
            durability: Durability::AtLeast(need),
            placement: Placement::Everywhere,
            allows_stand_ins: false,
        }
    }
}

/// The nodes to which an upload can be sent to meet its repository's durability policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaTargets {
    /// Replicas required in addition to this member's.
    pub(crate) needed: usize,
    /// The nodes of each other failure domain, best first. Only one node of a group may get the blob, because a second
    /// would add nothing to the durability, and may cost a WAN transfer. `model::chain` orders the groups.
    pub(crate) groups: Vec<Vec<NodeId>>,
    /// The nodes of `groups` that are outside the placement, and may stand in.
    pub(crate) stand_ins: Vec<NodeId>,
}

/// How a wait for durability ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurabilityStatus {
    /// Every blob has enough replicas, counting reports that are in the log but not applied yet.
    Durable,
    /// The response is due while data is still arriving. The blobs keep their priority.
    Replicating,
    /// Bytes have stopped arriving, too few regions exist or have space, or the deadline has passed.
    Stalled,
}

/// The blobs that do not meet a durability requirement yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shortfall {
    /// In the order in which they were given.
    pub(crate) digests: Vec<Digest>,
    /// The replicas that each blob needs.
    pub(crate) need: u32,
    /// The requirement cannot be met without a member that is backfilling.
    pub(crate) awaits_backfill: bool,
    /// There are too few regions, even counting those that are still joining.
    pub(crate) is_unsatisfiable: bool,
    /// The stand-ins to ask for each blob that needs any.
    pub(crate) stand_ins: BTreeMap<Digest, Vec<NodeId>>,
    /// The blobs that cannot become durable until a disk has more space.
    pub(crate) without_space: BTreeSet<Digest>,
}

/// The number of replicas recorded for this store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaCount {
    /// A lower bound unless `is_exact` is set.
    pub(crate) held: u64,
    pub(crate) is_exact: bool,
}

/// A member's progress in fetching a set of prioritized blobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FetchProgress {
    /// Bytes of these blobs received by running fetches.
    pub(crate) received: u64,
    /// Bytes of any wanted blob received since process start.
    pub(crate) arrived: u64,
    pub(crate) missing: Vec<Digest>,
    pub(crate) store: StoreCondition,
}

/// Describes a replica in this node's store for reading.
pub(crate) fn replica_ref(digest: Digest, copy: ReplicaId, blob: &rows::Blob) -> ReplicaDescriptor {
    ReplicaDescriptor { digest, copy, size: blob.size, root: blob.root, section: None }
}
