//! URLs and markup that several administration pages share.

use api::resources::status;
use api::{Change, Detail, Error, NoInput};
use maud::{Html, html};

use crate::{Icon, NamespaceTab, Nav, Outcome, PageRequest, Tone, ui};

pub(crate) const ACCOUNT: &str = "/console/account";
pub(crate) const AUDIT: &str = "/console/admin/audit";
pub(crate) const PEOPLE: &str = "/console/admin/people";
pub(crate) const POLICIES: &str = "/console/admin/policies";
pub(crate) const ROBOT: &str = "/console/robot";
pub(crate) const TRASH: &str = "/console/trash";
pub(crate) const USER: &str = "/console/admin/user";
pub(crate) const WEBHOOK: &str = "/console/admin/webhook";
pub(crate) const WEBHOOKS: &str = "/console/admin/webhooks";

const CHIPS_MAX: usize = 16;

pub(crate) fn named(path: &str, name: &str) -> String {
    ui::url(path, &[("name", name)])
}

pub(crate) fn people_url(tab: &str) -> String {
    ui::url(PEOPLE, &[("tab", tab)])
}

/// Where the viewer manages robots or grants: the menu entry, its label and its URL.
pub(crate) fn access_home(request: &PageRequest, tab: &str) -> (Nav, &'static str, String) {
    if request.can_view() {
        (Nav::People, "People and robots", people_url(tab))
    } else {
        (Nav::Account, "Account", ACCOUNT.to_owned())
    }
}

/// Where the viewer manages a robot of `namespace`, or one without a namespace.
pub(crate) fn robot_home<'a>(request: &PageRequest, namespace: Option<&'a str>) -> (Nav, &'a str, String) {
    match namespace.filter(|namespace| request.api.may_read_namespace(namespace)) {
        Some(namespace) => (Nav::Namespaces, namespace, NamespaceTab::ROBOTS.url(namespace)),
        None => access_home(request, "robots"),
    }
}

/// The regions that can store blobs.
pub(crate) async fn storage_regions(request: &PageRequest) -> Result<Vec<String>, Error> {
    let regions = status::get(&request.api, NoInput {}).await?.regions;
    Ok(regions.into_iter().filter(|region| !region.witness).map(|region| region.name).collect())
}

pub(crate) fn namespace(prefix: &str) -> Html {
    html! {
        a.strong href=(ui::url("/console/repositories", &[("prefix", prefix)])) {
            @if prefix.is_empty() { "All repositories" } @else { (ui::text(prefix)) }
        }
    }
}

pub(crate) fn name_link(symbol: Icon, name: &str, url: &str) -> Html {
    html! { a.strong.named href=(url) { (ui::icon(symbol)) (ui::text(name)) } }
}

pub(crate) fn image_link(repository: &str, digest: &str) -> Html {
    html! { a href=(ui::image_url(repository, digest)) { (ui::text(repository)) " " (ui::digest(digest)) } }
}

pub(crate) fn chips(labels: &[String]) -> Html {
    html! {
        div.row.chips {
            @for label in labels.iter().take(CHIPS_MAX) { (ui::chip(label)) }
            @if labels.len() > CHIPS_MAX { span.muted { "and " (labels.len() - CHIPS_MAX) " more" } }
            @if labels.is_empty() { (ui::none()) }
        }
    }
}

pub(crate) fn role(role: Option<&str>) -> Html {
    role.map_or_else(ui::none, |role| html! { span.named { (ui::icon(Icon::SHIELD)) (role) } })
}

pub(crate) fn actor(actor: &str) -> Html {
    ui::text(match actor.strip_prefix("user:") {
        Some("") => "anonymous",
        name => name.unwrap_or(actor),
    })
}

/// A button in a table. Screen readers also hear which row it belongs to.
pub(crate) fn row_button(label: &str, subject: &str, url: &str) -> Html {
    let is_destructive = ["Delete", "Purge", "Remove", "Revoke", "Withdraw"].contains(&label);
    html! { a.button.danger[is_destructive] href=(url) aria-label={ (label) " " (subject) } { (label) } }
}

/// The buttons at the end of a row, as label and URL. Empty unless the viewer may use them.
pub(crate) fn row_buttons(is_allowed: bool, subject: &str, buttons: &[(&str, String)]) -> Html {
    html! { @if is_allowed { div.row.buttons { @for (label, url) in buttons { (row_button(label, subject, url)) } } } }
}

/// Like [`row_buttons`], with the paths of pages that take the parameter `name`.
pub(crate) fn named_buttons(is_allowed: bool, name: &str, buttons: [(&str, &str); 2]) -> Html {
    row_buttons(is_allowed, name, &buttons.map(|(label, path)| (label, named(path, name))))
}

/// A button that only the role `operate` gets.
pub(crate) fn create_button(request: &PageRequest, label: &str, url: &str) -> Html {
    html! { @if request.can_operate() { (ui::primary_button(Icon::PLUS, label, url)) } }
}

/// Like [`create_button`], but also for the admins of `namespace`.
pub(crate) fn team_create_button(request: &PageRequest, namespace: &str, label: &str, url: &str) -> Html {
    html! { @if request.can_manage(namespace) { (ui::primary_button(Icon::PLUS, label, url)) } }
}

/// One page of a list, or what stands in for it if it has no items.
pub(crate) fn paged<T>(request: &PageRequest, page: &api::Page<T>, table: Html, empty: Html) -> Html {
    html! {
        @if !page.items.is_empty() {
            (table)
        } @else if request.get("q").is_empty() && request.get("after").is_empty() {
            (empty)
        } @else {
            @let all = ui::button("Clear the filter", &request.url_with("q", ""));
            (ui::empty(Icon::SEARCH, "Nothing matches", "The filter looks for your text anywhere in a name.", all))
        }
        (ui::pager(request, "after", page.next.as_deref()))
    }
}

pub(crate) fn outcome<T>(change: &Change<T>) -> Outcome {
    outcome_with(change, html! {})
}

/// `extra` comes before the change's details.
pub(crate) fn outcome_with<T>(change: &Change<T>, extra: Html) -> Outcome {
    Outcome::new(change.sentence(), &change.command).details(html! {
        (extra)
        @if !change.details.is_empty() {
            ul.changes { @for line in &change.details { li { (detail(line, change.dry_run)) } } }
        }
        (ui::warnings(change))
    })
}

fn detail(detail: &Detail, is_dry_run: bool) -> Html {
    match detail {
        Detail::Effect(line) if is_dry_run => ui::text(&ui::with_field_names(line)),
        Detail::Effect(line) => ui::text(&ui::in_past_tense(&ui::with_field_names(line))),
        Detail::Value(setting, value) => html! { span.muted { (setting) } (ui::text(value)) },
        Detail::Difference { setting, before, after } => html! {
            span.muted { (setting) }
            span { del { (ui::text(before)) } " → " ins { (ui::text(after)) } }
        },
    }
}

pub(crate) fn secret(label: &str, secret: &str) -> Html {
    html! {
        div.field #secret {
            p { span.strong { (label) ". " } "Copy it now: it is shown only once." }
            (ui::copyable(&label.to_lowercase(), secret))
        }
    }
}

pub(crate) fn open_registry_notice(request: &PageRequest) -> Html {
    let cause = "This registry requires no login, so every client may pull, push and delete.";
    let next_step = if request.can_view() {
        "Grant what your clients need, then run `cluster-cli access require-login`."
    } else {
        "Ask an operator to require a login."
    };
    html! {
        @if request.viewer.is_registry_open() { (ui::notice(Tone::WARNING, "Grants have no effect", cause, next_step)) }
    }
}

pub(crate) fn activity_link(account: &str) -> Html {
    html! { a href=(ui::url(AUDIT, &[("actor", &format!("user:{account}"))])) { "Show in the audit log" } }
}
