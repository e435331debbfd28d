//! The viewer's own account: their access, their robots, and the grants of the namespaces that they administer.

use api::resources::users::{self, AccountKind};
use api::resources::whoami;
use api::{Error, NoInput};
use maud::{Html, html};

use super::{grants, input, parts, robot_actions, robots};
use crate::{Icon, NamespaceTab, Nav, Page, PageRequest, Tone, ui};

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let name = request.api.require_account()?;
    let identity = whoami::get(&request.api, NoInput {}).await?;
    let access = grants::access_card(&request, name, &identity.groups, false).await?;
    let robots = robots::list(&request, Some(name)).await?;
    let refusals = crate::refusals::own_card(&request).await?;
    let administered = administered_card(&request, &identity.administers).await?;
    let account = users::kind_of(&request.api, name);
    let login = if account == Some(AccountKind::SsoUser) {
        ui::shell(["docker-credential-longshore", "login", request.host()])
    } else {
        ui::shell(["docker", "login", request.host(), "--username", name])
    };
    let body = html! {
        @if request.get("password") == "changed" {
            div role="status" {
                (ui::notice(Tone::GOOD, "Your password was changed", "", "Run `docker login` again where you use it."))
            }
        }
        (parts::open_registry_notice(&request))
        div.columns.equal-height {
            (ui::card(name, ui::facts([
                ("Groups", parts::chips(&identity.groups)),
                ("Role", parts::role(identity.role.as_deref())),
            ])))
            (ui::card("Log in from a terminal", ui::command(&login)))
        }
        (refusals)
        (access)
        @if request.viewer.is_user() {
            @let create = ui::primary_button(Icon::PLUS, "New robot", robot_actions::NEW_OWN);
            (ui::card_with("Your robots", "They never have more permissions than you.", create, robots))
        }
        (administered)
    };
    let buttons = html! {
        @if account == Some(AccountKind::PasswordUser) { (ui::button("Change password", "/console/account/password")) }
    };
    Ok(Page::new(Nav::Account, "Account", body)
        .subtitle("What you may do in this registry, and your robots.")
        .actions(buttons))
}

async fn administered_card(request: &PageRequest, prefixes: &[String]) -> Result<Html, Error> {
    let selected = prefixes.iter().find(|prefix| *prefix == request.get("prefix")).or(prefixes.first());
    let Some(selected) = selected else { return Ok(html! {}) };
    let table = grants::list(request, selected, true).await?;
    let tabs = prefixes.iter().map(|prefix| {
        (input::prefix_value(prefix), ui::url(parts::ACCOUNT, &[("prefix", prefix)]), prefix == selected)
    });
    let body = html! { @if prefixes.len() > 1 { (ui::tabs("Namespaces", tabs)) } (table) };
    let create = html! {
        @if !selected.is_empty() { (ui::button("Open the namespace", &NamespaceTab::OVERVIEW.url(selected))) }
        (ui::button("Grant access", &grants::new_url(request, "", selected)))
    };
    Ok(ui::card_with("Grants that you manage", "You have `admin` here, so you decide who has access.", create, body))
}
