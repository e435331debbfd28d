//! The table of scenarios.

use tests::bucket::proxy::Fault;

use super::{LAN_ROUND_TRIP_MS, Scenario};
use crate::fault::{FaultSpec, LinkDegradation, MetadataFile, NodeDisk, ZoneFailure};
use crate::invariant::Invariant;
use crate::partition::Partition;

/// The invariants that the default workload tests under any fault.
///
/// Resumable uploads and policies are not among them. Each has one sequential client, which collects too few samples on
/// wide-area links or during long faults.
const REGISTRY_INVARIANTS: &[Invariant] = &[
    Invariant::DocumentedResponses,
    Invariant::LinearizableTags,
    Invariant::WriteOrder,
    Invariant::Durability,
    Invariant::CompleteImages,
    Invariant::ContentIntegrity,
    Invariant::Convergence,
    Invariant::ListPages,
    Invariant::StateAgreement,
    Invariant::Liveness,
];

/// The invariants that the harness tests without the default workload.
const CLUSTER_INVARIANTS: &[Invariant] = &[Invariant::StateAgreement, Invariant::Liveness];

/// Compacts the log every few seconds, so that a returning node needs a snapshot.
const SHORT_LOG: &[(&str, &str)] = &[("raft.snapshot_every", "200"), ("raft.log_entries_kept", "200")];

/// Three regions on a LAN, with at most one faulty at a time.
pub(super) const DEFAULTS: Scenario = Scenario {
    name: "",
    about: "",
    regions: 3,
    members_per_region: 1,
    profile: "lan",
    round_trips_ms: &[LAN_ROUND_TRIP_MS],
    fast_clocks: 0,
    settings: &[],
    kinds: &[],
    faulty_max: 1,
    period_ms: (500, 3000),
    clients: 12,
    has_dense_reads: false,
    has_buckets: false,
    shares_bucket: false,
    has_hooks: false,
    has_large_uploads: false,
    has_cutovers: false,
    smoke_seconds: 0,
    common_invariants: REGISTRY_INVARIANTS,
    specific_invariants: &[],
};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "crashes",
        about: "kills, pauses, restarts and power loss on a minority of nodes",
        kinds: &[
            FaultSpec::Kill,
            FaultSpec::Pause,
            FaultSpec::Restart,
            FaultSpec::PowerLoss,
            FaultSpec::TransferLeader,
        ],
        smoke_seconds: 40,
        specific_invariants: &[Invariant::ResumableUploads, Invariant::Policies],
        ..DEFAULTS
    },
    Scenario {
        name: "cuts",
        about: "network partitions: split, one-way, ring and bridge",
        regions: 5,
        kinds: &[
            FaultSpec::Partition(Partition::Split),
            FaultSpec::Partition(Partition::Outbound),
            FaultSpec::Partition(Partition::Inbound),
            FaultSpec::Partition(Partition::Ring),
            FaultSpec::Partition(Partition::Bridge),
            FaultSpec::TransferLeader,
            FaultSpec::Pause,
        ],
        faulty_max: 2,
        has_dense_reads: true,
        smoke_seconds: 40,
        specific_invariants: &[Invariant::ResumableUploads, Invariant::Policies],
        ..DEFAULTS
    },
    Scenario {
        name: "disks",
        about: "full, slow, stalled and failing disks; corrupt and missing files",
        kinds: &[
            FaultSpec::DiskFull(NodeDisk::Log),
            FaultSpec::DiskFull(NodeDisk::Blobs),
            FaultSpec::DiskSlow(NodeDisk::Log),
            FaultSpec::DiskSlow(NodeDisk::Blobs),
            FaultSpec::DiskStalled(NodeDisk::Log),
            FaultSpec::DiskStalled(NodeDisk::Blobs),
            FaultSpec::DiskErrors(NodeDisk::Log),
            FaultSpec::DiskErrors(NodeDisk::Blobs),
            FaultSpec::BitRot,
            FaultSpec::LostFiles,
            FaultSpec::Unmounted,
            FaultSpec::CorruptMetadata(MetadataFile::State),
            FaultSpec::CorruptMetadata(MetadataFile::Log),
        ],
        smoke_seconds: 40,
        specific_invariants: &[Invariant::ResumableUploads],
        ..DEFAULTS
    },
    Scenario {
        name: "members",
        about: "regions are replaced, leave and rejoin, with crashes and frequent log compaction",
        regions: 4,
        settings: SHORT_LOG,
        kinds: &[
            FaultSpec::Replace,
            FaultSpec::Leave,
            FaultSpec::Kill,
            FaultSpec::Partition(Partition::Split),
            FaultSpec::TransferLeader,
        ],
        smoke_seconds: 40,
        specific_invariants: &[Invariant::ResumableUploads, Invariant::RegionLoss, Invariant::MembershipChanges],
        ..DEFAULTS
    },
    Scenario {
        name: "zones",
        about: "one region in three zones, of which one is killed, cut off, lost or removed",
        regions: 1,
        members_per_region: 3,
        kinds: &[
            FaultSpec::Zone(ZoneFailure::Crash),
            FaultSpec::Zone(ZoneFailure::Partition),
            FaultSpec::Zone(ZoneFailure::Loss),
            FaultSpec::SiblingLeave,
            FaultSpec::TransferLeader,
        ],
        // Fewer clients, because every replacement must backfill all pushed data.
        clients: 8,
        has_hooks: true,
        smoke_seconds: 40,
        specific_invariants: &[
            Invariant::ResumableUploads,
            Invariant::MembershipChanges,
            Invariant::WebhookDelivery,
            Invariant::ZoneLoss,
        ],
        ..DEFAULTS
    },
    Scenario {
        name: "zones-bucket",
        about: "one region in three zones that share a bucket, of which one is killed, cut off or lost",
        regions: 1,
        members_per_region: 3,
        kinds: &[
            FaultSpec::Zone(ZoneFailure::Crash),
            FaultSpec::Zone(ZoneFailure::Partition),
            FaultSpec::Zone(ZoneFailure::Loss),
        ],
        clients: 8,
        has_buckets: true,
        specific_invariants: &[Invariant::MembershipChanges, Invariant::ZoneLoss],
        ..DEFAULTS
    },
    Scenario {
        name: "zones-wide",
        about: "a zone fails in each of three regions at once, or a whole region is lost right after a push",
        members_per_region: 2,
        profile: "auto",
        round_trips_ms: &[80],
        kinds: &[
            FaultSpec::Zone(ZoneFailure::Crash),
            FaultSpec::Zone(ZoneFailure::Partition),
            FaultSpec::Zone(ZoneFailure::Loss),
            FaultSpec::Destroy,
            FaultSpec::SiblingLeave,
            FaultSpec::TransferLeader,
        ],
        clients: 8,
        specific_invariants: &[Invariant::RegionLoss, Invariant::MembershipChanges, Invariant::ZoneLoss],
        ..DEFAULTS
    },
    Scenario {
        name: "zone-names",
        about: "DNS keeps clients in their region while one of its members is down or partitioned",
        regions: 2,
        members_per_region: 2,
        kinds: &[
            FaultSpec::DnsFailover(&FaultSpec::Kill),
            FaultSpec::DnsFailover(&FaultSpec::Partition(Partition::Split)),
        ],
        specific_invariants: &[Invariant::DnsFailover],
        ..DEFAULTS
    },
    Scenario {
        name: "two-regions",
        about: "siblings that are a majority of the voters are cut off from the other region, with durability 2",
        regions: 2,
        members_per_region: 2,
        kinds: &[FaultSpec::PartitionWithDurabilityTwo, FaultSpec::Restart, FaultSpec::TransferLeader],
        specific_invariants: &[Invariant::SiblingsCountOnce],
        ..DEFAULTS
    },
    Scenario {
        name: "rights",
        about: "permission and secret changes during key rotations, membership changes and partitions",
        regions: 4,
        settings: SHORT_LOG,
        kinds: &[
            FaultSpec::Replace,
            FaultSpec::Leave,
            FaultSpec::Kill,
            FaultSpec::Pause,
            FaultSpec::Partition(Partition::Split),
            FaultSpec::TransferLeader,
            FaultSpec::RotateKeys,
        ],
        clients: 0,
        smoke_seconds: 40,
        common_invariants: CLUSTER_INVARIANTS,
        specific_invariants: &[Invariant::Authorization, Invariant::MembershipChanges],
        ..DEFAULTS
    },
    Scenario {
        name: "hooks",
        about: "webhook delivery to an unreliable receiver during crashes, partitions, replacements and log compaction",
        settings: &[("raft.snapshot_every", "50"), ("raft.log_entries_kept", "50")],
        kinds: &[
            FaultSpec::Kill,
            FaultSpec::PowerLoss,
            FaultSpec::Pause,
            FaultSpec::Partition(Partition::Split),
            FaultSpec::TransferLeader,
            FaultSpec::Replace,
        ],
        has_hooks: true,
        smoke_seconds: 40,
        specific_invariants: &[Invariant::WebhookDelivery, Invariant::MembershipChanges],
        ..DEFAULTS
    },
    Scenario {
        name: "cutover",
        about: "imports and cut-overs from another registry during crashes, partitions and log compaction",
        settings: SHORT_LOG,
        kinds: &[
            FaultSpec::Kill,
            FaultSpec::PowerLoss,
            FaultSpec::Pause,
            FaultSpec::Partition(Partition::Split),
            FaultSpec::TransferLeader,
        ],
        has_cutovers: true,
        smoke_seconds: 40,
        // The fallback slows the default workload, so the run does not wait for its samples.
        common_invariants: CLUSTER_INVARIANTS,
        specific_invariants: &[Invariant::Cutover],
        ..DEFAULTS
    },
    Scenario {
        name: "names",
        about: "DNS failover while one region is down, partitioned or unable to write",
        kinds: &[
            FaultSpec::DnsFailover(&FaultSpec::Kill),
            FaultSpec::DnsFailover(&FaultSpec::Pause),
            FaultSpec::DnsFailover(&FaultSpec::Partition(Partition::Split)),
            FaultSpec::DnsFailover(&FaultSpec::Partition(Partition::Inbound)),
            FaultSpec::DnsFailover(&FaultSpec::DiskStalled(NodeDisk::Log)),
            FaultSpec::DnsFailover(&FaultSpec::DiskFull(NodeDisk::Blobs)),
        ],
        specific_invariants: &[Invariant::DnsFailover],
        ..DEFAULTS
    },
    Scenario {
        name: "wide",
        about: "three continents with degraded links, CPU starvation and clock skew",
        profile: "wan",
        round_trips_ms: &[80, 150, 220],
        kinds: &[
            FaultSpec::DegradedLinks(LinkDegradation::Slow),
            FaultSpec::DegradedLinks(LinkDegradation::Lossy),
            FaultSpec::DegradedLinks(LinkDegradation::LowBandwidth),
            FaultSpec::Partition(Partition::Split),
            FaultSpec::Kill,
            FaultSpec::CpuStarvation,
            FaultSpec::ClockSkew,
        ],
        has_dense_reads: true,
        smoke_seconds: 40,
        specific_invariants: &[Invariant::ClockIndependence],
        ..DEFAULTS
    },
    Scenario {
        name: "leases",
        about: "reads in all regions after each write, while lease holders are partitioned or paused and clocks drift",
        regions: 5,
        profile: "auto",
        round_trips_ms: &[80, 100, 150],
        fast_clocks: 2,
        kinds: &[
            FaultSpec::IsolateHolder(Partition::Split),
            FaultSpec::IsolateHolder(Partition::Inbound),
            FaultSpec::PauseHolder,
            FaultSpec::TransferWithoutHolder,
            FaultSpec::TransferLeader,
            FaultSpec::StaleLeader,
            FaultSpec::Partition(Partition::Split),
            FaultSpec::Partition(Partition::Outbound),
            FaultSpec::Partition(Partition::Inbound),
            FaultSpec::Partition(Partition::Bridge),
            FaultSpec::Flap,
            FaultSpec::Pause,
            FaultSpec::Kill,
            FaultSpec::Restart,
            FaultSpec::ClockSkew,
            FaultSpec::Leave,
        ],
        faulty_max: 2,
        period_ms: (1000, 6000),
        clients: 10,
        has_dense_reads: true,
        specific_invariants: &[Invariant::ReadLeases, Invariant::MembershipChanges, Invariant::ClockIndependence],
        ..DEFAULTS
    },
    Scenario {
        name: "havoc",
        about: "simultaneous kills, pauses, partitions and power loss on any number of regions",
        kinds: &[
            FaultSpec::Kill,
            FaultSpec::Pause,
            FaultSpec::PowerLoss,
            FaultSpec::Partition(Partition::Split),
            FaultSpec::DiskStalled(NodeDisk::Log),
        ],
        faulty_max: 3,
        smoke_seconds: 40,
        ..DEFAULTS
    },
    Scenario {
        name: "power",
        about: "repeated power loss on any number of regions",
        kinds: &[FaultSpec::PowerLoss],
        has_large_uploads: true,
        faulty_max: 3,
        period_ms: (500, 1500),
        ..DEFAULTS
    },
    Scenario {
        name: "destroyed",
        about: "one of three regions is permanently lost right after acknowledging a push",
        kinds: &[FaultSpec::Destroy],
        period_ms: (1, 100),
        // Fewer clients, because every replacement must backfill all pushed data.
        clients: 8,
        specific_invariants: &[Invariant::RegionLoss, Invariant::MembershipChanges],
        ..DEFAULTS
    },
    Scenario {
        name: "destroyed-5",
        about: "two of five regions are permanently lost right after one acknowledges a push",
        regions: 5,
        kinds: &[FaultSpec::Destroy],
        faulty_max: 2,
        period_ms: (1, 100),
        // Fewer clients, because every replacement must backfill all pushed data.
        clients: 8,
        specific_invariants: &[Invariant::RegionLoss, Invariant::MembershipChanges],
        ..DEFAULTS
    },
    Scenario {
        name: "long-cuts",
        about: "one-minute partitions and pauses that outlast the retained log",
        regions: 5,
        settings: SHORT_LOG,
        kinds: &[
            FaultSpec::Partition(Partition::Split),
            FaultSpec::Partition(Partition::Ring),
            FaultSpec::Partition(Partition::Bridge),
            FaultSpec::Pause,
        ],
        faulty_max: 2,
        period_ms: (60_000, 60_000),
        ..DEFAULTS
    },
    Scenario {
        name: "rolling",
        about: "repeated rolling restarts",
        kinds: &[FaultSpec::RollingRestart, FaultSpec::Restart, FaultSpec::TransferLeader],
        specific_invariants: &[Invariant::ResumableUploads, Invariant::Policies],
        ..DEFAULTS
    },
    Scenario {
        name: "clocks",
        about: "wall clocks jump by ten years, leaders change, nodes are paused",
        kinds: &[FaultSpec::ClockSkew, FaultSpec::Pause, FaultSpec::TransferLeader],
        specific_invariants: &[Invariant::ClockIndependence, Invariant::Policies],
        ..DEFAULTS
    },
    Scenario {
        name: "starving",
        about: "CPU starvation, slow disks and low-bandwidth links",
        kinds: &[
            FaultSpec::CpuStarvation,
            FaultSpec::DiskSlow(NodeDisk::Log),
            FaultSpec::DiskSlow(NodeDisk::Blobs),
            FaultSpec::DegradedLinks(LinkDegradation::LowBandwidth),
        ],
        period_ms: (3000, 15_000),
        // The run must outlast the grace period in cluster time, which stalls when leaders change often. Long
        // partitions can leave collected blobs on a disk for an hour. This scenario has neither problem.
        specific_invariants: &[Invariant::GarbageCollection],
        ..DEFAULTS
    },
    Scenario {
        name: "trials",
        about: "targeted faults that each test one safety or liveness rule",
        settings: SHORT_LOG,
        kinds: &[
            FaultSpec::RemoveNeededVoter,
            FaultSpec::PartitionWithDurabilityAll,
            FaultSpec::RestoreOldState,
            FaultSpec::StallLeaderDisk,
            FaultSpec::StaleLeader,
            FaultSpec::CorruptManifest,
        ],
        period_ms: (4000, 8000),
        ..DEFAULTS
    },
    Scenario {
        name: "moves",
        about: "replicas must move safely when regions leave, placements change or files are lost",
        kinds: &[
            FaultSpec::LeaveWithLastReplica,
            FaultSpec::ChangePlacement,
            FaultSpec::LostFilesThenSync,
            FaultSpec::TransferLeader,
        ],
        period_ms: (2000, 4000),
        smoke_seconds: 40,
        specific_invariants: &[Invariant::ResumableUploads, Invariant::MembershipChanges],
        ..DEFAULTS
    },
    Scenario {
        name: "buckets",
        about: "object store errors, stalls, corruption and lost responses",
        kinds: &[
            FaultSpec::Store(Fault::Unreachable),
            FaultSpec::Store(Fault::SlowDown),
            FaultSpec::Store(Fault::Revoked),
            FaultSpec::Store(Fault::ClockSkew),
            FaultSpec::Store(Fault::Stalled),
            FaultSpec::Store(Fault::Truncated),
            FaultSpec::Store(Fault::CorruptDownload),
            FaultSpec::Store(Fault::CorruptUpload),
            FaultSpec::Store(Fault::LostBegin),
            FaultSpec::StoreDuringUpload(Fault::LostComplete),
            FaultSpec::StoreDuringUpload(Fault::NoLists),
            FaultSpec::LateDeletions,
            FaultSpec::StoreKilled,
            FaultSpec::Kill,
        ],
        has_large_uploads: true,
        has_buckets: true,
        smoke_seconds: 40,
        specific_invariants: &[Invariant::ResumableUploads],
        ..DEFAULTS
    },
    Scenario {
        name: "flipped-bits",
        about: "bit flips in 2% of the transfers to and from the object store",
        kinds: &[FaultSpec::StoreBitFlips],
        clients: 24,
        has_buckets: true,
        ..DEFAULTS
    },
    Scenario {
        name: "shared-bucket",
        about: "two of four regions share a bucket that loses objects, while one of them leaves or is replaced",
        regions: 4,
        kinds: &[
            FaultSpec::Store(Fault::Unreachable),
            FaultSpec::Store(Fault::SlowDown),
            FaultSpec::Store(Fault::Truncated),
            FaultSpec::Store(Fault::CorruptDownload),
            FaultSpec::Store(Fault::LostBegin),
            FaultSpec::StoreDuringUpload(Fault::LostComplete),
            FaultSpec::Kill,
            FaultSpec::Pause,
            FaultSpec::Replace,
            FaultSpec::Leave,
            FaultSpec::SharedBucketLoss,
        ],
        has_buckets: true,
        shares_bucket: true,
        specific_invariants: &[Invariant::ResumableUploads, Invariant::RegionLoss, Invariant::MembershipChanges],
        ..DEFAULTS
    },
    Scenario {
        name: "leaders",
        about: "measures failover time by killing one region at a time, mostly the leader",
        kinds: &[FaultSpec::Kill],
        ..DEFAULTS
    },
    Scenario {
        name: "leaders-wide",
        about: "measures failover time across three continents, with timeouts derived from the round trips",
        profile: "auto",
        round_trips_ms: &[80, 150, 220],
        kinds: &[FaultSpec::Kill],
        period_ms: (2000, 6000),
        ..DEFAULTS
    },
    Scenario {
        name: "everything",
        about: "five regions on three continents, with all faults that preserve a majority",
        regions: 5,
        profile: "wan",
        round_trips_ms: &[10, 80, 80, 220, 80, 80, 220, 10, 150, 150],
        settings: SHORT_LOG,
        kinds: &[
            FaultSpec::Partition(Partition::Split),
            FaultSpec::Partition(Partition::Outbound),
            FaultSpec::Partition(Partition::Inbound),
            FaultSpec::Partition(Partition::Ring),
            FaultSpec::Partition(Partition::Bridge),
            FaultSpec::DegradedLinks(LinkDegradation::Slow),
            FaultSpec::DegradedLinks(LinkDegradation::Lossy),
            FaultSpec::Kill,
            FaultSpec::Pause,
            FaultSpec::Restart,
            FaultSpec::CpuStarvation,
            FaultSpec::ClockSkew,
            FaultSpec::PowerLoss,
            FaultSpec::DiskFull(NodeDisk::Log),
            FaultSpec::DiskStalled(NodeDisk::Blobs),
            FaultSpec::DiskErrors(NodeDisk::Log),
            FaultSpec::BitRot,
            FaultSpec::LostFiles,
            FaultSpec::Unmounted,
            FaultSpec::CorruptMetadata(MetadataFile::State),
            FaultSpec::CorruptMetadata(MetadataFile::Log),
            FaultSpec::Replace,
            FaultSpec::Leave,
            FaultSpec::TransferLeader,
        ],
        faulty_max: 2,
        period_ms: (2000, 10_000),
        specific_invariants: &[Invariant::RegionLoss, Invariant::MembershipChanges, Invariant::ClockIndependence],
        ..DEFAULTS
    },
];
