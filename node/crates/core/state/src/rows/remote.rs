//! Other registries: upstreams of the pull-through cache, import jobs and mirrors (format level 13 and later).
//!
//! `settings`, `progress` and problems are opaque to `apply`. Their encodings belong to the crates that use
//! them.

use domain::event::Position;
use domain::{NodeId, Revision};

use super::events::Egress;
use super::name_map::NameMap;

/// How to reach and log in to another registry. Unused fields are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remote {
    /// Appears in the audit log, so it must not contain credentials.
    pub url: String,
    /// The only token service that may receive the password.
    pub realm: String,
    pub username: String,
    /// The name of a credential helper in the nodes' configuration.
    pub credential_helper: String,
    /// Destinations that this remote may use in addition to public HTTPS addresses.
    pub egress: Egress,
    /// Secrets, sealed with the cluster key under [`RemoteKind::sealing_context`].
    pub sealed: Vec<u8>,
}

/// Each kind has its own set of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum RemoteKind {
    Upstream = 1,
    Import = 2,
    Mirror = 3,
}

impl RemoteKind {
    pub const ALL: [RemoteKind; 3] = [RemoteKind::Upstream, RemoteKind::Import, RemoteKind::Mirror];

    /// Binds sealed secrets to their row.
    pub fn sealing_context(self, name: &str) -> String {
        format!("{self} {name}")
    }
}

/// The node that runs an import or a mirror.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerClaim {
    pub owner: Option<NodeId>,
    /// Fencing token: the revision of the last claim or revocation.
    pub fence: Revision,
}

/// A registry that is cached under a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Upstream {
    pub name: String,
    /// Never empty, and fixed once the upstream exists.
    pub prefix: String,
    pub remote: Remote,
    pub settings: Vec<u8>,
    pub limits: EvictionLimits,
    /// Revision at which an operator last set the row.
    pub changed: Revision,
}

/// When images are evicted. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvictionLimits {
    /// The size of all manifests and distinct blobs.
    pub size_bytes: Option<u64>,
    /// Cluster time since an image's last pull.
    pub unused_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum ImportPhase {
    /// Repositories that the job created refuse client writes.
    #[default]
    Copying = 1,
    /// Clients may write, and reads fall back to the source.
    Cutover = 2,
    /// The source is detached and its secrets are erased. This phase is final.
    Finished = 3,
}

/// Copies another registry, an OCI layout or a storage directory into this registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportJob {
    pub name: String,
    pub remote: Remote,
    pub names: NameMap,
    /// The job may move tags that any import has set, as an incremental layout must.
    pub moves_imported_tags: bool,
    /// The job may move tags that were last pushed before it was created.
    pub overwrites: bool,
    pub settings: Vec<u8>,
    /// Revision at which an operator last set the fields above. `apply` maintains those below.
    pub changed: Revision,
    /// Distinguishes jobs that had the same name.
    pub created: Revision,
    /// The proposer's Unix time.
    pub created_at_ms: u64,
    pub phase: ImportPhase,
    pub is_paused: bool,
    pub claim: WorkerClaim,
    /// Starts at 1. A pass is due while this exceeds `passes_served`.
    pub passes_requested: u64,
    /// The value of `passes_requested` at the start of the last completed pass.
    pub passes_served: u64,
    /// The number of stored problems.
    pub problems: u64,
    pub progress: Vec<u8>,
}

/// Whether an import may set a tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TagOwnership {
    Absent,
    /// The job may move the tag.
    Job,
    /// A local write takes precedence.
    Local,
    /// The tag or its repository was deleted here, and must not return.
    Deleted,
}

/// Replicates a prefix to another registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushMirror {
    pub name: String,
    /// Empty for all repositories.
    pub prefix: String,
    pub remote: Remote,
    pub settings: Vec<u8>,
    /// Revision at which an operator last set the fields above. `apply` maintains those below.
    pub changed: Revision,
    pub is_paused: bool,
    pub claim: WorkerClaim,
    /// Every event up to here has been handled. A new mirror starts at the newest event.
    pub cursor: Position,
    /// Counts requests for a full comparison. Setting the mirror is one.
    pub resyncs: u64,
    pub progress: Vec<u8>,
}

/// Where the history of a restored or recovered cluster continues from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    /// The incarnation that the backup or the survivor had. 0 stands for the cluster's first.
    pub incarnation: u32,
    /// The last revision that was kept.
    pub revision: Revision,
    /// The incarnation that continues from there.
    pub successor: u32,
}
