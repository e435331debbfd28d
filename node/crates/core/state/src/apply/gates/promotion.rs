//! Checks tag moves against the gates. Only a push and a restore can point a tag to an image, and both come here.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, Tag};

use super::images::Images;
use super::query::{GateExemption, GatePurpose, GateQuery, Verdict};
use super::verdict::{Examiner, applies_to, may_hold_attachment};
use crate::apply::validate_put::CurrentTags;
use crate::apply::{ApplyContext, ApplyError};
use crate::command::details::prefix_or_all;
use crate::command::{Evidence, Ingest, PutManifest};
use crate::outcome::{GateDenial, Refusal};
use crate::rows::GateRow;
use crate::table::Error;
use crate::table::gates::gates_of;
use crate::table::read::ReadState;

/// Checks the tag moves of one command.
pub(in crate::apply) struct Promotions<'a, S> {
    examiner: Examiner<'a, S>,
    gates: Vec<(String, GateRow)>,
    /// By image and by what matters about the tag, so that many tags of one image cost little.
    verdicts: BTreeMap<(Digest, Vec<bool>), Verdict>,
}

impl<'a, S: ReadState> Promotions<'a, S> {
    pub(in crate::apply) fn new(images: Images<'a, S>, evidence: &'a Evidence, wall_ms: u64) -> Result<Self, Error> {
        let gates = gates_of(images.state, images.repository.as_str())?;
        Ok(Promotions { examiner: Examiner { images, evidence, wall_ms }, gates, verdicts: BTreeMap::new() })
    }

    pub(in crate::apply) fn denial(&mut self, tag: &Tag, digest: Digest) -> Result<Option<GateDenial>, Error> {
        let purpose = GatePurpose::Promotion(Some(tag));
        let selections = self.gates.iter().map(|(_, row)| applies_to(&row.gate, purpose));
        let traits = selections.chain([may_hold_attachment(purpose)]).collect();
        let verdict = match self.verdicts.entry((digest, traits)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(self.examiner.verdict(&self.gates, &digest, purpose)?),
        };
        Ok(verdict.denial(&GateQuery::new(self.examiner.images.repository, digest, purpose)))
    }

    /// Names the override and the observing gates that let failing images through. Audit records store these details.
    fn audit_details(&self) -> Vec<(&'static str, String)> {
        let mut reason = None;
        let mut observers = BTreeSet::new();
        for Verdict { gates, exemption } in self.verdicts.values() {
            match exemption {
                Some(GateExemption::Override(row)) => reason = Some(row.reason.clone()),
                Some(GateExemption::Attachment { .. }) => {}
                None => {
                    let failed = gates.iter().filter(|gate| !gate.causes.is_empty());
                    observers.extend(failed.map(|gate| gate.prefix.as_str()));
                }
            }
        }
        let observers: Vec<&str> = observers.into_iter().map(prefix_or_all).collect();
        let observers = (!observers.is_empty()).then(|| observers.join(" "));
        let details = [("override", reason), ("observed-by", observers)];
        details.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

impl ApplyContext<'_> {
    /// A tag that already points to the image does not move.
    pub(in crate::apply) fn check_gates(&mut self, put: &PutManifest, tags: &CurrentTags) -> Result<(), ApplyError> {
        // A cache's tags follow its upstream, and its signatures arrive only after the image has been pulled.
        if tags.is_empty() || matches!(self.ingest(), Some(Ingest::Cache { .. })) {
            return Ok(());
        }
        let images = Images { put: Some(put), ..Images::stored(&*self.state, &put.repository) };
        let mut promotions = Promotions::new(images, &self.proposal.source.evidence, self.proposal.wall_ms)?;
        for (tag, _) in tags.iter().filter(|(_, row)| row.as_ref().is_none_or(|row| row.digest != put.digest)) {
            if let Some(denial) = promotions.denial(tag, put.digest)? {
                return Err(Refusal::from(denial).into());
            }
        }
        self.gate_details = promotions.audit_details();
        Ok(())
    }
}
