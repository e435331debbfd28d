//! Connects the gates to the pushes and pulls of `registry`.

use boxed::boxed;
use domain::{Digest, RepositoryName, Tag};
use registry::ReadFault;
use registry::gate::{DecisionResult, GateChecks, Ruling, WaitLimits};
use state::command::{Evidence, PutManifest};
use state::outcome::GateDenial;

use crate::{DecisionKind, Gates};

#[boxed]
impl GateChecks for Gates {
    fn covers(&self, repository: &RepositoryName) -> bool {
        Gates::covers(self, repository)
    }

    async fn evidence_for_push(&self, put: &PutManifest) -> Result<Evidence, ReadFault> {
        Gates::evidence_for_push(self, put).await
    }

    async fn push_denial(&self, put: &PutManifest) -> Result<Option<GateDenial>, ReadFault> {
        Gates::push_denial(self, put).await
    }

    async fn reconsider(&self, put: &PutManifest, limits: &WaitLimits<'_>) -> Result<Ruling, ReadFault> {
        Gates::reconsider(self, put, limits).await
    }

    async fn may_pass(&self, denial: &GateDenial, source: &RepositoryName) -> Result<bool, ReadFault> {
        Gates::may_pass(self, denial, source).await
    }

    async fn count_promotion(&self, put: &PutManifest) {
        Gates::count_promotion(self, put).await
    }

    async fn check_pull(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        tag: Option<&Tag>,
        unstored: Option<&PutManifest>,
    ) -> Result<Option<GateDenial>, ReadFault> {
        Gates::check_pull(self, repository, digest, tag, unstored).await
    }

    async fn pull_denial(&self, repository: &RepositoryName, digest: Digest) -> Result<Option<GateDenial>, ReadFault> {
        Gates::pull_denial(self, repository, digest).await
    }

    async fn record_signatures(&self, repository: &RepositoryName, digest: Digest) -> Result<(), ReadFault> {
        Gates::record_signatures(self, repository, digest).await
    }

    fn count_refused_promotion(&self) {
        self.decisions.count(DecisionKind::Promotion, DecisionResult::Refused);
    }

    fn count_pull(&self, result: DecisionResult) {
        self.decisions.count(DecisionKind::Pull, result);
    }
}
