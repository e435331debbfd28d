//! Lists and shows robots.

use api::Error;
use api::resources::grants::{Grant, ListGrants};
use api::resources::robots::{self, ListRobots, Robot};
use maud::{Markup, html};

use super::robot_actions::{DELETE, EDIT, RENEW, get};
use super::{grants, input, parts};
use crate::page::Page;
use crate::request::PageRequest;
use crate::ui::{self, Icon, Tone};

/// A list reads one page of grants for all of its robots, and shows a few for each.
const GRANTS_READ_MAX: u32 = 1000;
const GRANTS_SHOWN_MAX: usize = 3;
const EXPIRES_SOON_MS: u64 = 14 * 86_400_000;

fn expiry(robot: &Robot) -> Markup {
    match robot.expires_in_ms {
        None => html! { "Never" },
        Some(0) => ui::badge(Tone::Bad, "Expired"),
        Some(ms @ ..EXPIRES_SOON_MS) => ui::badge(Tone::Warning, &format!("in {}", ui::format_duration(ms))),
        Some(ms) => html! { "in " (ui::format_duration(ms)) },
    }
}

fn login_method(robot: &Robot) -> Markup {
    html! { @if let Some(login) = &robot.federation { "OIDC: " (ui::text(&login.issuer)) } @else { "Secret" } }
}

fn access_summary(robot: &Robot, granted: &api::Page<Grant>) -> Markup {
    let own: Vec<_> = granted.items.iter().filter(|grant| grant.grantee == robot.name).collect();
    html! {
        @for grant in own.iter().take(GRANTS_SHOWN_MAX) {
            div { (parts::namespace(&grant.prefix)) " " span.muted { (grant.permissions.join(", ")) } }
        }
        @if granted.next.is_some() || own.len() > GRANTS_SHOWN_MAX {
            a href=(parts::named(parts::ROBOT, &robot.name)) { "All grants" }
        } @else if own.is_empty() && robot.groups.is_empty() {
            span.muted { "No grants" }
        }
        @if !robot.groups.is_empty() { span.sub { "Member of " (robot.groups.join(", ")) } }
        @if let Some(role) = &robot.role { span.sub { "Role " (role) } }
    }
}

fn is_editable(request: &PageRequest, robot: &Robot) -> bool {
    request.can_operate() || robot.owner.as_deref() == request.viewer.name()
}

/// One page of all robots, or all robots of `owner`.
pub(super) async fn list(request: &PageRequest, owner: Option<&str>) -> Result<Markup, Error> {
    let listing = if owner.is_some() { api::Listing::default() } else { input::listing(request) };
    let page = robots::list(&request.api, ListRobots { owner: owner.map(str::to_owned), listing }).await?;
    let listing = api::Listing {
        q: owner.map(str::to_owned).or(request.optional("q")),
        after: None,
        limit: Some(GRANTS_READ_MAX),
    };
    let granted = api::resources::grants::list(&request.api, ListGrants { listing, ..ListGrants::default() }).await?;
    let rows = html! {
        @for robot in &page.items {
            tr id={ "robot-" (robot.name) } {
                td { (parts::name_link(Icon::Robot, &robot.name, &parts::named(parts::ROBOT, &robot.name))) }
                td { (access_summary(robot, &granted)) }
                td { (login_method(robot)) }
                td { (expiry(robot)) }
                td { @if is_editable(request, robot) { div.row.buttons {
                    (parts::row_button("Delete", &robot.name, &parts::named(DELETE, &robot.name)))
                    (parts::row_button("Renew", &robot.name, &parts::named(RENEW, &robot.name)))
                } } }
            }
        }
    };
    let table = ui::table("Robots", &["Robot", "Access", "~Logs in with", "Expires", ""], rows);
    let explanation = "A robot gives a pipeline or a cluster its own login, with only the access that it needs.";
    let empty = ui::empty(Icon::Robot, "No robots yet", explanation, html! {});
    Ok(match owner {
        None => parts::paged(request, &page, table, empty),
        Some(_) if page.items.is_empty() => empty,
        Some(_) => table,
    })
}

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let robot = get(&request, request.get("name")).await?;
    let (name, has_buttons) = (&robot.name, is_editable(&request, &robot));
    let access = grants::access_card(&request, name, &robot.groups, has_buttons).await?;
    let mut facts = vec![("Logs in with", login_method(&robot))];
    facts.extend(robot.federation.as_ref().map(|login| {
        let claims = html! { @for (claim, value) in &login.claims { p { (ui::code(claim)) " = " (ui::code(value)) } } };
        ("Required claims", claims)
    }));
    facts.extend([
        ("Expires", expiry(&robot)),
        ("Groups", parts::chips(&robot.groups)),
        ("Role", parts::role(robot.role.as_deref())),
    ]);
    facts.extend(request.can_view().then(|| ("Activity", parts::activity_link(name))));
    let body = html! {
        @if robot.expires_in_ms == Some(0) {
            (ui::notice(Tone::Bad, "This robot cannot log in", "It has expired.", "Renew it. It keeps its grants."))
        }
        (ui::panel(ui::facts(facts)))
        (access)
    };
    let buttons = html! {
        @if request.can_operate() { (ui::button("Edit groups", &parts::named(EDIT, name))) }
        @if has_buttons {
            (ui::button("Renew", &parts::named(RENEW, name)))
            (ui::danger_button("Delete robot", &parts::named(DELETE, name)))
        }
    };
    let (nav, label, url) = parts::access_home(&request, "robots");
    Ok(Page::new(nav, name, body).crumb(label, &url).actions(buttons))
}
