//! Stores and deletes the facts about images, and queues the images whose facts the leader must check.
//!
//! Facts stay while their image is in the trash, so that a restore can rely on them.

use domain::{Digest, RepositoryName, Revision, Tag};

use super::images::Images;
use super::verdict::Examiner;
use crate::apply::attached_tags::companion_subject;
use crate::apply::validate_put::is_append_only;
use crate::apply::{ApplyContext, ApplyError, check_limit};
use crate::command::{Command, Evidence, PutManifest, TrashChange, VerifiedSignature};
use crate::outcome::LimitKind;
use crate::rows::{SignatureFact, TagRow};
use crate::table::Error;
use crate::table::gates::{gates_of, image_key, signature_facts, signature_key, signature_tag};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

/// The image whose `.sig` tag this is.
fn signed_image(tag: &Tag) -> Option<Digest> {
    companion_subject(tag).filter(|image| signature_tag(image).as_ref() == Some(tag))
}

impl ApplyContext<'_> {
    /// Called after the command has succeeded.
    pub(in crate::apply) fn store_evidence(&mut self, command: &Command) -> Result<(), Error> {
        let repository = match command {
            Command::PutManifest(put) => &put.repository,
            Command::Trash(TrashChange::Image { repository, .. } | TrashChange::Repository { repository, .. }) => {
                repository
            }
            _ => return Ok(()),
        };
        let proposal = self.proposal;
        self.store_facts(repository, &proposal.source.evidence)
    }

    pub(super) fn record_facts(
        &mut self,
        repository: &RepositoryName,
        evidence: &Evidence,
        checked: &[Digest],
        deferred: &[Digest],
        seen: Revision,
    ) -> Result<(), ApplyError> {
        check_limit(LimitKind::GateFacts, evidence.len().max(checked.len()).max(deferred.len()), Evidence::ITEMS_MAX)?;
        self.store_facts(repository, evidence)?;
        for image in checked {
            let key = image_key(Space::GateQueue, repository, image);
            if self.state.row::<Revision>(&key)?.is_some_and(|queued| queued <= seen) {
                self.state.delete(key)?;
            }
            self.review_notice(repository, image)?;
        }
        Ok(deferred.iter().try_for_each(|image| self.queue_gate_check(repository, image))?)
    }

    fn store_facts(&mut self, repository: &RepositoryName, evidence: &Evidence) -> Result<(), Error> {
        for VerifiedSignature { image, signer, fact } in &evidence.signatures {
            if self.graph(repository).exists(image)?
                && Images::stored(&*self.state, repository).is_valid(image, signer, fact)?
            {
                self.state.put(signature_key(repository, image, signer), fact)?;
            }
        }
        for (image, _) in &evidence.assessments {
            let images = Images::stored(&*self.state, repository);
            let examiner = Examiner { images, evidence, wall_ms: self.proposal.wall_ms };
            // Only an image that exists has findings.
            let Some(row) = examiner.current_assessment(image)? else { continue };
            let key = image_key(Space::Assessments, repository, image);
            self.with_notice(repository, &[*image], |state| state.put(key, &row))?;
        }
        Ok(())
    }

    /// cosign 2 adds a signature by replacing the manifest under the `.sig` tag. The earlier ones must keep counting.
    pub(in crate::apply) fn carry_signatures(
        &mut self,
        put: &PutManifest,
        tag: &Tag,
        before: Option<&TagRow>,
    ) -> Result<(), Error> {
        let Some((image, before)) = signed_image(tag).zip(before) else { return Ok(()) };
        let mut facts = signature_facts(self.state, &put.repository, &image)?;
        facts.retain(|(_, fact)| fact.manifest == before.digest);
        if facts.is_empty() || !is_append_only(self.state, put, &before.digest)? {
            return Ok(());
        }
        for (signer, fact) in facts {
            let key = signature_key(&put.repository, &image, &signer);
            self.state.put(key, &SignatureFact { manifest: put.digest, ..fact })?;
        }
        Ok(())
    }

    /// Does nothing unless the image is live and under a gate.
    pub(in crate::apply) fn queue_gate_check(
        &mut self,
        repository: &RepositoryName,
        image: &Digest,
    ) -> Result<(), Error> {
        if gates_of(self.state, repository.as_str())?.is_empty()
            || !self.state.contains_key(&space::manifest(repository, image))?
        {
            return Ok(());
        }
        self.state.put(image_key(Space::GateQueue, repository, image), &self.index)
    }

    /// Called when a tag moves or is deleted.
    pub(in crate::apply) fn queue_signed_image(&mut self, repository: &RepositoryName, tag: &Tag) -> Result<(), Error> {
        signed_image(tag).map_or(Ok(()), |image| self.queue_gate_check(repository, &image))
    }

    /// Called when a manifest is neither live nor in the trash any more.
    pub(in crate::apply) fn forget_gate_facts(
        &mut self,
        repository: &RepositoryName,
        image: &Digest,
    ) -> Result<(), Error> {
        for (signer, _) in signature_facts(self.state, repository, image)? {
            self.state.delete(signature_key(repository, image, &signer))?;
        }
        self.state.delete(image_key(Space::Assessments, repository, image))
    }
}
