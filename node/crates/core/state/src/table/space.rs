//! The key spaces, and functions to build and parse their keys. See `docs/internals/storage-format.md`.

use domain::{
    Digest, InvitationId, KeyId, MemberId, Network, NodeId, ReplicaId, RepositoryName, RequestId, Revision, StoreId,
    Tag,
};

use crate::codec::DecodeError;

/// The first byte of every key. Ordinals must never change. Each variant documents `key → value`, where `{}` is a
/// singleton key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Space {
    /// `{}` → cluster metadata.
    Meta = 0x01,
    /// `{}` → state hash and the hashes recorded at the last ticks. Not hashed itself.
    Hash = 0x02,
    /// `{}` → last applied log id, encoded by `consensus`. Not hashed.
    LastApplied = 0x03,
    /// `{}` → Raft membership, encoded by `consensus`.
    Membership = 0x04,
    /// `index` → cluster time at that index, for the deduplication window.
    TimeMarks = 0x05,
    /// `as_of ‖ request id` → outcome.
    Requests = 0x06,
    /// `{}` → number and bytes of all blobs.
    Totals = 0x07,
    /// `number` → a revision and its cluster time. Older samples are sparser.
    Ages = 0x08,
    /// `repository` → counters.
    Repositories = 0x10,
    /// `repository ‖ digest` → manifest metadata.
    Manifests = 0x11,
    /// `repository ‖ child ‖ manifest` → kind of the child.
    Children = 0x12,
    /// `repository ‖ digest` → link.
    Links = 0x13,
    /// `repository ‖ tag` → tag.
    Tags = 0x14,
    /// `repository ‖ digest ‖ tag` → empty. Indexes tags by manifest.
    Tagged = 0x15,
    /// `repository ‖ tag ‖ 0 ‖ revision` → move.
    TagHistory = 0x16,
    /// `repository ‖ subject ‖ digest` → descriptor.
    Referrers = 0x17,
    /// `since ‖ repository ‖ digest` → empty. Indexes unreferenced links, oldest first.
    IdleLinks = 0x18,
    /// `since ‖ repository ‖ tag` → revision of the deletion. Indexes deleted tags that still have a history, oldest
    /// first.
    DeletedTags = 0x19,
    /// `repository ‖ digest` → children and body of a manifest.
    Bodies = 0x1a,
    /// `repository ‖ digest` → time at which the manifest was found to be unreferenced.
    Untagged = 0x1b,
    /// `repository ‖ digest` → time of the last pull, if retention needs it.
    Pulls = 0x1c,
    /// `repository ‖ tag` → revision of the last push.
    TagRenewals = 0x1d,
    /// `repository ‖ digest` → revision of the last push.
    ManifestRenewals = 0x1e,
    /// `digest` → blob.
    Blobs = 0x20,
    /// `digest ‖ store` → replica.
    Holders = 0x21,
    /// `store ‖ digest` → replica. The inverse of `Holders`.
    Held = 0x22,
    /// `member ‖ digest` → backlog row.
    Wanted = 0x23,
    /// `store ‖ digest ‖ replica` → log index at which the replica was condemned.
    Condemned = 0x24,
    /// `since ‖ digest` → empty. Indexes blobs without links, oldest first.
    IdleBlobs = 0x25,
    /// `digest` → link counts per region. Only for blobs whose placements list regions.
    BlobPlacements = 0x26,
    /// `member` → member, with its region and zone.
    Members = 0x30,
    /// `member` → backlog and backfill counters.
    MemberCounters = 0x31,
    /// `node` → node.
    Nodes = 0x32,
    /// `store` → store.
    Stores = 0x33,
    /// `store` → replica count and total size.
    StoreCounters = 0x34,
    /// `member` → decommission progress.
    Decommissions = 0x35,
    /// `member` → empty. Present if the member is a witness.
    Witnesses = 0x36,
    /// `member` → empty. Present if background replication is paused.
    Paused = 0x37,
    /// `store` → root store of its bucket.
    SharedBuckets = 0x38,
    /// `{}` → read lease exclusions, Raft timing and leader placement.
    Consensus = 0x39,
    /// `prefix` → policy.
    Policies = 0x40,
    /// `name` → user or robot.
    Principals = 0x41,
    /// `prefix ‖ 0 ‖ grantee` → grant.
    Grants = 0x42,
    /// `{}` → sealed signing key for client tokens.
    SigningKey = 0x43,
    /// `name` → a webhook.
    Webhooks = 0x44,
    /// `prefix` → quota and usage.
    Quotas = 0x45,
    /// `prefix` → regions that keep the blobs.
    Placements = 0x46,
    /// `{}` → placement change in progress.
    PlacementMove = 0x47,
    /// `prefix` → retention policy.
    Retentions = 0x48,
    /// `revision` → items deleted by retention or garbage collection.
    Removals = 0x49,
    /// `{}` → cluster CA.
    Ca = 0x4a,
    /// `key` → an operator.
    Operators = 0x4b,
    /// `token hash` → join or enrollment token.
    Tokens = 0x4c,
    /// `{}` → empty. Present if registry clients must authenticate.
    LoginRequired = 0x4d,
    /// `revision` → audit record.
    Audit = 0x4e,
    /// `{}` → audit hash chain and retention.
    AuditChain = 0x4f,
    /// `{}` → revision at which the cluster's secrets were exposed.
    SecretsExposed = 0x50,
    /// `name` → operator's OIDC binding.
    OidcBindings = 0x51,
    /// `key` → operator's OIDC session.
    Sessions = 0x52,
    /// `{}` → zone settings.
    DnsZone = 0x53,
    /// `member` → public addresses.
    DnsMembers = 0x54,
    /// `first address ‖ length` → region that the network's clients are routed to.
    DnsNetworks = 0x55,
    /// `name` → TXT records.
    DnsTxtRecords = 0x56,
    /// `{}` → DNSSEC keys.
    DnsKeys = 0x57,
    /// `prefix ‖ 0 ‖ grantee` → user who created the grant.
    GrantAuthors = 0x58,
    /// `{}` → earlier names of the zone that are still served.
    DnsFormerNames = 0x59,
    /// `revision` → events of that log entry.
    Events = 0x60,
    /// `{}` → event log settings and counters. `prefix` → the kinds that team webhooks subscribe to.
    EventLog = 0x61,
    /// `member ‖ repository ‖ tag` → revision at which the tag became pending.
    PendingTags = 0x62,
    /// `member` → progress of marking existing tags as pending.
    TagScans = 0x63,
    /// `name` → webhook delivery progress and history.
    Deliveries = 0x64,
    /// `{}` → webhook egress allowlist.
    Egress = 0x65,
    /// `{}` → the registry's TLS certificate.
    Certificate = 0x66,
    /// `account/name` → an edge site's latest poll.
    Sites = 0x67,
    /// `owner` → number of edge sites. The empty owner has the total.
    SiteCounts = 0x68,
    /// `prefix` → trash period.
    TrashPeriods = 0x70,
    /// `repository ‖ digest ‖ tag` → deletion. A manifest's own entry has an empty tag.
    TrashEntries = 0x71,
    /// `repository ‖ digest` → metadata and body of a trashed manifest.
    TrashManifests = 0x72,
    /// See [`super::trash::Index`].
    TrashIndexes = 0x73,
    /// `repository ‖ digest` → number of trashed manifests that reference the blob.
    TrashLinks = 0x74,
    /// `repository` → totals of its trash.
    TrashUsage = 0x75,
    /// `repository` → running deletion, restore or purge.
    TrashJobs = 0x76,
    /// `{}` → empty. Present if the moving prefix inherits its placement once the move ends.
    InheritedPlacement = 0x77,
    /// `repository ‖ digest` → pull counts and times per region.
    ImagePulls = 0x78,
    /// `repository` → pull totals per region and day.
    RepositoryPulls = 0x79,
    /// `member` → whether it counts pulls, and its last reports.
    PullReporters = 0x7a,
    /// `{}` → Unix time since which pulls are counted.
    PullsCountedSince = 0x7b,
    /// `account or @group` → role.
    Roles = 0x80,
    /// `name` → single sign-on issuer.
    SsoIssuers = 0x81,
    /// `user` → their account at an issuer.
    SsoUsers = 0x82,
    /// `account` → sessions that ended before they expired.
    EndedSessions = 0x83,
    /// `subject` → rate limit.
    RateLimits = 0x84,
    /// `robot` → its secret before a renewal.
    PreviousSecrets = 0x85,
    /// `robot` → its last logins.
    RobotUses = 0x86,
    /// `issuer` → the claims of its recent logins.
    SsoAttempts = 0x87,
    /// `name` → upstream.
    Upstreams = 0x90,
    /// `name` → import job.
    Imports = 0x91,
    /// `name` → mirror.
    Mirrors = 0x92,
    /// `prefix` → its upstream and eviction totals.
    Caches = 0x93,
    /// `name` → id and phase of an unfinished job.
    ActiveImports = 0x94,
    /// See [`super::remote::Section`].
    ImportRecords = 0x95,
    /// `repository ‖ job` → empty. Present until a summary event reports the change.
    ImportChanges = 0x96,
    /// `key prefix in ImportRecords` → empty. Present until those records are deleted.
    ImportCleanup = 0x97,
    /// `repository ‖ digest` → last pull or push, if eviction needs it.
    LastUses = 0x98,
    /// `{}` → the newest value written to `LastUses`.
    NewestUse = 0x99,
    /// `prefix` → whether schema 1 manifests are accepted.
    Schema1 = 0x9a,
    /// `prefix` → which fields of its `Policies` row apply. Without a row, all of them do.
    OwnSettings = 0xa0,
    /// `prefix` → whether residency is strict.
    Residencies = 0xa1,
    /// `repository ‖ item` → what retention and eviction knew about a trashed item.
    TrashUndo = 0xa2,
    /// `repository ‖ digest` → when the manifest or one of its tags was last restored from the trash.
    Restored = 0xa3,
    /// `name` → the revision that identifies a mirror's records.
    MirrorLedgers = 0xb0,
    /// `ledger ‖ repository ‖ target ‖ tag or digest` → what the mirror has sent.
    MirrorRecords = 0xb1,
    /// `name` → empty. Present if the import completes a restore.
    RestoringImports = 0xb2,
    /// `store ‖ digest` → empty. Present while the store's replica serves no target region.
    Surplus = 0xa8,
    /// One row: the blobs that the running decommission must check again.
    DeferredBlobs = 0xa9,
    /// `NAMESPACE/NAME` → members.
    TeamGroups = 0xc0,
    /// `account ‖ 0 ‖ group` → empty. The inverse of `TeamGroups`.
    TeamMemberships = 0xc1,
    /// `prefix` → the team's policy.
    TeamPolicies = 0xc2,
    /// `url ‖ 0 ‖ prefix` → empty. Present if teams under the prefix may use the issuer.
    ApprovedIssuers = 0xc3,
    /// `user` → empty. Present while the user is disabled.
    DisabledUsers = 0xc4,
    /// `repository` → description.
    Descriptions = 0xc5,
    /// `repository` → the description that it had when it was deleted.
    TrashedDescriptions = 0xc6,
    /// Refused pushes and their indexes. See [`super::refusals`].
    Refusals = 0xc7,
    /// `prefix ‖ 0 ‖ revision` → empty. Indexes the audit records by namespace.
    Activity = 0xc8,
    /// The deleted content that quotas limit. See [`super::team::TeamTrash`].
    TeamTrash = 0xc9,
    /// `prefix ‖ 0 ‖ kind and name` → who changed the setting last. See [`super::team::owner_key`].
    SettingOwners = 0xca,
    /// `prefix` → empty, if its trash was turned off at level 16 or later. That also binds the teams.
    TrashCeilings = 0xcb,
    /// `{}` → empty, if only decommissions have exposed the secrets since their last rotation.
    PlannedExposure = 0xcc,
    /// `name` → whether the namespace exists, and when it was last removed.
    Namespaces = 0xce,
    /// `name` → the progress of a removal.
    NamespaceRemovals = 0xcf,
    /// `name` → the signer's last change. Every verdict reads it, so it is apart from the large row below.
    Signers = 0xd0,
    /// `name` → key or identity.
    SignerTrusts = 0xd1,
    /// `prefix` → gate.
    Gates = 0xd2,
    /// `repository ‖ digest` → override.
    GateOverrides = 0xd3,
    /// `repository ‖ digest ‖ signer` → a verified signature.
    SignatureFacts = 0xd4,
    /// `repository ‖ digest` → the findings that no exception covers.
    Assessments = 0xd5,
    /// `repository ‖ digest` → revision since which the leader must check the image's facts.
    GateQueue = 0xd6,
    /// `until ‖ repository ‖ digest` → empty. Indexes the overrides by their expiry.
    OverrideExpiries = 0xd7,
    /// `repository ‖ digest` → the notice that keeps a failing image served.
    PullNotices = 0xd8,
    /// `until ‖ repository ‖ digest` → the same notice, once its grace period has started.
    PullDeadlines = 0xd9,
    /// `prefix` → whether its images are scanned.
    ScanSettings = 0xe0,
    /// `{}` → the advisory database.
    ScanDatabase = 0xe1,
    /// `repository ‖ digest` → status and documents of an image's scan.
    ImageScans = 0xe2,
    /// `repository ‖ packages` → findings.
    PackageSets = 0xe3,
    /// See [`super::scan::Index`].
    ScanIndexes = 0xe4,
    /// `repository ‖ digest` → number of scan rows that reference the blob.
    ScanLinks = 0xe5,
    /// `repository` → images by status and severity. `{}` → those of the cluster.
    ScanCounts = 0xe6,
    /// `kind ‖ digest ‖ repository` → job.
    ScanJobs = 0xe7,
    /// `priority ‖ position ‖ kind ‖ digest ‖ repository` → empty. Orders the jobs.
    ScanQueue = 0xe8,
    /// `kind ‖ digest` → the last claim.
    ScanLeases = 0xe9,
    /// `prefix` → progress of a pass over its images.
    ScanBackfills = 0xea,
    /// `account ‖ 0 ‖ name` → a worker's last report.
    ScanWorkers = 0xeb,
    /// `prefix ‖ 0 ‖ hash of the exception's key` → exception.
    ScanExceptions = 0xec,
    /// `prefix` → revision of the last change to its exceptions.
    ExceptionRevisions = 0xed,
    /// `{}` → numbers of jobs and exceptions.
    ScanTotals = 0xee,
    /// `repository` → the advisories that have caused an event.
    AnnouncedAdvisories = 0xef,
    /// `id` → reporter of deployed images.
    Reporters = 0xf0,
    /// `repository ‖ tag or digest ‖ 0 ‖ reporter` → deployment.
    Deployments = 0xf1,
    /// `reporter ‖ 0 ‖ repository ‖ tag or digest` → the same row.
    ReporterLists = 0xf2,
    /// `digest ‖ import` → block. The import is empty for this cluster's own.
    Blocks = 0xf3,
    /// `digest ‖ key of a block` → empty, for the block's digest and for each of its parts.
    BlockedDigests = 0xf4,
    /// `{}` → revision of the last change to the blocks.
    BlocksRevision = 0xf5,
    /// `site` → its last report of uses.
    SiteUses = 0xf6,
    /// `prefix ‖ 0 ‖ cluster time ‖ site` → empty. Orders those reports.
    SiteUseTimes = 0xf7,
}

pub(crate) struct KeyBuilder(Vec<u8>);

impl KeyBuilder {
    pub(crate) fn new(space: Space) -> Self {
        let mut key = Vec::with_capacity(96);
        key.push(space as u8);
        KeyBuilder(key)
    }

    pub(crate) fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn u64(self, value: u64) -> Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn repository(self, name: &RepositoryName) -> Self {
        self.raw(name.as_str().as_bytes()).raw(&[0])
    }

    pub(crate) fn digest(self, digest: &Digest) -> Self {
        self.raw(&[digest.algorithm() as u8]).raw(digest.raw())
    }

    pub(crate) fn tag(self, tag: &Tag) -> Self {
        self.raw(tag.as_str().as_bytes())
    }

    pub(crate) fn member(self, member: MemberId) -> Self {
        self.raw(&member.0.to_be_bytes())
    }

    pub(crate) fn store(self, store: StoreId) -> Self {
        self.raw(store.as_bytes())
    }

    pub(crate) fn build(self) -> Vec<u8> {
        self.0
    }
}

pub(crate) fn root(space: Space) -> Vec<u8> {
    KeyBuilder::new(space).build()
}

pub(crate) fn time_mark(index: u64) -> Vec<u8> {
    KeyBuilder::new(Space::TimeMarks).u64(index).build()
}

pub(crate) fn request(as_of: Revision, request: RequestId) -> Vec<u8> {
    KeyBuilder::new(Space::Requests).u64(as_of.0).raw(request.as_bytes()).build()
}

pub(crate) fn repository(name: &RepositoryName) -> Vec<u8> {
    KeyBuilder::new(Space::Repositories).repository(name).build()
}

pub(crate) fn manifest(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Manifests).repository(repository).digest(digest).build()
}

pub(crate) fn body(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Bodies).repository(repository).digest(digest).build()
}

/// Returns the key prefix of all manifests that reference `child`.
pub(crate) fn parents_prefix(repository: &RepositoryName, child: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Children).repository(repository).digest(child).build()
}

pub(crate) fn child(repository: &RepositoryName, child: &Digest, manifest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Children).repository(repository).digest(child).digest(manifest).build()
}

pub(crate) fn link(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Links).repository(repository).digest(digest).build()
}

pub(crate) fn tag(repository: &RepositoryName, tag: &Tag) -> Vec<u8> {
    KeyBuilder::new(Space::Tags).repository(repository).tag(tag).build()
}

pub(crate) fn tagged_prefix(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Tagged).repository(repository).digest(digest).build()
}

pub(crate) fn tagged(repository: &RepositoryName, digest: &Digest, tag: &Tag) -> Vec<u8> {
    KeyBuilder::new(Space::Tagged).repository(repository).digest(digest).tag(tag).build()
}

pub(crate) fn history_prefix(repository: &RepositoryName, tag: &Tag) -> Vec<u8> {
    KeyBuilder::new(Space::TagHistory).repository(repository).tag(tag).raw(&[0]).build()
}

pub(crate) fn history(repository: &RepositoryName, tag: &Tag, revision: u64) -> Vec<u8> {
    KeyBuilder::new(Space::TagHistory).repository(repository).tag(tag).raw(&[0]).u64(revision).build()
}

pub(crate) fn referrers_prefix(repository: &RepositoryName, subject: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Referrers).repository(repository).digest(subject).build()
}

pub(crate) fn referrer(repository: &RepositoryName, subject: &Digest, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Referrers).repository(repository).digest(subject).digest(digest).build()
}

pub(crate) fn idle_link(since_ms: u64, repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::IdleLinks).u64(since_ms).repository(repository).digest(digest).build()
}

pub(crate) fn deleted_tag(since_ms: u64, repository: &RepositoryName, tag: &Tag) -> Vec<u8> {
    KeyBuilder::new(Space::DeletedTags).u64(since_ms).repository(repository).tag(tag).build()
}

pub(crate) fn idle_blob(since_ms: u64, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::IdleBlobs).u64(since_ms).digest(digest).build()
}

pub(crate) fn blob(digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Blobs).digest(digest).build()
}

pub(crate) fn holders_prefix(digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Holders).digest(digest).build()
}

pub(crate) fn holder(digest: &Digest, store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::Holders).digest(digest).store(store).build()
}

pub(crate) fn held_prefix(store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::Held).store(store).build()
}

pub(crate) fn held(store: StoreId, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Held).store(store).digest(digest).build()
}

pub(crate) fn wanted_prefix(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::Wanted).member(member).build()
}

pub(crate) fn wanted(member: MemberId, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Wanted).member(member).digest(digest).build()
}

pub(crate) fn surplus(store: StoreId, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Surplus).store(store).digest(digest).build()
}

pub(crate) fn condemned_prefix(store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::Condemned).store(store).build()
}

pub(crate) fn condemned(store: StoreId, digest: &Digest, replica: ReplicaId) -> Vec<u8> {
    KeyBuilder::new(Space::Condemned).store(store).digest(digest).raw(replica.as_bytes()).build()
}

pub(crate) fn member(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::Members).member(member).build()
}

pub(crate) fn member_counters(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::MemberCounters).member(member).build()
}

pub(crate) fn decommission(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::Decommissions).member(member).build()
}

pub(crate) fn node(node: NodeId) -> Vec<u8> {
    KeyBuilder::new(Space::Nodes).u64(node.0).build()
}

pub(crate) fn store(store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::Stores).store(store).build()
}

pub(crate) fn store_counters(store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::StoreCounters).store(store).build()
}

pub(crate) fn blob_placement(digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::BlobPlacements).digest(digest).build()
}

pub(crate) fn witness(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::Witnesses).member(member).build()
}

pub(crate) fn paused(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::Paused).member(member).build()
}

pub(crate) fn shared_bucket(store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::SharedBuckets).store(store).build()
}

pub(crate) fn placement(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Placements).raw(prefix.as_bytes()).build()
}

pub(crate) fn policy(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Policies).raw(prefix.as_bytes()).build()
}

pub(crate) fn own_settings(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::OwnSettings).raw(prefix.as_bytes()).build()
}

pub(crate) fn residency(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Residencies).raw(prefix.as_bytes()).build()
}

pub(crate) fn quota(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Quotas).raw(prefix.as_bytes()).build()
}

pub(crate) fn retention(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Retentions).raw(prefix.as_bytes()).build()
}

pub(crate) fn removal(revision: Revision) -> Vec<u8> {
    KeyBuilder::new(Space::Removals).u64(revision.0).build()
}

pub(crate) fn age(number: u64) -> Vec<u8> {
    KeyBuilder::new(Space::Ages).u64(number).build()
}

pub(crate) fn untagged(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Untagged).repository(repository).digest(digest).build()
}

pub(crate) fn pull(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Pulls).repository(repository).digest(digest).build()
}

pub(crate) fn tag_renewal(repository: &RepositoryName, tag: &Tag) -> Vec<u8> {
    KeyBuilder::new(Space::TagRenewals).repository(repository).tag(tag).build()
}

pub(crate) fn manifest_renewal(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::ManifestRenewals).repository(repository).digest(digest).build()
}

/// Returns the key of the author row for the grant with the key `grant`.
pub(crate) fn grant_author(grant: &[u8]) -> Vec<u8> {
    KeyBuilder::new(Space::GrantAuthors).raw(grant.get(1..).unwrap_or_default()).build()
}

pub(crate) fn operator(key: KeyId) -> Vec<u8> {
    KeyBuilder::new(Space::Operators).raw(key.as_bytes()).build()
}

pub(crate) fn oidc_binding(name: &str) -> Vec<u8> {
    KeyBuilder::new(Space::OidcBindings).raw(name.as_bytes()).build()
}

pub(crate) fn session(key: KeyId) -> Vec<u8> {
    KeyBuilder::new(Space::Sessions).raw(key.as_bytes()).build()
}

pub(crate) fn audit(revision: Revision) -> Vec<u8> {
    KeyBuilder::new(Space::Audit).u64(revision.0).build()
}

pub(crate) fn token(id: InvitationId) -> Vec<u8> {
    KeyBuilder::new(Space::Tokens).raw(id.as_bytes()).build()
}

pub(crate) fn principal(name: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Principals).raw(name.as_bytes()).build()
}

pub(crate) fn dns_member(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::DnsMembers).member(member).build()
}

pub(crate) fn dns_network(network: Network) -> Vec<u8> {
    let (first, length) = network.parts();
    KeyBuilder::new(Space::DnsNetworks).raw(&first.to_be_bytes()).raw(&[length]).build()
}

pub(crate) fn dns_txt(name: &str) -> Vec<u8> {
    KeyBuilder::new(Space::DnsTxtRecords).raw(name.as_bytes()).build()
}

/// Returns the key prefix of a user's robots.
pub(crate) fn robots_prefix(user: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Principals).raw(user.as_bytes()).raw(b"+").build()
}

pub(crate) fn grant(prefix: &str, grantee: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Grants).raw(prefix.as_bytes()).raw(&[0]).raw(grantee.as_bytes()).build()
}

/// Splits a grant key into prefix and grantee.
pub(crate) fn parse_grant_key(key: &[u8]) -> Option<(&str, &str)> {
    std::str::from_utf8(key.get(1..)?).ok()?.split_once('\0')
}

/// A typed part of a key. A tuple parses its parts in order.
pub(crate) trait KeyPart: Sized {
    /// Consumes the part from the front of `key`.
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError>;
}

fn take<const N: usize>(key: &mut &[u8]) -> Result<[u8; N], DecodeError> {
    let (front, rest) = key.split_first_chunk().ok_or(DecodeError("key is truncated"))?;
    *key = rest;
    Ok(*front)
}

impl KeyPart for u64 {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        take(key).map(u64::from_be_bytes)
    }
}

impl KeyPart for Revision {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        u64::parse(key).map(Revision)
    }
}

impl KeyPart for NodeId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        u64::parse(key).map(NodeId)
    }
}

impl KeyPart for MemberId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        take(key).map(u32::from_be_bytes).map(MemberId)
    }
}

impl KeyPart for StoreId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        take(key).map(StoreId)
    }
}

impl KeyPart for ReplicaId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        take(key).map(ReplicaId)
    }
}

impl KeyPart for KeyId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        take(key).map(KeyId)
    }
}

impl KeyPart for Digest {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        let (digest, rest) = Digest::split_key(key).map_err(|_| DecodeError("digest in key is malformed"))?;
        *key = rest;
        Ok(digest)
    }
}

impl KeyPart for Network {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        let (first, [length]) = (u128::from_be_bytes(take(key)?), take(key)?);
        Network::from_parts(first, length).ok_or(DecodeError("network in key is malformed"))
    }
}

impl KeyPart for RepositoryName {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        let end = key.iter().position(|&byte| byte == 0).ok_or(DecodeError("repository in key is unterminated"))?;
        let name = std::str::from_utf8(&key[..end]).map_err(|_| DecodeError("repository in key is not UTF-8"))?;
        *key = &key[end + 1..];
        RepositoryName::parse(name).map_err(|_| DecodeError("repository in key is malformed"))
    }
}

impl KeyPart for Tag {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        let text = std::str::from_utf8(std::mem::take(key)).map_err(|_| DecodeError("tag in key is not UTF-8"))?;
        Tag::parse(text).map_err(|_| DecodeError("tag in key is malformed"))
    }
}

impl KeyPart for String {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        String::from_utf8(std::mem::take(key).to_vec()).map_err(|_| DecodeError("text in key is not UTF-8"))
    }
}

impl<A: KeyPart, B: KeyPart> KeyPart for (A, B) {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok((A::parse(key)?, B::parse(key)?))
    }
}

impl<A: KeyPart, B: KeyPart, C: KeyPart> KeyPart for (A, B, C) {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok((A::parse(key)?, B::parse(key)?, C::parse(key)?))
    }
}
