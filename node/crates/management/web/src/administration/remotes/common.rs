//! Markup and form fields that the pages for other registries share.

use admin::types::{RemoteConnection, RemoteProblem, RemoteSummary};
use api::Error;
use health::remotes::{Facts, image, url};
use itertools::Itertools as _;
use maud::{Html, html};

use crate::administration::{input, parts};
use crate::{Field, Nav, Page, PageRequest, Tone, ui};

pub(super) const UPSTREAMS: &str = "/console/admin/upstreams";
pub(super) const IMPORTS: &str = "/console/admin/imports";
pub(super) const MIRRORS: &str = "/console/admin/mirrors";
pub(super) const EXPORTS: &str = "/console/admin/exports";
pub(super) const SITES: &str = "/console/admin/sites";

const PROBLEMS_MAX: usize = 100;

/// One of the five lists, with tabs for the others.
pub(super) fn list_page(request: &PageRequest, title: &str, body: Html) -> Page {
    let tabs =
        [("Cache", UPSTREAMS), ("Imports", IMPORTS), ("Mirrors", MIRRORS), ("Exports", EXPORTS), ("Sites", SITES)];
    let tabs = ui::tabs("Other registries", tabs.map(|(label, path)| (label, path.to_owned(), request.path == path)));
    Page::new(Nav::Registries, title, html! { (tabs) (body) })
}

pub(super) fn state(state: &str) -> Html {
    let tone = match state {
        "ok" => return ui::badge(Tone::GOOD, "OK"),
        "active" | "copied" | "following" | "finished" | "completed" => Tone::GOOD,
        "failing" | "failed" => Tone::BAD,
        "rate-limited" | "interrupted" => Tone::WARNING,
        "paused" => Tone::PAUSED,
        _ => Tone::BUSY,
    };
    let (first, rest) = state.split_at_checked(1).unwrap_or_default();
    ui::badge(tone, &(first.to_uppercase() + rest))
}

pub(super) fn name_cell(page: &str, name: &str, remote: &Option<RemoteSummary>) -> Html {
    html! { td { a.strong href=(parts::named(page, name)) { (ui::text(name)) } span.sub { (ui::text(url(remote))) } } }
}

pub(super) fn subtitle(current: &str, remote: &Option<RemoteSummary>) -> Html {
    html! { span.row { (state(current)) (ui::text(url(remote))) } }
}

/// Buttons, as label and path, for actions on what the page shows.
pub(super) fn buttons(request: &PageRequest, actions: &[(&str, &str)]) -> Html {
    html! {
        @for (label, path) in actions.iter().filter(|_| request.can_operate()) {
            a.button.danger[*label == "Remove"] href=(parts::named(path, request.get("name"))) { (label) }
        }
    }
}

pub(super) fn settings_card(facts: Facts, buttons: Html) -> Html {
    ui::card_with("Settings", "", buttons, ui::facts(facts.iter().map(|(label, value)| (label, ui::text(value)))))
}

/// Backticks are replaced, so that another registry's text cannot look like a command that the console suggests.
pub(super) fn error_notice(title: &str, error: &str, next_step: &str) -> Html {
    html! { @if !error.is_empty() { (ui::notice(Tone::BAD, title, &error.replace('`', "'"), next_step)) } }
}

/// `total` includes the problems that the node did not list.
pub(super) fn problems_card(title: &str, problems: &[RemoteProblem], total: u64) -> Html {
    let shown = &problems[..problems.len().min(PROBLEMS_MAX)];
    let rows = html! {
        @for problem in shown {
            tr {
                td { (ui::text(&image(problem))) }
                td { (ui::chip(&problem.kind)) }
                td { (ui::text(&problem.reason)) }
            }
        }
    };
    let note =
        if total > shown.len() as u64 { format!("The first {} of {total}.", shown.len()) } else { String::new() };
    let table = ui::table(title, &["Image", "Kind", "Reason"], rows);
    html! { @if !shown.is_empty() { (ui::card_with(title, &note, html! {}, table)) } }
}

/// What a form edits. The form at `new_path` starts from the defaults, and must not replace anything.
pub(super) fn existing<T: Default>(request: &PageRequest, new_path: &str, found: Result<T, Error>) -> Result<T, Error> {
    if request.path == new_path {
        input::require_unused(request.get("name"), found).map(|()| T::default())
    } else {
        found
    }
}

pub(super) fn words_field(name: &str, label: &str, words: &[String], placeholder: &str) -> Field {
    Field::text(name, label).value(words.join(" ")).placeholder(placeholder).half()
}

pub(super) async fn via_field(request: &PageRequest, label: &str, current: &str) -> Result<Field, Error> {
    let regions = parts::storage_regions(request).await?;
    let choices = regions.iter().map(|region| (region.as_str(), region.as_str()));
    Ok(Field::select("via", label, [("", "Any region")].into_iter().chain(choices)).value(current).half())
}

/// `address` is the field `url`. `stored` is the connection of what is being edited.
pub(super) fn connection_fields(address: Field, stored: &Option<RemoteSummary>) -> Vec<Field> {
    let remote = stored.clone().unwrap_or_default();
    let mut heading = Field::heading("Connection");
    if stored.is_some() {
        heading = heading.help("An empty password or CA bundle keeps the stored one, unless you change the address.");
    }
    let mut fields = vec![
        heading,
        address.value(remote.url),
        Field::text("username", "User name").value(remote.username).placeholder("Anonymous").half(),
        Field::password("password", "Password or access token").half(),
        Field::text("credential_helper", "Credential helper")
            .value(remote.credential_helper)
            .help("Instead of a password. The nodes' configuration must name it.")
            .half(),
        Field::textarea("ca_bundle", "CA bundle").help("Optional. PEM, for a private CA.").half(),
        words_field("allow_networks", "Private networks", &remote.allow_networks, "such as 10.8.0.0/16").half(),
        Field::text("allow_ports", "Other ports").value(remote.allow_ports.iter().join(" ")).half(),
        Field::checkbox("plain", "Allow unencrypted HTTP", remote.plain)
            .help("An owner must first allow networks, ports and HTTP with `cluster-cli webhook allow`."),
    ];
    fields.extend(stored.is_some().then(|| Field::checkbox("clear_ca", "Remove the stored CA bundle", false)));
    fields
}

/// The connection as entered, and the settings of `stored` that the form keeps because it does not show them.
pub(super) fn read_connection(
    request: &PageRequest,
    stored: Option<RemoteSummary>,
) -> Result<(Option<RemoteConnection>, Vec<String>), Error> {
    let ports = input::words(request, "allow_ports").iter().map(|port| port.parse()).try_collect();
    let mut entered = RemoteConnection {
        url: request.get("url").to_owned(),
        username: request.get("username").to_owned(),
        password: request.params.raw("password").to_owned(),
        credential_helper: request.get("credential_helper").to_owned(),
        ca_bundle: request.get("ca_bundle").to_owned(),
        allow_networks: input::words(request, "allow_networks"),
        allow_ports: ports.map_err(|_| Error::invalid("a port is not a number", "separate the ports with spaces"))?,
        plain: request.is_checked("plain"),
        ..RemoteConnection::default()
    };
    let Some(stored) = stored else {
        return Ok(((entered != RemoteConnection::default()).then_some(entered), Vec::new()));
    };
    let mut keep = vec!["realm"];
    let has_same_login = entered.username == stored.username && entered.credential_helper == stored.credential_helper;
    if has_same_login && entered.password.is_empty() {
        entered.username.clear();
        entered.credential_helper.clear();
        keep.extend(["username", "credential-helper"]);
    }
    keep.extend((entered.ca_bundle.is_empty() && !request.is_checked("clear_ca")).then_some("ca-file"));
    Ok((Some(entered), keep.into_iter().map(str::to_owned).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_another_registry_stays_text() {
        let text = || "<script>`rm`\u{202e}".to_owned();
        let problem = RemoteProblem { repository: text(), reference: text(), kind: text(), reason: text() };
        let page =
            error_notice("Failed", &text(), "").into_string() + &problems_card("Problems", &[problem], 1).into_string();
        assert_eq!(page.matches("&lt;script").count(), 5);
        assert!(!page.contains("<code") && !page.contains('\u{202e}'), "{page}");
    }
}
