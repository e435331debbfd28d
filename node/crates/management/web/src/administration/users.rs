//! Lists, shows and changes users.

use api::resources::users::{self, PutUser, User, UserName};
use api::{Access, Error, Operation, Resource};
use maud::{Html, html};

use super::{grants, groups, input, parts, robots};
use crate::{Field, Form, Icon, Nav, Outcome, Page, PageRequest, Route, Tone, action, ui};

pub(super) const NEW: &str = "/console/admin/user/new";
const EDIT: &str = "/console/admin/user/edit";
const DELETE: &str = "/console/admin/user/delete";
const DISABLE: &str = "/console/admin/user/disable";
const ENABLE: &str = "/console/admin/user/enable";

pub(super) fn actions() -> [Route; 5] {
    [
        action::route(NEW, Access::Role(Operation::SetPrincipal), form, save),
        action::route(EDIT, Access::Role(Operation::SetPrincipal), form, save),
        action::route(DELETE, Access::Role(Operation::SetPrincipal), form, delete),
        action::route(DISABLE, Access::Role(Operation::SetPrincipal), form, set_disabled),
        action::route(ENABLE, Access::Role(Operation::SetPrincipal), form, set_disabled),
    ]
}

async fn get(request: &PageRequest) -> Result<User, Error> {
    users::get(&request.api, UserName { user: request.get("name").to_owned() }).await
}

fn login_method(user: &User) -> Html {
    html! {
        @if let Some(issuer) = &user.sso_issuer { "Single sign-on: " (ui::text(issuer)) } @else { "Password" }
        @if user.disabled { " " (ui::badge(Tone::PAUSED, "Disabled")) }
    }
}

fn all_groups(user: &User) -> Vec<String> {
    user.groups.iter().chain(user.sso_groups.iter().filter(|group| !user.groups.contains(group))).cloned().collect()
}

pub(super) async fn list(request: &PageRequest) -> Result<Html, Error> {
    let page = users::list(&request.api, input::listing(request)).await?;
    let rows = html! {
        @for user in &page.items {
            tr id={ "user-" (user.name) } {
                td { (parts::name_link(Icon::USER, &user.name, &parts::named(parts::USER, &user.name))) }
                td { (login_method(user)) }
                td { (parts::chips(&all_groups(user))) }
                td { (parts::role(user.role.as_deref())) }
                td { (parts::actor(&user.changed_by)) }
            }
        }
    };
    let table = ui::table("Users", &["User", "Logs in with", "Groups", "Role", "~Last changed by"], rows);
    let explanation = "Add people with a password, or connect your identity provider with `cluster-cli sso create`.";
    Ok(parts::paged(request, &page, table, ui::empty(Icon::USER, "No users yet", explanation, html! {})))
}

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    request.api.authorize(Operation::ShowAccess)?;
    let user = get(&request).await?;
    let (name, groups) = (&user.name, all_groups(&user));
    let access = grants::access_card(&request, name, &groups, request.can_operate()).await?;
    let robots = robots::list(&request, Some(name)).await?;
    let facts = ui::facts([
        ("Logs in with", login_method(&user)),
        ("Groups", parts::chips(&groups)),
        ("Role", parts::role(user.role.as_deref())),
        ("Activity", parts::activity_link(name)),
    ]);
    let buttons = html! {
        @if request.can_operate() {
            (ui::button("Edit", &parts::named(EDIT, name)))
            @if user.disabled {
                (ui::button("Enable user", &parts::named(ENABLE, name)))
            } @else {
                (ui::button("Disable user", &parts::named(DISABLE, name)))
            }
            (ui::danger_button("Delete user", &parts::named(DELETE, name)))
        }
    };
    let body = html! { (ui::panel(facts)) (access) (ui::card("Robots", robots)) };
    Ok(Page::new(Nav::People, name, body).crumb("People and robots", parts::PEOPLE).actions(buttons))
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    let name = request.get("name");
    let (resource, back_url) = (Resource::Principal(name.to_owned()), parts::named(parts::USER, name));
    Ok(match request.path.as_str() {
        NEW => Form::new(Nav::People, "New user", "Create user", parts::PEOPLE)
            .intro("People who use single sign-on get their account at their first login.")
            .guard(resource)
            .field(Field::text("name", "Name").required().help("Letters, digits and punctuation, without spaces."))
            .field(Field::password("password", "Password").required().help("At least 8 characters."))
            .field(groups::membership_field(&[])),
        EDIT => {
            let user = get(&request).await?;
            let password = Field::password("password", "New password").help("Leave this empty to keep the password.");
            Form::new(Nav::People, format!("Edit user {name}"), "Save user", back_url)
                .edits(resource)
                .field(groups::membership_field(&user.groups))
                .fields(user.sso_issuer.is_none().then_some(password))
        }
        DISABLE => Form::new(Nav::People, format!("Disable user {name}"), "Disable user", back_url)
            .intro("Ends all access of the user and their robots at once. Their grants and groups stay.")
            .guard(resource),
        ENABLE => Form::new(Nav::People, format!("Enable user {name}"), "Enable user", back_url)
            .intro("The user has to log in again. Their robots work with the same secrets.")
            .guard(resource),
        _ => Form::new(Nav::People, format!("Delete user {name}"), "Delete user", back_url)
            .intro("Also deletes the user's robots and grants. Their images stay.")
            .guard(resource)
            .destructive(name),
    })
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    let name = request.get("name");
    if request.path == NEW {
        input::require_unused(name, get(&request).await)?;
    }
    let password = Some(request.params.raw("password").to_owned()).filter(|password| !password.is_empty());
    let groups = Some(input::words(&request, "groups"));
    let user = PutUser { user: name.to_owned(), password, groups, disabled: None };
    Ok(parts::outcome(&users::put(&request.api, user).await?).next("Continue", parts::named(parts::USER, name)))
}

async fn set_disabled(request: PageRequest) -> Result<Outcome, Error> {
    let user = get(&request).await?.name;
    let input = PutUser { user, disabled: Some(request.path == DISABLE), ..PutUser::default() };
    Ok(parts::outcome(&users::put(&request.api, input).await?))
}

async fn delete(request: PageRequest) -> Result<Outcome, Error> {
    let change = users::delete(&request.api, UserName { user: request.get("name").to_owned() }).await?;
    Ok(parts::outcome(&change).next("Continue", parts::PEOPLE))
}
