//! Decides whether an image passes the gates. `apply`, the pull gate and every report use this one function of the
//! state, so they always agree.
//!
//! A promotion needs current facts. A pull relies on the last assessment, so that an outage of the workers or the
//! leader stops no service.

use std::collections::BTreeSet;

use domain::{Digest, RepositoryName, Severity};

use super::images::Images;
use super::query::{GateExemption, GatePurpose, GateResult, MissingFacts, Verdict};
use crate::apply::attached_tags::companion_subject;
use crate::command::Evidence;
use crate::glob;
use crate::outcome::GateCause;
use crate::rows::{
    ActiveBlock, Assessment, FindingCounts, Gate, GateRow, OpenFindings, ScanDatabase, ScanStatus, SignatureFact,
};
use crate::table::Error;
use crate::table::blocks::block_of;
use crate::table::gates::{
    AssessmentRow, active_notice, active_override, cluster_time_ms, image_key, signature_key, signer_revision,
};
use crate::table::read::ReadState;
use crate::table::scan::ReadScans as _;
use crate::table::space::Space;

pub(crate) struct Examiner<'a, S> {
    pub(crate) images: Images<'a, S>,
    pub(crate) evidence: &'a Evidence,
    /// Unix time, for the age of the database.
    pub(crate) wall_ms: u64,
}

/// What one gate asks of the scans.
struct ScanRule<'a> {
    gate: &'a Gate,
    severity: Severity,
    is_pull: bool,
    database: ScanDatabase,
}

pub(super) fn applies_to(gate: &Gate, purpose: GatePurpose<'_>) -> bool {
    match purpose {
        GatePurpose::Promotion(Some(tag)) => glob::selects(&gate.tags, tag.as_str()),
        GatePurpose::Promotion(None) => !gate.tags.is_empty(),
        GatePurpose::Pull(_) => gate.pulls,
    }
}

/// Signatures are stored by digest or under companion tags. Any other tag could make a runtime use the manifest.
pub(super) fn may_hold_attachment(purpose: GatePurpose<'_>) -> bool {
    match purpose {
        GatePurpose::Promotion(None) => false,
        GatePurpose::Pull(None) => true,
        // Security control: gate-attachment-tag
        GatePurpose::Promotion(Some(tag)) | GatePurpose::Pull(Some(tag)) => companion_subject(tag).is_some(),
    }
}

/// True if the assessment is well-formed, and made from the image's findings and the exceptions as they are now.
fn is_current(
    state: &impl ReadState,
    repository: &RepositoryName,
    image: &Digest,
    assessment: &Assessment,
) -> Result<bool, Error> {
    let set = state.image_findings(repository, image)?.and_then(|(_, set)| set);
    let now_ms = cluster_time_ms(state)?;
    // Security control: gate-exception-expiry
    let is_unexpired = assessment.expires_ms.is_none_or(|expires_ms| now_ms < expires_ms);
    Ok(is_unexpired
        && set.is_some_and(|set| set.findings.document == assessment.findings)
        && state.exceptions_revision(repository)? == assessment.exceptions
        && assessment.open.len() <= OpenFindings::GROUPS_MAX
        && assessment.open.iter().all(|open| open.advisory.len() <= OpenFindings::ADVISORY_BYTES_MAX))
}

impl ScanRule<'_> {
    /// Exceptions only remove findings, so such an image needs no assessment.
    fn is_met_by(&self, counts: &FindingCounts) -> bool {
        let counts = if self.gate.fixable { counts.fixable } else { counts.all };
        counts[self.severity as usize..].iter().all(|count| *count == 0)
    }

    fn unscanned(&self, image: &Digest, status: ScanStatus) -> Option<GateCause> {
        match status {
            ScanStatus::Scanned => None,
            ScanStatus::Pending if self.database.active.is_none() => Some(GateCause::ScanningOff),
            ScanStatus::Pending => Some(GateCause::ScanPending { image: *image }),
            _ if self.gate.allow_unscanned => None,
            _ => Some(GateCause::NotScanned { image: *image, status: status.to_string() }),
        }
    }
}

impl<S: ReadState> Examiner<'_, S> {
    /// Every gate that applies must pass, so that a longer prefix cannot weaken a shorter one.
    pub(crate) fn verdict(
        &self,
        gates: &[(String, GateRow)],
        image: &Digest,
        purpose: GatePurpose<'_>,
    ) -> Result<Verdict, Error> {
        let mut verdict = Verdict::default();
        // Security control: block-has-no-exemption
        if let Some(ActiveBlock { reason, .. }) = block_of(self.images.state, self.images.repository, image)? {
            verdict.gates.push(GateResult { causes: vec![GateCause::Blocked { reason }], ..GateResult::default() });
            return Ok(verdict);
        }
        for (prefix, row) in gates.iter().filter(|(_, row)| applies_to(&row.gate, purpose)) {
            let result = match purpose {
                GatePurpose::Promotion(_) => self.examine(&row.gate, image, None)?,
                GatePurpose::Pull(_) => self.examine_pull(row, image)?,
            };
            verdict.gates.push(GateResult { prefix: prefix.clone(), ..result });
        }
        if verdict.gates.iter().any(|gate| !gate.causes.is_empty()) {
            verdict.exemption = self.exemption(image, purpose)?;
        }
        Ok(verdict)
    }

    fn exemption(&self, image: &Digest, purpose: GatePurpose<'_>) -> Result<Option<GateExemption>, Error> {
        if let Some(row) = active_override(self.images.state, self.images.repository, image)? {
            return Ok(Some(GateExemption::Override(row)));
        }
        let layers = if may_hold_attachment(purpose) { self.images.attachment_layers(image)? } else { None };
        Ok(layers.map(|unverified_layers| GateExemption::Attachment { unverified_layers }))
    }

    /// Until the leader has collected the facts for new settings, they refuse only what the earlier ones refuse.
    fn examine_pull(&self, row: &GateRow, image: &Digest) -> Result<GateResult, Error> {
        let mut result = self.examine_with_parents(row, &row.gate, image)?;
        if !row.is_ready() && !result.is_observed {
            result.is_observed = match row.checked.as_ref().filter(|checked| checked.pulls && !checked.observe) {
                Some(checked) => {
                    !result.causes.is_empty() && self.examine_with_parents(row, checked, image)?.causes.is_empty()
                }
                None => true,
            };
        }
        Ok(result)
    }

    /// A runtime pulls the child of an index by its digest, and usually only the index is signed.
    fn examine_with_parents(&self, row: &GateRow, gate: &Gate, image: &Digest) -> Result<GateResult, Error> {
        let own = self.examine(gate, image, Some(row))?;
        if own.causes.is_empty() {
            return Ok(own);
        }
        // An index can pass without a scan of a child that it lists as an attachment, so it only lends its signature.
        // Security control: gate-child-scan
        let lacks_only_signature = own.causes.iter().all(|cause| matches!(cause, GateCause::Unsigned { .. }));
        for parent in self.images.ancestors(image)? {
            let result = self.examine(gate, &parent, Some(row))?;
            if lacks_only_signature && result.causes.is_empty()
                || active_override(self.images.state, self.images.repository, &parent)?.is_some()
            {
                // The result of a cached index leaves out the scans.
                let grace_ends_ms = result.grace_ends_ms.or(own.grace_ends_ms);
                return Ok(GateResult { parent: Some(parent), causes: Vec::new(), grace_ends_ms, ..result });
            }
        }
        Ok(own)
    }

    /// `pull` is the gate's row for a pull, and `None` for a promotion.
    fn examine(&self, gate: &Gate, image: &Digest, pull: Option<&GateRow>) -> Result<GateResult, Error> {
        let mut result = GateResult { is_observed: gate.observe, ..GateResult::default() };
        for signer in &gate.signed_by {
            if self.is_signed_by(image, signer)? || self.awaits_verification(pull, image, signer)? {
                result.signer = Some(signer.clone());
                break;
            }
        }
        if result.signer.is_none() && !gate.signed_by.is_empty() {
            result.causes.push(GateCause::Unsigned { signers: gate.signed_by.clone() });
        }
        if let Some(severity) = gate.deny
            && (pull.is_none() || self.images.cached_platforms(image)?.is_none())
        {
            let database = self.images.state.scan_database()?;
            let rule = ScanRule { gate, severity, is_pull: pull.is_some(), database };
            self.examine_scans(&rule, image, &mut result)?;
        }
        Ok(result)
    }

    fn is_signed_by(&self, image: &Digest, signer: &str) -> Result<bool, Error> {
        let stored = self.images.state.row(&signature_key(self.images.repository, image, signer))?;
        let offered = self.evidence.signatures.iter().filter(|item| item.image == *image && item.signer == signer);
        for fact in offered.map(|item| item.fact).chain(stored) {
            if self.images.is_valid(image, signer, &fact)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// True for a pull if the signature was valid under an earlier trusted root, and the pass has not ended.
    fn awaits_verification(&self, pull: Option<&GateRow>, image: &Digest, signer: &str) -> Result<bool, Error> {
        let Images { state, repository, .. } = self.images;
        let entry = pull.and_then(|row| row.reverifying.iter().find(|(name, _)| name == signer));
        let Some((_, oldest)) = entry else { return Ok(false) };
        let Some(fact) = state.row::<SignatureFact>(&signature_key(repository, image, signer))? else {
            return Ok(false);
        };
        Ok(fact.signer_revision >= *oldest
            && signer_revision(state, signer)?.is_some()
            && self.images.is_attached(&fact.manifest, image)?)
    }

    fn is_allowed_artifact(&self, rule: &ScanRule<'_>, manifest: &Digest) -> Result<bool, Error> {
        Ok(rule.gate.allow_artifacts && self.images.is_artifact(manifest)?)
    }

    fn examine_scans(&self, rule: &ScanRule<'_>, image: &Digest, result: &mut GateResult) -> Result<(), Error> {
        if self.is_allowed_artifact(rule, image)? {
            return Ok(());
        }
        if !rule.is_pull && rule.database.active.is_none() {
            result.causes.push(GateCause::ScanningOff);
            return Ok(());
        }
        if !rule.is_pull && !rule.gate.allow_unscanned && rule.database.is_stale(self.wall_ms) {
            result.causes.push(GateCause::DatabaseStale);
        }
        let Some(platforms) = self.images.platforms(image)? else {
            result.causes.push(GateCause::TooManyImages);
            return Ok(());
        };
        for platform in &platforms.images {
            self.examine_with_notice(rule, platform, result)?;
        }
        result.causes.extend(platforms.disguised.iter().filter_map(|at| rule.unscanned(at, ScanStatus::Unsupported)));
        // A missing child cannot be pulled. It could be pushed after a promotion, though. The image itself is missing
        // if it was deleted after a pull had read it.
        if !rule.is_pull && !rule.gate.allow_unscanned || platforms.missing.contains(image) {
            result.causes.extend(platforms.missing.iter().map(|image| GateCause::MissingImage { image: *image }));
        }
        Ok(())
    }

    fn examine_with_notice(&self, rule: &ScanRule<'_>, image: &Digest, result: &mut GateResult) -> Result<(), Error> {
        let earlier = result.causes.len();
        self.examine_platform(rule, image, result)?;
        if rule.is_pull
            && result.causes.len() > earlier
            && let Some(notice) = active_notice(self.images.state, self.images.repository, image)?
        {
            result.causes.truncate(earlier);
            result.grace_ends_ms = result.grace_ends_ms.into_iter().chain(notice.ends_ms).min();
        }
        Ok(())
    }

    /// Why these gates would refuse the pull of a signed platform image that has no notice. `None` unless the image is
    /// live and has a scan row.
    pub(super) fn scan_causes(&self, gates: &[GateRow], image: &Digest) -> Result<Option<Vec<GateCause>>, Error> {
        let Images { state, repository, .. } = self.images;
        if state.image_scan(repository, image)?.is_none_or(|scan| scan.is_trashed) {
            return Ok(None);
        }
        let mut result = GateResult::default();
        for GateRow { gate, .. } in gates {
            let Some(severity) = gate.deny else { continue };
            let rule = ScanRule { gate, severity, is_pull: true, database: state.scan_database()? };
            self.examine_platform(&rule, image, &mut result)?;
        }
        Ok(Some(result.causes))
    }

    /// False if one of these gates refuses the pull for lack of a signature.
    pub(super) fn has_signatures(&self, gates: &[GateRow], image: &Digest) -> Result<bool, Error> {
        for row in gates.iter().filter(|row| row.is_ready()) {
            if !self.examine_with_parents(row, &Gate { deny: None, ..row.gate.clone() }, image)?.causes.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn examine_platform(&self, rule: &ScanRule<'_>, image: &Digest, result: &mut GateResult) -> Result<(), Error> {
        if self.is_allowed_artifact(rule, image)? {
            return Ok(());
        }
        let Images { state, repository, .. } = self.images;
        let (scan, set) = state.image_findings(repository, image)?.unwrap_or_default();
        let is_outdated = set.as_ref().is_some_and(|set| set.generation < rule.database.generation);
        let status = match scan.effective_status() {
            ScanStatus::Pending | ScanStatus::Failed
                if rule.is_pull && self.last_assessment(image)?.is_some_and(|row| row.is_complete) =>
            {
                ScanStatus::Scanned
            }
            ScanStatus::Scanned if is_outdated && !rule.is_pull && !rule.gate.allow_unscanned => ScanStatus::Pending,
            status => status,
        };
        if let Some(cause) = rule.unscanned(image, status) {
            result.causes.push(cause);
            return Ok(());
        }
        let has_nothing_to_deny = match &set {
            Some(set) => rule.is_met_by(&set.findings.counts),
            None => status != ScanStatus::Scanned,
        };
        if has_nothing_to_deny {
            return Ok(());
        }
        let row = match self.current_assessment(image)? {
            None if rule.is_pull => self.last_assessment(image)?,
            current => current,
        };
        let Some(row) = row else {
            result.causes.push(GateCause::Unassessed { image: *image });
            return Ok(());
        };
        let denied = row.assessment.denied(rule.severity, rule.gate.fixable);
        let Some(worst) = denied.first() else { return Ok(()) };
        let grace = row.grace(rule.severity, rule.gate.fixable).filter(|_| rule.is_pull);
        let now_ms = cluster_time_ms(state)?;
        if let Some(ends_ms) = grace.map(|grace| grace.since_ms + Gate::GRACE_MS).filter(|ends_ms| now_ms < *ends_ms) {
            result.grace_ends_ms = Some(result.grace_ends_ms.map_or(ends_ms, |other| other.min(ends_ms)));
            return Ok(());
        }
        result.causes.push(GateCause::Vulnerable {
            image: *image,
            severity: worst.severity,
            count: denied.iter().fold(0, |sum: u32, open| sum.saturating_add(open.count)),
            advisory: worst.advisory.clone(),
        });
        Ok(())
    }

    pub(super) fn last_assessment(&self, image: &Digest) -> Result<Option<AssessmentRow>, Error> {
        self.images.state.row(&image_key(Space::Assessments, self.images.repository, image))
    }

    /// The row that the evidence would leave, if it is current.
    pub(super) fn current_assessment(&self, image: &Digest) -> Result<Option<AssessmentRow>, Error> {
        let Images { state, repository, .. } = self.images;
        let last = self.last_assessment(image)?;
        for (_, offered) in self.evidence.assessments.iter().filter(|(digest, _)| digest == image) {
            if is_current(state, repository, image, offered)? {
                let scan = state.image_findings(repository, image)?;
                let is_complete = scan.is_some_and(|(scan, _)| scan.status == ScanStatus::Scanned);
                let row = AssessmentRow::after(last.as_ref(), offered.clone(), is_complete, cluster_time_ms(state)?);
                return Ok(Some(row));
            }
        }
        match last {
            Some(row) if is_current(state, repository, image, &row.assessment)? => Ok(Some(row)),
            _ => Ok(None),
        }
    }

    pub(crate) fn missing_facts(&self, gates: &[&Gate], image: &Digest) -> Result<MissingFacts, Error> {
        let Images { state, repository, .. } = self.images;
        let mut missing = MissingFacts::default();
        for signer in BTreeSet::from_iter(gates.iter().flat_map(|gate| &gate.signed_by)) {
            if !self.is_signed_by(image, signer)? {
                missing.signers.push(signer.clone());
            }
        }
        if gates.iter().all(|gate| gate.deny.is_none()) {
            return Ok(missing);
        }
        for platform in self.images.platforms(image)?.unwrap_or_default().images {
            if let Some((_, Some(set))) = state.image_findings(repository, &platform)?
                && self.current_assessment(&platform)?.is_none()
            {
                missing.assessments.push((platform, set.findings.document));
            }
        }
        Ok(missing)
    }
}
