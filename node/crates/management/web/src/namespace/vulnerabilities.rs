//! The Vulnerabilities tab: a search of the namespace's images, its exceptions and its gates.

mod exceptions;
mod search;

use admin::types::values::GateRow;
use api::resources::scan::verdicts;
use api::{Access, Error};
use maud::{Markup, html};

use super::frame;
use crate::administration::parts;
use crate::{NamespaceTab, Page, PageRequest, Route, ui};

const GATES_MAX: usize = 100;

pub(super) fn routes() -> Vec<Route> {
    [Route::page(NamespaceTab::Vulnerabilities.path(), Access::Account, page)]
        .into_iter()
        .chain(exceptions::routes())
        .collect()
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let namespace = frame::namespace(&request)?;
    let search = search::card(&request, &namespace).await?;
    let exceptions = exceptions::card(&request, &namespace).await?;
    let gates = verdicts::gates_in(&request.api, &namespace).await?;
    let body = html! { (search) (exceptions) (gates_card(&gates)) };
    Ok(frame::page(&namespace, NamespaceTab::Vulnerabilities, body)
        .subtitle("Which images have a vulnerability, and where they are in use."))
}

fn gates_card(gates: &[(String, GateRow)]) -> Markup {
    let rows = html! {
        @for (prefix, row) in gates.iter().take(GATES_MAX) {
            @let gate = &row.gate;
            tr {
                td { (parts::namespace(prefix)) }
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
            }
        }
    };
    let body = html! {
        @if gates.is_empty() { p.muted { "None. Any image can get any tag, and can be pulled." } } @else {
            (ui::table("Gates", &["Applies to", "Guards", "Signed by", "Denies", "Mode"], rows))
        }
        @if gates.len() > GATES_MAX { p.sub { "The first " (GATES_MAX) " of " (gates.len()) " are shown." } }
    };
    ui::card_with("Gates", "Every gate over a repository applies. Only an operator can change them.", html! {}, body)
}
