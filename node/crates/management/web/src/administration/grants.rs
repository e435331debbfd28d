//! Lists, sets and revokes grants.

use admin::types::values::{Resource, is_anonymous_grantee};
use api::resources::grants::{self, Grant, GrantName, ListGrants, PutGrant};
use api::resources::whoami;
use api::{Access, Error, Listing, NoInput};
use itertools::Itertools as _;
use maud::{Html, html};

use super::{input, parts};
use crate::{Field, Form, Icon, NamespaceTab, Nav, Outcome, PageRequest, Route, Tone, action, ui};

const NEW: &str = "/console/grant/new";
const EDIT: &str = "/console/grant/edit";
const REVOKE: &str = "/console/grant/revoke";

/// The most grants that an account's page lists.
const LISTED_MAX: u32 = 200;

pub(super) fn actions() -> [Route; 3] {
    [
        action::route(NEW, Access::Account, new_form, save),
        action::route(EDIT, Access::Account, edit_form, save),
        action::route(REVOKE, Access::Account, revoke_form, revoke),
    ]
}

/// Empty values leave their fields blank.
pub(crate) fn new_url(request: &PageRequest, grantee: &str, prefix: &str) -> String {
    ui::url(NEW, &[("grantee", grantee), ("prefix", prefix), ("back", &request.url)])
}

fn grantee_name(grant: &Grant) -> Html {
    html! { @if grant.grantee == "*" { "Everyone, also without a login" } @else { (ui::text(&grant.grantee)) } }
}

fn grantee_notes(grant: &Grant) -> Html {
    html! {
        @if grant.public { " " (ui::badge(Tone::WARNING, "Public")) }
        @if grant.unclaimed {
            " " (ui::badge(Tone::WARNING, "Unclaimed"))
            span.sub { "No account or group that you can see has this name" }
        }
        @if grant.limited_by_owner { span.sub { "Counts only where the robot's user has the same permissions" } }
    }
}

/// The last cells of a row: permissions, tags and buttons.
fn permission_cells(request: &PageRequest, grant: &Grant, has_buttons: bool) -> Html {
    let Grant { prefix, grantee, permissions, tags, editable, .. } = grant;
    let scope = input::prefix_value(prefix);
    let name = [("grantee", grantee.as_str()), ("prefix", scope), ("back", request.url.as_str())];
    let subject = format!("{grantee} on {scope}");
    let buttons = [("Revoke", ui::url(REVOKE, &name)), ("Edit", ui::url(EDIT, &name))];
    html! {
        td { (parts::chips(permissions)) }
        td { @if tags.is_empty() { span.muted { "All" } } @else { (parts::chips(tags)) } }
        td { (parts::row_buttons(has_buttons && *editable, &subject, &buttons)) }
    }
}

fn table(request: &PageRequest, label: &str, grants: &[Grant], has_buttons: bool) -> Html {
    let rows = html! {
        @for grant in grants {
            tr {
                td { (parts::namespace(&grant.prefix)) @if grant.inherited { span.sub { "Inherited" } } }
                td { (grantee_name(grant)) (grantee_notes(grant)) }
                (permission_cells(request, grant, has_buttons))
            }
        }
    };
    ui::table(label, &["Namespace", "Granted to", "Permissions", "Tags", ""], rows)
}

/// The grants of one namespace, where the grantee is what tells the rows apart.
pub(crate) fn members_table(request: &PageRequest, grants: &[Grant], has_buttons: bool) -> Html {
    let rows = html! {
        @for grant in grants {
            tr {
                td { span.strong { (grantee_name(grant)) } (grantee_notes(grant)) }
                td {
                    @if grant.prefix.is_empty() { "All repositories" } @else { (ui::text(&grant.prefix)) }
                    @if grant.inherited { span.sub { "Inherited" } }
                }
                (permission_cells(request, grant, has_buttons))
            }
        }
    };
    ui::table("Grants", &["Granted to", "Access to", "Permissions", "Tags", ""], rows)
}

/// One page of the grants on `prefix` and under it.
pub(super) async fn list(request: &PageRequest, prefix: &str, has_buttons: bool) -> Result<Html, Error> {
    let query = ListGrants { prefix: Some(prefix.to_owned()), grantee: None, listing: input::listing(request) };
    let page = grants::list(&request.api, query).await?;
    let explanation = "A grant lets a user, a robot or a group pull, push or delete in a namespace.";
    let empty = ui::empty(Icon::KEY, "No grants yet", explanation, html! {});
    Ok(parts::paged(request, &page, table(request, "Grants", &page.items, has_buttons), empty))
}

/// The grants that reach an account directly or through its groups.
pub(super) async fn access_card(
    request: &PageRequest,
    account: &str,
    groups: &[String],
    has_buttons: bool,
) -> Result<Html, Error> {
    let mut grantees = vec![account.to_owned(), "*".to_owned()];
    grantees.extend(groups.iter().unique().map(|group| format!("@{group}")));
    let mut found = Vec::new();
    for grantee in grantees {
        let listing = Listing { limit: Some(LISTED_MAX + 1), ..Listing::default() };
        let query = ListGrants { prefix: None, grantee: Some(grantee), listing };
        found.extend(grants::list(&request.api, query).await?.items);
    }
    let is_cut = found.len() > LISTED_MAX as usize;
    found.truncate(LISTED_MAX as usize);
    // Revoking a group's grant here would look like a change to this one account.
    found.iter_mut().for_each(|grant| grant.editable &= grant.grantee == account);
    let explanation = "An operator or an admin of a namespace can grant access to it.";
    let body = html! {
        @if found.is_empty() {
            (ui::empty(Icon::KEY, "No grants yet", explanation, html! {}))
        } @else {
            (table(request, "Access", &found, has_buttons))
        }
        @if is_cut { p.muted { "These are the first " (LISTED_MAX) ". " code { "/api/v1/grants" } " lists all." } }
    };
    let description = match request.api.owner_of(account) {
        Some(owner) => format!("These grants count only as far as `{owner}` has the same permissions."),
        None => "Grants to this account and to its groups. They add up.".to_owned(),
    };
    let namespace = request.api.namespace_of(account).unwrap_or_default();
    let button = html! { @if has_buttons { (ui::button("Grant access", &new_url(request, account, namespace))) } };
    Ok(ui::card_with("Access", &description, button, body))
}

pub(super) async fn namespace_field(request: &PageRequest) -> Result<Field, Error> {
    let known = whoami::get(&request.api, NoInput {}).await?.may_pull;
    Ok(Field::text("prefix", "Namespace or repository")
        .value(request.get("prefix"))
        .suggestions(known.iter().take(LISTED_MAX as usize).map(|prefix| input::prefix_value(prefix)))
        .help("Covers every repository under it. Enter `/` for all repositories."))
}

/// The value, label and help of each permission beyond pull, push and delete. Only operators can grant the last two.
const FURTHER_PERMISSIONS: [(&str, &str, &str); 4] = [
    ("admin", "Admin", " Admin includes push and delete, and lets users manage the namespace."),
    ("report", "Report", " Report lets a cluster report the images that it runs."),
    ("scan", "Scan", " Scan is for scan workers."),
    ("bypass", "Bypass", " Bypass allows pulls that a gate would refuse."),
];

fn grantable(request: &PageRequest) -> &'static [(&'static str, &'static str, &'static str)] {
    if request.can_operate() { &FURTHER_PERMISSIONS } else { &FURTHER_PERMISSIONS[..2] }
}

pub(super) fn permission_fields(current: Option<&Grant>, further: &[(&'static str, &'static str, &str)]) -> [Field; 2] {
    let choices = [("pull", "Pull"), ("push", "Push"), ("delete", "Delete")];
    let choices = choices.into_iter().chain(further.iter().map(|(value, label, _)| (*value, *label)));
    let further_help = further.iter().map(|(_, _, help)| help).join("");
    [
        Field::checkboxes("permissions", "Permissions", choices)
            .values(current.map_or_else(|| vec!["pull".to_owned()], |grant| grant.permissions.clone()))
            .help(&format!("Push includes pull.{further_help}")),
        Field::text("tags", "Only these tags")
            .values(current.map(|grant| grant.tags.join(" ")))
            .placeholder("All tags")
            .help("Limits pushes and deletions to matching tags, such as `v* latest`."),
    ]
}

fn read(request: &PageRequest, grantee: &str) -> Result<PutGrant, Error> {
    let (permissions, tags) = (request.all("permissions"), input::words(request, "tags"));
    Ok(PutGrant { prefix: input::prefix(request)?, grantee: grantee.to_owned(), permissions, tags })
}

fn name(request: &PageRequest) -> Result<GrantName, Error> {
    Ok(GrantName { prefix: input::prefix(request)?, grantee: request.get("grantee").to_owned() })
}

fn form(request: &PageRequest, title: &str, submit_label: &str) -> Result<(Form, Resource), Error> {
    request.api.require_account()?;
    let (nav, _, home) = parts::access_home(request, "grants");
    let back_url = request.optional("back").filter(|url| url.starts_with("/console/")).unwrap_or(home);
    let nav = if back_url.starts_with(NamespaceTab::OVERVIEW.path) { Nav::Namespaces } else { nav };
    let (prefix, grantee) = (input::prefix(request).unwrap_or_default(), request.get("grantee").to_owned());
    Ok((Form::new(nav, title, submit_label, back_url), Resource::Grant { prefix, grantee }))
}

/// A grant that needs no login is confirmed by typing its namespace.
fn confirm_if_anonymous(request: &PageRequest, form: Form) -> Form {
    match input::prefix(request) {
        Ok(prefix) if is_anonymous_grantee(request.get("grantee")) => form.destructive(input::prefix_value(&prefix)),
        _ => form,
    }
}

async fn new_form(request: PageRequest) -> Result<Form, Error> {
    let (form, resource) = form(&request, "Grant access", "Grant access")?;
    let help = "A user, a robot, `@GROUP`, or `*` for everyone, also without a login. `net:10.0.0.0/8` lets \
         everyone in that network pull.";
    Ok(confirm_if_anonymous(&request, form)
        .guard(resource)
        .field(Field::text("grantee", "Grant to").value(request.get("grantee")).required().help(help))
        .field(namespace_field(&request).await?.required())
        .fields(permission_fields(None, grantable(&request))))
}

async fn edit_form(request: PageRequest) -> Result<Form, Error> {
    let (form, resource) = form(&request, "Edit grant", "Save grant")?;
    let grant = grants::get(&request.api, name(&request)?).await?;
    let intro = ui::prose(&format!("What `{}` may do in `{}`.", grant.grantee, input::prefix_value(&grant.prefix)));
    let fields = permission_fields(Some(&grant), grantable(&request));
    Ok(confirm_if_anonymous(&request, form).intro(intro).edits(resource).fields(fields))
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    Ok(parts::outcome(&grants::put(&request.api, read(&request, request.get("grantee"))?).await?))
}

async fn revoke_form(request: PageRequest) -> Result<Form, Error> {
    let (form, resource) = form(&request, "Revoke grant", "Revoke grant")?;
    let intro = "Other grants, such as those to a group or on a parent namespace, still apply.";
    Ok(form.intro(intro).guard(resource).destructive(request.get("grantee")))
}

async fn revoke(request: PageRequest) -> Result<Outcome, Error> {
    Ok(parts::outcome(&grants::delete(&request.api, name(&request)?).await?))
}
