//! Gives notice before a pull gate refuses an image that it serves (format level 15 and later).
//!
//! A pull depends on an image's scan, its package set and its assessment. Every write of those goes through
//! [`ApplyContext::with_notice`], which compares the verdicts before and after it. The cause therefore does not matter,
//! and a grace period starts in the same entry as its event.

use domain::event::Kind;
use domain::{Digest, RepositoryName, Tag};

use super::images::Images;
use super::verdict::Examiner;
use crate::apply::ApplyContext;
use crate::command::Evidence;
use crate::level::VERDICTS_LEVEL;
use crate::outcome::GateCause;
use crate::rows::{EventData, Gate, GateRow, PullNotice};
use crate::table::gates::{AssessmentRow, active_notice, deadline_key, gates_of, image_key};
use crate::table::read::ReadState;
use crate::table::scan::ReadScans as _;
use crate::table::space::{self, Space};
use crate::table::{Batch, Error};

/// These limits are part of format level 15. A command with this many events leaves further images to the gate queue.
const EVENTS_MAX: usize = 1_000;
/// The images of a package set that are searched for those without an assessment.
const IMAGES_MAX: usize = 10_000;

/// `None` for a cause that ends by itself. Rows and events store the text, so it must not change.
fn lasting_reason(cause: &GateCause) -> Option<String> {
    match cause {
        GateCause::Vulnerable { severity, advisory, .. } => Some(format!("{advisory} ({severity})")),
        GateCause::NotScanned { status, .. } => Some(format!("not fully scanned ({status})")),
        _ => None,
    }
}

impl ApplyContext<'_> {
    /// Makes a change that can affect the pulls of these platform images.
    pub(in crate::apply) fn with_notice(
        &mut self,
        repository: &RepositoryName,
        images: &[Digest],
        change: impl FnOnce(&mut Batch) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.meta.format_level < VERDICTS_LEVEL || images.is_empty() {
            return change(self.state);
        }
        let gates = self.pull_gates(repository)?;
        let mut passed = Vec::new();
        for image in images {
            passed.push(self.examiner(repository).scan_causes(&gates, image)?.is_some_and(|causes| causes.is_empty()));
        }
        change(self.state)?;
        for (image, has_passed) in images.iter().zip(passed) {
            if let Some(row) = self.assessment_with_tolerance(repository, image)? {
                let row = AssessmentRow { is_complete: false, graces: Vec::new(), ..row };
                self.state.put(image_key(Space::Assessments, repository, image), &row)?;
            }
            let notice = self.next_notice(&gates, repository, image, has_passed)?;
            self.write_notice(repository, image, notice.as_ref())?;
        }
        Ok(())
    }

    /// Brings the notice of an unchanged image up to date, as after a change of its gates or of the format level.
    pub(in crate::apply) fn review_notice(&mut self, repository: &RepositoryName, image: &Digest) -> Result<(), Error> {
        let is_due = self.state.contains_key(&image_key(Space::PullNotices, repository, image))?
            || self.assessment_with_tolerance(repository, image)?.is_some();
        if is_due { self.with_notice(repository, &[*image], |_| Ok(())) } else { Ok(()) }
    }

    /// The images that new findings of a package set would affect immediately. The others rely on their assessment
    /// of the document `findings` until it is replaced.
    pub(in crate::apply) fn unassessed_images(
        &self,
        repository: &RepositoryName,
        packages: &Digest,
        findings: Digest,
    ) -> Result<Vec<Digest>, Error> {
        let mut images = Vec::new();
        if !self.pull_gates(repository)?.is_empty() {
            for image in self.state.set_images(repository, packages, IMAGES_MAX)? {
                let last = self.examiner(repository).last_assessment(&image)?;
                images.extend(last.is_none_or(|row| row.assessment.findings != findings).then_some(image));
            }
        }
        Ok(images)
    }

    fn examiner<'a>(&'a self, repository: &'a RepositoryName) -> Examiner<'a, Batch> {
        let images = Images::stored(&*self.state, repository);
        Examiner { images, evidence: Evidence::NONE, wall_ms: self.proposal.wall_ms }
    }

    fn pull_gates(&self, repository: &RepositoryName) -> Result<Vec<GateRow>, Error> {
        let rows = gates_of(&*self.state, repository.as_str())?.into_iter().map(|(_, row)| row);
        Ok(rows.filter(|row| row.gate.pulls && !row.gate.observe).collect())
    }

    /// The assessment, if it tolerates new findings or a failed scan by the rules of level 14, which give no notice.
    fn assessment_with_tolerance(
        &self,
        repository: &RepositoryName,
        image: &Digest,
    ) -> Result<Option<AssessmentRow>, Error> {
        Ok(self.examiner(repository).last_assessment(image)?.filter(|row| row.is_complete || !row.graces.is_empty()))
    }

    fn next_notice(
        &mut self,
        gates: &[GateRow],
        repository: &RepositoryName,
        image: &Digest,
        has_passed: bool,
    ) -> Result<Option<PullNotice>, Error> {
        let examiner = self.examiner(repository);
        let Some(causes) = examiner.scan_causes(gates, image)? else { return Ok(None) };
        let running = active_notice(&*self.state, repository, image)?;
        if causes.is_empty() {
            // A refused image must not pass on an outdated assessment, and so earn a grace period.
            if !has_passed && running.is_none() && examiner.current_assessment(image)?.is_none() {
                self.state.delete(image_key(Space::Assessments, repository, image))?;
            }
            return Ok(None);
        }
        let notice = match running {
            Some(notice) => notice,
            None if has_passed && examiner.has_signatures(gates, image)? => PullNotice::default(),
            None => return Ok(None),
        };
        let Some(reason) = causes.iter().find_map(lasting_reason) else { return Ok(Some(notice)) };
        let ends_ms = match notice.ends_ms {
            None => self.announce_refusal(repository, image, &reason)?,
            announced => announced,
        };
        Ok(Some(PullNotice { ends_ms, reason }))
    }

    /// Returns the end of the grace period, or `None` if a later command has to start it.
    fn announce_refusal(
        &mut self,
        repository: &RepositoryName,
        image: &Digest,
        reason: &str,
    ) -> Result<Option<u64>, Error> {
        if self.events.len() >= EVENTS_MAX {
            return self.queue_gate_check(repository, image).map(|()| None);
        }
        let mut event = EventData::for_content(Kind::PullRefusalScheduled, repository, image);
        for digest in self.state.with_parents(repository, image)? {
            if event.tag.is_none() {
                event.tag = self.state.keys::<Tag>(&space::tagged_prefix(repository, &digest), None, 1)?.pop();
            }
        }
        self.events.push(EventData { name: reason.to_owned(), ..event });
        Ok(Some(self.now_ms() + Gate::GRACE_MS))
    }

    fn write_notice(
        &mut self,
        repository: &RepositoryName,
        image: &Digest,
        after: Option<&PullNotice>,
    ) -> Result<(), Error> {
        let key = image_key(Space::PullNotices, repository, image);
        let before: Option<PullNotice> = self.state.row(&key)?;
        if before.as_ref() == after {
            return Ok(());
        }
        if let Some(ends_ms) = before.and_then(|notice| notice.ends_ms) {
            self.state.delete(deadline_key(ends_ms, repository, image))?;
        }
        if let Some(ends_ms) = after.and_then(|notice| notice.ends_ms) {
            self.state.set(deadline_key(ends_ms, repository, image), after)?;
        }
        self.state.set(key, after)
    }
}
