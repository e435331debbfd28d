//! What happened in a namespace, including refused pushes and pulls with their reasons.

use api::Error;
use api::resources::namespaces::activity::{self, Activity, ListActivity, REFUSED_PULL, REFUSED_PUSH};
use maud::{Html, html};

use super::frame;
use crate::administration::{audit, input};
use crate::{Field, Icon, NamespaceTab, Page, PageRequest, Tone, ui};

/// A longer value appears only in the details of its entry.
const CHIP_BYTES_MAX: usize = 60;
/// The details that say most about an entry.
const CHIP_DETAILS: [&str; 3] = ["to", "rights", "tags"];
/// The label of each filter, and its action or category.
const FILTERS: [(&str, &str); 8] = [
    ("All", ""),
    ("Pushes", "manifest.push"),
    ("Refused pushes", REFUSED_PUSH),
    ("Refused pulls", REFUSED_PULL),
    ("Retention", "retention"),
    ("Grants", "grant"),
    ("Robots", "robot"),
    ("Webhooks", "webhook"),
];

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let namespace = frame::namespace(&request)?;
    let query = ListActivity {
        namespace: namespace.clone(),
        action: request.optional("action"),
        after: request.optional("after"),
        limit: Some(input::ROWS_PER_PAGE),
    };
    let entries = activity::list(&request.api, query).await?;
    let explanation = match entries.next {
        Some(_) => "None of the entries searched so far matches. The next page searches older ones.",
        None => "Pushes, refusals, deletions and changes of the namespace's settings appear here.",
    };
    let rows = html! { @for entry in &entries.items { (row(entry)) } };
    let empty = ui::empty(Icon::LIST, "No activity", explanation, html! {});
    let list = html! {
        (ui::table_or(empty, "Activity", &["Event", "Target", "Actor", "~Region", ">Time"], rows))
        (ui::pager(&request, "after", entries.next.as_deref()))
    };
    let body = html! { (filter(&request, &namespace)) (ui::panel(list)) };
    Ok(frame::page(&namespace, NamespaceTab::ACTIVITY, body).subtitle("Who did what in this namespace. Newest first."))
}

fn filter(request: &PageRequest, namespace: &str) -> Html {
    let choices = FILTERS.map(|(label, action)| (action, label));
    html! {
        form.toolbar.narrow role="search" aria-label="Filter the activity" action=(request.path) {
            (Field::hidden("name", namespace))
            (Field::select("action", "Show", choices).value(request.get("action")))
            button.button { "Filter" }
            (ui::button("Who pulled", &ui::url("/console/pulls", &[("image", namespace)])))
        }
    }
}

/// An action of the audit log in plain words.
fn describe(entry: &Activity) -> &str {
    match entry.action.as_str() {
        "manifest.push" => match entry.details.get("source") {
            Some(source) if source.split([':', '@']).next() == entry.target.split('@').next() => "Retagged",
            Some(_) => "Promoted",
            None => "Pushed",
        },
        "manifest.delete" | "image.delete" => "Image deleted",
        "tag.delete" => "Tag deleted",
        "blob.delete" => "Layer deleted",
        "repository.delete" => "Repository deleted",
        "retention.delete" => "Deleted by retention",
        "trash.restore" => "Restored",
        "trash.purge" => "Purged",
        "grant.set" => "Access granted",
        "grant.revoke" => "Access revoked",
        "group.set" => "Group saved",
        "group.remove" => "Group deleted",
        "robot.set" => "Robot saved",
        "robot.disable" => "Robot disabled",
        "robot.enable" => "Robot enabled",
        "robot.remove" => "Robot deleted",
        "team.policy.set" | "team.policy.remove" => "Policy changed",
        "policy.set" | "policy.remove" => "Operator policy changed",
        "description.set" | "description.remove" => "Description changed",
        "issuer.approve" => "Identity provider approved",
        "issuer.withdraw" => "Identity provider withdrawn",
        "webhook.set" => "Webhook saved",
        "webhook.remove" => "Webhook deleted",
        "webhook.pause" => "Webhook paused",
        "webhook.resume" => "Webhook resumed",
        "webhook.replay" => "Events replayed",
        "webhook.redeliver" => "Events redelivered",
        "webhook.discard" => "Events discarded",
        other => other,
    }
}

fn refusal(entry: &Activity) -> Html {
    let detail = |name: &str| entry.details.get(name).map_or("", String::as_str);
    html! {
        (audit::target(&entry.target))
        span.sub { (ui::prose(&ui::sentence(detail("reason")))) }
        @if detail("attempts") != "1" { span.sub { (detail("attempts")) " attempts" } }
    }
}

fn change(entry: &Activity) -> Html {
    let details = entry.details.iter().filter(|(_, value)| !value.is_empty());
    let facts = details.map(|(name, value)| (name.as_str(), ui::text(value)));
    let facts = facts.chain([("action", ui::code(&entry.action)), ("time", ui::timestamp(entry.at_ms))]);
    let chips = CHIP_DETAILS.iter().filter_map(|name| entry.details.get(*name));
    let chips = chips.filter(|value| (1..CHIP_BYTES_MAX).contains(&value.len()));
    html! {
        details {
            summary {
                (audit::target(&entry.target)) @for value in chips { " " (ui::chip(value)) }
                @if let Some(source) = entry.details.get("source") { " from " (audit::target(source)) }
            }
            (ui::facts(facts))
        }
    }
}

fn row(entry: &Activity) -> Html {
    let is_refusal = entry.is_refusal();
    let symbol = match entry.actor_type.as_str() {
        "robot" => Icon::ROBOT,
        "operator" => Icon::SHIELD,
        "system" => Icon::SERVER,
        _ => Icon::USER,
    };
    let actor = domain::actor::label(&entry.actor, &entry.actor_type);
    html! {
        tr.record id={ "activity-" (entry.id) } {
            td.nowrap {
                @if is_refusal {
                    (ui::badge(Tone::BAD, if entry.action == REFUSED_PULL { "Pull refused" } else { "Push refused" }))
                } @else {
                    span.strong { (describe(entry)) }
                }
            }
            td.full-width { @if is_refusal { (refusal(entry)) } @else { (change(entry)) } }
            td { span.named { (ui::icon(symbol)) (ui::text(&actor)) } }
            td { (ui::text(&entry.region)) }
            td.nowrap { (ui::ago(entry.at_ms)) }
        }
    }
}
