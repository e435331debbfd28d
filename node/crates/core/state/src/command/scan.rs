//! Commands for vulnerability scanning (format level 14 and later).

use domain::{Digest, RepositoryName, Revision};

use super::details::{Details, prefix_or_all};
use crate::rows::{
    DatabaseCandidate, DatabaseSource, ExceptionKey, ScanDocuments, ScanFindings, ScanJobId, ScanStatus,
    ScanWorkerReport,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanChange {
    /// Sets where new databases appear. `None` also deactivates the current one.
    SetDatabase(Option<Box<DatabaseSource>>),
    /// A worker's verdict on the current candidate. One that is older than the active database is rejected anyway.
    CheckDatabase {
        /// Any prefix on which the worker has `scan`.
        prefix: String,
        candidate: Box<DatabaseCandidate>,
        check: DatabaseCheck,
    },
    /// Removes exceptions, and then adds or replaces others.
    SetExceptions { set: Vec<NewException>, remove: Vec<ExceptionKey> },
    /// Records a worker. If its scanner is newer than any of its account, the images under `prefixes` are catalogued
    /// again. The worker needs `scan` on each of them.
    ReportWorker { report: ScanWorkerReport, prefixes: Vec<String> },
    /// Leases those of the jobs that are still free. The revision of this command is their fence.
    Claim { jobs: Vec<ScanJobId>, lease_ms: u64 },
    /// Extends a lease to `lease_ms` from now.
    Extend { job: ScanJobId, fence: Revision, lease_ms: u64 },
    /// Ends claimed jobs. Skips those that are gone or claimed by another worker, and is refused if that leaves none.
    Submit { scanner: String, generation: u64, results: Vec<JobResult> },
    /// Moves the jobs of an image, or of an index's children, to the front of the queue.
    Prioritize { repository: RepositoryName, digest: Digest },
    /// Catalogs an image, or an index's children, again.
    RescanImage { repository: RepositoryName, digest: Digest },
    /// Catalogs the images under a prefix again, or only those that are `failed` or `incomplete`.
    RescanPrefix { prefix: String, only_failed: bool },
    /// Examines the next images of a backfill. Every tick does this too.
    AdvanceBackfill,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseCheck {
    /// The layers are the archives in the candidate's manifests.
    Passed {
        built_ms: u64,
        layer: Digest,
        java_layer: Option<Digest>,
    },
    Failed {
        reason: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewException {
    pub key: ExceptionKey,
    pub reason: String,
    /// In cluster time.
    pub ttl_ms: u64,
    /// The same expiry as a Unix time, for display.
    pub expires_at_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobResult {
    pub job: ScanJobId,
    pub fence: Revision,
    pub outcome: JobOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// Ends a `Catalog` job. `status` is neither `Pending` nor `Failed`, and `Scanned` requires `content`.
    Catalogued { status: ScanStatus, reason: String, content: Option<Box<(ScanDocuments, ScanFindings)>> },
    /// Ends a `Match` job.
    Matched(Box<ScanFindings>),
    /// Uses up an attempt.
    Failed { reason: String },
    /// Returns the job without using up an attempt, as when the worker stops.
    Released,
}

impl ScanChange {
    /// A `RecordBlob` by this actor stores a scan document. The blob gets the repository's placement, but no entry, and
    /// counts for no quota. It is collected unless a result names it within the grace period.
    pub const DOCUMENT_ACTOR: &'static str = "scan:documents";

    /// These limits are part of format level 14. This one is for the jobs, exceptions or prefixes of a command.
    pub const ITEMS_MAX: usize = 1_000;
    pub const REASON_BYTES_MAX: usize = 1_024;
    /// For the name, scanner and isolation of a worker, and for the release of a distribution.
    pub const LABEL_BYTES_MAX: usize = 256;
    /// No lease lasts longer than this after its claim.
    pub const LEASE_MS_MAX: u64 = 6 * 3_600_000;

    /// The shortest lifetime that the command starts and that must not end early.
    pub(crate) fn ttl_ms(&self) -> Option<u64> {
        let Self::SetExceptions { set, .. } = self else { return None };
        set.iter().map(|exception| exception.ttl_ms).min()
    }

    /// False for the routine work of workers and nodes.
    pub(crate) fn is_audited(&self) -> bool {
        self.is_operator_change() || matches!(self, Self::CheckDatabase { .. })
    }

    /// True for the changes that the role `operate` allows.
    pub(crate) fn is_operator_change(&self) -> bool {
        matches!(
            self,
            Self::SetDatabase(_) | Self::SetExceptions { .. } | Self::RescanImage { .. } | Self::RescanPrefix { .. }
        )
    }

    /// The action, target and details. Audit records store them, so they must not change.
    pub(crate) fn describe(&self) -> (&'static str, String, Details) {
        let count = |name, count: usize| vec![(name, count.to_string())];
        match self {
            Self::SetDatabase(None) => ("scan.database.remove", "*".to_owned(), vec![]),
            Self::SetDatabase(Some(source)) => {
                let mut details = vec![("max-age-ms", source.max_age_ms.to_string())];
                details.extend(source.java.as_ref().map(|java| ("java", java.to_string())));
                details.extend(source.accepted.map(|accepted| ("accepted", accepted.advisories.to_string())));
                ("scan.database.set", source.advisories.to_string(), details)
            }
            Self::CheckDatabase { candidate, check, .. } => {
                let mut details = vec![match check {
                    DatabaseCheck::Passed { built_ms, .. } => ("built-ms", built_ms.to_string()),
                    DatabaseCheck::Failed { reason } => ("problem", reason.clone()),
                }];
                details.extend(candidate.java.map(|java| ("java", java.to_string())));
                ("scan.database.check", candidate.advisories.to_string(), details)
            }
            Self::SetExceptions { set, remove } => describe_exceptions(set, remove),
            Self::RescanImage { repository, digest } => ("scan.rescan", format!("{repository}@{digest}"), vec![]),
            Self::RescanPrefix { prefix, only_failed } => {
                let details = Vec::from_iter(only_failed.then(|| ("only-failed", true.to_string())));
                ("scan.rescan", prefix_or_all(prefix).to_owned(), details)
            }
            Self::ReportWorker { report, .. } => ("scan.worker", report.name.clone(), vec![]),
            Self::Claim { jobs, .. } => ("scan.claim", String::new(), count("jobs", jobs.len())),
            Self::Extend { job, .. } => ("scan.extend", format!("{}@{}", job.repository, job.digest), vec![]),
            Self::Submit { results, .. } => ("scan.submit", String::new(), count("results", results.len())),
            Self::Prioritize { repository, digest } => ("scan.prioritize", format!("{repository}@{digest}"), vec![]),
            Self::AdvanceBackfill => ("scan.backfill", String::new(), vec![]),
        }
    }
}

/// The record has one detail for each exception. Its target is their prefix, or `*` if they have several.
fn describe_exceptions(set: &[NewException], remove: &[ExceptionKey]) -> (&'static str, String, Details) {
    let name = |ExceptionKey { prefix, advisory, digest, package }: &ExceptionKey| {
        let digest = digest.map(|digest| format!("@{digest}")).unwrap_or_default();
        let package = package.as_ref().map(|package| format!(" package={package}")).unwrap_or_default();
        format!("{advisory} {}{digest}{package}", prefix_or_all(prefix))
    };
    let removed = remove.iter().map(|key| ("removed", name(key)));
    let added =
        set.iter().map(|new| ("set", format!("{} ttl-ms={} reason={}", name(&new.key), new.ttl_ms, new.reason)));
    let mut prefixes = remove.iter().chain(set.iter().map(|new| &new.key)).map(|key| key.prefix.as_str());
    let first = prefixes.next().unwrap_or_default();
    let target = if prefixes.all(|prefix| prefix == first) { first } else { "" };
    let action = if set.is_empty() { "scan.exception.remove" } else { "scan.exception.set" };
    (action, prefix_or_all(target).to_owned(), removed.chain(added).collect())
}
