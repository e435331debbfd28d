//! The audit log, newest record first.

use admin::types::values::client_name;
use api::Error;
use api::resources::audit::{self, AuditRecord, ListAudit};
use api::resources::users::{self, AccountKind};
use maud::{Html, html};

use super::{input, parts};
use crate::{Field, Icon, Nav, Page, PageRequest, ui};

/// A longer list of tags appears only in the details of its record.
const TAGS_BYTES_MAX: usize = 60;
const FILTERS: [&str; 3] = ["actor", "action", "target"];
const CATEGORIES: [&str; 19] = [
    "export",
    "grant",
    "group",
    "image",
    "import",
    "login",
    "manifest",
    "mirror",
    "policy",
    "region",
    "repository",
    "retention",
    "robot",
    "role",
    "tag",
    "trash",
    "upstream",
    "user",
    "webhook",
];

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let [actor, action, target] = FILTERS.map(|name| request.optional(name));
    let target = target.map(|text| request.local_name("target").map_or(text, str::to_owned));
    let is_filtered = actor.is_some() || action.is_some() || target.is_some();
    let (after, limit) = (request.get("after").parse().ok(), Some(input::ROWS_PER_PAGE));
    let page = audit::list(&request.api, ListAudit { actor, action, target, after, limit }).await?;
    let field = |name, label, placeholder| Field::text(name, label).value(request.get(name)).placeholder(placeholder);
    let explanation = match page.next {
        Some(_) => "None of the records searched so far matches. The next page searches older ones.",
        None => "The actor must match exactly. The action may be a category such as `grant`.",
    };
    let rows = html! { @for record in &page.items { (row(&request, record)) } };
    let empty = ui::empty(Icon::LIST, "No matching records", explanation, html! {});
    let list = html! {
        (ui::table_or(empty, "Audit records", &["Action", "Target", "Actor", "~Region", ">Time"], rows))
        (ui::pager(&request, "after", page.next.as_deref()))
    };
    let body = html! {
        form.toolbar role="search" aria-label="Filter the audit log" action=(parts::AUDIT) {
            (field("action", "Action", "Any").suggestions(CATEGORIES))
            (field("target", "Target starts with", "Anything"))
            (field("actor", "Actor", "Anyone"))
            button.button { "Filter" }
            @if is_filtered { (ui::button("Clear", parts::AUDIT)) }
        }
        (ui::panel(list))
    };
    Ok(Page::new(Nav::Audit, "Audit log", body).subtitle("Who changed what, in every region. Newest first."))
}

/// The first page with one more filter.
fn filter_url(request: &PageRequest, name: &str, value: &str) -> String {
    ui::url(parts::AUDIT, &FILTERS.map(|filter| (filter, if filter == name { value } else { request.get(filter) })))
}

fn row(request: &PageRequest, record: &AuditRecord) -> Html {
    let source = [("actor", &record.actor), ("address", &record.address), ("request", &record.request)];
    let details = record.details.iter().map(|(name, value)| (name.as_str(), value)).chain(source);
    let facts = details.filter(|(_, value)| !value.is_empty()).map(|(name, value)| (name, ui::text(value)));
    let facts = facts.chain([("time", ui::timestamp(record.at_ms)), ("revision", ui::count(record.revision))]);
    let tags = image(&record.target).and(record.details.get("tags"));
    let tags = tags.filter(|tags| (1..TAGS_BYTES_MAX).contains(&tags.len()));
    // An account may have the same name as an operator.
    let kind = match client_name(&record.actor).map(|name| users::kind_of(&request.api, name)) {
        Some(Some(AccountKind::Robot)) => Icon::ROBOT,
        Some(_) => Icon::USER,
        None => Icon::SHIELD,
    };
    html! {
        tr.record id={ "record-" (record.revision) } {
            td.nowrap { a.strong href=(filter_url(request, "action", &record.action)) { (record.action) } }
            td.full-width { details {
                summary {
                    @if record.target.is_empty() { span.muted { "Whole registry" } } @else { (target(&record.target)) }
                    @if let Some(tags) = tags { " " (ui::chip(tags)) }
                }
                (ui::facts(facts))
            } }
            td { a.named href=(filter_url(request, "actor", &record.actor)) {
                (ui::icon(kind)) (parts::actor(&record.actor))
            } }
            td { (ui::text(&record.region)) }
            td.nowrap { (ui::ago(record.at_ms)) }
        }
    }
}

/// The repository and the digest, if `target` names an image.
fn image(target: &str) -> Option<(&str, &str)> {
    target.split_once('@').filter(|(_, digest)| domain::Digest::parse(digest).is_ok())
}

/// What a record is about. An image is shown with its short digest.
pub(crate) fn target(text: &str) -> Html {
    let Some((name, digest)) = image(text) else { return ui::text(text) };
    html! { (ui::text(name)) span.muted title=(text) { "@" (ui::short_digest(digest)) } }
}
