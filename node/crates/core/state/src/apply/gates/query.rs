//! What gates are asked about an image, and what they answer.

use domain::{Digest, RepositoryName, Tag};

use crate::command::{Evidence, PutManifest};
use crate::outcome::{GateCause, GateDenial};
use crate::rows::GateOverride;

/// Reasons in one [`GateDenial`].
const REASONS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatePurpose<'a> {
    /// Moving this tag to the image. `None` stands for a tag that every gate with tags guards.
    Promotion(Option<&'a Tag>),
    /// Reading the manifest, by this tag or by its digest.
    Pull(Option<&'a Tag>),
}

#[derive(Clone, Copy, Debug)]
pub struct GateQuery<'a> {
    pub repository: &'a RepositoryName,
    pub digest: Digest,
    pub purpose: GatePurpose<'a>,
    /// Facts that are not stored yet.
    pub evidence: &'a Evidence,
    /// The push of the image, which may not be stored yet.
    pub put: Option<&'a PutManifest>,
}

impl<'a> GateQuery<'a> {
    /// A query about a stored image and its stored facts.
    pub fn new(repository: &'a RepositoryName, digest: Digest, purpose: GatePurpose<'a>) -> Self {
        GateQuery { repository, digest, purpose, evidence: Evidence::NONE, put: None }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The gates that apply, longest prefix first.
    pub gates: Vec<GateResult>,
    /// Set only if a gate has a cause.
    pub exemption: Option<GateExemption>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GateResult {
    pub prefix: String,
    /// The causes refuse nothing, because the gate only observes, or has not finished its first pass for pulls.
    pub is_observed: bool,
    /// The signer whose signature counts.
    pub signer: Option<String>,
    /// For a pull, the index that passes in place of the image.
    pub parent: Option<Digest>,
    /// For a pull, the cluster time at which the grace period ends.
    pub grace_ends_ms: Option<u64>,
    pub causes: Vec<GateCause>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GateExemption {
    Override(GateOverride),
    /// The manifest is a signature or attestation, or an index of those.
    Attachment {
        /// A runtime might unpack these layers. The exemption is only sound if they are text.
        unverified_layers: Vec<Digest>,
    },
}

impl Verdict {
    pub fn is_allowed(&self) -> bool {
        self.exemption.is_some() || self.gates.iter().all(|gate| gate.is_observed || gate.causes.is_empty())
    }

    /// `None` if the verdict allows the query.
    pub fn denial(&self, query: &GateQuery<'_>) -> Option<GateDenial> {
        self.collect_denial(query, false)
    }

    /// What the gates that only observe would refuse.
    pub fn observed_denial(&self, query: &GateQuery<'_>) -> Option<GateDenial> {
        self.collect_denial(query, true)
    }

    fn collect_denial(&self, query: &GateQuery<'_>, is_observed: bool) -> Option<GateDenial> {
        let gates = self.gates.iter().filter(|gate| gate.is_observed == is_observed && self.exemption.is_none());
        let reasons = gates.flat_map(|gate| gate.causes.iter().map(|cause| (gate.prefix.clone(), cause.clone())));
        let reasons: Vec<(String, GateCause)> = reasons.take(REASONS_MAX).collect();
        if reasons.is_empty() {
            return None;
        }
        let tag = match query.purpose {
            GatePurpose::Promotion(tag) => tag.cloned(),
            GatePurpose::Pull(_) => None,
        };
        Some(GateDenial { repository: query.repository.clone(), digest: query.digest, tag, reasons })
    }
}

/// What a node has to find out before the gates over an image know everything about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingFacts {
    /// The gates' signers that have no valid signature fact.
    pub signers: Vec<String>,
    /// The runnable manifests that have no current assessment, each with its findings document.
    pub assessments: Vec<(Digest, Digest)>,
}
