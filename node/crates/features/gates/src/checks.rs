//! The checks that `registry` runs for its pushes and pulls.

use boxed::boxed;
use consensus::Origin;
use domain::{Digest, RepositoryName, Tag};
use registry::ReadFault;
use registry::gate::{DecisionResult, GateChecks, Ruling, WaitLimits, mark_passed};
use runtime::clock;
use state::command::{Command, Evidence, GateChange, PutManifest};
use state::outcome::{GateCause, GateDenial};
use state::view::{self, GatePurpose, MissingFacts};
use tokio::time::timeout;

use crate::evidence::Extent;
use crate::image::Image;
use crate::layers::{self, Position};
use crate::promotion::{GATHER_TIMEOUT, first_denial};
use crate::pull::FACTS_WAIT;
use crate::{DecisionKind, Gates};

#[boxed]
impl GateChecks for Gates {
    fn covers(&self, repository: &RepositoryName) -> bool {
        Gates::covers(self, repository)
    }

    async fn evidence_for_push(&self, put: &PutManifest) -> Result<Evidence, ReadFault> {
        let view = self.metadata.reads.local_view()?;
        let deadline = clock::now() + GATHER_TIMEOUT;
        let mut evidence = self.gather_needed(&Image::pushed(view.clone(), put), &put.tags, deadline).await?.evidence;
        if let Some(signed) = layers::signed_image(put) {
            let image = Image::stored(view, &put.repository, signed);
            let manifest = put.digest;
            let body = put.body.clone();
            let page = image.read(move |image| layers::of_push(image, manifest, &body)).await?;
            // This includes the signers that have a fact, because the push may replace its signature.
            let verified = self.verify(&image, page, image.signers()?, Extent::Sufficient, deadline).await?;
            evidence.signatures.extend(verified.evidence.signatures);
        }
        Ok(evidence)
    }

    async fn push_denial(&self, put: &PutManifest) -> Result<Option<GateDenial>, ReadFault> {
        let image = Image::pushed(self.metadata.reads.local_view()?, put);
        let evidence = self.gather_needed(&image, &put.tags, clock::now() + GATHER_TIMEOUT).await?.evidence;
        let tags = put.tags.clone();
        image.read(move |image| first_denial(image, &tags, &evidence)).await
    }

    async fn reconsider(&self, put: &PutManifest, limits: &WaitLimits<'_>) -> Result<Ruling, ReadFault> {
        Gates::reconsider(self, put, limits).await
    }

    async fn may_pass(&self, denial: &GateDenial, source: &RepositoryName) -> Result<bool, ReadFault> {
        let view = self.metadata.reads.local_view()?;
        let deadline = clock::now() + GATHER_TIMEOUT;
        let mut repositories = vec![source, &denial.repository];
        repositories.dedup();
        'reasons: for (_, cause) in &denial.reasons {
            match cause {
                GateCause::Unsigned { signers } => {
                    for repository in &repositories {
                        let image = Image::stored(view.clone(), repository, denial.digest);
                        let missing = MissingFacts { signers: signers.clone(), assessments: Vec::new() };
                        let gathered = self.gather(&image, missing, Position::default(), deadline).await?;
                        if !gathered.evidence.is_empty() || !gathered.is_complete() {
                            continue 'reasons;
                        }
                    }
                    return Ok(false);
                }
                GateCause::ScanPending { .. } | GateCause::Unassessed { .. } | GateCause::MissingImage { .. } => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    async fn count_promotion(&self, put: &PutManifest) {
        let Ok(view) = self.metadata.reads.local_view() else { return };
        let decisions = self.decisions.clone();
        let tags = put.tags.clone();
        let record = move |image: &Image| -> Result<(), view::Error> {
            for tag in &tags {
                let query = image.query(GatePurpose::Promotion(Some(tag)), Evidence::NONE);
                decisions.record_pass(DecisionKind::Promotion, &image.view.verdict(&query)?, &query);
            }
            Ok(())
        };
        // The push has succeeded, whatever happens here.
        let _result = Image::stored(view, &put.repository, put.digest).read(record).await;
    }

    async fn check_pull(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        tag: Option<&Tag>,
        unstored: Option<&PutManifest>,
    ) -> Result<Option<GateDenial>, ReadFault> {
        let view = self.metadata.reads.local_view()?;
        let mut image = match unstored {
            Some(put) => Image::pushed(view, put),
            None => Image::stored(view, repository, digest),
        };
        let verdict = self.pull_verdict(&mut image, tag, clock::now() + FACTS_WAIT).await?;
        let query = image.query(GatePurpose::Pull(tag), Evidence::NONE);
        if let Some(denial) = verdict.denial(&query) {
            self.count_pull(DecisionResult::Refused);
            return Ok(Some(denial));
        }
        self.decisions.record_pass(DecisionKind::Pull, &verdict, &query);
        // An exemption can depend on the tag, and an observed pull must be counted as such.
        if verdict.gates.iter().all(|gate| gate.causes.is_empty()) {
            mark_passed(&image.view, repository, digest);
        }
        Ok(None)
    }

    async fn pull_denial(&self, repository: &RepositoryName, digest: Digest) -> Result<Option<GateDenial>, ReadFault> {
        let image = Image::stored(self.metadata.reads.local_view()?, repository, digest);
        let verdict = self.whole_pull_verdict(image.clone(), None, clock::now() + FACTS_WAIT).await?;
        Ok(verdict.denial(&image.query(GatePurpose::Pull(None), Evidence::NONE)))
    }

    async fn record_signatures(&self, repository: &RepositoryName, digest: Digest) -> Result<(), ReadFault> {
        let image = Image::stored(self.metadata.reads.local_view()?, repository, digest);
        let missing = MissingFacts { assessments: Vec::new(), ..image.read(Image::missing_facts).await? };
        let gathered = self.gather(&image, missing, Position::default(), clock::now() + FACTS_WAIT).await?;
        if gathered.is_complete() && gathered.evidence.is_empty() {
            return Ok(());
        }
        let change = GateChange::RecordFacts {
            repository: repository.clone(),
            deferred: Vec::from_iter((!gathered.is_complete()).then_some(digest)),
            evidence: gathered.evidence,
            checked: Vec::new(),
            seen: image.view.revision(),
        };
        // The next refused pull tries again.
        let _result = timeout(FACTS_WAIT, self.metadata.writes.propose(Origin::system(), Command::Gate(change))).await;
        Ok(())
    }

    fn count_refused_promotion(&self) {
        self.decisions.count(DecisionKind::Promotion, DecisionResult::Refused);
    }

    fn count_pull(&self, result: DecisionResult) {
        self.decisions.count(DecisionKind::Pull, result);
    }
}
