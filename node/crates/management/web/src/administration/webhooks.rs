//! Lists webhooks, and shows one with its deliveries.

use api::Error;
use api::resources::webhooks::{self, Delivery, Webhook};
use maud::{Html, html};

use super::webhook_actions::{self as actions, name};
use super::{input, parts};
use crate::{Icon, NamespaceTab, Nav, Page, PageRequest, Tone, ui};

fn state(hook: &Webhook) -> Html {
    match hook.state.as_str() {
        "paused" => ui::badge(Tone::PAUSED, "Paused"),
        "failing" => ui::badge(Tone::BAD, "Failing"),
        _ if hook.gaps > 0 || !hook.dead_lettered.is_empty() => ui::badge(Tone::WARNING, "Events undelivered"),
        _ => ui::badge(Tone::GOOD, "Active"),
    }
}

pub(super) async fn list(request: PageRequest) -> Result<Page, Error> {
    let page = webhooks::list(&request.api, input::listing(&request)).await?;
    Ok(Page::new(Nav::Webhooks, "Webhooks", panel(&request, &page))
        .subtitle("Signed requests that tell other systems about pushes, deletions and replication.")
        .actions(parts::create_button(&request, "New webhook", actions::NEW)))
}

/// One page of a list of webhooks.
pub(crate) fn panel(request: &PageRequest, page: &api::Page<Webhook>) -> Html {
    let rows = html! {
        @for hook in &page.items {
            tr id={ "webhook-" (hook.name) } {
                td {
                    a.strong href=(parts::named(parts::WEBHOOK, &hook.name)) { (ui::text(&hook.name)) }
                    span.sub { (ui::text(&hook.receiver)) }
                }
                td { (state(hook)) }
                td {
                    @if let [kind] = &hook.settings.kinds[..] { (kind) } @else { (hook.settings.kinds.len()) " kinds" }
                    @if !hook.settings.prefix.is_empty() { span.sub { "in " (ui::text(&hook.settings.prefix)) } }
                }
                td {
                    (ui::ago(hook.last_delivery.as_ref().map_or(0, |last| last.at_ms)))
                    @if let Some(last) = &hook.last_delivery { span.sub { (ui::text(&last.result)) } }
                }
                td { (ui::count(hook.behind)) }
                td { (ui::count(hook.delivered)) }
            }
        }
    };
    let table =
        ui::table("Webhooks", &["Webhook", "State", "~Events", "Last attempt", ">Pending", "~>Delivered"], rows);
    let explanation = "A webhook can start a deployment as soon as an image has arrived in a region, \
                       or tell a scanner about each push.";
    let empty = ui::empty(Icon::WEBHOOK, "No webhooks yet", explanation, html! {});
    ui::panel(parts::paged(request, page, table, empty))
}

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let hook = webhooks::get(&request.api, name(&request)).await?;
    let attempts = webhooks::deliveries(&request.api, name(&request)).await?.items;
    let can_change = hook.namespace.as_deref().map_or(request.can_operate(), |name| request.can_manage(name));
    let button = |label: &str, path: &str| {
        let render = if [actions::DELETE, actions::DISCARD].contains(&path) { ui::danger_button } else { ui::button };
        html! { @if can_change { (render(label, &parts::named(path, &hook.name))) } }
    };
    let pending = if hook.namespace.is_some() { "At least this many events" } else { "Events, before filtering" };
    let history = deliveries(&hook.name, &attempts, can_change);
    let repairs = html! {
        @if !hook.dead_lettered.is_empty() { (button("Redeliver all", actions::REDELIVER)) }
        @if !hook.dead_lettered.is_empty() || hook.gaps > 0 { (button("Discard", actions::DISCARD)) }
        (button("Replay", actions::REPLAY))
    };
    let edits = html! { (button("Rotate secret", actions::ROTATE)) (button("Edit", actions::EDIT)) };
    let body = html! {
        (warnings(&hook))
        (ui::stats([
            ui::stat("Delivered", ui::count(hook.delivered), "Accepted by the receiver"),
            ui::stat("Pending", ui::count(hook.behind), pending),
            ui::stat("Failed attempts", ui::count(hook.failed), "Since it was created"),
            ui::stat("Dead-lettered", ui::count(hook.dead_lettered.len() as u64), "Waiting for redelivery"),
        ]))
        (ui::card_with("Settings", "", edits, settings(&hook)))
        (ui::card_with("Deliveries", "The last 100 attempts, newest first.", repairs, history))
    };
    let (label, path) = if hook.state == "paused" { ("Resume", actions::RESUME) } else { ("Pause", actions::PAUSE) };
    let buttons = html! {
        (button("Send test", actions::TEST))
        (button(label, path))
        (button("Delete", actions::DELETE))
    };
    let (nav, list_url) = actions::home(hook.namespace.as_deref());
    let mut page = Page::new(nav, &hook.name, body);
    if let Some(namespace) = &hook.namespace {
        page = page.crumb(namespace, &NamespaceTab::OVERVIEW.url(namespace));
    }
    Ok(page
        .crumb("Webhooks", &list_url)
        .subtitle(html! { span.row { (state(&hook)) (ui::text(&hook.receiver)) } })
        .actions(buttons))
}

fn warnings(hook: &Webhook) -> Html {
    html! {
        @if hook.state == "paused" {
            @let cause = "It was paused, or the receiver answered 410 Gone.";
            (ui::notice(Tone::PAUSED, "Nothing is being sent", cause, "Resume it to deliver the pending events."))
        } @else if let Some(last) = hook.last_delivery.as_ref().filter(|last| !last.delivered) {
            @let next_step = "Repair the receiver or correct the URL. Pending events are retried automatically.";
            (ui::notice(Tone::BAD, &format!("The last attempt failed: {}", last.result), "", next_step))
        }
        @if !hook.dead_lettered.is_empty() {
            @let title = ui::plural(hook.dead_lettered.len() as u64, "event is", "events are") + " dead-lettered";
            @let cause = "The receiver kept refusing them, so they are no longer retried.";
            (ui::notice(Tone::WARNING, &title, cause, "Redeliver them once the receiver is repaired, or discard them."))
        }
        @if hook.gaps > 0 {
            @let next_step = "Have the receiver read the current tags, then discard this warning.";
            (ui::notice(Tone::WARNING, "Events were missed", "They expired before they were delivered.", next_step))
        }
    }
}

fn settings(Webhook { settings, owner, owner_member, .. }: &Webhook) -> Html {
    let scope =
        html! { div.row { (parts::namespace(&settings.prefix)) @for glob in &settings.tags { (ui::chip(glob)) } } };
    let sender = html! {
        (settings.format) ", from "
        @if let Some(region) = &settings.region { (region) } @else {
            "the leader" @if !owner.is_empty() { " (" (health::cluster::member_name(owner, owner_member)) ")" }
        }
        @if !settings.skip_backfill { ", also for backfilled tags" }
    };
    let retries = html! {
        "Timeout " (ui::duration(settings.timeout_ms)) ". After " (settings.threshold)
        " failures in a row, the delay grows from " (ui::duration(settings.backoff_ms)) "."
    };
    ui::facts([
        ("Events", parts::chips(&settings.kinds)),
        ("Namespace", scope),
        ("Sent as", sender),
        ("Retries", retries),
    ])
}

fn is_retry(later: &Delivery, earlier: &Delivery) -> bool {
    !later.delivered && later.event == earlier.event && later.result == earlier.result
}

fn deliveries(webhook: &str, attempts: &[Delivery], can_change: bool) -> Html {
    let empty = ui::empty(Icon::CLOCK, "Nothing was sent yet", "The next matching event will appear here.", html! {});
    let rows = html! {
        @for retries in attempts.chunk_by(is_retry) {
            @let Delivery { event, at_ms, took_ms, delivered, result } = &retries[0];
            @let url = ui::url(actions::REDELIVER, &[("name", webhook), ("event", event)]);
            tr id={ "attempt-" (event) "-" (retries[retries.len() - 1].at_ms) } {
                td { (if *delivered { ui::badge(Tone::GOOD, "Delivered") } else { ui::badge(Tone::BAD, "Failed") }) }
                td { (ui::code(event)) }
                td { (ui::text(result)) @if retries.len() > 1 { span.sub { (retries.len()) " attempts in a row" } } }
                td { (ui::ago(*at_ms)) }
                td { (ui::duration(u64::from(*took_ms))) }
                td { (parts::row_buttons(can_change, event, &[("Redeliver", url)])) }
            }
        }
    };
    ui::table_or(empty, "Deliveries", &["Result", "Event", "Response", "Time", "~>Duration", ""], rows)
}
