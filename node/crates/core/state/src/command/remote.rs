//! Commands for upstreams, imports, mirrors and eviction (format level 13 and later).

use domain::event::Position;
use domain::{Digest, NodeId, Reference, RepositoryName, Revision, Tag};

use super::details::Details;
use crate::level::{REMOTE_LEVEL, SAFE_DEFAULTS_LEVEL, SAFETY_LEVEL};
use crate::rows::{EvictionLimits, ImportJob, ImportPhase, PushMirror, Remote, RemoteKind, Upstream};

const CACHE_ACTOR_PREFIX: &str = "cache:";
const IMPORT_ACTOR_PREFIX: &str = "import:";

/// Marks a write whose content comes from another registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ingest {
    Cache {
        upstream: String,
    },
    Import {
        job: String,
        /// The worker's fencing token.
        claim: Revision,
        /// Unix time of the push to the source, or else of the build, if known.
        source_ms: Option<u64>,
        /// The tags cause `region-ready` events (format level 14 and later).
        is_announced: bool,
        /// Pruning skips the default trash. Lower format levels have none, so they can ignore this.
        is_edge_site: bool,
    },
    /// A client requested content that an import in the cutover phase has not copied yet.
    Fallback {
        job: String,
    },
}

impl Ingest {
    /// The actor in tag rows, which records who owns a tag. Account names cannot contain `:`.
    pub fn actor(&self) -> String {
        match self {
            Ingest::Cache { upstream } => format!("{CACHE_ACTOR_PREFIX}{upstream}"),
            Ingest::Import { job, .. } | Ingest::Fallback { job } => format!("{IMPORT_ACTOR_PREFIX}{job}"),
        }
    }

    /// The import job that an actor stands for.
    pub fn job_of(actor: &str) -> Option<&str> {
        actor.strip_prefix(IMPORT_ACTOR_PREFIX)
    }

    /// True for the actor of a cache or an import.
    pub fn is_actor(actor: &str) -> bool {
        actor.starts_with(CACHE_ACTOR_PREFIX) || actor.starts_with(IMPORT_ACTOR_PREFIX)
    }

    /// True if a manifest is stored before its children, which arrive when clients request them.
    pub fn is_on_demand(&self) -> bool {
        !matches!(self, Ingest::Import { .. })
    }
}

/// The `Set` variants compare and set: the row's `changed` must be that of the stored row, or 0 to create one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemoteChange {
    SetUpstream(Box<Upstream>),
    /// Without `purge`, the cached images stay as ordinary repositories.
    RemoveUpstream {
        name: String,
        purge: bool,
    },
    /// Emits an event for a cached tag that the upstream no longer has.
    ReportGone {
        repository: RepositoryName,
        tag: Tag,
    },
    /// Takes the operator's fields and revokes the claim. A new job may replace a finished one.
    SetImport(Box<ImportJob>),
    /// Like `SetImport`, for a job that completes a restore from the exports of this cluster.
    SetRestoringImport(Box<ImportJob>),
    SetImportPhase {
        name: String,
        phase: ImportPhase,
    },
    Import(String, WorkerChange),
    ReportImport(Box<ImportReport>),
    /// Takes the operator's fields and revokes the claim.
    SetMirror(Box<PushMirror>),
    Mirror(String, WorkerChange),
    ReportMirror(MirrorReport),
    ReportSent(Box<SentReport>),
    ReportSentBatch(SentBatch),
    /// Replaces sealed secrets after a key rotation, if they still equal `before`.
    Reseal {
        kind: RemoteKind,
        name: String,
        before: Vec<u8>,
        sealed: Vec<u8>,
    },
    Evict(Box<Eviction>),
    /// Deletes the next page of a purged cache.
    AdvancePurge,
    /// Deletes the next page of the rows that ended imports and removed mirrors have left.
    AdvanceCleanup,
}

/// A change that applies to both imports and mirrors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerChange {
    /// Copied content stays.
    Remove,
    /// Pausing revokes the claim.
    Pause(bool),
    /// Requests another pass of an import, or a full comparison from a mirror.
    RequestPass,
    /// Makes `node` the worker if the fence is still `replaces`. The entry's revision becomes the fence.
    Claim { node: NodeId, replaces: Revision },
}

/// Keys with their new values. `None` deletes a key.
pub type KeyChanges = Vec<(String, Option<Vec<u8>>)>;

/// A checkpoint from an import's worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportReport {
    pub name: String,
    pub fence: Revision,
    pub progress: Vec<u8>,
    /// New problems beyond [`ImportReport::PROBLEMS_MAX`] are dropped.
    pub problems: KeyChanges,
    /// Set when a pass ends.
    pub pass: Option<PassSummary>,
}

/// These limits are part of format level 13.
impl ImportReport {
    /// Problems in one report.
    pub const CHANGES_MAX: usize = 500;
    /// The key plus the value of one problem.
    pub const CHANGE_BYTES_MAX: usize = 4_096;
    /// Stored problems per job.
    pub const PROBLEMS_MAX: u64 = 10_000;
}

/// What one pass changed. It is audited unless all counts are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PassSummary {
    /// The job's `passes_requested` when the pass began.
    pub serves: u64,
    pub manifests: u64,
    pub tags: u64,
    pub pruned: u64,
    pub bytes: u64,
}

/// A checkpoint from a mirror's worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorReport {
    pub name: String,
    pub fence: Revision,
    pub cursor: Position,
    pub progress: Vec<u8>,
}

/// A tag or manifest of a local repository, at one target of a mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentItem {
    pub repository: RepositoryName,
    /// A hash of the target's address and of the repository's name there.
    pub target: u64,
    pub reference: Reference,
}

/// Records what a mirror is about to send. A mirror deletes nothing else at its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentReport {
    pub name: String,
    pub fence: Revision,
    pub item: SentItem,
    /// The new value, and the previous one in case the request fails. Empty deletes the record.
    pub digests: Vec<Digest>,
}

/// Several [`SentReport`]s of one mirror, which are applied in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentBatch {
    pub name: String,
    pub fence: Revision,
    pub records: Vec<(SentItem, Vec<Digest>)>,
}

impl SentBatch {
    /// Part of format level 21.
    pub const RECORDS_MAX: usize = 500;
}

/// The limits of an upstream, or the size limit of a retention policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EvictionRule {
    pub prefix: String,
    pub limits: EvictionLimits,
}

impl EvictionRule {
    /// The size limit of a retention policy.
    pub fn of_size(prefix: String, bytes: u64) -> EvictionRule {
        EvictionRule { prefix, limits: EvictionLimits { size_bytes: Some(bytes), unused_ms: None } }
    }
}

/// Eviction candidates in one repository. `apply` rechecks each of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    pub repository: RepositoryName,
    /// Nothing is evicted if this rule no longer applies.
    pub rule: EvictionRule,
    /// The number of the last use that the proposer saw. Manifests that were used later stay.
    pub last_use: u64,
    /// Indexes precede their children, and subjects their referrers.
    pub manifests: Vec<Digest>,
    /// Cached blobs that no manifest references.
    pub blobs: Vec<Digest>,
}

fn remote_details(remote: &Remote, prefix: &str) -> Details {
    let networks: Vec<String> = remote.egress.networks.iter().map(ToString::to_string).collect();
    vec![
        ("url", remote.url.clone()),
        ("prefix", prefix.to_owned()),
        ("username", remote.username.clone()),
        ("credential-helper", remote.credential_helper.clone()),
        ("networks", networks.join(" ")),
    ]
}

fn numbers(values: &[(&'static str, Option<u64>)]) -> Details {
    values.iter().filter_map(|(name, value)| Some((*name, (*value)?.to_string()))).collect()
}

impl WorkerChange {
    fn verb(self) -> &'static str {
        match self {
            WorkerChange::Remove => "remove",
            WorkerChange::Pause(true) => "pause",
            WorkerChange::Pause(false) => "resume",
            WorkerChange::RequestPass => "sync",
            WorkerChange::Claim { .. } => "claim",
        }
    }
}

impl RemoteChange {
    pub(crate) fn level(&self) -> u32 {
        match self {
            Self::ReportSentBatch(_) => SAFE_DEFAULTS_LEVEL,
            Self::SetRestoringImport(_) | Self::ReportSent(_) => SAFETY_LEVEL,
            _ => REMOTE_LEVEL,
        }
    }

    /// False for the changes that nodes propose by themselves.
    pub(crate) fn is_operator_change(&self) -> bool {
        match self {
            Self::SetUpstream(_)
            | Self::RemoveUpstream { .. }
            | Self::SetImport(_)
            | Self::SetRestoringImport(_)
            | Self::SetImportPhase { .. }
            | Self::SetMirror(_) => true,
            Self::Import(_, change) | Self::Mirror(_, change) => !matches!(change, WorkerChange::Claim { .. }),
            Self::ReportGone { .. }
            | Self::ReportImport(_)
            | Self::ReportMirror(_)
            | Self::ReportSent(_)
            | Self::ReportSentBatch(_)
            | Self::Reseal { .. }
            | Self::Evict(_)
            | Self::AdvancePurge
            | Self::AdvanceCleanup => false,
        }
    }

    pub(crate) fn is_audited(&self) -> bool {
        let Self::ReportImport(report) = self else { return self.is_operator_change() };
        report.pass.is_some_and(|pass| PassSummary { serves: 0, ..pass } != PassSummary::default())
    }

    /// Returns the action, target and details, without secrets. Audit records store them, so they must not change.
    pub(crate) fn describe(&self) -> (String, String, Details) {
        let (action, target, mut details): (&str, &str, Details) = match self {
            Self::SetUpstream(row) => {
                let limits = numbers(&[("size-bytes", row.limits.size_bytes), ("unused-ms", row.limits.unused_ms)]);
                ("upstream.set", &row.name, [remote_details(&row.remote, &row.prefix), limits].concat())
            }
            Self::RemoveUpstream { name, purge } => ("upstream.remove", name, vec![("purge", purge.to_string())]),
            Self::ReportGone { repository, tag } => ("upstream.gone", &format!("{repository}:{tag}"), Vec::new()),
            Self::SetImport(job) => {
                let mut details = remote_details(&job.remote, &job.names.prefix);
                details.push(("overwrite", job.overwrites.to_string()));
                (if job.changed == Revision(0) { "import.start" } else { "import.set" }, &job.name, details)
            }
            Self::SetRestoringImport(job) => ("import.restore", &job.name, remote_details(&job.remote, "")),
            Self::SetImportPhase { name, phase } => match phase {
                ImportPhase::Copying => ("import.revert", name, Vec::new()),
                ImportPhase::Cutover => ("import.cutover", name, Vec::new()),
                ImportPhase::Finished => ("import.finish", name, Vec::new()),
            },
            Self::Import(name, change) => (&format!("import.{}", change.verb()), name, Vec::new()),
            Self::ReportImport(report) => match report.pass {
                Some(PassSummary { serves: _, manifests, tags, pruned, bytes }) => {
                    let counts = [("manifests", manifests), ("tag-count", tags), ("pruned", pruned), ("bytes", bytes)];
                    ("import.pass", &report.name, counts.map(|(name, count)| (name, count.to_string())).into())
                }
                None => ("import.report", &report.name, Vec::new()),
            },
            Self::SetMirror(row) => ("mirror.set", &row.name, remote_details(&row.remote, &row.prefix)),
            Self::Mirror(name, change) => (&format!("mirror.{}", change.verb()), name, Vec::new()),
            Self::ReportMirror(report) => ("mirror.report", &report.name, vec![("cursor", report.cursor.to_string())]),
            Self::ReportSent(report) => ("mirror.sent", &report.name, Vec::new()),
            Self::ReportSentBatch(batch) => ("mirror.sent", &batch.name, Vec::new()),
            Self::Reseal { kind, name, .. } => (&format!("{kind}.reseal"), name, Vec::new()),
            Self::Evict(eviction) => {
                ("evict", eviction.repository.as_str(), vec![("manifests", eviction.manifests.len().to_string())])
            }
            Self::AdvancePurge => ("upstream.purge", "", Vec::new()),
            Self::AdvanceCleanup => ("import.cleanup", "", Vec::new()),
        };
        details.retain(|(_, value)| !value.is_empty());
        (action.to_owned(), target.to_owned(), details)
    }
}
