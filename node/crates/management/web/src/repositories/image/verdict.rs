//! What the gates over an image say about it, and why.

use admin::images::inventory::PAGE_WAIT;
use admin::types::values::{Gate, GateCause, GateExemption, GateResult, Verdict};
use api::resources::scan::verdicts::{self, Explanation};
use domain::{Digest, RepositoryName};
use maud::{Html, html};

use crate::repositories::parts;
use crate::{PageRequest, Tone, ui};

const TITLE: &str = "Gates";
/// For each of a gate's causes, and of the signatures that do not count.
const REASONS_MAX: usize = 10;

/// Empty unless a gate covers the image. A failure stays inside the card.
pub(super) async fn card(request: &PageRequest, repository: &str, digest: &str) -> Html {
    let (Ok(repository), Ok(digest)) = (RepositoryName::parse(repository), Digest::parse(digest)) else {
        return html! {};
    };
    let body = match verdicts::explain(&request.api, &repository, digest, PAGE_WAIT).await {
        Ok(Some(explanation)) => body(&repository, &digest, &explanation),
        Ok(None) => return html! {},
        Err(error) => ui::notice(Tone::WARNING, "The verdict cannot be shown", &ui::sentence(&error.message), ""),
    };
    ui::card(TITLE, body)
}

fn body(repository: &RepositoryName, digest: &Digest, explanation: &Explanation) -> Html {
    let purposes = [("Promotion to a gated tag", &explanation.promotion), ("Pulls", &explanation.pull)];
    let purposes = purposes.into_iter().filter(|(_, verdict)| !verdict.gates.is_empty());
    let mut facts = Vec::from_iter(purposes.map(|(label, verdict)| (label, describe(repository, digest, verdict))));
    if let Some(ends_ms) = explanation.pull.gates.iter().filter_map(|gate| gate.grace_ends_ms).min() {
        let remaining = ui::duration(ends_ms.saturating_sub(explanation.now_ms));
        facts.push(("Grace period", html! { "The scan fails a gate. Pulls will be refused in " (remaining) "." }));
    }
    if !explanation.signatures.is_empty() {
        let signatures = html! {
            @for check in explanation.signatures.iter().take(REASONS_MAX) {
                p {
                    (parts::digest_link(repository.as_str(), &check.manifest.to_string())) " "
                    @if check.signers.is_empty() { "does not count: " (ui::prose(&check.reason)) }
                    @else { "is verified for " (ui::text(&check.signers.join(", "))) }
                }
            }
        };
        facts.push(("Signatures", signatures));
    }
    html! {
        (ui::facts(facts))
        @for problem in &explanation.problems { p.muted { (ui::prose(&ui::sentence(problem))) } }
    }
}

fn describe(repository: &RepositoryName, digest: &Digest, verdict: &Verdict) -> Html {
    let has_causes = verdict.gates.iter().any(|gate| !gate.causes.is_empty());
    let (tone, word) = match &verdict.exemption {
        Some(GateExemption::Override(_)) => (Tone::WARNING, "Allowed by an override"),
        Some(GateExemption::Attachment { .. }) => (Tone::NEUTRAL, "Exempt as a signature or attestation"),
        None if !verdict.is_allowed() => (Tone::BAD, "Refused"),
        None if has_causes => (Tone::WARNING, "Allowed, but would be refused"),
        None if verdict.gates.iter().any(|gate| gate.grace_ends_ms.is_some()) => (Tone::WARNING, "Allowed for now"),
        None => (Tone::GOOD, "Allowed"),
    };
    html! {
        (ui::badge(tone, word))
        @if let Some(GateExemption::Override(exemption)) = &verdict.exemption {
            @let author = domain::actor::Actor::parse(&exemption.changed.actor);
            @let author = domain::actor::label(author.name, author.type_name());
            span.sub { "By " (ui::text(&author)) ": " (ui::text(&exemption.reason)) }
        }
        @for gate in &verdict.gates { (reasons(repository, digest, gate)) }
    }
}

/// Names no command: this page shows what it would print, and a reader without a role cannot run it.
fn next_step(repository: &RepositoryName, digest: &Digest, cause: &GateCause) -> String {
    let step = match cause {
        GateCause::Unsigned { .. } => "sign the image by its digest",
        GateCause::ScanningOff => "ask an operator to set up scanning",
        GateCause::ScanPending { .. } => "wait for the scan",
        GateCause::NotScanned { .. } => "see the reason below, or ask an operator for an override",
        GateCause::DatabaseStale => "ask an operator to update it",
        GateCause::Vulnerable { .. } => "fix the findings below, or ask an operator for an exception",
        GateCause::Unassessed { .. }
        | GateCause::MissingImage { .. }
        | GateCause::TooManyImages
        | GateCause::Blocked { .. } => {
            return cause.remedy(repository, digest);
        }
    };
    step.to_owned()
}

fn reasons(repository: &RepositoryName, digest: &Digest, gate: &GateResult) -> Html {
    if let [cause @ GateCause::Blocked { .. }] = &gate.causes[..] {
        return html! { p { (ui::text(&ui::sentence(&cause.to_string()))) } };
    }
    let name = Gate::label(&gate.prefix);
    let mode = if gate.is_observed { ", which does not refuse yet" } else { "" };
    html! {
        @for cause in gate.causes.iter().take(REASONS_MAX) {
            p {
                (ui::prose(&format!("The {name}{mode}: {cause}.")))
                span.sub { (ui::prose(&ui::sentence(&next_step(repository, digest, cause)))) }
            }
        }
    }
}
