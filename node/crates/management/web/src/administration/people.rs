//! The tabs of users, robots, groups, grants, roles, CI issuers and rate limits.

use api::resources::identity;
use api::{Error, Operation};
use maud::{Markup, html};

use super::{grants, groups, input, issuers, parts, rate_limits, robot_actions, robots, users};
use crate::{Nav, Page, PageRequest, ui};

const TABS: [(&str, &str); 7] = [
    ("users", "Users"),
    ("robots", "Robots"),
    ("groups", "Groups"),
    ("grants", "Grants"),
    ("roles", "Roles"),
    ("issuers", "CI issuers"),
    ("limits", "Rate limits"),
];

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    request.api.authorize(Operation::ShowAccess)?;
    let (current, _) = TABS.into_iter().find(|(tab, _)| *tab == request.get("tab")).unwrap_or(TABS[0]);
    let button = |label: &str, url: &str| parts::create_button(&request, label, url);
    let (list, create) = match current {
        "robots" => (robots::list(&request, None).await?, button("New robot", robot_actions::NEW)),
        "groups" => (groups::list(&request).await?, button("New group", groups::NEW)),
        "grants" => {
            let list = grants::list(&request, "", request.can_operate()).await?;
            (list, button("Grant access", &grants::new_url(&request, "", "")))
        }
        "roles" => (roles(&request).await?, html! {}),
        "issuers" => (issuers::list(&request).await?, button("Approve issuer", &issuers::new_url(""))),
        "limits" => (rate_limits::list(&request).await?, button("New rate limit", rate_limits::NEW)),
        _ => (users::list(&request).await?, button("New user", users::NEW)),
    };
    let body = html! {
        (parts::open_registry_notice(&request))
        div.list-controls {
            (ui::tabs("Lists", TABS.map(|(tab, label)| (label, parts::people_url(tab), tab == current))))
            @if current != "roles" { (ui::search(&request, "q", &format!("Filter {current}"))) }
        }
        (ui::panel(list))
        @if current == "roles" {
            @let description = "Only an owner of the cluster assigns roles, and only on the peer port. \
                                A role gives no right to pull or push.";
            (ui::card_with("Assign a role", description, html! {}, ui::command("cluster-cli role set NAME view")))
        }
    };
    let page = Page::new(Nav::People, "People and robots", body);
    Ok(page.subtitle("Who can log in, and what they may do. Accounts work in every region.").actions(create))
}

async fn roles(request: &PageRequest) -> Result<Markup, Error> {
    let page = identity::roles(&request.api, input::listing(request)).await?;
    let rows = html! {
        @for binding in &page.items {
            tr {
                td.strong { (ui::text(&binding.grantee)) }
                td { (parts::role(Some(&binding.role))) }
                td { @if binding.role == "view" { "See" } @else { "See and change" } " all repositories and settings" }
            }
        }
    };
    Ok(parts::paged(request, &page, ui::table("Roles", &["Account or group", "Role", "May"], rows), html! {}))
}
