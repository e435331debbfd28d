//! The results, jobs and workers of vulnerability scanning (format level 14 and later).

use domain::event::Kind;
use domain::{Digest, RegionId, RepositoryName, Revision, Severity};

use super::events::EventData;

/// How far an image has been scanned. Only `Scanned` shows that it has no other findings. The ordinals are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "snake_case")]
pub enum ScanStatus {
    #[default]
    Pending = 0,
    Scanned = 1,
    /// The scanner recognized no package.
    NoPackages = 2,
    /// Not a container image, such as a chart or a model.
    Unsupported = 3,
    /// Some layers or packages could not be examined.
    Incomplete = 4,
    /// Every attempt has failed.
    Failed = 5,
}

impl ScanStatus {
    /// `ALL[status as usize]` is `status`.
    pub const ALL: [ScanStatus; 6] = [
        ScanStatus::Pending,
        ScanStatus::Scanned,
        ScanStatus::NoPackages,
        ScanStatus::Unsupported,
        ScanStatus::Incomplete,
        ScanStatus::Failed,
    ];
}

/// The scan of one platform manifest in one repository. Indexes, signatures and attestations have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageScan {
    pub status: ScanStatus,
    /// Why the image is not fully scanned. A worker can choose this text, so escape it.
    pub reason: String,
    /// Always present with `Scanned`. They stay if a later attempt fails.
    pub documents: Option<ScanDocuments>,
    /// The worker's result. `None` before the first one, and if the manifest alone decided the status.
    pub origin: Option<ScanOrigin>,
    /// Counters, jobs and searches ignore a trashed image.
    pub is_trashed: bool,
}

impl ImageScan {
    /// Rows store this reason since format level 15, so it must not change.
    pub(crate) const FETCHING: &str = "the cache is fetching its layers";

    /// True for a cached image that gets its job once its layers have arrived.
    pub fn is_fetching(&self) -> bool {
        self.origin.is_none() && self.reason == Self::FETCHING
    }

    /// The status for gates and reports.
    pub fn effective_status(&self) -> ScanStatus {
        if self.is_fetching() { ScanStatus::Pending } else { self.status }
    }
}

/// The blobs that describe an image's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanDocuments {
    pub sbom: Digest,
    /// The list of packages. Images with the same list share a [`PackageSet`].
    pub packages: Digest,
}

/// Who produced a result, and when. A reused result keeps its origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanOrigin {
    /// The scanner's name and version.
    pub scanner: String,
    /// The account whose grants limit the reuse of the result. `None` for an operator.
    pub account: Option<String>,
    pub revision: Revision,
    /// Unix time.
    pub at_ms: u64,
}

/// Numbers of findings, indexed by `Severity as usize`. Exceptions are not considered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FindingCounts {
    pub all: [u32; 5],
    /// The part of `all` that has a fixed version.
    pub fixable: [u32; 5],
}

impl FindingCounts {
    pub fn worst(&self) -> Option<Severity> {
        Severity::ALL.into_iter().rfind(|severity| self.all[*severity as usize] > 0)
    }
}

/// The result of matching a list of packages against a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanFindings {
    /// The blob that lists the findings.
    pub document: Digest,
    pub counts: FindingCounts,
    /// The earlier document that `gained` was computed against.
    pub previous: Option<Digest>,
    /// The advisories in `document` that `previous` lacks, worst first. They cause `vulnerability-found` events.
    pub gained: Vec<NewAdvisory>,
    /// The distribution's release, such as `debian 13`, if the database has no advisories for it. Otherwise empty.
    pub uncovered: String,
}

impl ScanFindings {
    /// Part of format level 14.
    pub const GAINED_MAX: usize = 200;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewAdvisory {
    pub id: String,
    pub severity: Severity,
}

impl NewAdvisory {
    /// Part of format level 14.
    pub const ID_BYTES_MAX: usize = 128;

    pub(crate) fn to_event(&self, repository: &RepositoryName, image: &Digest) -> EventData {
        let name = format!("{} {}", self.severity, self.id);
        EventData { name, ..EventData::for_content(Kind::VulnerabilityFound, repository, image) }
    }
}

impl EventData {
    /// The advisory of a `vulnerability-found` event. The event's `name` holds its severity and its id.
    pub fn advisory(&self) -> Option<NewAdvisory> {
        let (severity, id) = self.name.split_once(' ').filter(|_| self.kind == Kind::VulnerabilityFound)?;
        Some(NewAdvisory { id: id.to_owned(), severity: Severity::parse(severity).ok()? })
    }
}

/// The findings of all images in one repository that have the same packages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackageSet {
    pub findings: ScanFindings,
    /// The generation of the database that produced the findings.
    pub generation: u64,
    pub origin: ScanOrigin,
    /// The number of images, without trashed ones.
    pub images: u64,
    /// False until the events for `findings.gained` have been written.
    pub is_announced: bool,
}

/// Counts the images with a scan row in a repository or in the cluster, without trashed ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanCounts {
    /// Indexed by `ScanStatus as usize`.
    pub statuses: [u64; 6],
    /// Images by their worst finding, indexed by `Severity as usize`. Exceptions are not considered.
    pub worst: [u64; 5],
    /// The last change to one of these images or to its findings. An unchanged rescan does not count.
    pub changed: Revision,
}

/// The ordinals are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScanJobKind {
    /// Reads an image's layers, lists its packages and matches them.
    Catalog = 0,
    /// Matches known packages against a newer database.
    Match = 1,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScanJobId {
    pub kind: ScanJobKind,
    /// The image's manifest, or for `Match` its list of packages.
    pub digest: Digest,
    pub repository: RepositoryName,
}

/// The order of the queue, most urgent first. The ordinals are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum ScanPriority {
    /// A tag move is waiting for the result, or a user has asked for it.
    Promotion = 0,
    Pushed = 1,
    /// The image was pulled or checked in the last seven days.
    Used = 2,
    Background = 3,
}

impl ScanPriority {
    pub const ALL: [ScanPriority; 4] =
        [ScanPriority::Promotion, ScanPriority::Pushed, ScanPriority::Used, ScanPriority::Background];
}

/// A job stays in the queue while a worker runs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanJob {
    pub priority: ScanPriority,
    /// Orders the jobs of one priority. A job that is given back goes to the end.
    pub position: Revision,
    /// Cluster time at which the job was created.
    pub queued_ms: u64,
    /// The number of claims under the database of `generation`.
    pub attempts: u32,
    pub generation: u64,
    /// Why the last attempt failed. A worker chooses this text.
    pub problem: String,
    /// Results from before this revision do not satisfy the job.
    pub not_before: Revision,
}

impl ScanJob {
    /// Part of format level 14.
    pub const ATTEMPTS_MAX: u32 = 3;
}

/// The claim on a job. It also keeps other workers from the same digest in other repositories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanLease {
    /// The repository of the claimed job.
    pub repository: RepositoryName,
    /// The revision of the claim. A result must name it.
    pub fence: Revision,
    /// `None` for an operator.
    pub account: Option<String>,
    /// A new database ends the lease.
    pub generation: u64,
    /// Cluster time of the claim.
    pub since_ms: u64,
    /// Cluster time from which another worker can claim the job. Until one does, the result is still accepted.
    pub until_ms: u64,
}

impl ScanLease {
    /// True while no other worker can claim the digest. `generation` is that of the active database.
    pub fn is_live(&self, now_ms: u64, generation: u64) -> bool {
        now_ms < self.until_ms && self.generation == generation
    }
}

/// What a worker says about itself. Escape all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanWorkerReport {
    /// Tells the workers of one account apart, such as a host name.
    pub name: String,
    /// The scanner's name and version, such as `trivy 0.70.0`.
    pub scanner: String,
    /// What the scanner process cannot reach.
    pub isolation: String,
}

/// The latest report of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanWorker {
    pub report: ScanWorkerReport,
    /// `None` for an operator.
    pub account: Option<String>,
    /// The region that received the report.
    pub region: RegionId,
    /// Cluster time of the report.
    pub seen_ms: u64,
}
