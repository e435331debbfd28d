//! The row types of the replicated state that other crates read. Their encodings are private to this crate.

mod access;
mod audit;
mod auth;
mod block;
mod certificate;
mod consensus;
mod deletion_rules;
mod deployments;
mod dns;
mod durability;
mod events;
mod expiry;
mod gate;
mod identity;
mod name_map;
mod namespace;
mod pulls;
mod quota;
mod region;
mod remote;
mod retention;
mod scan;
mod scan_database;
mod scan_exceptions;
#[cfg(test)]
pub(crate) mod scan_samples;
mod shared_bucket;
mod sites;
mod team;
mod trash;

use std::collections::BTreeSet;

use domain::{
    AvailabilityZone, Blake3Root, Boot, ClusterId, Coordinates, Digest, Durability, JoinAttemptId, MemberId,
    MemberName, NodeId, RegionId, RegionName, ReplicaId, RepositoryName, Revision, StoreId, Tag,
};

pub use access::{Actions, Grant, Permissions, Principal, TagFilter};
pub use audit::{AuditChain, AuditEntry, AuditRetention};
pub use auth::{AdmissionToken, CaRow, OidcBinding, Operator, TokenPurpose};
pub use block::{ActiveBlock, Block, ImageParts};
pub use certificate::Certificate;
pub use consensus::{ConsensusSettings, LeaderPlacement, TimingSetting};
pub use deletion_rules::{DeletionRules, PolicyLayer, TagGlobs};
pub use deployments::{Deployment, DeploymentEntry, Reporter};
pub use dns::{DnsKey, DnsMember, DnsZone, ZoneSettings};
pub use durability::{FailureDomains, MemberDomain, Requirement};
pub use events::{
    Attempt, Deliveries, DeliveryProgress, Egress, Event, EventData, EventLog, EventOrigin, Subscription, Webhook,
};
pub use expiry::{EffectiveExpiry, ExpiryRule};
pub use gate::{
    Assessment, Gate, GateOverride, GateRow, LastChange, OpenFindings, PullNotice, SignatureFact, Signer, SignerTrust,
};
pub use identity::{EndedSessions, PreviousSecret, RobotUses, SsoAttempt, SsoIssuer, SsoUser};
pub use name_map::NameMap;
pub use namespace::NamespaceRemoval;
pub(crate) use namespace::NamespaceRow;
pub use pulls::{Pulls, RegionPulls, RepositoryPulls};
pub use quota::{Quota, QuotaRow, Usage, UsageCursor};
pub use region::Region;
pub use remote::{
    EvictionLimits, ImportJob, ImportPhase, PushMirror, Remote, RemoteKind, RestorePoint, TagOwnership, Upstream,
    WorkerClaim,
};
pub use retention::{Removal, RemovedItem, Retention, RetentionRow};
pub use scan::{
    FindingCounts, ImageScan, NewAdvisory, PackageSet, ScanCounts, ScanDocuments, ScanFindings, ScanJob, ScanJobId,
    ScanJobKind, ScanLease, ScanOrigin, ScanPriority, ScanStatus, ScanWorker, ScanWorkerReport,
};
pub use scan_database::{
    ActiveDatabase, DatabaseArtifact, DatabaseCandidate, DatabaseReference, DatabaseSource, RejectedDatabase,
    ScanDatabase,
};
pub use scan_exceptions::{ExceptionKey, ScanException};
pub use shared_bucket::ReplicaAccess;
pub use sites::{SITE_KINDS, Site, SiteContact, SiteCounts, SiteUse};
pub use team::{ApprovedIssuer, Authority, Description, PushRefusalCause, RefusedPush, TeamPolicy, TeamPolicyRow};
pub use trash::{Deletion, TagSample, TrashAction, TrashReport, TrashUsage};

/// Cluster-wide metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    pub cluster: ClusterId,
    /// Starts at 1 and increases with each disaster recovery.
    pub incarnation: u32,
    /// The active format level.
    pub format_level: u32,
    pub cluster_time_ms: u64,
    /// Start of the deduplication window. Requests with a lower `as_of` are refused.
    pub dedup_horizon: Revision,
    /// The next member id to allocate.
    pub next_member: u32,
    /// The next node id to allocate.
    pub next_node: u64,
    /// Key for the MACs of upload session ids.
    pub mac_key: [u8; 32],
    /// How long garbage collection keeps unreferenced content, in cluster time.
    pub gc_grace_ms: u64,
}

impl Meta {
    /// Returns the metadata of a new cluster, whose first region, member and node have id 1.
    pub fn new(cluster: ClusterId, mac_key: [u8; 32], format_level: u32, gc_grace_ms: u64) -> Self {
        Meta {
            cluster,
            incarnation: 1,
            format_level,
            cluster_time_ms: 0,
            dedup_horizon: Revision(0),
            next_member: 2,
            next_node: 2,
            mac_key,
            gc_grace_ms,
        }
    }
}

/// The id of the region that a member starts.
pub(crate) fn region_started_by(member: MemberId) -> RegionId {
    RegionId(member.0)
}

/// The member that started a region. It may have left since.
pub(crate) fn first_member_of(region: RegionId) -> MemberId {
    MemberId(region.0)
}

/// The lifecycle state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum MemberState {
    /// The node has been admitted and is catching up with the log.
    Joining,
    /// The node has caught up, and is fetching the existing blobs.
    Backfilling,
    /// The member counts towards durability and appears in DNS.
    Ready,
    /// The member has been removed, and its rows are being deleted.
    Leaving,
}

/// One node with its own store and backlog. The member stays when its node is replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: MemberId,
    pub name: MemberName,
    /// Changes only when regions are merged.
    pub region: RegionId,
    pub region_name: RegionName,
    pub zone: Option<AvailabilityZone>,
    pub location: Coordinates,
    /// Registry URL.
    pub public_url: String,
    pub state: MemberState,
    /// A cordoned member gets no new clients and avoids leadership.
    pub cordoned: bool,
    /// The last digest that the backfill has scanned, or `None` at the start.
    pub backfill_cursor: Option<Digest>,
    /// Blobs that the backfill has yet to scan.
    pub backfill_blobs: u64,
    pub backfill_bytes: u64,
    /// Blobs to scan when the backfill started, for progress reporting.
    pub backfill_blobs_total: u64,
    pub backfill_bytes_total: u64,
    /// Blobs in the member's replication backlog.
    pub wanted_blobs: u64,
    pub wanted_bytes: u64,
    /// Set while the member is being decommissioned.
    pub decommission: Option<Decommission>,
    /// A witness votes, but is in no placement. It stores blobs only as a stand-in.
    pub witness: bool,
}

impl Member {
    /// True for a ready member that is neither a witness nor being decommissioned.
    pub fn counts_for_durability(&self) -> bool {
        self.state == MemberState::Ready && self.decommission.is_none() && !self.witness
    }

    /// False for a member that has been removed or is being decommissioned.
    pub fn is_staying(&self) -> bool {
        self.state != MemberState::Leaving && self.decommission.is_none()
    }
}

/// The progress of a decommission's scan for last replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decommission {
    /// The first unchecked blob, or `None` at the start. The member holds no last replica before it.
    pub next: Option<Digest>,
    /// Members that were unreachable at any point of the decommission, sorted. Their replicas do not count.
    pub unreachable: Vec<MemberId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub id: NodeId,
    pub member: MemberId,
    /// `host:port` of the peer listener.
    pub peer_address: String,
    /// Id of the node's mTLS key. Empty in a cluster without mTLS.
    pub certificate: Vec<u8>,
    /// Highest format level that the node has reported supporting.
    pub format_level_max: u32,
    /// The join attempt that created this node.
    pub join_attempt: JoinAttemptId,
    /// Removed from the cluster; the row stays so that the id is never reused.
    pub removed: bool,
}

/// A blob store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Store {
    pub id: StoreId,
    pub member: MemberId,
    /// The node that owns the store.
    pub node: NodeId,
    /// Fencing token of the process that last opened the store.
    pub boot: Boot,
    /// False if the store is lost.
    pub open: bool,
}

/// The metadata of an uploaded blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blob {
    /// Size in bytes.
    pub size: u64,
    /// Root of the blob's BLAKE3 tree.
    pub root: Blake3Root,
    /// Number of entries with `present` set, plus trash blob entries and scan entries.
    pub references: u64,
    /// Cluster time at which the last entry was removed. `None` while the blob has an entry.
    pub unreferenced_since_ms: Option<u64>,
}

/// A member's access to a replica. A replica in a shared bucket has one holder for each member that can read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The store that contains the replica.
    pub store: StoreId,
    /// The member that can read the replica.
    pub member: MemberId,
    /// The node of that member.
    pub node: NodeId,
    pub access: ReplicaAccess,
    pub replica: ReplicaId,
    /// Cluster time at which the replica was recorded.
    pub since_ms: u64,
}

impl Holder {
    /// True if the replica is in `member`'s own store.
    pub fn is_local_to(&self, member: MemberId) -> bool {
        self.member == member && self.access == ReplicaAccess::Local
    }
}

/// A blob that a member still has to fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BacklogEntry {
    pub digest: Digest,
    /// Size in bytes.
    pub size: u64,
    /// Cluster time at which the blob entered the backlog.
    pub since_ms: u64,
}

/// A replica that its store must delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CondemnedReplica {
    pub digest: Digest,
    pub replica: ReplicaId,
    /// Log index at which the replica was condemned.
    pub index: Revision,
}

/// The record that a repository contains a blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlobEntry {
    /// False if a sparse manifest references the blob but it has not been pushed, and for a hidden entry.
    pub present: bool,
    /// Number of manifests in the repository that reference the blob.
    pub references: u64,
    /// Cluster time since which no manifest has referenced the blob.
    pub unreferenced_since_ms: Option<u64>,
}

impl BlobEntry {
    /// The blob's last manifest was deleted permanently (before format level 21, only under a quota). The entry counts
    /// for no quota and serves no pull. Until it is collected or purged, a push that has already seen the blob can
    /// still reference it, provided that all hidden entries fit in the unused quota.
    pub fn is_hidden(&self) -> bool {
        !self.present && self.references == 0
    }
}

/// The metadata of a manifest. The body is stored separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    pub media_type: String,
    /// Size of the body in bytes.
    pub size: u64,
    pub subject: Option<Digest>,
    /// The `artifactType`, or else the config's media type.
    pub artifact_type: Option<String>,
    /// Revision at which it was stored.
    pub revision: Revision,
    /// The proposer's Unix time.
    pub pushed_at_ms: u64,
    /// Who pushed the manifest. See [`domain::actor::Actor`].
    pub actor: String,
    /// The region that received the push.
    pub region: RegionId,
}

/// Content that a manifest references. The same digest can be both a blob and a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Child {
    pub digest: Digest,
    /// The child is a manifest in the repository.
    pub manifest: bool,
    /// The child is referenced as a blob.
    pub blob: bool,
    /// The child did not exist when the manifest was pushed.
    pub missing: bool,
}

/// The current target of a tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagRow {
    pub digest: Digest,
    /// Log index of the tag's last move.
    pub revision: Revision,
    /// Unix time of the last move.
    pub at_ms: u64,
    /// Who moved the tag. See [`domain::actor::Actor`].
    pub actor: String,
    /// The region that received the request.
    pub region: RegionId,
    pub order: TagOrder,
}

/// What tells retention how new a tag is, unless a client has pushed it again. Only `Log` exists below format level 21.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TagOrder {
    #[default]
    Log = 0,
    /// The tag was imported, and its time is the date of its push or build.
    Date = 1,
    /// The tag was imported without a date.
    Unknown = 2,
    /// A restore has put the tag back in its place in the log's order.
    Replayed = 3,
}

/// One entry of a tag's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagMove {
    pub revision: Revision,
    /// The new target, or `None` if the tag was deleted.
    pub digest: Option<Digest>,
    /// Unix time of the change.
    pub at_ms: u64,
    /// The actor that made the change.
    pub actor: String,
    /// The region that received the request.
    pub region: RegionId,
}

/// An entry in a subject's referrers list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Referrer {
    /// The referring manifest.
    pub digest: Digest,
    pub media_type: String,
    /// Size of the manifest in bytes.
    pub size: u64,
    /// The `artifactType`, or else the config's media type.
    pub artifact_type: Option<String>,
    /// The manifest's annotations as a verbatim JSON object.
    pub annotations: Option<String>,
}

/// The push rules for the repositories under a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    pub durability: Durability,
    /// Whether to accept manifests whose children are missing.
    pub sparse: bool,
    /// Globs of the tags that cannot be moved or deleted.
    pub immutable_tags: Vec<String>,
}

impl Policy {
    /// Yields `name` and its parent prefixes down to `""`, longest first.
    pub fn prefixes(name: &str) -> impl Iterator<Item = &str> {
        // Security control: prefix-path-boundary
        let shorter = name.rmatch_indices('/').map(|(at, _)| &name[..at]);
        std::iter::once(name).chain(shorter).chain((!name.is_empty()).then_some(""))
    }

    /// What the names under a prefix start with. Names such as `team-b` sort between `team` and `team/`.
    pub fn start_of_nested(prefix: &str) -> String {
        if prefix.is_empty() { String::new() } else { format!("{prefix}/") }
    }
}

/// The fields of a [`Policy`] that a prefix sets itself. It follows its parent for the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnSettings {
    pub durability: bool,
    pub sparse: bool,
    pub immutable_tags: bool,
}

impl OwnSettings {
    pub const ALL: OwnSettings = OwnSettings { durability: true, sparse: true, immutable_tags: true };
}

/// The regions that store a repository's blobs, in all their members. Other regions serve pulls by fetch-through.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Placement {
    /// All regions except witnesses.
    #[default]
    Everywhere,
    Regions(BTreeSet<RegionId>),
}

impl Placement {
    pub fn includes(&self, region: RegionId) -> bool {
        match self {
            Placement::Everywhere => true,
            Placement::Regions(regions) => regions.contains(&region),
        }
    }
}

/// A placement change in progress. Entries switch to the new placement in key order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementMove {
    /// The prefix whose placement changed.
    pub prefix: String,
    /// The previous placement.
    pub before: Placement,
    /// The last entry processed, or `None` at the start.
    pub last: Option<(RepositoryName, Digest)>,
}

/// A repository's content counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repository {
    /// Revision at which the repository was created.
    pub created: Revision,
    pub manifests: u64,
    pub tags: u64,
    pub blob_entries: u64,
}

/// One page of a tag listing.
pub type TagPage = Vec<(Tag, TagRow)>;
