//! The frame around every page: navigation, heading, and whose view the page shows.

use maud::{DOCTYPE, Html, html};

use crate::{Icon, Nav, Page, PageRequest, Tone, assets, ui};

/// The label, URL and icon of a navigation entry.
fn entry(nav: Nav) -> (&'static str, &'static str, Icon) {
    match nav {
        Nav::Regions => ("Regions", "/console/regions", Icon::GLOBE),
        Nav::Repositories => ("Repositories", "/console/repositories", Icon::BOX),
        Nav::Namespaces => ("Namespaces", "/console/namespaces", Icon::FOLDER),
        Nav::Deployed => ("Deployed images", "/console/deployed", Icon::SERVER),
        Nav::Pulls => ("Pulls", "/console/pulls", Icon::LIST),
        Nav::Trash => ("Trash", "/console/trash", Icon::TRASH),
        Nav::Account => ("Account", "/console/account", Icon::KEY),
        Nav::Policies => ("Policies", "/console/admin/policies", Icon::SLIDERS),
        Nav::People => ("People and robots", "/console/admin/people", Icon::PEOPLE),
        Nav::SupplyChain => ("Supply chain", "/console/admin/gates", Icon::SHIELD),
        Nav::Webhooks => ("Webhooks", "/console/admin/webhooks", Icon::WEBHOOK),
        Nav::Registries => ("Other registries", "/console/admin/upstreams", Icon::LAYERS),
        Nav::Audit => ("Audit log", "/console/admin/audit", Icon::LIST),
        Nav::RegionSettings => ("Maintenance", "/console/admin/regions", Icon::SERVER),
        Nav::None => ("Console", "/console", Icon::GLOBE),
    }
}

pub(crate) fn login_url(next: &str) -> String {
    ui::url("/console/login", &[("next", next)])
}

fn window_title(title: &str) -> String {
    format!("{title} · Longshore")
}

fn html_document(title: &str, head: Html, body: Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="robots" content="noindex";
                title { (window_title(title)) }
                link rel="icon" href=(assets::url("logo.svg"));
                link rel="stylesheet" href=(assets::url("console.css"));
                script src=(assets::url("console.js")) {}
                (head)
            }
            body { (body) }
        }
    }
}

fn brand() -> Html {
    html! { a.brand href="/console" { img src=(assets::url("logo.svg")) alt="" width="26" height="26"; "Longshore" } }
}

fn centered(title: &str, body: Html) -> Html {
    html! {
        main.standalone { (brand()) (ui::panel(html! { h1 { (title) } (body) })) }
        div.overlays { div #toast role="status" {} }
    }
}

/// A page without navigation, for visitors who are not logged in.
pub(crate) fn standalone(title: &str, body: Html) -> Html {
    html_document(title, html! {}, centered(title, body))
}

/// A page that forwards to `url`. Unlike a redirect, it starts a new navigation from this origin.
pub(crate) fn forward(url: &str) -> Html {
    let refresh = html! { meta http-equiv="refresh" content={ "0; url=" (url) }; };
    html_document("Logging in", refresh, centered("Logging in", ui::button("Continue", url)))
}

pub(crate) fn document(request: &PageRequest, page: &Page) -> Html {
    let loaded_at = html! { "loaded " (ui::timestamp(runtime::clock::wall_ms())) };
    let body = html! {
        a.button.skip href="#main" { "Skip to content" }
        div.shell #shell data-page=[page.is_live.then_some(&request.url)] data-version=(*assets::VERSION) {
            (shell(request, page, loaded_at))
        }
        div.overlays { div #toast role="status" {} }
    };
    html_document(&page.title, html! {}, body)
}

/// The part of the document that live updates replace. They skip elements with `data-client`, which the script fills.
pub(crate) fn shell(request: &PageRequest, page: &Page, age: Html) -> Html {
    let as_of = request.api.as_of();
    html! {
        (sidebar(request, page.nav))
        main #main tabindex="-1" data-title=(window_title(&page.title)) {
            (offline_notice(&as_of.region))
            div.topbar {
                (breadcrumbs(page))
                div.viewpoint {
                    span {
                        "Seen from " strong { (as_of.region) }
                        // The revision would show a tenant when others push.
                        @if request.api.visibility().is_all() {
                            span.revision { " at revision " (ui::count(as_of.revision)) }
                        }
                        " · " span #age data-client { (age) }
                    }
                    @if as_of.stale {
                        @let behind = ui::format_duration(as_of.age_ms.max(1000));
                        (ui::badge(Tone::WARNING, &format!("Up to {behind} behind")))
                    }
                    @if page.is_live {
                        button.live.needs-script #live data-client title="Pause or resume live updates" { "Connecting" }
                    }
                }
            }
            div.content {
                @if page.has_outage_notice { (crate::outage::notice(&request.api)) }
                div.page-head {
                    div {
                        h1 { (page.heading.clone().unwrap_or_else(|| ui::text(&page.title))) }
                        @if let Some(subtitle) = &page.subtitle { div.subtitle { (subtitle) } }
                    }
                    @if let Some(actions) = &page.actions { div.row { (actions) } }
                }
                (page.body)
            }
        }
    }
}

/// Hidden until the script misses the node's heartbeat.
fn offline_notice(region: &str) -> Html {
    html! {
        div.notice.bad #offline role="alert" hidden {
            (Tone::BAD.icon())
            p {
                strong { "Connection lost. " }
                "The node in " (region) " has not responded since " span #offline-since data-client {} ". "
                "This page shows its last data and reconnects by itself. "
                "If this lasts, check your network or open the console of another region."
            }
        }
    }
}

fn breadcrumbs(page: &Page) -> Html {
    let (section, section_url, _) = entry(page.nav);
    html! {
        nav aria-label="Breadcrumb" { ol.crumbs {
            @if page.crumbs.is_empty() && page.title != section { li { a href=(section_url) { (section) } } }
            @for (label, href) in &page.crumbs { li { a href=(href) { (ui::text(label)) } } }
            li aria-current="page" { (ui::text(page.last_crumb.as_ref().unwrap_or(&page.title))) }
        } }
    }
}

fn sidebar(request: &PageRequest, current: Nav) -> Html {
    let links = |entries: &[Nav]| {
        html! {
            @for &nav in entries {
                @let (label, href, icon) = entry(nav);
                a.menu-item href=(href) aria-current=[(nav == current).then_some("true")] { (ui::icon(icon)) (label) }
            }
        }
    };
    html! {
        header.sidebar {
            (brand())
            button.button.menu-toggle popovertarget="menu" { (ui::icon(Icon::MENU)) "Menu" }
            div.menu #menu popover {
                nav aria-label="Main" {
                    a.menu-item #find href="/console/repositories#search-q" aria-keyshortcuts="Control+K Meta+K" {
                        (ui::icon(Icon::SEARCH)) "Find an image"
                    }
                    (links(&[Nav::Regions, Nav::Repositories]))
                    @if request.can_view() || !request.api.administered_prefixes().is_empty() {
                        (links(&[Nav::Namespaces, Nav::Deployed, Nav::Pulls]))
                    } @else if request.viewer.name().is_some() {
                        (links(&[Nav::Namespaces]))
                    }
                    (links(&[Nav::Trash]))
                    @if request.viewer.name().is_some() { (links(&[Nav::Account])) }
                    @if request.can_view() {
                        p { "Administration" }
                        (links(&[Nav::Policies, Nav::People, Nav::SupplyChain, Nav::Webhooks, Nav::Registries]))
                        (links(&[Nav::Audit, Nav::RegionSettings]))
                    }
                }
                div {
                    button.menu-item.needs-script data-switch-theme {
                        (ui::icon(Icon::THEME)) span #theme data-client { "Theme" }
                    }
                    div.viewer { (viewer(request)) }
                }
            }
        }
    }
}

fn viewer(request: &PageRequest) -> Html {
    let Some(name) = request.viewer.name() else {
        return html! { a.button.wide href=(login_url(&request.url)) { "Log in" } };
    };
    html! {
        span.avatar { (ui::icon(Icon::USER)) }
        div {
            strong { (ui::text(name)) }
            span.sub { @if let Some(role) = request.viewer.role() { "Role: " (role.name()) } @else { "Registry user" } }
        }
        form.logout method="post" action="/console/logout" {
            button.icon-button aria-label="Log out" title="Log out" { (ui::icon(Icon::LOGOUT)) }
        }
    }
}
