//! What each command may change, based on the command alone.

use super::{Key, ReadScope, hash_keys};
use crate::command::{
    AuthChange, Command, ExpireRequest, GateChange, RemoteChange, ScanChange, TeamChange, TrashChange, WorkerChange,
};
use crate::rows::{ScanJobId, ScanJobKind};

/// The changes that a command may make to the answers of scoped reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteScope(Option<Vec<u64>>);

impl WriteScope {
    /// Conflicts with every read.
    pub fn everything() -> Self {
        WriteScope(None)
    }

    /// Conflicts only with [`ReadScope::everything`].
    pub fn background() -> Self {
        WriteScope(Some(Vec::new()))
    }

    fn new<'a>(keys: impl IntoIterator<Item = Key<'a>>) -> Self {
        WriteScope(Some(hash_keys(keys)))
    }

    /// For a new command, [`WriteScope::everything`] is always safe.
    pub fn of(command: &Command) -> Self {
        match command {
            Command::Tick { .. } => Self::new([Key::Time]),
            Command::RecordBlob { repository, digest, .. } => Self::new([
                Key::Catalog,
                Key::FirstBlob(repository),
                Key::BlobEntryAdded(repository, digest),
                Key::ReplicaAdded(digest),
            ]),
            Command::MountBlob { to, digest, .. } => {
                Self::new([Key::Catalog, Key::FirstBlob(to), Key::BlobEntryAdded(to, digest)])
            }
            Command::DeleteBlobEntry { repository, digest } => Self::new([Key::BlobEntryRemoved(repository, digest)]),
            // A blob is only deleted once no repository contains it.
            Command::CollectGarbage { blob_entries, blobs: _ } => {
                Self::new(blob_entries.iter().map(|(repository, digest)| Key::BlobEntryRemoved(repository, digest)))
            }
            Command::ReplicasStored { replicas, .. } | Command::ReplicasRecovered { replicas, .. } => {
                Self::new(replicas.iter().map(|replica| Key::ReplicaAdded(&replica.digest)))
            }
            Command::ReplicasLost { replicas, .. } | Command::ReleaseReplicas { replicas, .. } => {
                Self::new(replicas.iter().map(|replica| Key::ReplicaLost(&replica.digest)))
            }
            // If the same bytes had other children before, those keep their entries and only start their grace period.
            Command::PutManifest(put) => {
                let blob_entries = put.children.iter().map(|child| Key::BlobEntryAdded(&put.repository, &child.digest));
                Self::new(blob_entries.chain([Key::Catalog, Key::Manifests(&put.repository)]))
            }
            Command::DeleteTag { repository, .. } | Command::Team(TeamChange::SetDescription { repository, .. }) => {
                Self::new([Key::Manifests(repository)])
            }
            Command::DeleteManifest { repository, .. } | Command::Expire(ExpireRequest { repository, .. }) => {
                Self::new([Key::Manifests(repository), Key::AnyBlobEntry(repository)])
            }
            Command::Trash(change) => Self::of_trash(change),
            Command::Remote(change) => Self::of_remote(change),
            Command::Gate(change) => Self::of_gate(change),
            Command::Scan(change) => Self::of_scan(change),
            Command::Auth(AuthChange::Identity(change)) if change.is_report() => Self::background(),
            Command::ReplicasDeleted { .. }
            | Command::AdvanceBackfill { .. }
            | Command::AdvancePlacementMove { .. }
            | Command::CountUsage { .. }
            | Command::RecordPulls { .. }
            | Command::CountPulls(_)
            | Command::ReportDeployments(_)
            | Command::Events(_)
            | Command::Consensus(_)
            | Command::Dns(_)
            | Command::SetCertificate(_)
            | Command::Team(TeamChange::RecordRefusals(_))
            | Command::Auth(AuthChange::FailedLogins(_) | AuthChange::AuditOnly { .. }) => Self::background(),
            Command::Genesis { .. }
            | Command::AdmitNode { .. }
            | Command::OpenStore { .. }
            | Command::ForgetStore { .. }
            | Command::SetNodeAddress { .. }
            | Command::SetMemberState { .. }
            | Command::SetCordoned { .. }
            | Command::SetPaused { .. }
            | Command::SetRegionFlag { .. }
            | Command::MergeRegion { .. }
            | Command::RemoveMember { .. }
            | Command::AdvanceDecommission { .. }
            | Command::CancelDecommission { .. }
            | Command::SetPolicy(_)
            | Command::Auth(_)
            | Command::Team(_)
            | Command::Recover { .. }
            | Command::RaiseFormat { .. } => Self::everything(),
        }
    }

    fn of_gate(change: &GateChange) -> Self {
        match change {
            GateChange::RecordFacts { evidence, .. } if evidence.is_empty() => Self::background(),
            GateChange::AdvanceDigestIndex => Self::background(),
            GateChange::FinishPass { is_settled, .. } if *is_settled => Self::background(),
            GateChange::RecordFacts { repository, .. }
            | GateChange::SetOverride { repository, .. }
            | GateChange::RemoveOverride { repository, .. } => Self::new([Key::Manifests(repository)]),
            GateChange::SetSigner { .. }
            | GateChange::SetGate { .. }
            | GateChange::SetBlock { .. }
            | GateChange::ExtendBlocks { .. }
            | GateChange::FinishPass { .. } => Self::everything(),
        }
    }

    /// The first scan of an image can let it pass a pull gate. Later ones take effect through an assessment.
    fn of_scan(change: &ScanChange) -> Self {
        let jobs: Vec<&ScanJobId> = match change {
            ScanChange::Claim { jobs, .. } => jobs.iter().collect(),
            ScanChange::Submit { results, .. } => results.iter().map(|result| &result.job).collect(),
            ScanChange::SetDatabase(_) | ScanChange::SetExceptions { .. } => return Self::everything(),
            _ => Vec::new(),
        };
        let catalogs = jobs.into_iter().filter(|job| job.kind == ScanJobKind::Catalog);
        Self::new(catalogs.map(|job| Key::Manifests(&job.repository)))
    }

    fn of_remote(change: &RemoteChange) -> Self {
        match change {
            RemoteChange::Evict(eviction) => {
                Self::new([Key::Catalog, Key::Manifests(&eviction.repository), Key::AnyBlobEntry(&eviction.repository)])
            }
            RemoteChange::ReportGone { .. }
            | RemoteChange::ReportImport(_)
            | RemoteChange::ReportMirror(_)
            | RemoteChange::ReportSent(_)
            | RemoteChange::ReportSentBatch(_)
            | RemoteChange::Import(_, WorkerChange::Claim { .. })
            | RemoteChange::Mirror(_, WorkerChange::Claim { .. })
            | RemoteChange::AdvanceCleanup => Self::background(),
            _ => Self::everything(),
        }
    }

    fn of_trash(change: &TrashChange) -> Self {
        match change {
            TrashChange::DeleteTags { repository, .. } => Self::new([Key::Manifests(repository)]),
            TrashChange::Image { repository, .. }
            | TrashChange::Repository { repository, .. }
            | TrashChange::Clear(repository)
            | TrashChange::Advance(repository) => {
                Self::new([Key::Catalog, Key::Manifests(repository), Key::AnyBlobEntry(repository)])
            }
            TrashChange::Expire { .. } => Self::background(),
        }
    }

    /// `None` means everything.
    pub fn keys(&self) -> Option<&[u64]> {
        self.0.as_deref()
    }

    /// True if the read must wait until the command is applied.
    pub fn conflicts_with(&self, read: &ReadScope) -> bool {
        self.keys().zip(read.keys()).is_none_or(|(written, read)| read.iter().any(|key| written.contains(key)))
    }
}
