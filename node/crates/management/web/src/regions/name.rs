//! The registry's DNS name as a client meets it: delegation, name servers, addresses, ports and certificates.

use api::resources::status::{self, Status};
use api::{NoInput, Operation};
use health::name::{self, NameCheck, Outcome};
use maud::{Html, html};

use crate::{Icon, Nav, Page, PageRequest, Tone, ui};

pub(super) const PATH: &str = "/console/admin/regions/name";

pub(super) fn button(status: &Status) -> Html {
    html! { @if status.name_checks.as_ref().is_some_and(|checks| !checks.is_empty()) { (ui::button("DNS name", PATH)) } }
}

pub(super) async fn page(request: PageRequest) -> Result<Page, api::Error> {
    request.api.authorize(Operation::ClusterStatus)?;
    let checks = status::get(&request.api, NoInput {}).await?.name_checks.unwrap_or_default();
    let body = if checks.is_empty() {
        let explanation = "The nodes check the name once it is set, and they have dns.addresses.";
        ui::empty(Icon::GLOBE, "Nothing to check", explanation, ui::command("cluster-cli dns set NAME"))
    } else {
        let rows = html! { @for check in &checks { (row(check)) } };
        ui::card("Checks", ui::table("Checks", &["Check", "Member", "Result", "Detail"], rows))
    };
    let subtitle = "The nodes look the registry up and connect to it as a client would, twice a minute.";
    Ok(Page::new(Nav::RegionSettings, "DNS name", body).subtitle(subtitle))
}

fn row(NameCheck { check, member, result, message, next_step }: &NameCheck) -> Html {
    let title = match check.as_str() {
        name::DELEGATION => "Delegation",
        name::NAME_SERVER => "Name server",
        name::ADDRESS => "Address",
        name::REGISTRY_PORT => "Registry port",
        name::CERTIFICATE => "Certificate",
        other => other,
    };
    let badge = match result {
        Outcome::Ok => ui::badge(Tone::GOOD, "Passed"),
        Outcome::Warning => ui::badge(Tone::WARNING, "Warning"),
        Outcome::Failed => ui::badge(Tone::BAD, "Failed"),
        Outcome::Skipped => ui::badge(Tone::NEUTRAL, "Skipped"),
    };
    html! {
        tr {
            td { strong { (ui::text(title)) } }
            td { (member.as_deref().map_or_else(ui::none, ui::text)) }
            td { (badge) }
            td { (ui::prose(message)) @if !next_step.is_empty() { span.sub { (ui::prose(&ui::sentence(next_step))) } } }
        }
    }
}
