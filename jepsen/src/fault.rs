//! The faults that scenarios can choose from, and their properties.

use tests::bucket::proxy::Fault;

use crate::journal::FaultKind;
use crate::link::Link;
use crate::partition::Partition;

/// A fault and its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultSpec {
    Partition(Partition),
    /// A member is disconnected and reconnected several times.
    Flap,
    /// A lease holder is partitioned, and gets reads as soon as a write is acknowledged without it.
    IsolateHolder(Partition),
    /// A lease holder is paused until a write is acknowledged without it, and then receives old grants.
    PauseHolder,
    /// Leadership moves to a member that cannot reach a lease holder, and that member writes immediately.
    TransferWithoutHolder,
    /// A member's links get latency, packet loss or a bandwidth limit.
    DegradedLinks(LinkDegradation),
    /// SIGKILL, then a restart.
    Kill,
    /// SIGSTOP, then SIGCONT.
    Pause,
    /// SIGTERM, then a restart.
    Restart,
    /// All members restart one after another.
    RollingRestart,
    /// A node is limited to 5% of one CPU.
    CpuStarvation,
    /// The wall clock is ten years off.
    ClockSkew,
    /// Both disks lose their unsynced writes at the same moment.
    PowerLoss,
    DiskFull(NodeDisk),
    /// A disk is throttled to 1 MiB/s.
    DiskSlow(NodeDisk),
    /// Writes to a disk block.
    DiskStalled(NodeDisk),
    /// All I/O on a disk fails.
    DiskErrors(NodeDisk),
    /// A node starts without its blob disk.
    Unmounted,
    /// A node starts with a corrupt log or state file.
    CorruptMetadata(MetadataFile),
    /// Blob files are corrupted.
    BitRot,
    /// Blob files are deleted.
    LostFiles,
    /// A region loses all its disks, and empty nodes replace its own.
    Replace,
    /// A region of one member leaves, and joins again as a new one.
    Leave,
    /// Any member of a region leaves, even its first, and joins again as a new one.
    SiblingLeave,
    /// One member of every region fails, just after one of them has acknowledged a push.
    Zone(ZoneFailure),
    TransferLeader,
    /// The CA, the cluster key and the token signing key are rotated.
    RotateKeys,
    /// A region loses its disks just after acknowledging a push, along with as many other regions as the push must
    /// survive.
    Destroy,
    /// The operator tries to remove a region that the quorum needs.
    RemoveNeededVoter,
    /// A region is partitioned during a write with durability `all`.
    PartitionWithDurabilityAll,
    /// A region with a majority of the votes is cut off from the others during writes with durability 2.
    PartitionWithDurabilityTwo,
    /// A member's state file is rolled back, but its log is not.
    RestoreOldState,
    /// The leader's log disk stalls until another node takes over.
    StallLeaderDisk,
    /// A large manifest is replicated over low-bandwidth links.
    LargeManifest,
    /// The leader is paused until a new leader commits a write, and gets reads as soon as it resumes.
    StaleLeader,
    /// A manifest is corrupted inside a member's state file.
    CorruptManifest,
    /// A region is removed while it holds the only replica of an image.
    LeaveWithLastReplica,
    /// A placement change moves an image to another region.
    ChangePlacement,
    /// Blob files are deleted, and the operator runs a sync.
    LostFilesThenSync,
    /// A fraction of a member's object store requests fail.
    Store(Fault),
    /// An object store fault that a large upload must survive without a retry by the client.
    StoreDuringUpload(Fault),
    /// The outcome of a multipart upload is unknown, and deletions reach the store late.
    LateDeletions,
    /// The object store server is killed and restarted.
    StoreKilled,
    /// Bits flip in transit to and from all buckets, for the rest of the run.
    StoreBitFlips,
    /// A bucket shared by two regions loses an image that was just acknowledged.
    SharedBucketLoss,
    /// The inner fault, held long enough that DNS must steer clients away from the victim.
    DnsFailover(&'static FaultSpec),
}

/// How the members of a zone fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ZoneFailure {
    /// SIGKILL, then a restart.
    Crash,
    /// They reach no other node.
    Partition,
    /// SIGKILL. The member that acknowledged the push loses its disks, and an empty node replaces its own.
    Loss,
}

/// One of the disks of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeDisk {
    /// Identity, log and state.
    Log,
    /// Blobs.
    Blobs,
}

/// One of the files of metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetadataFile {
    /// Raft votes and entries. A node with a corrupt log must rejoin.
    Log,
    /// The state machine.
    State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkDegradation {
    /// Adds 100 to 200 ms of latency.
    Slow,
    /// Drops 10% of the packets.
    Lossy,
    /// 2 Mbit/s.
    LowBandwidth,
}

impl LinkDegradation {
    /// The impairment to add to the normal link.
    pub(crate) fn link(self) -> Link {
        match self {
            LinkDegradation::Slow => Link { delay_us: 100_000, jitter_us: 100_000, ..Link::default() },
            LinkDegradation::Lossy => Link { loss_ppm: 100_000, ..Link::default() },
            LinkDegradation::LowBandwidth => Link { rate: 250_000, ..Link::default() },
        }
    }
}

/// How much of a period's budget of faulty members a fault uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumImpact {
    /// The victim stays in the quorum.
    None,
    /// Any number of members up to the remaining budget.
    WithinBudget,
    /// The entire budget, so no other fault may affect the quorum.
    EntireBudget,
    /// The fault involves all members, so no other fault may affect the quorum.
    AllMembers,
}

impl FaultSpec {
    /// The display name in journals and reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            FaultSpec::Partition(Partition::Split) => "partition",
            FaultSpec::Partition(Partition::Outbound) => "outbound partition",
            FaultSpec::Partition(Partition::Inbound) => "inbound partition",
            FaultSpec::Partition(Partition::Ring) => "ring",
            FaultSpec::Partition(Partition::Bridge) => "bridge",
            FaultSpec::DegradedLinks(LinkDegradation::Slow) => "slow links",
            FaultSpec::DegradedLinks(LinkDegradation::Lossy) => "lossy links",
            FaultSpec::DegradedLinks(LinkDegradation::LowBandwidth) => "low-bandwidth links",
            FaultSpec::Flap => "flapping links",
            FaultSpec::IsolateHolder(_) => "lease holder partitioned",
            FaultSpec::PauseHolder => "lease holder paused",
            FaultSpec::TransferWithoutHolder => "leadership transferred without a holder",
            FaultSpec::Kill => "kill -9",
            FaultSpec::Pause => "pause",
            FaultSpec::Restart => "restart",
            FaultSpec::RollingRestart => "rolling restart",
            FaultSpec::CpuStarvation => "CPU starvation",
            FaultSpec::ClockSkew => "clock skew",
            FaultSpec::PowerLoss => "power loss",
            FaultSpec::DiskFull(NodeDisk::Log) => "log disk full",
            FaultSpec::DiskFull(NodeDisk::Blobs) => "blob disk full",
            FaultSpec::DiskSlow(NodeDisk::Log) => "log disk slow",
            FaultSpec::DiskSlow(NodeDisk::Blobs) => "blob disk slow",
            FaultSpec::DiskStalled(NodeDisk::Log) => "log disk stalled",
            FaultSpec::DiskStalled(NodeDisk::Blobs) => "blob disk stalled",
            FaultSpec::DiskErrors(NodeDisk::Log) => "log disk I/O errors",
            FaultSpec::DiskErrors(NodeDisk::Blobs) => "blob disk I/O errors",
            FaultSpec::Unmounted => "blob disk not mounted",
            FaultSpec::CorruptMetadata(MetadataFile::Log) => "corrupt log",
            FaultSpec::CorruptMetadata(MetadataFile::State) => "corrupt state",
            FaultSpec::BitRot => "bit rot",
            FaultSpec::LostFiles => "lost files",
            FaultSpec::Replace => "region replaced",
            FaultSpec::Leave => "region leaves and joins",
            FaultSpec::SiblingLeave => "sibling leaves and joins",
            FaultSpec::Zone(ZoneFailure::Crash) => "zone killed",
            FaultSpec::Zone(ZoneFailure::Partition) => "zone partitioned",
            FaultSpec::Zone(ZoneFailure::Loss) => "zone lost",
            FaultSpec::TransferLeader => "leadership transferred",
            FaultSpec::RotateKeys => "keys rotated",
            FaultSpec::Destroy => "destroyed after a push",
            FaultSpec::RemoveNeededVoter => "removal of a region needed for quorum",
            FaultSpec::PartitionWithDurabilityAll => "partition with durability all",
            FaultSpec::PartitionWithDurabilityTwo => "partition with durability 2",
            FaultSpec::RestoreOldState => "old state restored",
            FaultSpec::StallLeaderDisk => "leader's disk hung",
            FaultSpec::LargeManifest => "large manifest on low-bandwidth links",
            FaultSpec::StaleLeader => "stale leader resumed",
            FaultSpec::CorruptManifest => "corrupt manifest in state",
            FaultSpec::LeaveWithLastReplica => "region leaves with last replica",
            FaultSpec::ChangePlacement => "placement changed",
            FaultSpec::LostFilesThenSync => "lost files, then sync",
            FaultSpec::Store(fault) => store_fault_name(fault),
            FaultSpec::StoreDuringUpload(Fault::NoLists) => "store listings fail during upload",
            FaultSpec::StoreDuringUpload(_) => "store response lost during upload",
            FaultSpec::LateDeletions => "store deletes late",
            FaultSpec::StoreKilled => "store killed",
            FaultSpec::StoreBitFlips => "bits flip to and from all stores",
            FaultSpec::SharedBucketLoss => "shared bucket loses an image",
            FaultSpec::DnsFailover(kind) => kind.name(),
        }
    }

    /// How the checker classifies this fault.
    pub(crate) fn journal_kind(self) -> FaultKind {
        match self {
            FaultSpec::Replace | FaultSpec::Destroy => FaultKind::RegionLoss,
            FaultSpec::Leave | FaultSpec::SiblingLeave | FaultSpec::LeaveWithLastReplica => FaultKind::MemberLeave,
            FaultSpec::Zone(ZoneFailure::Crash) => FaultKind::ZoneCrash,
            FaultSpec::Zone(ZoneFailure::Partition) => FaultKind::ZonePartition,
            FaultSpec::Zone(ZoneFailure::Loss) => FaultKind::ZoneLoss,
            FaultSpec::PartitionWithDurabilityTwo => FaultKind::RegionPartition,
            FaultSpec::ClockSkew => FaultKind::ClockSkew,
            FaultSpec::IsolateHolder(_) => FaultKind::HolderPartition,
            FaultSpec::PauseHolder => FaultKind::HolderPause,
            FaultSpec::TransferWithoutHolder => FaultKind::TransferWithoutHolder,
            FaultSpec::DnsFailover(kind) => kind.journal_kind(),
            _ => FaultKind::Other,
        }
    }

    pub(crate) fn quorum_impact(self) -> QuorumImpact {
        match self {
            FaultSpec::DegradedLinks(_)
            | FaultSpec::ClockSkew
            | FaultSpec::BitRot
            | FaultSpec::LostFiles
            | FaultSpec::TransferLeader
            | FaultSpec::RotateKeys => QuorumImpact::None,
            FaultSpec::Destroy | FaultSpec::SiblingLeave | FaultSpec::Zone(_) => QuorumImpact::EntireBudget,
            FaultSpec::Partition(Partition::Ring | Partition::Bridge)
            | FaultSpec::RollingRestart
            | FaultSpec::Replace
            | FaultSpec::Leave
            | FaultSpec::CorruptMetadata(_)
            | FaultSpec::RemoveNeededVoter
            | FaultSpec::PartitionWithDurabilityAll
            | FaultSpec::PartitionWithDurabilityTwo
            | FaultSpec::RestoreOldState
            | FaultSpec::StallLeaderDisk
            | FaultSpec::LargeManifest
            | FaultSpec::StaleLeader
            | FaultSpec::IsolateHolder(_)
            | FaultSpec::PauseHolder
            | FaultSpec::TransferWithoutHolder
            | FaultSpec::CorruptManifest
            | FaultSpec::LeaveWithLastReplica
            | FaultSpec::ChangePlacement
            | FaultSpec::LostFilesThenSync
            | FaultSpec::StoreKilled
            | FaultSpec::StoreBitFlips
            | FaultSpec::SharedBucketLoss => QuorumImpact::AllMembers,
            FaultSpec::Partition(_)
            | FaultSpec::Flap
            | FaultSpec::Kill
            | FaultSpec::Pause
            | FaultSpec::Restart
            | FaultSpec::CpuStarvation
            | FaultSpec::PowerLoss
            | FaultSpec::DiskFull(_)
            | FaultSpec::DiskSlow(_)
            | FaultSpec::DiskStalled(_)
            | FaultSpec::DiskErrors(_)
            | FaultSpec::Unmounted
            | FaultSpec::Store(_)
            | FaultSpec::StoreDuringUpload(_)
            | FaultSpec::DnsFailover(_)
            | FaultSpec::LateDeletions => QuorumImpact::WithinBudget,
        }
    }

    /// True if the fault destroys durable data and the harness does not wait for its repair. All such faults in a run
    /// target the same member, so that the others still hold all acknowledged data.
    pub(crate) fn destroys_data(self) -> bool {
        matches!(
            self,
            FaultSpec::BitRot
                | FaultSpec::LostFiles
                | FaultSpec::CorruptMetadata(_)
                | FaultSpec::Replace
                | FaultSpec::Leave
        )
    }

    /// True if the fault can make stored files disappear.
    pub(crate) fn removes_files(self) -> bool {
        matches!(
            self,
            FaultSpec::LostFiles
                | FaultSpec::BitRot
                | FaultSpec::DiskErrors(_)
                | FaultSpec::Unmounted
                | FaultSpec::CorruptMetadata(_)
                | FaultSpec::LostFilesThenSync
                | FaultSpec::SharedBucketLoss
        )
    }

    /// True if a new node must catch up, and get its vote if it is due one, before the next period.
    pub(crate) fn changes_members(self) -> bool {
        matches!(
            self,
            FaultSpec::CorruptMetadata(_)
                | FaultSpec::Replace
                | FaultSpec::Leave
                | FaultSpec::SiblingLeave
                | FaultSpec::RemoveNeededVoter
                | FaultSpec::RestoreOldState
                | FaultSpec::LeaveWithLastReplica
        )
    }

    /// True if the fault forces an election when it hits the leader.
    pub(crate) fn forces_election(self) -> bool {
        matches!(
            self,
            FaultSpec::Partition(Partition::Split)
                | FaultSpec::Kill
                | FaultSpec::Pause
                | FaultSpec::PowerLoss
                | FaultSpec::DiskStalled(NodeDisk::Log)
        )
    }
}

fn store_fault_name(fault: Fault) -> &'static str {
    match fault {
        Fault::Unreachable => "store unreachable",
        Fault::SlowDown => "store overloaded",
        Fault::Revoked => "store credentials revoked",
        Fault::ClockSkew => "store clock skew",
        Fault::Stalled => "store stalled",
        Fault::Unanswered => "store does not answer",
        Fault::Delayed => "store answers slowly",
        Fault::Truncated => "store truncates bodies",
        Fault::CorruptDownload => "flipped bits from the store",
        Fault::CorruptUpload => "flipped bits to the store",
        Fault::LostBegin => "store loses multipart creation responses",
        Fault::LostComplete => "store loses multipart completion responses",
        Fault::NoHeads => "store HEAD requests fail",
        Fault::NoLists => "store listings fail",
        Fault::LateDeletions => "store deletes late",
        Fault::NoRanges => "store ignores ranges",
        Fault::NoPuts => "store denies writes",
        Fault::NoUploads => "store denies upload listings",
    }
}

/// A scenario's constraints on its fault schedule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    pub(crate) members: usize,
    /// Faults to draw from.
    pub(crate) kinds: &'static [FaultSpec],
    /// Maximum number of simultaneously faulty members. Usually a minority.
    pub(crate) faulty_max: usize,
    /// Minimum and maximum length of a period.
    pub(crate) period_ms: (u64, u64),
}
