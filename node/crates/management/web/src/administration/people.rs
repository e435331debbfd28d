//! The tabs of users, robots, groups, grants, roles, single sign-on, CI issuers and rate limits.

use api::resources::identity;
use api::{Error, Operation};
use maud::{Html, html};

use super::{grants, groups, input, issuers, parts, rate_limits, robot_actions, robots, users};
use crate::{Icon, Nav, Page, PageRequest, Tone, ui};

const TABS: [(&str, &str); 8] = [
    ("users", "Users"),
    ("robots", "Robots"),
    ("groups", "Groups"),
    ("grants", "Grants"),
    ("roles", "Roles"),
    ("sso", "Single sign-on"),
    ("issuers", "CI identity providers"),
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
        "sso" => (single_sign_on(&request).await?, html! {}),
        "issuers" => (issuers::list(&request).await?, button("Approve identity provider", &issuers::new_url(""))),
        "limits" => (rate_limits::list(&request).await?, button("New rate limit", rate_limits::NEW)),
        _ => (users::list(&request).await?, button("New user", users::NEW)),
    };
    let body = html! {
        (parts::open_registry_notice(&request))
        div.list-controls {
            (ui::tabs("Lists", TABS.map(|(tab, label)| (label, parts::people_url(tab), tab == current))))
            @if !matches!(current, "roles" | "sso") { (ui::search(&request, "q", &format!("Filter {current}"))) }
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

async fn roles(request: &PageRequest) -> Result<Html, Error> {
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

/// The recent logins of each issuer, with the claims that it sent.
async fn single_sign_on(request: &PageRequest) -> Result<Html, Error> {
    let page = identity::issuers(&request.api, input::listing(request)).await?;
    let rows = html! {
        @for issuer in &page.items {
            @if issuer.recent_logins.is_empty() {
                tr { td.strong { (ui::text(&issuer.name)) } td.muted colspan="2" { "No recent logins" } }
            }
            @for login in &issuer.recent_logins {
                tr {
                    td { span.strong { (ui::text(&issuer.name)) } span.sub { (ui::ago(login.at_ms)) } }
                    td {
                        div { "sub: " (ui::code(&login.subject)) }
                        @for claim in &login.claims { div { (ui::text(&claim.name)) ": " (ui::code(&claim.value)) } }
                        span.sub { "Also sent: " (ui::text(&login.other_claims.join(", "))) }
                    }
                    td {
                        @if login.refusal.is_empty() { "Accepted" } @else {
                            (ui::badge(Tone::BAD, "Refused")) span.sub { (ui::prose(&login.refusal)) }
                        }
                    }
                }
            }
        }
    };
    let table = ui::table("Recent logins", &["Identity provider", "Received claims", "Result"], rows);
    let empty = ui::empty(Icon::SHIELD, "No identity providers yet", "An owner of the cluster can add one.", html! {});
    Ok(parts::paged(request, &page, table, empty))
}
