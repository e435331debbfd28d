//! The results of commands, as codes with structured fields.
//!
//! Outcomes are stored in the state, so they must not contain prose: a reworded message would make two releases
//! diverge. The messages in this file are only rendered for logs and API responses, and are never stored.

mod block;
mod gate;
mod grouping;
mod remote;
mod scan;
mod team;

use domain::units::exact_duration;
use domain::{Boot, Digest, MemberId, NodeId, RegionId, ReplicaId, Revision, StoreId};

pub use self::block::BlockDenial;
pub use self::gate::{GateCause, GateDenial, GateError};
pub use self::grouping::GroupingRefusal;
pub use self::remote::RemoteRefusal;
pub use self::scan::ScanRefusal;
pub use self::team::TeamRefusal;
use crate::rows::MemberState;

/// The result of a command. It is recorded under the request id, even if the command was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command succeeded, and its log index is the revision.
    Done,
    /// The ids allocated to a joining node.
    NodeAdmitted { node: NodeId, member: MemberId },
    StoreOpened {
        /// The fencing token for this process's claims.
        boot: Boot,
    },
    /// The manifest is stored. `revision` is the latest change to the manifest or its tags, which is older than this
    /// entry if the push changed nothing.
    ManifestPut { revision: Revision },
    /// One step of `ForgetStore` has finished. Repeat the command until `done`.
    StoreForgotten { done: bool },
    /// The command changed nothing except the record of this outcome.
    Refused(Refusal),
    /// The decommission was aborted for this reason, and the member stays.
    DecommissionAborted(Refusal),
    /// What a deletion, restore or purge did.
    Trash(Box<crate::rows::TrashReport>),
}

/// Why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, derive_more::From)]
pub enum Refusal {
    #[error("the cluster is not initialized")]
    Uninitialized,
    #[error("the cluster is already initialized")]
    AlreadyInitialized,
    /// The command's format level is not active, because some nodes run an older release.
    #[error(
        "this operation requires format level {needed}, but the cluster is at level {active}; upgrade every node \
         to the newer release"
    )]
    LevelNotActive { needed: u32, active: u32 },
    /// `as_of` is before the deduplication window. This entry was not applied, so propose a new request.
    #[error("the request is older than the deduplication window")]
    TooOld,
    #[error("repository not found")]
    UnknownRepository,
    #[error("manifest or tag not found")]
    UnknownManifest,
    /// Lists every referenced blob or manifest that the repository lacks.
    #[error("{} digests not found in the repository", digests.len())]
    UnknownDigests { digests: Vec<Digest> },
    /// Some blobs have too few replicas. Wait, then retry with a new request id.
    #[error("{} blobs are not yet durable in {need} regions", digests.len())]
    NotYetDurable {
        digests: Vec<Digest>,
        /// The lowest replica count among those blobs.
        have: u32,
        need: u32,
    },
    /// A descriptor declares the wrong size for a blob or manifest.
    #[error("`{digest}` has {actual} bytes, not {declared}")]
    SizeMismatch { digest: Digest, declared: u64, actual: u64 },
    #[error("precondition failed")]
    Precondition {
        /// The current digest of the first tag that failed the condition.
        current: Option<Digest>,
    },
    #[error("tag `{tag}` is immutable under the policy for `{prefix}`")]
    Immutable { tag: String, prefix: String },
    /// The message leaves out the usage and the limit, which may cover repositories that its reader cannot see.
    #[error("quota exceeded for `{prefix}`: {requested} more {resource} do not fit")]
    QuotaExceeded { prefix: String, resource: QuotaResource, used: u64, requested: u64, allowed: u64 },
    #[error("the content is still referenced by a manifest in the repository")]
    Referenced,
    /// The claim comes from an earlier process, or its store is closed.
    #[error("stale store claim: the store has been reopened or closed")]
    Fenced,
    /// Removing the member would lose blobs.
    #[error("the region holds the last replica of {count} blobs")]
    LastReplicas {
        count: u64,
        bytes: u64,
        /// Up to 100 of the affected blobs.
        digests: Vec<Digest>,
    },
    #[error("permission denied")]
    Denied,
    #[error(transparent)]
    #[from(InvalidCommand, GroupingRefusal, TeamRefusal, GateError, ScanRefusal)]
    Invalid(InvalidCommand),
    #[error(transparent)]
    Remote(#[from] RemoteRefusal),
    /// A gate does not let a tag move.
    #[error("{0}")]
    Gated(Box<GateDenial>),
    #[error("{0}")]
    Blocked(Box<BlockDenial>),
    /// `reporters` are the first few that list the image, or have listed it in the last seven days.
    #[error("`{image}` is protected, because it is deployed at {}, or was in the last 7 days", reporters.join(", "))]
    Deployed { image: String, reporters: Vec<String> },
}

/// A command's arguments are invalid or conflict with the current state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCommand {
    /// A limit of the format level was exceeded.
    #[error("too many {kind}: {given} exceeds the limit of {allowed}")]
    TooMany { kind: LimitKind, given: u64, allowed: u64 },
    /// Also for an unknown member, which has the number that its own region would have.
    #[error("region {0} not found")]
    UnknownRegion(RegionId),
    /// The node does not exist or has been removed.
    #[error("node {0} not found")]
    UnknownNode(NodeId),
    /// The node belongs to a different member or has been removed.
    #[error("node {node} does not belong to this region")]
    NodeNotInMember { node: NodeId },
    #[error("the region already has node {node}; to replace it, join with `--replace {node}`")]
    MemberHasNode { node: NodeId },
    #[error("{}", self.describe("region", .member))]
    StateTransition { member: MemberId, from: MemberState, to: MemberState },
    #[error("{}", self.describe("region", .member))]
    BackfillIncomplete {
        member: MemberId,
        /// Approximate number of remaining blobs.
        blobs: u64,
    },
    #[error("{}", self.describe("region", .0))]
    NotBackfilling(MemberId),
    #[error("{}", self.describe("region", .0))]
    Leaving(MemberId),
    #[error("{}", self.describe("region", .0))]
    NotLeaving(MemberId),
    #[error("{}", self.describe("region", .0))]
    DecommissionInProgress(MemberId),
    #[error("{}", self.describe("region", .0))]
    LastReadyMember(MemberId),
    /// The compare-and-set on a backfill or decommission cursor failed.
    #[error("{}", self.describe("region", .0))]
    StaleCursor(MemberId),
    #[error(
        "the node supports format level {supported}, but the cluster is at level {active}; install a newer \
         release on the node"
    )]
    NodeTooOld { supported: u32, active: u32 },
    /// A node prevents raising the format level.
    #[error("node {node} only supports format level {supported}; upgrade it first")]
    UpgradeBlocked { node: NodeId, supported: u32 },
    #[error("{}", self.describe("region", .member))]
    StoreInOtherMember { store: StoreId, member: MemberId },
    #[error("store {store} is in use by node {node}")]
    StoreInUse { store: StoreId, node: NodeId },
    /// An open store cannot be forgotten.
    #[error("store {0} is still open")]
    StoreStillOpen(StoreId),
    #[error("blob `{0}` already exists with a different size or BLAKE3 root")]
    BlobMismatch(Digest),
    /// The replica was condemned before this report was applied.
    #[error("replica {replica} of blob `{digest}` is marked for deletion")]
    Condemned { digest: Digest, replica: ReplicaId },
    #[error("invalid prefix: it is not a repository path, or it has no policy that can be removed")]
    Prefix,
    #[error("glob {position} is invalid or not allowed here; globs may contain only tag characters, `*` and `?`")]
    Glob {
        /// One-based position in the command's list.
        position: u32,
    },
    #[error("the garbage collection grace period applies to the entire registry; set it on the prefix /")]
    GraceNotGlobal,
    /// Blobs could be garbage collected before their manifest is pushed.
    #[error("the garbage collection grace period must be at least {}", exact_duration(*.at_least_ms))]
    GraceTooShort { at_least_ms: u64 },
    /// The annotations range is outside the body or is not UTF-8.
    #[error("the annotations range does not match the manifest body")]
    Annotations,
    #[error("durability {replicas} needs more replicas than the {regions} eligible regions can hold")]
    NotEnoughRegions {
        replicas: u32,
        /// Number of remaining regions. Regions that share a bucket count once.
        regions: u32,
    },
    /// A placement includes a witness, or a join would change whether a member is a witness.
    #[error("{}", self.describe("region", .0))]
    WitnessConflict(MemberId),
    #[error("the placement change for `{prefix}` is still in progress; retry when it has finished")]
    MoveInProgress { prefix: String },
    /// No placement move is in progress, or its cursor has advanced.
    #[error("no placement change is in progress at this cursor")]
    StaleMoveCursor,
    #[error("a retention policy must keep at least one tag, and its durations and size must be greater than zero")]
    ZeroRetention,
    #[error("unknown token: it was already used, was revoked or never existed; create a new token")]
    UnknownToken,
    #[error("the token has expired; create a new token")]
    TokenExpired,
    #[error("the token is for another region or purpose; replacing a node requires a join token for its region")]
    TokenScopeMismatch,
    #[error("node {node} started this join with a different key")]
    KeyMismatch { node: NodeId },
    #[error("invalid name: use at most 64 letters, digits, `.`, `_`, `-` and `@`")]
    OperatorName,
    #[error("operator not found")]
    UnknownOperator,
    #[error("the lifetime must be between 1ms and {}", exact_duration(*.at_most_ms))]
    Lifetime { at_most_ms: u64 },
    #[error("invalid grantee: use a user or robot name, `@GROUP`, `net:CIDR` or `*`")]
    Grantee,
    #[error("user or robot not found")]
    UnknownPrincipal,
    #[error("the identity provider does not exist, or was changed at the same time")]
    UnknownIssuer,
    #[error("the name or the subject already belongs to another account")]
    AccountConflict,
    #[error("invalid DNS name: use letters, digits, `-` and `_`, at most 63 per label and 253 in total")]
    DnsName,
    /// The compare-and-set on the certificate failed.
    #[error("the cluster's certificate was changed concurrently; try again")]
    CertificateConflict,
    #[error("webhook not found")]
    UnknownWebhook,
    /// The compare-and-set on the webhook failed.
    #[error("a webhook with this name already exists or was changed concurrently")]
    WebhookConflict,
    #[error("invalid webhook name: use lower-case letters and digits, separated by `-`, `_`, `.` or `/`")]
    WebhookName,
    #[error("no region would be left to store the blobs of `{prefix}`; change its placement first")]
    EmptyPlacement { prefix: String },
    #[error("the repository is being deleted, restored or purged")]
    RepositoryBusy,
    #[error(transparent)]
    Grouping(#[from] GroupingRefusal),
    #[error(transparent)]
    Team(#[from] TeamRefusal),
    #[error(transparent)]
    Gate(#[from] GateError),
    #[error(transparent)]
    Scan(#[from] ScanRefusal),
}

impl InvalidCommand {
    /// The member that the message calls `region ID`.
    pub fn member(&self) -> Option<MemberId> {
        match self {
            InvalidCommand::StateTransition { member, .. }
            | InvalidCommand::BackfillIncomplete { member, .. }
            | InvalidCommand::NotBackfilling(member)
            | InvalidCommand::Leaving(member)
            | InvalidCommand::NotLeaving(member)
            | InvalidCommand::DecommissionInProgress(member)
            | InvalidCommand::LastReadyMember(member)
            | InvalidCommand::StaleCursor(member)
            | InvalidCommand::WitnessConflict(member)
            | InvalidCommand::StoreInOtherMember { member, .. } => Some(*member),
            _ => None,
        }
    }

    /// The message, with [`InvalidCommand::member`] called `name`. `unit` is `region` or `member`.
    pub fn describe(&self, unit: &str, name: &dyn std::fmt::Display) -> String {
        match self {
            Self::StateTransition { from, to, .. } => format!("{unit} {name} cannot change from {from} to {to}"),
            Self::BackfillIncomplete { blobs, .. } => {
                format!("the backfill of {unit} {name} still has {blobs} blobs to scan")
            }
            Self::NotBackfilling(_) => format!("{unit} {name} is not backfilling"),
            Self::Leaving(_) => format!("{unit} {name} is leaving"),
            Self::NotLeaving(_) => format!("{unit} {name} is not being decommissioned"),
            Self::DecommissionInProgress(_) => {
                format!("{unit} {name} is leaving; wait for it to finish before removing another {unit}")
            }
            Self::LastReadyMember(_) => format!("cannot remove {unit} {name}: no other {unit} is ready and reachable"),
            Self::StaleCursor(_) => format!("the scan cursor of {unit} {name} was moved concurrently"),
            Self::StoreInOtherMember { store, .. } => format!("store {store} belongs to {unit} {name}"),
            Self::WitnessConflict(_) => format!(
                "conflict with the witness setting of {unit} {name}: a witness is in no placement, and the setting is \
                 fixed when the region first joins"
            ),
            _ => self.to_string(),
        }
    }
}

/// Identifies a limit of the format level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum LimitKind {
    #[display("replicas or pulls in one report")]
    Replicas,
    #[display("bytes in the manifest")]
    ManifestBytes,
    #[display("descriptors in the manifest")]
    Children,
    #[display("tags in one push")]
    Tags,
    #[display("tag globs")]
    Globs,
    #[display("tags on one manifest")]
    TagsPerManifest,
    #[display("tags to retain")]
    RetainedTags,
    #[display("operator keys")]
    Operators,
    #[display("unused join and enrollment tokens")]
    Tokens,
    #[display("groups for one user or robot")]
    Groups,
    #[display("accounts with failed logins")]
    FailedLogins,
    #[display("users and robots")]
    Principals,
    #[display("grants")]
    Grants,
    #[display("robots for one user")]
    RobotsPerUser,
    #[display("grants to one user's robots")]
    RobotGrantsPerUser,
    #[display("grants created by one user")]
    GrantsPerAuthor,
    #[display("comparisons between tags and the globs in your grants")]
    GlobMatches,
    #[display("role assignments")]
    Roles,
    #[display("issuers")]
    Issuers,
    #[display("rate limits")]
    RateLimits,
    #[display("bytes of certificates and keys")]
    CertificateBytes,
    #[display("events in one request")]
    Events,
    #[display("webhooks")]
    Webhooks,
    #[display("bytes in the webhook's URL, headers and CA bundle")]
    WebhookBytes,
    #[display("networks and ports in the webhook allowlist")]
    Egress,
    #[display("addresses for one region")]
    DnsAddresses,
    #[display("former DNS names")]
    DnsFormerNames,
    #[display("DNSSEC keys")]
    DnsKeys,
    #[display("networks mapped to regions")]
    DnsNetworks,
    /// TXT records per name, or names with TXT records.
    #[display("TXT records")]
    DnsTxtRecords,
    #[display("bytes of TXT records for one name")]
    DnsTxtBytes,
    #[display("upstreams, imports or mirrors")]
    Remotes,
    #[display("bytes in a remote registry's settings or credentials")]
    RemoteBytes,
    #[display("name mappings, filters or allowed destinations")]
    RemoteRules,
    #[display("bytes in a progress report")]
    ReportBytes,
    #[display("problems in one report")]
    ReportChanges,
    #[display("robots in this namespace")]
    NamespaceRobots,
    #[display("groups in this namespace")]
    NamespaceGroups,
    #[display("grants in this namespace")]
    NamespaceGrants,
    #[display("webhooks in this namespace")]
    NamespaceWebhooks,
    #[display("policies in this namespace")]
    NamespacePolicies,
    #[display("team robots in the registry")]
    TeamRobots,
    #[display("team groups in the registry")]
    TeamGroups,
    #[display("team webhooks in the registry")]
    TeamWebhooks,
    #[display("team policies in the registry")]
    TeamPolicies,
    #[display("accounts in one group")]
    GroupMembers,
    #[display("bytes in the description")]
    DescriptionBytes,
    #[display("refused pushes in one report")]
    RefusedPushes,
    #[display("signers")]
    Signers,
    #[display("gates")]
    Gates,
    #[display("signers of one gate")]
    GateSigners,
    #[display("overrides")]
    GateOverrides,
    #[display("signatures and assessments in one request")]
    GateFacts,
    #[display("blocks")]
    Blocks,
    #[display("reporters")]
    Reporters,
    #[display("deployed images")]
    Deployments,
}

/// A resource that a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum QuotaResource {
    Bytes,
    Manifests,
    Tags,
    /// Repositories that are not empty.
    Repositories,
}

impl QuotaResource {
    pub const ALL: [Self; 4] = [Self::Bytes, Self::Manifests, Self::Tags, Self::Repositories];

    /// How to get below a quota on this resource, if the cause is not known.
    pub fn advice(self) -> &'static str {
        self.advice_for(QuotaCause::Images)
    }

    pub fn advice_for(self, cause: QuotaCause) -> &'static str {
        match (self, cause) {
            (_, QuotaCause::TooLarge) => "this alone exceeds the quota, so ask an operator for a larger one",
            (Self::Bytes, QuotaCause::Images) => {
                "delete whole images, purge the trash, or ask an operator for a larger quota"
            }
            (Self::Bytes, QuotaCause::Trash) => "deleted images take the space, so purge them from your team's trash",
            (Self::Bytes, QuotaCause::UnreferencedLayers) => {
                "layers of this or failed pushes take the space, so delete their repository or ask for a larger quota"
            }
            (Self::Bytes, QuotaCause::Uploads) => "other unfinished uploads take the space, so retry in a minute",
            (Self::Bytes, QuotaCause::Disk) => {
                "the trash counts because it is filling the disk, so purge deleted images from it"
            }
            (Self::Manifests, _) => "delete images and not only their tags, or ask an operator for a larger quota",
            (Self::Tags, _) => "delete tags, or ask an operator for a larger quota",
            (Self::Repositories, _) => {
                "delete a repository, push to one that has images, or ask an operator for a larger quota"
            }
        }
    }
}

/// The main reason that a write does not fit in a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaCause {
    Images,
    /// It would not fit in the empty quota.
    TooLarge,
    /// It would fit without the trash that the team keeps longer than operators do.
    Trash,
    UnreferencedLayers,
    /// It would fit without the other open uploads.
    Uploads,
    /// It would fit, but the trash that counts for no quota is filling the disk of a member.
    Disk,
}

impl Refusal {
    /// The message for a reader without a role, if the usual one names `cluster-cli`.
    pub fn without_cli(&self) -> Option<String> {
        let start = match self {
            Self::Gated(denial) => return denial.without_cli(),
            Self::Remote(RemoteRefusal::ImportReadOnly { job }) => {
                format!("the repository is read-only while import `{job}` copies it; use the source registry, or")
            }
            Self::Remote(RemoteRefusal::Schema1 { repository }) => {
                format!("schema 1 manifests are not accepted in `{repository}`; use a schema 2 or OCI image, or")
            }
            Self::Invalid(InvalidCommand::Scan(ScanRefusal::NoDatabase)) => {
                "no advisory database is active;".to_owned()
            }
            Self::Invalid(InvalidCommand::Scan(ScanRefusal::Off)) => "scanning is off for this repository;".to_owned(),
            Self::Invalid(InvalidCommand::Scan(ScanRefusal::UnknownException)) => "exception not found;".to_owned(),
            _ => return None,
        };
        Some(format!("{start} ask an operator"))
    }
}
