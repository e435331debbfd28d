//! The Robots tab: a namespace's team robots, and the issuers whose CI identities it may use.

use api::Error;
use maud::{Html, html};

use super::frame;
use crate::administration::{issuers, parts, robot_actions, robots};
use crate::{NamespaceTab, Page, PageRequest, ui};

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let namespace = frame::namespace(&request)?;
    let list = robots::list_in(&request, &namespace).await?;
    let approved = issuers::urls_for(&request, &namespace).await?;
    let description = "They stay when their creator leaves. For access to another namespace, ask its admins.";
    let body = html! {
        (parts::open_registry_notice(&request))
        (ui::card_with("Team robots", description, ui::search(&request, "q", "Filter robots"), list))
        (issuers_card(&request, &namespace, &approved))
    };
    let create = parts::team_create_button(&request, &namespace, "New robot", &robot_actions::new_url(&namespace));
    Ok(frame::page(&namespace, NamespaceTab::ROBOTS, body)
        .subtitle("Logins for pipelines and clusters.")
        .actions(create))
}

fn issuers_card(request: &PageRequest, namespace: &str, urls: &[String]) -> Html {
    let description = "A robot can log in with the ID tokens of these CI systems, so that no secret has to be stored.";
    let body = html! {
        @for url in urls { p { (ui::code(url)) } }
        @if urls.is_empty() {
            p.muted { "None yet. Ask an operator to approve the identity provider of your CI system." }
        }
    };
    let approve =
        html! { @if request.can_operate() { (ui::button("Approve identity provider", &issuers::new_url(namespace))) } };
    ui::card_with("Approved identity providers", description, approve, body)
}
