//! Takes puts through the promotion gate, and reads through the pull gate.

use boxed::boxed;
use domain::{Reference, RepositoryName, Revision, Tag};
use runtime::clock::{self, Instant};
use state::command::{Evidence, PutManifest};
use state::outcome::{BlockDenial, GateDenial, Refusal};
use state::rows::ImageParts;

use super::get::StoredManifest;
use super::propose::{Attempt, replication_wait};
use super::{Manifests, PutError, build_command, parse_and_hash};
use crate::blocks::Blocks;
use crate::fault::{ReadFault, WriteFault};
use crate::gate::{Clearance, DecisionResult, Ruling, WaitLimits};

/// Further proposals of a refused put. Each needs a concurrent change of a signer, a scan or an exception.
const RETRIES_MAX: usize = 4;

impl Manifests {
    /// Proposes a put with the evidence that its gates need. Only a refusal costs a further proposal.
    pub(crate) async fn propose_gated(&self, mut attempt: Attempt) -> Result<Result<Revision, Refusal>, PutError> {
        let started = clock::now();
        let mut is_gated = self.gates.covers(&attempt.command.repository);
        // Without evidence, `apply` decides on the stored facts.
        attempt.origin.evidence = if is_gated {
            self.gates.evidence_for_push(&attempt.command).await.unwrap_or_default()
        } else {
            Evidence::default()
        };
        let mut result = self.propose_when_durable(&mut attempt, started).await?;
        if matches!(result, Err(Refusal::Gated(_))) {
            is_gated = true;
            result = Box::pin(self.retry_gated(&mut attempt, started)).await?;
        }
        match &result {
            Ok(_) if is_gated && !attempt.command.tags.is_empty() => {
                self.gates.count_promotion(&attempt.command).await;
            }
            Err(Refusal::Gated(_)) => self.gates.count_refused_promotion(),
            // The parts of a blocked manifest were pushed before it.
            Err(Refusal::Blocked(_)) if !attempt.origin.is_dry_run => {
                let put = &attempt.command;
                Box::pin(self.blocks.extend(&put.repository, put.digest, parts_of(put))).await?;
            }
            _ => {}
        }
        Ok(result)
    }

    /// This node has applied the refusal, so its state now has all that `apply` decided on.
    async fn retry_gated(
        &self,
        attempt: &mut Attempt,
        started: Instant,
    ) -> Result<Result<Revision, Refusal>, PutError> {
        let wait_policy = attempt.wait_policy.clone();
        let may_wait = || wait_policy.may_wait();
        let limits = WaitLimits {
            deadline: clock::now() + replication_wait(self.metadata.wait_max(), wait_policy.waited + started.elapsed()),
            may_wait: &may_wait,
            is_import: attempt.origin.ingest.is_some(),
        };
        let mut refusal = None;
        for _ in 0..RETRIES_MAX {
            match self.gates.reconsider(&attempt.command, &limits).await? {
                Ruling::Propose(evidence) => {
                    attempt.origin.evidence = evidence;
                    match self.propose_when_durable(attempt, started).await? {
                        Err(again @ Refusal::Gated(_)) => refusal = Some(again),
                        result => return Ok(result),
                    }
                }
                Ruling::StoreFirst => {
                    let mut untagged = attempt.clone();
                    untagged.command.tags.clear();
                    untagged.command.precondition = None;
                    untagged.origin.evidence = Evidence::default();
                    if let Err(refusal) = self.propose_when_durable(&mut untagged, started).await? {
                        return Ok(Err(refusal));
                    }
                }
                Ruling::Undecided(_) if !limits.is_import => {
                    let detail = "a gate has not finished examining the image's signatures or findings";
                    return Err(WriteFault::Unavailable(self.metadata.unavailable(detail)).into());
                }
                Ruling::Undecided(denial) | Ruling::Refuse(denial) => return Ok(Err(Refusal::from(denial))),
            }
        }
        refusal.map(Err).ok_or(PutError::Write(WriteFault::Busy))
    }

    pub fn blocks(&self) -> &Blocks {
        &self.blocks
    }

    /// Returns the reason if the manifest is blocked, which refuses every GET and HEAD.
    #[boxed]
    pub async fn check_block(
        &self,
        name: &RepositoryName,
        manifest: &StoredManifest,
    ) -> Result<Option<BlockDenial>, ReadFault> {
        match manifest.clearance {
            Clearance::Ungated | Clearance::Passed => Ok(None),
            Clearance::Unchecked => {
                let block = self.metadata.reads.local_view()?.block_of(name, &manifest.digest)?;
                Ok(block.map(|block| BlockDenial::new(name, manifest.digest, block)))
            }
            Clearance::Unstored => {
                let put = as_put(name, manifest, Vec::new()).await?;
                self.blocks.check_unstored(name, manifest.digest, parts_of(&put)).await
            }
        }
    }

    /// Returns the reason if the pull gate refuses a client's GET. `may_bypass` skips the gate.
    #[boxed]
    pub async fn check_pull(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        manifest: &StoredManifest,
        may_bypass: bool,
    ) -> Result<Option<GateDenial>, ReadFault> {
        match manifest.clearance {
            Clearance::Ungated => {}
            Clearance::Passed => self.gates.count_pull(DecisionResult::Allowed),
            Clearance::Unstored if may_bypass || !self.gates.covers(repository) => {}
            Clearance::Unchecked if may_bypass => self.gates.count_pull(DecisionResult::Bypassed),
            Clearance::Unchecked | Clearance::Unstored => {
                return Box::pin(self.examine_pull(repository, reference, manifest)).await;
            }
        }
        Ok(None)
    }

    async fn examine_pull(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        manifest: &StoredManifest,
    ) -> Result<Option<GateDenial>, ReadFault> {
        let tag = match reference {
            Reference::Tag(tag) => Some(tag),
            Reference::Digest(_) => None,
        };
        let unstored = match manifest.clearance {
            Clearance::Unstored => Some(as_put(repository, manifest, Vec::new()).await?),
            _ => None,
        };
        self.gates.check_pull(repository, manifest.digest, tag, unstored.as_ref()).await
    }

    /// Returns the reason if the promotion gate would keep `tag` from pointing to a manifest of another registry.
    #[boxed]
    pub async fn check_unstored_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        manifest: &StoredManifest,
    ) -> Result<Option<GateDenial>, ReadFault> {
        if !self.gates.covers(repository) {
            return Ok(None);
        }
        let put = as_put(repository, manifest, vec![tag.clone()]).await?;
        self.gates.push_denial(&put).await
    }
}

fn parts_of(put: &PutManifest) -> ImageParts {
    ImageParts::of(put.children.iter().map(|child| (child.digest, child.may_be_manifest)))
}

/// The put that would store a manifest. The cache has already validated its body.
async fn as_put(
    repository: &RepositoryName,
    manifest: &StoredManifest,
    tags: Vec<Tag>,
) -> Result<PutManifest, ReadFault> {
    let StoredManifest { digest, media_type, body, .. } = manifest;
    let parsed = parse_and_hash(body.clone(), Some(media_type.clone()), digest.algorithm()).await;
    let (parsed, _, body) = parsed.map_err(|error| ReadFault::Internal { detail: error.to_string() })?;
    Ok(build_command(repository.clone(), parsed, *digest, body, tags, None))
}
