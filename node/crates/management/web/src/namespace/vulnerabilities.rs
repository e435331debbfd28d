//! The Vulnerabilities tab: a search of the namespace's images, its exceptions and its gates.

pub(super) mod exceptions;
mod search;

use admin::types::values::{Gate, GateRow};
use api::Error;
use api::resources::scan::verdicts;
use maud::{Html, html};

use super::frame;
use crate::administration::parts;
use crate::administration::supply_chain::gates::{TEAM_EDIT, team_buttons};
use crate::{NamespaceTab, Page, PageRequest, ui};

const GATES_MAX: usize = 100;

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let namespace = frame::namespace(&request)?;
    let search = search::card(&request, &namespace).await?;
    let exceptions = exceptions::card(&request, &namespace).await?;
    let gates = verdicts::gates_in(&request.api, &namespace).await?;
    let body = html! { (search) (exceptions) (gates_card(&request, &namespace, &gates)) };
    Ok(frame::page(&namespace, NamespaceTab::VULNERABILITIES, body)
        .subtitle("Which images have a vulnerability, and where they are in use."))
}

fn gates_card(request: &PageRequest, namespace: &str, gates: &[(String, GateRow)]) -> Html {
    let rows = html! {
        @for (id, row) in gates.iter().take(GATES_MAX) {
            @let gate = &row.gate;
            @let prefix = Gate::prefix_of(id);
            tr {
                td { (parts::namespace(prefix)) @if Gate::is_team(id) { span.sub { "Set by its team" } } }
                td { (parts::chips(&gate.tags)) @if gate.pulls { span.sub { "And all pulls" } } }
                td { (parts::chips(&gate.signed_by)) }
                td {
                    @if let Some(severity) = gate.deny { (severity.as_str()) " and above" } @else { (ui::none()) }
                    @if gate.fixable { span.sub { "Only with a fix" } }
                    @if gate.allow_unscanned { span.sub { "Unscanned images pass" } }
                    @if gate.allow_artifacts { span.sub { "Charts and other artifacts pass" } }
                }
                td {
                    @if gate.observe { "Observed" }
                    @else if gate.pulls && !row.is_ready() { "Preparing" }
                    @else { "Enforced" }
                }
                td { @if Gate::is_team(id) { (team_buttons(request, prefix)) } }
            }
        }
    };
    let empty = html! { p.muted { "None. Any image can get any tag, and can be pulled." } };
    let body = html! {
        (ui::table_or(empty, "Gates", &["Applies to", "Guards", "Signed by", "Denies", "Mode", ""], rows))
        @if gates.len() > GATES_MAX { p.sub { "The first " (GATES_MAX) " of " (gates.len()) " are shown." } }
    };
    let button = request.can_manage(namespace).then(|| ui::button("Team gate", &parts::named(TEAM_EDIT, namespace)));
    ui::card_with("Gates", "Every gate over a repository applies.", button.unwrap_or_default(), body)
}
