//! Explains what the gates say about one image. It takes the steps of a pull, so a cache fetches what it lacks.

use std::time::Duration;

use boxed::boxed;
use domain::{Digest, Reference, RepositoryName};
use gates::{Explanation, SignatureCheck};
use state::outcome::GateCause as Cause;
use state::rows::Gate;
use state::view::{GateExemption, GateResult, Verdict};

use super::overrides;
use crate::parse::{parse_reference, parse_repository, parse_tag, require_image};
use crate::types::{
    CheckGateRequest, CheckGateResponse, CheckedSignature, GateCause, GateDecision, GateOverride, GateVerdict,
};
use crate::{Context, Error, Visibility};

/// For signatures and findings that another region holds.
const WAIT: Duration = Duration::from_secs(5);
/// For each gate. An index can have a cause for each of its children.
const CAUSES_MAX: usize = 50;

/// A cache fetches only for a caller who may pull.
#[boxed]
pub async fn check(context: &Context, request: CheckGateRequest) -> Result<CheckGateResponse, Error> {
    // Security control: verdict-visibility
    context.visible_repository(&request.repository)?;
    let services = context.services();
    let repository = parse_repository(&request.repository)?;
    let may_fetch = context.viewer().is_operator() || context.viewer().permissions(&repository).actions.pull;
    let tag = (!request.tag.is_empty()).then(|| parse_tag(&request.tag)).transpose()?;
    let reference = parse_reference(&request.reference)?;
    let source = services.cache.source(&repository)?.filter(|_| may_fetch);
    let mut view = context.view().clone();
    let mut failure = None;
    let digest = if let Some(source) = source {
        let digest = services.cache.resolve(&repository, &reference).await?.digest;
        failure = services.cache.prepare_check(&source, digest).await.err();
        view = services.metadata.local_view()?;
        digest
    } else {
        require_image(&view, &repository, &reference, "a refused push is not stored; push the image by digest first")?
    };
    let pulled_tag = if let Reference::Tag(tag) = &reference { Some(tag) } else { None };
    let Explanation { promotion, is_undecided, pull, signatures, mut problems, now_ms } =
        services.gates.explain(&view, &repository, digest, pulled_tag, tag.as_ref(), WAIT).await?;
    let is_vulnerable = |gate: &GateResult| gate.causes.iter().any(|cause| matches!(cause, Cause::Vulnerable { .. }));
    let is_pull_decided = if pull.is_allowed() {
        !view.cached_platforms(&repository, &digest)?.is_empty()
    } else {
        pull.gates.iter().any(is_vulnerable)
    };
    match failure {
        Some(error) if !is_pull_decided => return Err(error.into()),
        Some(error) => problems.push(format!("only the cached parts of the image were examined: {error}")),
        None => {}
    }
    if is_undecided && pull.is_allowed() {
        let message = format!("the gates cannot decide on the promotion yet: {}", problems.join("; "));
        return Err(Error::unavailable(message, "retry, or use another region"));
    }
    let subject = Subject { repository, digest, now_ms, visibility: context.visibility().clone() };
    Ok(CheckGateResponse {
        repository: subject.repository.to_string(),
        digest: digest.to_string(),
        allowed: promotion.is_allowed() && pull.is_allowed(),
        promotion: Some(subject.describe(&promotion)),
        pull: Some(subject.describe(&pull)),
        signatures: signatures.into_iter().map(describe_signature).collect(),
        problems,
    })
}

fn describe_signature(SignatureCheck { manifest, signers, reason }: SignatureCheck) -> CheckedSignature {
    CheckedSignature { manifest: manifest.to_string(), signers, reason }
}

fn result_code(verdict: &Verdict) -> &'static str {
    match &verdict.exemption {
        Some(GateExemption::Override(_)) => "overridden",
        Some(GateExemption::Attachment { .. }) => "exempt",
        None if verdict.gates.is_empty() => "ungated",
        None if !verdict.is_allowed() => "refused",
        None if verdict.gates.iter().any(|gate| !gate.causes.is_empty()) => "observed",
        None => "allowed",
    }
}

/// The image that the verdicts are about.
struct Subject {
    repository: RepositoryName,
    digest: Digest,
    /// Cluster time.
    now_ms: u64,
    visibility: Visibility,
}

impl Subject {
    fn describe(&self, verdict: &Verdict) -> GateVerdict {
        let active_override = match &verdict.exemption {
            Some(GateExemption::Override(row)) => {
                let author = self.visibility.author(&row.changed.actor);
                Some(GateOverride { author, ..overrides::describe(&self.repository, &self.digest, row, self.now_ms) })
            }
            _ => None,
        };
        let gates = verdict.gates.iter().map(|gate| self.describe_gate(gate)).collect();
        GateVerdict { result: result_code(verdict).to_owned(), gates, active_override }
    }

    fn describe_gate(&self, gate: &GateResult) -> GateDecision {
        GateDecision {
            prefix: Gate::prefix_of(&gate.prefix).to_owned(),
            team: Gate::is_team(&gate.prefix),
            observed: gate.is_observed,
            signer: gate.signer.clone().unwrap_or_default(),
            parent: gate.parent.map(|parent| parent.to_string()).unwrap_or_default(),
            grace_ends_in_ms: gate.grace_ends_ms.map(|ends_ms| ends_ms.saturating_sub(self.now_ms)),
            causes: gate.causes.iter().take(CAUSES_MAX).map(|cause| self.describe_cause(cause)).collect(),
        }
    }

    fn describe_cause(&self, cause: &Cause) -> GateCause {
        let next_step = match cause {
            // The usual advice is to run this check.
            Cause::Unsigned { .. } => "sign the image with cosign, or ask an operator for an override".to_owned(),
            _ => cause.remedy(&self.repository, &self.digest),
        };
        GateCause { code: cause.code().to_owned(), message: cause.to_string(), next_step }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_enforcing_gate_with_a_cause_refuses() {
        let passing = GateResult::default();
        let failing = GateResult { causes: vec![Cause::ScanningOff], ..GateResult::default() };
        let observing = GateResult { is_observed: true, ..failing.clone() };
        for (gates, expected) in [
            (vec![], "ungated"),
            (vec![passing.clone()], "allowed"),
            (vec![passing.clone(), observing.clone()], "observed"),
            (vec![passing, observing, failing], "refused"),
        ] {
            assert_eq!(result_code(&Verdict { gates, exemption: None }), expected);
        }
    }
}
