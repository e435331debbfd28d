//! The ordinal, key and purpose of each key space.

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
    /// `repository ‖ digest` → blob entry.
    BlobEntries = 0x13,
    /// `repository ‖ tag` → tag.
    Tags = 0x14,
    /// `repository ‖ digest ‖ tag` → empty. Indexes tags by manifest.
    Tagged = 0x15,
    /// `repository ‖ tag ‖ 0 ‖ revision` → move.
    TagHistory = 0x16,
    /// `repository ‖ subject ‖ digest` → descriptor.
    Referrers = 0x17,
    /// `since ‖ repository ‖ digest` → empty. Indexes unreferenced entries, oldest first.
    IdleBlobEntries = 0x18,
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
    /// `since ‖ digest` → empty. Indexes blobs without entries, oldest first.
    IdleBlobs = 0x25,
    /// `digest` → entry counts per region. Only for blobs whose placements list regions.
    BlobPlacements = 0x26,
    /// `digest ‖ repository` → empty. Present while a manifest of the repository has the digest or references it.
    DigestIndex = 0x27,
    /// `{}` → the last key that has been indexed. Present until the content from before an upgrade is indexed.
    DigestIndexCursor = 0x28,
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
    /// `member` → empty. Present while a member that has been ready joins or backfills again.
    Rebuilding = 0x3d,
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
    /// `prefix` → the operators' expiry rules.
    Expiries = 0x5e,
    /// `1 for a team, or else 0 ‖ prefix` → since when uses have been recorded for its expiry rules.
    UseWindows = 0x5f,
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
    /// See [`crate::table::trash::Index`].
    TrashIndexes = 0x73,
    /// `repository ‖ digest` → number of trashed manifests that reference the blob.
    TrashBlobEntries = 0x74,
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
    /// `hash` → empty. Present once a robot has lost that secret.
    RetiredSecrets = 0x88,
    /// `robot` → the lifetime that it was last given, in milliseconds.
    RobotLifetimes = 0x89,
    /// `robot` → empty. Present while it is disabled by its user or its team, and not by an operator.
    SelfDisabledRobots = 0x8a,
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
    /// See [`crate::table::remote::Section`].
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
    /// `account` → empty. Present while the user or robot is disabled.
    DisabledUsers = 0xc4,
    /// `repository` → description.
    Descriptions = 0xc5,
    /// `repository` → the description that it had when it was deleted.
    TrashedDescriptions = 0xc6,
    /// Refused pushes and their indexes. See [`crate::table::refusals`].
    Refusals = 0xc7,
    /// `prefix ‖ 0 ‖ revision` → empty. Indexes the audit records by namespace.
    Activity = 0xc8,
    /// The deleted content that quotas limit. See [`crate::table::team::TeamTrash`].
    TeamTrash = 0xc9,
    /// `prefix ‖ 0 ‖ kind and name` → who changed the setting last. See [`crate::table::team::owner_key`].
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
    /// See [`crate::table::scan::Index`].
    ScanIndexes = 0xe4,
    /// `repository ‖ digest` → number of scan rows that reference the blob.
    ScanBlobEntries = 0xe5,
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
    /// `reporter ‖ 0 ‖ repository ‖ tag or digest` → the same row, with the kinds of objects that name it.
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
    /// `digest ‖ key of a block` → empty, for each of the block's layers.
    BlockedLayers = 0xf8,
    /// `digest ‖ key of a block` → empty, for each blob of the block's manifests.
    BlockedBlobs = 0xf9,
    /// `digest` → when its block was last removed.
    LiftedBlocks = 0xfa,
}
