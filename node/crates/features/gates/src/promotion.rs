//! Gathers the evidence for a tag move, and decides what to do when a gate has refused it. `apply` has the final say.

use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, WatchTopic};
use domain::{Digest, RepositoryName, Tag};
use registry::ReadFault;
use registry::gate::{Ruling, WaitLimits};
use runtime::clock::{self, Instant};
use state::command::{Command, Evidence, PutManifest, ScanChange};
use state::outcome::{GateCause, GateDenial};
use state::view::{self, GatePurpose, MissingFacts, View};
use tokio::time::{sleep, timeout_at};

use crate::Gates;
use crate::evidence::Gathered;
use crate::image::Image;
use crate::layers::Position;

/// For reading signatures and findings once.
pub(crate) const GATHER_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest time between two verdicts of a waiting tag move.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
/// After an import has waited in vain, none waits for this long. Otherwise each image would wait for a missing worker.
const IMPORT_PAUSE: Duration = Duration::from_mins(2);

/// A refusal according to the local state.
pub(crate) struct Review {
    denial: GateDenial,
    is_stored: bool,
    /// A signature may still be found in the background.
    is_verifying: bool,
}

impl Review {
    /// `is_verified` says that the request has examined all signatures.
    pub(crate) fn new(image: &Image, denial: GateDenial, is_verified: bool) -> Result<Review, view::Error> {
        let is_stored = image.view.manifest(&image.repository, &image.digest)?.is_some();
        Ok(Review { denial, is_stored, is_verifying: !is_verified && (!is_stored || image.is_check_due()?) })
    }

    /// True if only signatures or findings that could not be examined stand in the way.
    pub(crate) fn is_undecided(&self) -> bool {
        self.is_temporary() && !self.awaits_scan()
    }

    fn causes(&self) -> impl Iterator<Item = &GateCause> {
        self.denial.reasons.iter().map(|(_, cause)| cause)
    }

    /// True if waiting could remove every cause.
    fn is_temporary(&self) -> bool {
        self.causes().all(|cause| match cause {
            GateCause::Unsigned { .. } => self.is_verifying,
            other => matches!(other, GateCause::ScanPending { .. } | GateCause::Unassessed { .. }),
        })
    }

    fn awaits_scan(&self) -> bool {
        self.causes().any(|cause| matches!(cause, GateCause::ScanPending { .. }))
    }
}

/// The missing facts, if one of them could change the verdict on these tags or on a pull.
fn needed_facts(image: &Image, tags: &[Tag]) -> Result<MissingFacts, view::Error> {
    let purposes = tags.iter().map(|tag| GatePurpose::Promotion(Some(tag)));
    for purpose in purposes.chain([GatePurpose::Pull(None)]) {
        let verdict = image.view.verdict(&image.query(purpose, Evidence::NONE))?;
        let mut causes = verdict.gates.iter().flat_map(|gate| &gate.causes);
        let lacks_fact = causes.any(|cause| matches!(cause, GateCause::Unsigned { .. } | GateCause::Unassessed { .. }));
        if lacks_fact && verdict.exemption.is_none() {
            return image.missing_facts();
        }
    }
    Ok(MissingFacts::default())
}

/// The refusal of the first of these tags that would move to the image.
pub(crate) fn first_denial(
    image: &Image,
    tags: &[Tag],
    evidence: &Evidence,
) -> Result<Option<GateDenial>, view::Error> {
    for tag in tags {
        if image.view.tag(&image.repository, tag)?.is_some_and(|row| row.digest == image.digest) {
            continue;
        }
        let query = image.query(GatePurpose::Promotion(Some(tag)), evidence);
        if let Some(denial) = image.view.verdict(&query)?.denial(&query) {
            return Ok(Some(denial));
        }
    }
    Ok(None)
}

/// `None` if the tags can move.
fn review(image: &Image, tags: &[Tag], evidence: &Evidence, is_verified: bool) -> Result<Option<Review>, view::Error> {
    first_denial(image, tags, evidence)?.map(|denial| Review::new(image, denial, is_verified)).transpose()
}

impl Gates {
    fn gated_view(&self, repository: &RepositoryName) -> Option<View> {
        let view = self.metadata.reads.local_view().ok()?;
        view.gates_of(repository).is_ok_and(|gates| !gates.is_empty()).then_some(view)
    }

    /// True if a gate covers the repository, according to the local state.
    pub fn covers(&self, repository: &RepositoryName) -> bool {
        self.gated_view(repository).is_some()
    }

    /// The facts that pointing `tag` to a stored image needs, as far as they can be gathered before `deadline`.
    #[boxed]
    pub async fn evidence_for_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: Digest,
        deadline: Instant,
    ) -> Evidence {
        let Some(view) = self.gated_view(repository) else { return Evidence::default() };
        let image = Image::stored(view, repository, digest);
        let gathered = Box::pin(self.gather_needed(&image, std::slice::from_ref(tag), deadline)).await;
        gathered.unwrap_or_default().evidence
    }

    pub(crate) async fn gather_needed(
        &self,
        image: &Image,
        tags: &[Tag],
        deadline: Instant,
    ) -> Result<Gathered, ReadFault> {
        let tags = tags.to_vec();
        let missing = image.read(move |image| needed_facts(image, &tags)).await?;
        self.gather(image, missing, Position::default(), deadline).await
    }

    pub(crate) async fn reconsider(&self, put: &PutManifest, limits: &WaitLimits<'_>) -> Result<Ruling, ReadFault> {
        let reads = &self.metadata.reads;
        let mut changes = reads.watch(WatchTopic::Applied);
        let mut image = Image::pushed(reads.local_view()?, put);
        let signers = image.read(Image::missing_facts).await?.signers;
        let missing = MissingFacts { signers, assessments: Vec::new() };
        let verified = self.gather(&image, missing, Position::default(), clock::now() + GATHER_TIMEOUT).await?;
        let mut should_prioritize = !limits.is_import;
        loop {
            let mut gathered = Gathered { evidence: verified.evidence.clone(), ..Gathered::default() };
            let platforms = image.read(Image::missing_facts).await?.assessments;
            self.assess(&image, platforms, limits.deadline.min(clock::now() + GATHER_TIMEOUT), &mut gathered).await?;
            let tags = put.tags.clone();
            let evidence = gathered.evidence.clone();
            let is_verified = verified.is_complete();
            let Some(review) = image.read(move |image| review(image, &tags, &evidence, is_verified)).await? else {
                return Ok(Ruling::Propose(gathered.evidence));
            };
            if !review.is_temporary() {
                return Ok(Ruling::Refuse(review.denial));
            }
            if !review.is_stored {
                return Ok(Ruling::StoreFirst);
            }
            if review.awaits_scan() && std::mem::take(&mut should_prioritize) {
                let change = ScanChange::Prioritize { repository: put.repository.clone(), digest: put.digest };
                let proposal = self.metadata.writes.propose(Origin::system(), Command::Scan(change));
                // The scan runs without it too, only later.
                let _result = timeout_at(limits.deadline, proposal).await;
            }
            if !self.may_keep_waiting(limits) {
                let ruling = if review.is_undecided() { Ruling::Undecided } else { Ruling::Refuse };
                return Ok(ruling(review.denial));
            }
            sleep(REVIEW_INTERVAL).await;
            // A findings document can become readable without a change of the state.
            let _timed_out = timeout_at(limits.deadline.min(clock::now() + GATHER_TIMEOUT), changes.changed()).await;
            image.view = reads.local_view()?;
        }
    }

    fn may_keep_waiting(&self, limits: &WaitLimits<'_>) -> bool {
        let has_time = clock::now() < limits.deadline;
        if !limits.is_import {
            return has_time && (limits.may_wait)();
        }
        let mut timed_out = self.import_timeout.lock();
        if !has_time {
            *timed_out = Some(clock::now());
        }
        timed_out.is_none_or(|at| at.elapsed() > IMPORT_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_move_waits_only_if_every_cause_can_end() {
        let digest = Digest::Sha256([1; 32]);
        let unsigned = || GateCause::Unsigned { signers: vec!["ci".to_owned()] };
        let pending = || GateCause::ScanPending { image: digest };
        for (causes, is_verifying, expected) in [
            (vec![pending(), GateCause::Unassessed { image: digest }], false, true),
            (vec![pending(), unsigned()], false, false),
            (vec![pending(), unsigned()], true, true),
            (vec![pending(), GateCause::DatabaseStale], true, false),
        ] {
            let reasons = causes.into_iter().map(|cause| (String::new(), cause)).collect();
            let denial = GateDenial { repository: RepositoryName::parse("team").unwrap(), digest, tag: None, reasons };
            let review = Review { denial, is_stored: true, is_verifying };
            assert_eq!(review.is_temporary(), expected, "{}", review.denial);
        }
    }
}
