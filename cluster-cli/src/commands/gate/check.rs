//! `gate check`: explains the verdicts on an image.

use clap::Args;
use domain::Tag;
use domain::text::escape;
use policy::describe_prefix;
use proto::admin::{CheckGateRequest, CheckGateResponse, GateDecision, GateVerdict};

use crate::commands::image::{Image, image};
use crate::commands::listing::{QUERY, require_current};
use crate::output::{Style, errln, units};
use crate::value_parsers::tag;
use crate::{Client, CommonArgs, Failure};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli gate check team/api:v1
  cluster-cli gate check team/api@sha256:… --tag prod-eu --json")]
pub(crate) struct GateCheck {
    /// REPOSITORY:TAG or REPOSITORY@DIGEST
    #[arg(value_name = "IMAGE", value_parser = image)]
    image: Image,
    /// The tag that would move to the image. Default: one that every gate guards
    #[arg(long, value_name = "TAG", value_parser = tag)]
    tag: Option<Tag>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(GateCheck { image, tag, common }: GateCheck) -> Result<(), Failure> {
    let request = CheckGateRequest {
        repository: image.repository.to_string(),
        reference: image.reference.clone(),
        tag: tag.map(|tag| tag.to_string()).unwrap_or_default(),
    };
    let response = common.endpoints.call(QUERY, &request, Client::check_gate).await?;
    common.output.print(&response, |colour| render(&response, colour))?;
    response.problems.iter().for_each(|problem| errln!("warning: {}", escape(problem)));
    require_current(&common.endpoints).await?;
    if response.allowed {
        return Ok(());
    }
    let refusals = [&response.promotion, &response.pull].into_iter().flatten().filter(|it| it.result == "refused");
    let enforcing = refusals.flat_map(|verdict| &verdict.gates).filter(|gate| !gate.observed);
    let (cause, hint) = match enforcing.flat_map(|gate| &gate.causes).next() {
        Some(cause) => (format!(": {}", cause.message), cause.next_step.as_str()),
        None => (String::new(), ""),
    };
    Err(Failure::refused(format!("a gate refuses {image}{cause}"), hint))
}

fn render(response: &CheckGateResponse, colour: bool) -> String {
    let mut text = format!("{}@{}\n", response.repository, response.digest);
    for (label, verdict) in [("Promotion", &response.promotion), ("Pull", &response.pull)] {
        let Some(verdict) = verdict else { continue };
        text += &format!("\n{label}: {}\n", describe_result(verdict, colour));
        for gate in &verdict.gates {
            if let Some(block) = gate.causes.iter().find(|cause| cause.code == "blocked") {
                text += &format!("  {}\n", escape(&block.message));
                continue;
            }
            let mode = if gate.observed { " (not enforced)" } else { "" };
            for line in describe_gate(gate) {
                let kind = if gate.team { "team gate" } else { "gate" };
                text += &format!("  {kind} for {}{mode}: {}\n", describe_prefix(&gate.prefix), escape(&line));
            }
        }
    }
    if !response.signatures.is_empty() {
        text += "\nSignatures:\n";
        for signature in &response.signatures {
            let result = match signature.signers.as_slice() {
                [] => format!("skipped: {}", signature.reason),
                signers => format!("verified for {}", signers.join(", ")),
            };
            text += &format!("  {}  {}\n", signature.manifest, escape(&result));
        }
    }
    text
}

fn describe_result(verdict: &GateVerdict, colour: bool) -> String {
    if let Some(active) = &verdict.active_override {
        let remaining = units::duration_ms(active.expires_in_ms);
        let result = Style::Warn.paint("allowed by an override", colour);
        return format!("{result} for another {remaining}, by {}: {}", escape(&active.author), escape(&active.reason));
    }
    match verdict.result.as_str() {
        "ungated" => "allowed, because no gate applies".to_owned(),
        "exempt" => "allowed, because it is a signature or attestation".to_owned(),
        "observed" => Style::Warn.paint("allowed, but would be refused", colour),
        "allowed" => Style::Good.paint("allowed", colour),
        other => Style::Bad.paint(other, colour),
    }
}

/// At least one line.
fn describe_gate(gate: &GateDecision) -> Vec<String> {
    let mut lines = Vec::new();
    if !gate.parent.is_empty() {
        lines.push(format!("it passes as a part of the index {}", gate.parent));
    }
    if !gate.signer.is_empty() {
        lines.push(format!("it is signed by `{}`", gate.signer));
    }
    if let Some(remaining_ms) = gate.grace_ends_in_ms {
        lines.push(format!("its scan fails the gate; pulls will be refused in {}", units::duration_ms(remaining_ms)));
    }
    lines.extend(gate.causes.iter().map(|cause| cause.message.clone()));
    if lines.is_empty() {
        lines.push("it passes".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use proto::admin::{CheckedSignature, GateCause, GateOverride};

    use super::*;

    #[test]
    fn report_has_each_cause_and_skipped_signature_on_one_line() {
        let cause = GateCause { message: "it has no valid signature".to_owned(), ..GateCause::default() };
        let gate = GateDecision { prefix: "team".to_owned(), causes: vec![cause], ..GateDecision::default() };
        let refused = GateVerdict { result: "refused".to_owned(), gates: vec![gate], active_override: None };
        let active = GateOverride { reason: "urgent\nPull: allowed".to_owned(), ..GateOverride::default() };
        let response = CheckGateResponse {
            pull: Some(GateVerdict { active_override: Some(active), ..refused.clone() }),
            promotion: Some(refused),
            signatures: vec![CheckedSignature { reason: "it is malformed".to_owned(), ..CheckedSignature::default() }],
            ..CheckGateResponse::default()
        };
        let text = render(&response, false);
        assert!(text.contains("Promotion: refused\n  gate for `team`: it has no valid signature\n"), "{text}");
        assert!(text.ends_with("skipped: it is malformed\n") && text.matches("\nPull: ").count() == 1, "{text}");
    }
}
