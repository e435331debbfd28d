//! Lists groups and changes their members.

use api::resources::groups::{self, Group, GroupName, PutGroup};
use api::{Access, Error, Operation};
use domain::role::team_name;
use maud::{Html, html};

use super::{input, parts};
use crate::{Field, Form, Icon, NamespaceTab, Nav, Outcome, PageRequest, Route, action, ui};

pub(super) const NEW: &str = "/console/admin/group/new";
const EDIT: &str = "/console/admin/group/edit";
const DELETE: &str = "/console/admin/group/delete";

pub(super) fn actions() -> [Route; 3] {
    [
        action::route(NEW, Access::Account, form, save),
        action::route(EDIT, Access::Account, form, save),
        action::route(DELETE, Access::Account, form, delete),
    ]
}

/// The form for a new team group.
pub(crate) fn new_url(namespace: &str) -> String {
    ui::url(NEW, &[("namespace", namespace)])
}

pub(crate) fn row_buttons(group: &Group) -> Html {
    html! {
        @if !group.members.is_empty() { (parts::row_button("Delete", &group.name, &parts::named(DELETE, &group.name))) }
        (parts::row_button("Edit", &group.name, &parts::named(EDIT, &group.name)))
    }
}

pub(super) async fn list(request: &PageRequest) -> Result<Html, Error> {
    let page = groups::list(&request.api, input::listing(request)).await?;
    let rows = html! {
        @for group in &page.items {
            @let grants_url = ui::url(parts::PEOPLE, &[("tab", "grants"), ("q", &format!("@{}", group.name))]);
            tr id={ "group-" (group.name) } {
                td { (parts::name_link(Icon::PEOPLE, &group.name, &grants_url)) }
                td { (parts::chips(&group.members)) }
                td { (parts::chips(&group.sso_members)) }
                td { (parts::role(group.role.as_deref())) }
                td { @if request.can_operate() { div.row.buttons { (row_buttons(group)) } } }
            }
        }
    };
    let table = ui::table("Groups", &["Group", "Accounts", "From single sign-on", "Role", ""], rows);
    let explanation = "Put a team in a group, and grant access to `@GROUP` once instead of to each person.";
    Ok(parts::paged(request, &page, table, ui::empty(Icon::PEOPLE, "No groups yet", explanation, html! {})))
}

/// The field in which an account's groups are entered.
pub(super) fn membership_field(groups: &[String]) -> Field {
    let help = "Separate names with spaces. The account gets the grants and the role of each group.";
    Field::text("groups", "Groups").value(groups.join(" ")).placeholder("None").help(help)
}

fn name(request: &PageRequest) -> GroupName {
    GroupName { group: input::name_in_namespace(request, request.get("name").trim_start_matches('@')) }
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    let GroupName { group } = name(&request);
    let home = team_name(&group).map(|(namespace, _)| namespace.to_owned());
    let namespace = request.optional("namespace").or(home);
    let (nav, back_url, members_help) = match &namespace {
        Some(namespace) => {
            request.api.authorize_namespace(namespace, Operation::SetGroup)?;
            let help = "Users, and robots of this namespace, separated by spaces.";
            (Nav::Namespaces, NamespaceTab::MEMBERS.url(namespace), help)
        }
        None => {
            request.api.authorize(Operation::SetGroup)?;
            (Nav::People, parts::people_url("groups"), "Users and robots, separated by spaces.")
        }
    };
    let form = |title: &str, submit: &str| Form::new(nav, title, submit, &back_url);
    let members = Field::textarea("members", "Accounts").required().help(members_help);
    let resource = groups::resource(&group);
    Ok(match request.path.as_str() {
        NEW => {
            let mut name = Field::text("name", "Name").required();
            if let Some(namespace) = &namespace {
                name = name.help(&format!("Lower-case letters, digits and `. _ -`. The group is `@{namespace}/NAME`."));
            }
            form("New group", "Create group").guard(resource).fields([name, members])
        }
        EDIT => {
            let current = groups::get(&request.api, name(&request)).await?.members.join(" ");
            form(&format!("Accounts in {group}"), "Save group").edits(resource).field(members.value(current))
        }
        _ => form(&format!("Delete group {group}"), "Delete group").guard(resource).destructive(group),
    })
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    let (group, members) = (name(&request).group, input::words(&request, "members"));
    if request.path == NEW {
        input::require_unused(&group, groups::get(&request.api, name(&request)).await)?;
    }
    if members.is_empty() {
        return Err(Error::invalid("the group is empty", "enter a user or robot, or delete the group"));
    }
    Ok(parts::outcome(&groups::put(&request.api, PutGroup { group, members }).await?))
}

async fn delete(request: PageRequest) -> Result<Outcome, Error> {
    Ok(parts::outcome(&groups::delete(&request.api, name(&request)).await?))
}
