//! The commands of the Raft log.
//!
//! A command carries all of its nondeterministic inputs, so `apply` produces the same outcome on every node.

mod auth;
mod consensus;
mod deployments;
pub(crate) mod details;
mod dns;
mod events;
mod gate;
mod identity;
mod level;
mod members;
mod proposal;
mod pulls;
mod remote;
mod scan;
mod summary;
mod team;
mod trash;

use std::ops::Range;

use bytes::Bytes;
use domain::manifest::Subject;
use domain::{
    AvailabilityZone, Blake3Root, Boot, ClusterId, Coordinates, Digest, Durability, InvitationId, JoinAttemptId,
    MemberId, MemberName, NodeId, RegionId, RegionName, ReplicaId, RepositoryName, Revision, StorageKind, StoreId, Tag,
};

pub use self::auth::{AuthChange, LoginFailures, SetPrincipal};
pub use self::consensus::ConsensusChange;
pub use self::deployments::{DeploymentReport, ImageName};
pub use self::dns::{DnsChange, DnsKey, ZoneSettings};
pub use self::events::{Arrival, DeliveryReport, EventsChange, SiteReport, WebhookChange};
pub use self::gate::{BlockDetails, Evidence, GateChange, VerifiedSignature};
pub use self::identity::{IdentityChange, NO_EXPIRY, SsoLink};
pub use self::members::MemberFlag;
pub use self::proposal::{LegacyInput, Promotion, Proposal, ProposalSource};
pub use self::pulls::PullReport;
pub use self::remote::{
    Eviction, EvictionRule, ImportReport, Ingest, KeyChanges, MirrorReport, PassSummary, RemoteChange, SentBatch,
    SentItem, SentReport, WorkerChange,
};
pub use self::scan::{DatabaseCheck, JobOutcome, JobResult, NewException, ScanChange};
pub use self::summary::CommandSummary;
pub use self::team::TeamChange;
pub use self::trash::TrashChange;
use crate::rows::{Certificate, ExpiryRule, Placement, Quota, Retention};

/// Identifies the process that reports on a store. Only the process that last opened the store may do so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreClaim {
    pub store: StoreId,
    pub node: NodeId,
    /// Fencing token, which must match the one in the store row.
    pub boot: Boot,
}

/// A node that `Genesis` or `AdmitNode` adds to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewNode {
    pub region: RegionName,
    /// Any name but [`RegionName::default_member`] requires format level 14.
    pub member: MemberName,
    /// Requires format level 14. With `None`, an existing member keeps its zone.
    pub zone: Option<AvailabilityZone>,
    /// Must match the open stores of the region's other members.
    pub storage: StorageKind,
    /// The default value stands for the location of the siblings.
    pub location: Coordinates,
    /// The registry URL that clients use for this member.
    pub public_url: String,
    /// `host:port` of the node's peer listener.
    pub peer_address: String,
    /// Id of the node's mTLS key. Empty in a cluster without mTLS.
    pub certificate: Vec<u8>,
}

impl NewNode {
    /// False if the member has its region's name and no zone, as every member has below format level 14.
    pub fn has_name_or_zone(&self) -> bool {
        self.member.as_str() != self.region.as_str() || self.zone.is_some()
    }
}

/// A condition for moving or deleting a tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// `If-None-Match: *`: the tag (or the manifest, for a put by digest) must not exist.
    Absent,
    /// `If-Match: "<digest>"`: the tag must point to one of these digests.
    Matches(Vec<Digest>),
    /// `If-None-Match: "<digest>"`: the tag must be absent or point to none of these digests. The list is never empty.
    Differs(Vec<Digest>),
}

impl Precondition {
    /// Evaluates the condition against the tag's current digest.
    pub fn is_satisfied(&self, current: Option<&Digest>) -> bool {
        match self {
            Precondition::Absent => current.is_none(),
            Precondition::Matches(digests) => current.is_some_and(|current| digests.contains(current)),
            Precondition::Differs(digests) => current.is_none_or(|current| !digests.contains(current)),
        }
    }
}

/// A descriptor that the proposer parsed from a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ManifestChild {
    pub digest: Digest,
    /// Size in bytes, as declared by the manifest.
    pub size: u64,
    /// True for a non-distributable layer, which need not exist in the registry.
    pub exempt: bool,
    /// True for the child of an index. All other children are blobs.
    pub may_be_manifest: bool,
}

/// A manifest push, with the fields that `apply` needs already parsed from the body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutManifest {
    pub repository: RepositoryName,
    /// Digest of `body`. Uses SHA-256 unless the client pushed by digest.
    pub digest: Digest,
    /// Media type without parameters.
    pub media_type: String,
    /// The exact bytes, at most `limits::MANIFEST_BYTES_MAX`.
    pub body: Bytes,
    /// Distinct children, at most `limits::MANIFEST_CHILDREN_MAX`.
    pub children: Vec<ManifestChild>,
    pub subject: Option<Subject>,
    /// The `artifactType`, or else the config's media type.
    pub artifact_type: Option<String>,
    /// Byte range of the annotations object within `body`, for the referrers API.
    pub annotations: Option<Range<usize>>,
    /// Tags to move in the same entry.
    pub tags: Vec<Tag>,
    /// Applies to each of `tags`, or to the digest if there are no tags.
    pub precondition: Option<Precondition>,
}

/// Updates the policy of a prefix. `None` leaves a field unchanged. A new policy follows its parent for every setting
/// that it does not name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SetPolicy {
    /// Complete path components, or `""` for all repositories.
    pub prefix: String,
    pub durability: Option<Durability>,
    /// Whether to accept manifests whose children are missing.
    pub sparse: Option<bool>,
    /// Globs of the tags that cannot be moved or deleted.
    pub immutable_tags: Option<Vec<String>>,
    /// Garbage collection grace period in cluster time. It is registry-wide, so `prefix` must be `""`.
    pub gc_grace_ms: Option<u64>,
    /// The regions that store the blobs. Existing blob entries move gradually, see [`Command::AdvancePlacementMove`].
    pub placement: Option<Placement>,
    /// Limits the combined usage under the prefix, in addition to the quotas of other prefixes. A quota without limits
    /// removes the quota.
    pub quota: Option<Quota>,
    pub retention: Option<Retention>,
    /// Removes all settings of the prefix. The other fields are ignored.
    pub remove: bool,
    /// How long deleted content can be restored, in cluster time. 0 turns the trash off.
    pub trash_ms: Option<u64>,
    pub inherit: Inherit,
    /// Whether to accept Docker schema 1 manifests.
    pub schema1: Option<bool>,
    /// Whether blobs must stay inside the placement, even in transit.
    pub strict_residency: Option<bool>,
    /// Whether images are scanned for vulnerabilities.
    pub scan: Option<bool>,
    /// Replaces the expiry rules. An empty list also turns off those of the parent.
    pub expire: Option<Vec<ExpiryRule>>,
}

/// The settings that a prefix takes from its parent again. Each takes precedence over a new value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inherit {
    pub placement: bool,
    pub retention: bool,
    pub trash: bool,
    pub schema1: bool,
    pub durability: bool,
    pub sparse: bool,
    pub immutable_tags: bool,
    pub residency: bool,
    pub scan: bool,
    pub expire: bool,
}

/// Retention candidates in one repository. `apply` rechecks each of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpireRequest {
    pub repository: RepositoryName,
    /// The newest N tags, which show that the candidates are not among them.
    pub newest: Vec<Tag>,
    /// Candidate tags with their observed revisions. A tag that has moved since is kept.
    pub tags: Vec<(Tag, Revision)>,
    /// Manifests that appear unreferenced. `apply` marks them as untagged, or deletes them if their mark has expired.
    pub untagged: Vec<Digest>,
}

/// Identifies one replica of a blob in a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaRef {
    pub digest: Digest,
    pub replica: ReplicaId,
}

/// A command of the state machine. See `docs/internals/storage-format.md` for the encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Initializes the cluster with its first member, node and default policy. Any earlier command is refused.
    Genesis {
        cluster: ClusterId,
        /// Random key for the MACs of upload session ids.
        mac_key: [u8; 32],
        /// Becomes node 1 of member 1 in region 1, which starts as `ready`.
        node: NewNode,
        /// Durability of the default policy.
        durability: Durability,
        /// The initial format level, which is the highest that the node supports.
        format_level: u32,
        /// Requires registry clients to authenticate from the start.
        login: bool,
    },
    /// Advances cluster time and carries the state hash recorded at the previous tick.
    Tick {
        /// Monotonic time since the leader's last tick. `apply` caps it.
        elapsed_ms: u64,
        /// Index at which `hash` was recorded; 0 when the leader has none yet.
        hash_index: Revision,
        /// State hash at `hash_index`.
        hash: [u8; 32],
    },
    /// Allocates a node id, and creates the member as `joining` if it is new. A new member joins the region that it
    /// names, or starts it. Replaces a joining node at the same address that never opened a store. Returns
    /// `NodeAdmitted`.
    AdmitNode {
        node: NewNode,
        /// The member's node to replace. Its store is marked as lost.
        replace: Option<NodeId>,
        /// Highest format level that the node supports. Must be at least the cluster's level.
        format_level_max: u32,
        /// Makes the join idempotent: a retry with the same id gets the same node and member ids.
        join_attempt: JoinAttemptId,
        /// The member votes, but is in no placement. Fixed when the member is created.
        witness: bool,
        /// The join token, required if the cluster has a CA.
        token: Option<InvitationId>,
    },
    /// Registers a node's store at every start. Returns `StoreOpened` with a new fencing token.
    OpenStore {
        store: StoreId,
        node: NodeId,
        member: MemberId,
        /// Highest format level that the node supports.
        format_level_max: u32,
        /// For a store in a bucket, the id of the store at the bucket's root. The root store names itself, or a sibling
        /// with a disk could join it.
        bucket: Option<StoreId>,
    },
    /// Records a completed upload that is durable in one store. Creates the blob, holder and entry rows, and adds the
    /// blob to the other target members' backlogs.
    RecordBlob {
        repository: RepositoryName,
        digest: Digest,
        /// Size in bytes.
        size: u64,
        /// Root of the blob's BLAKE3 tree.
        root: Blake3Root,
        claim: StoreClaim,
        replica: ReplicaId,
        /// Set if the only other replica is corrupt. This replica then stays, even outside the placement, until the
        /// affected member has fetched it.
        is_repair: bool,
    },
    /// Reports replicas that a node has fetched and stored durably.
    ReplicasStored {
        claim: StoreClaim,
        /// At most `limits::REPORT_DIGESTS_MAX`.
        replicas: Vec<ReplicaRef>,
    },
    /// Reports unrecorded, possibly corrupt replicas that a node found in its store. Each is recorded only if no open
    /// store holds the blob, so it never replaces a newer replica.
    ReplicasRecovered {
        claim: StoreClaim,
        /// At most `limits::REPORT_DIGESTS_MAX`.
        replicas: Vec<ReplicaRef>,
    },
    /// Reports missing or corrupt replicas. Deletes their holder rows and returns the blobs to the backlog.
    ReplicasLost {
        claim: StoreClaim,
        /// At most `limits::REPORT_DIGESTS_MAX`.
        replicas: Vec<ReplicaRef>,
    },
    /// Confirms that condemned replicas have been deleted from the store.
    ReplicasDeleted {
        claim: StoreClaim,
        /// At most `limits::REPORT_DIGESTS_MAX`.
        replicas: Vec<ReplicaRef>,
    },
    /// Adds an existing blob to a repository.
    MountBlob {
        /// The source repository, which must contain the blob. `None` accepts any source.
        from: Option<RepositoryName>,
        to: RepositoryName,
        digest: Digest,
    },
    /// Deletes a blob from a repository. Refused while a manifest there references it.
    DeleteBlobEntry {
        repository: RepositoryName,
        digest: Digest,
    },
    /// Stores a manifest and moves its tags, in one entry.
    PutManifest(Box<PutManifest>),
    /// Deletes a manifest and all of its tags.
    DeleteManifest {
        repository: RepositoryName,
        digest: Digest,
    },
    /// Deletes a tag; the manifest stays.
    DeleteTag {
        repository: RepositoryName,
        tag: Tag,
        precondition: Option<Precondition>,
    },
    /// Proposes garbage collection candidates. `apply` deletes those that are still unreferenced and past the grace
    /// period. It also prunes the history of deleted tags.
    CollectGarbage {
        blob_entries: Vec<(RepositoryName, Digest)>,
        blobs: Vec<Digest>,
    },
    /// Adds the next page of missing blobs to a backfilling member's backlog. Compare-and-set on `from`.
    AdvanceBackfill {
        member: MemberId,
        /// The cursor that the proposer observed, or `None` at the start.
        from: Option<Digest>,
    },
    /// Moves a member to its next lifecycle state.
    SetMemberState {
        member: MemberId,
        state: crate::rows::MemberState,
    },
    /// Cordons or uncordons a member. A cordoned member gets no new clients and avoids leadership.
    SetCordoned {
        member: MemberId,
        cordoned: bool,
    },
    /// Pauses or resumes a member's background replication. On-demand fetches continue.
    SetPaused {
        member: MemberId,
        paused: bool,
    },
    /// Sets a flag on all members of a region at once. See [`MemberFlag::for_region`].
    SetRegionFlag {
        region: RegionId,
        flag: MemberFlag,
        is_set: bool,
    },
    /// Makes the members of `source` siblings of those of `target`. They keep their names, nodes and stores.
    MergeRegion {
        source: RegionId,
        target: RegionId,
    },
    /// Starts decommissioning a member. `AdvanceDecommission` removes the member once it holds no last replica. A
    /// region leaves with its last member.
    RemoveMember {
        member: MemberId,
        /// Removes the member immediately, even if that loses last replicas.
        force: bool,
    },
    /// Deletes one page of a closed store's rows. The leader repeats this while the outcome is `StoreForgotten { done:
    /// false }`.
    ForgetStore {
        store: StoreId,
    },
    /// Sets the policy of a prefix.
    SetPolicy(SetPolicy),
    /// Updates a node's peer address.
    SetNodeAddress {
        node: NodeId,
        /// New `host:port`.
        peer_address: String,
    },
    /// Checks the next page of blobs for last replicas, and removes the member after the final page. Compare-and-set on
    /// `from`.
    ///
    /// Returns `DecommissionAborted` if no member can take over a last replica. A newly unreachable member restarts the
    /// scan.
    AdvanceDecommission {
        member: MemberId,
        /// The first unchecked blob as the proposer observed it, or `None` at the start.
        from: Option<Digest>,
        /// Number of blobs to check. The format level caps it.
        blobs: u32,
        /// Members that the proposer cannot reach. Their replicas may be lost, so they do not count.
        unreachable: Vec<MemberId>,
    },
    /// Condemns surplus replicas after their node has confirmed the remaining ones. Skips those that are needed again.
    ReleaseReplicas {
        claim: StoreClaim,
        replicas: Vec<ReplicaRef>,
    },
    /// Cancels a decommission in progress.
    CancelDecommission {
        member: MemberId,
    },
    /// Moves the next page of blob entries to their new placement. Compare-and-set on `from`.
    AdvancePlacementMove {
        /// The last moved entry as the proposer observed it, or `None` at the start.
        from: Option<(RepositoryName, Digest)>,
    },
    /// Continues counting the existing usage for a new quota.
    CountUsage {
        prefix: String,
    },
    /// Deletes tags and manifests that the retention policy no longer keeps.
    Expire(ExpireRequest),
    /// Records manifest pulls for eviction and for retention policies that depend on them, oldest first.
    RecordPulls {
        /// At most `limits::REPORT_DIGESTS_MAX`.
        manifests: Vec<(RepositoryName, Digest)>,
    },
    /// Adds to the pull statistics.
    CountPulls(PullReport),
    /// Starts a new incarnation of the cluster with `node` as its only node. Other members' replicas count again when
    /// they rejoin. Idempotent.
    Recover {
        node: NodeId,
        /// The new incarnation number.
        incarnation: u32,
    },
    /// Changes authentication, authorization or audit settings.
    Auth(AuthChange),
    /// Changes read lease exclusions, Raft timing or leader placement.
    Consensus(ConsensusChange),
    /// Changes the DNS zone that the nodes serve.
    Dns(DnsChange),
    /// Changes the event log or a webhook.
    Events(EventsChange),
    /// Deletes, restores or purges images or a repository.
    Trash(TrashChange),
    /// Changes a team's groups or policy, a description, an approved issuer, or a user's access.
    Team(TeamChange),
    /// Changes a signer, a gate or an override, or records facts about images.
    Gate(GateChange),
    ReportDeployments(Box<DeploymentReport>),
    /// Changes the scan database or the exceptions, or claims or ends scan jobs.
    Scan(ScanChange),
    /// Changes an upstream, an import or a mirror, or evicts images.
    Remote(RemoteChange),
    /// Replaces the TLS certificate that all nodes serve. Compare-and-set on its `changed` field.
    SetCertificate(Box<Certificate>),
    /// Activates a format level. Refused unless every node supports it. Does nothing if the level is already active.
    RaiseFormat {
        level: u32,
    },
}
