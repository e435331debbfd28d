//! Lists and shows robots.

use api::Error;
use api::resources::grants::{Grant, ListGrants};
use api::resources::namespaces::{NamespaceListing, access};
use api::resources::robots::{self, Federation, ListRobots, Robot};
use maud::{Html, html};

use super::robot_actions::{DELETE, DISABLE, EDIT, ENABLE, RENEW, get};
use super::{grants, input, parts};
use crate::{Icon, Page, PageRequest, Tone, ui};

/// A list reads one page of grants for all of its robots, and shows a few for each.
const GRANTS_READ_MAX: u32 = 1000;
const GRANTS_SHOWN_MAX: usize = 3;
const EXPIRES_SOON_MS: u64 = 14 * 86_400_000;
const BUTTONS: [(&str, &str); 2] = [("Delete", DELETE), ("Renew", RENEW)];

fn expiry(robot: &Robot) -> Html {
    match robot.expires_in_ms {
        None => html! { "Never" },
        Some(0) => ui::badge(Tone::BAD, "Expired"),
        Some(ms @ ..EXPIRES_SOON_MS) => ui::badge(Tone::WARNING, &format!("in {}", ui::format_duration(ms))),
        Some(ms) => html! { "in " (ui::format_duration(ms)) },
    }
}

fn last_use(robot: &Robot) -> Html {
    html! {
        @if let Some(at_ms) = robot.last_used_ms { (ui::ago(at_ms)) } @else { span.muted { "None recorded" } }
        @if let Some(previous) = &robot.previous_secret {
            span.sub {
                "Previous secret: ends in " (ui::format_duration(previous.expires_in_ms))
                @if let Some(at_ms) = previous.last_used_ms { ", used " (ui::ago(at_ms)) }
            }
        }
    }
}

fn login_method(robot: &Robot) -> Html {
    html! {
        @if let Some(login) = &robot.federation { "OIDC: " (ui::text(&login.issuer)) } @else { "Secret" }
        @if robot.issuer_withdrawn { " " (ui::badge(Tone::BAD, "Not approved")) }
        @if robot.disabled { " " (ui::badge(Tone::PAUSED, "Disabled")) }
    }
}

fn all_groups(robot: &Robot) -> Vec<String> {
    [robot.groups.as_slice(), robot.team_groups.as_slice()].concat()
}

fn access_summary(robot: &Robot, granted: &api::Page<Grant>) -> Html {
    let own: Vec<_> = granted.items.iter().filter(|grant| grant.grantee == robot.name).collect();
    let groups = all_groups(robot);
    html! {
        @for grant in own.iter().take(GRANTS_SHOWN_MAX) {
            div { (parts::namespace(&grant.prefix)) " " span.muted { (grant.permissions.join(", ")) } }
        }
        @if granted.next.is_some() || own.len() > GRANTS_SHOWN_MAX {
            a href=(parts::named(parts::ROBOT, &robot.name)) { "All grants" }
        } @else if own.is_empty() && groups.is_empty() {
            span.muted { "No grants" }
        }
        @if !groups.is_empty() { span.sub { "Groups: " (groups.join(", ")) } }
        @if let Some(role) = &robot.role { span.sub { "Role " (role) } }
    }
}

fn is_editable(request: &PageRequest, robot: &Robot) -> bool {
    let is_managed = robot.namespace.as_deref().is_some_and(|namespace| request.can_manage(namespace));
    request.can_operate() || is_managed || robot.owner.as_deref() == request.viewer.name()
}

/// One page of all robots, or all robots of `owner`.
pub(super) async fn list(request: &PageRequest, owner: Option<&str>) -> Result<Html, Error> {
    let listing = if owner.is_some() { api::Listing::default() } else { input::listing(request) };
    let page = robots::list(&request.api, ListRobots { owner: owner.map(str::to_owned), listing }).await?;
    let granted = grants_matching(request, owner.map(str::to_owned).or(request.optional("q"))).await?;
    let table = table(request, &page.items, &granted);
    Ok(match owner {
        None => parts::paged(request, &page, table, empty()),
        Some(_) if page.items.is_empty() => empty(),
        Some(_) => table,
    })
}

/// One page of the team robots in and under a namespace.
pub(crate) async fn list_in(request: &PageRequest, namespace: &str) -> Result<Html, Error> {
    let query = NamespaceListing { namespace: namespace.to_owned(), listing: input::listing(request) };
    let page = access::robots(&request.api, query).await?;
    // The cursor of a grant is `PREFIX,GRANTEE`, so this selects the grants to the namespace's robots.
    let granted = grants_matching(request, Some(format!(",{namespace}/"))).await?;
    Ok(parts::paged(request, &page, table(request, &page.items, &granted), empty()))
}

async fn grants_matching(request: &PageRequest, q: Option<String>) -> Result<api::Page<Grant>, Error> {
    let listing = api::Listing { q, after: None, limit: Some(GRANTS_READ_MAX) };
    api::resources::grants::list(&request.api, ListGrants { listing, ..ListGrants::default() }).await
}

fn empty() -> Html {
    let explanation = "A robot gives a pipeline or a cluster its own login, with only the access that it needs.";
    ui::empty(Icon::ROBOT, "No robots yet", explanation, html! {})
}

fn table(request: &PageRequest, robots: &[Robot], granted: &api::Page<Grant>) -> Html {
    let rows = html! {
        @for robot in robots {
            tr id={ "robot-" (robot.name) } {
                td { (parts::name_link(Icon::ROBOT, &robot.name, &parts::named(parts::ROBOT, &robot.name))) }
                td { (access_summary(robot, granted)) }
                td { (login_method(robot)) }
                td { (expiry(robot)) }
                td { (last_use(robot)) }
                td { (parts::named_buttons(is_editable(request, robot), &robot.name, BUTTONS)) }
            }
        }
    };
    ui::table("Robots", &["Robot", "Access", "~Logs in with", "Expires", "~Last use", ""], rows)
}

/// What a CI identity's tokens must contain.
fn token_facts(request: &PageRequest, login: &Federation) -> [(&'static str, Html); 2] {
    let claims = html! { @for (claim, value) in &login.claims { p { (ui::code(claim)) " = " (ui::code(value)) } } };
    let service = request.backend.services.registry.service();
    let audience = if login.audience.is_empty() { &service } else { &login.audience };
    [("Required claims", claims), ("Required audience", ui::code(audience))]
}

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let robot = get(&request, request.get("name")).await?;
    let (name, has_buttons) = (&robot.name, is_editable(&request, &robot));
    let groups = all_groups(&robot);
    let access = grants::access_card(&request, name, &groups, has_buttons).await?;
    let mut facts = vec![("Logs in with", login_method(&robot))];
    facts.extend(robot.federation.iter().flat_map(|login| token_facts(&request, login)));
    facts.extend([("Expires", expiry(&robot)), ("Last use", last_use(&robot)), ("Groups", parts::chips(&groups))]);
    facts.push(match &robot.namespace {
        Some(namespace) => ("Namespace", parts::namespace(namespace)),
        None => ("Role", parts::role(robot.role.as_deref())),
    });
    facts.extend(request.can_view().then(|| ("Activity", parts::activity_link(name))));
    let body = html! {
        @if robot.expires_in_ms == Some(0) {
            (ui::notice(Tone::BAD, "This robot cannot log in", "It has expired.", "Renew it. It keeps its grants."))
        }
        @if robot.issuer_withdrawn {
            @let cause = "An operator has withdrawn the approval of its identity provider.";
            (ui::notice(Tone::BAD, "This robot cannot log in", cause, "Ask an operator to approve it again."))
        }
        (ui::panel(ui::facts(facts)))
        (access)
    };
    let buttons = html! {
        @if request.can_operate() && robot.namespace.is_none() {
            (ui::button("Edit groups", &parts::named(EDIT, name)))
        }
        @if has_buttons {
            (ui::button("Renew", &parts::named(RENEW, name)))
            @if robot.disabled {
                (ui::button("Enable robot", &parts::named(ENABLE, name)))
            } @else {
                (ui::button("Disable robot", &parts::named(DISABLE, name)))
            }
            (ui::danger_button("Delete robot", &parts::named(DELETE, name)))
        }
    };
    let (nav, label, url) = parts::robot_home(&request, robot.namespace.as_deref());
    Ok(Page::new(nav, name, body).crumb(label, &url).actions(buttons))
}
