//! What pushes and pulls need from gates. The verdict is a pure function of the state. The `gates` crate gathers the
//! facts for it, and `node` connects that crate to this one.

use boxed::boxed;
use domain::{Digest, RepositoryName, Tag};
use runtime::clock::Instant;
use state::command::{Evidence, PutManifest};
use state::outcome::GateDenial;

use crate::fault::ReadFault;
pub use crate::lookup_cache::mark_passed;

/// What the lookup of a manifest already knows about the pull gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clearance {
    Ungated,
    /// An earlier pull has passed at the same revision.
    Passed,
    Unchecked,
    /// The manifest comes straight from another registry.
    Unstored,
}

/// It is displayed as its metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum DecisionResult {
    Allowed,
    Refused,
    /// Only observing gates would refuse.
    Observed,
    Overridden,
    /// The client has `scan` or `bypass`.
    Bypassed,
}

/// How a refused tag move may wait.
pub struct WaitLimits<'a> {
    pub deadline: Instant,
    /// Called before each wait.
    pub may_wait: &'a (dyn Fn() -> bool + Sync),
    /// An import does not move its scans ahead of those that clients are waiting for.
    pub is_import: bool,
}

/// What to do about a refused tag move.
pub enum Ruling {
    /// It passes with this evidence.
    Propose(Evidence),
    /// Only a stored image is scanned, or verified in the background.
    StoreFirst,
    Refuse(GateDenial),
    /// Its signatures or findings could not be examined in time.
    Undecided(GateDenial),
}

/// A push or pull in a repository without a gate calls no async method, so it allocates no future.
#[boxed]
pub trait GateChecks: Send + Sync {
    /// True if a gate covers the repository, according to the local state.
    fn covers(&self, repository: &RepositoryName) -> bool;

    /// The facts that a push should carry, about its image or about the image that it signs.
    async fn evidence_for_push(&self, put: &PutManifest) -> Result<Evidence, ReadFault>;

    /// How the gates would refuse a push now. Waits for no scan.
    async fn push_denial(&self, put: &PutManifest) -> Result<Option<GateDenial>, ReadFault>;

    /// Examines a refused push again, and waits for its scan and for facts that others are gathering.
    async fn reconsider(&self, put: &PutManifest, limits: &WaitLimits<'_>) -> Result<Ruling, ReadFault>;

    /// False if a tag move that a trial without evidence has refused is certain to fail, even with a scan and with the
    /// signatures that `source` has.
    async fn may_pass(&self, denial: &GateDenial, source: &RepositoryName) -> Result<bool, ReadFault>;

    /// Counts the guarded tags of a push that has been applied.
    async fn count_promotion(&self, put: &PutManifest);

    /// Decides a pull and counts it. `unstored` describes a manifest that the state lacks.
    async fn check_pull(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        tag: Option<&Tag>,
        unstored: Option<&PutManifest>,
    ) -> Result<Option<GateDenial>, ReadFault>;

    /// Why a stored image, or one of its platforms, cannot be pulled by its digest. Counts nothing.
    async fn pull_denial(&self, repository: &RepositoryName, digest: Digest) -> Result<Option<GateDenial>, ReadFault>;

    /// Verifies the signatures that a cache has fetched, and records the valid ones. Their layers arrive after their
    /// manifests, when the check that `apply` has queued may be over.
    async fn record_signatures(&self, repository: &RepositoryName, digest: Digest) -> Result<(), ReadFault>;

    fn count_refused_promotion(&self);

    fn count_pull(&self, result: DecisionResult);
}
