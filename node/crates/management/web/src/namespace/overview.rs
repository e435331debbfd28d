//! The list of namespaces, the first tab of one, and the form that creates one.

use admin::types::QuotaUsage;
use api::resources::namespaces::NamespaceName;
use api::resources::namespaces::overview::{self, CreateNamespace, Namespace};
use api::resources::policies::QuotaLimits;
use api::{Access, Error, Operation};
use maud::{Markup, html};

use super::frame::{self, NAMESPACES};
use crate::administration::policies::gauge;
use crate::administration::policy_actions::describe_durability;
use crate::administration::{input, parts};
use crate::{Field, Form, Icon, NamespaceTab, Nav, Outcome, Page, PageRequest, Route, Tone, action, ui};

const NEW: &str = "/console/namespaces/new";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(NAMESPACES, Access::Account, list),
        Route::page(NamespaceTab::Overview.path(), Access::Account, page),
        action::route(NEW, Access::Role(Operation::SetPolicy), new_form, create),
    ]
}

async fn list(request: PageRequest) -> Result<Page, Error> {
    let page = overview::list(&request.api, input::listing(&request)).await?;
    let rows = html! {
        @for namespace in &page.items {
            @let name = &namespace.name;
            tr id={ "namespace-" (name) } {
                td { div.row {
                    (parts::name_link(Icon::Folder, name, &NamespaceTab::Overview.url(name)))
                    (ui::public_badge(&request, name))
                } }
                td { (parts::chips(&namespace.admins)) }
            }
        }
    };
    let explanation = if request.can_view() {
        "A namespace is a repository prefix with an admin, who manages its members, robots, policy and webhooks."
    } else {
        "You are not an admin of any namespace. An operator can create one for your team."
    };
    let empty = ui::empty(Icon::Folder, "No namespaces yet", explanation, html! {});
    let body = html! {
        @if !page.items.is_empty() || !request.get("q").is_empty() { (ui::search(&request, "q", "Filter by name")) }
        (ui::panel(parts::paged(&request, &page, ui::table("Namespaces", &["Namespace", "Admins"], rows), empty)))
    };
    Ok(Page::new(Nav::Namespaces, "Namespaces", body)
        .subtitle("The repository prefixes that teams run themselves.")
        .actions(parts::create_button(&request, "New namespace", NEW)))
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let name = frame::namespace(&request)?;
    let namespace = overview::get(&request.api, NamespaceName { namespace: name.clone() }).await?;
    let last_push = html! { "Last push " (ui::ago(namespace.pushed_at_ms)) };
    let manifests = ui::plural(namespace.manifests, "manifest", "manifests");
    let body = html! {
        (ui::stats([
            ui::stat("Repositories", ui::count(namespace.repositories), last_push),
            ui::stat("Tags", ui::count(namespace.tags), manifests),
            ui::stat("Size", ui::size(namespace.size_bytes), "A layer counts once"),
        ]))
        div.columns.equal-height { (team_card(&request, &namespace)) (limits_card(&namespace)) }
    };
    let repositories = ui::button("Repositories", &ui::url("/console/repositories", &[("prefix", &name)]));
    Ok(frame::page(&name, NamespaceTab::Overview, body)
        .subtitle(html! { "Covers every repository under this name. " (ui::public_badge(&request, &name)) })
        .actions(repositories))
}

fn team_card(request: &PageRequest, namespace: &Namespace) -> Markup {
    let name = &namespace.summary.name;
    let image = format!("{}/{name}/app:v1", request.host());
    let facts = ui::facts([
        ("Admins", parts::chips(&namespace.summary.admins)),
        ("Push an image", ui::command(&ui::shell(["docker", "push", image.as_str()]))),
    ]);
    let members = ui::button("Show members", &NamespaceTab::Members.url(name));
    ui::card_with("Team", "The admins of a parent namespace can manage it too.", members, facts)
}

fn limits_card(namespace: &Namespace) -> Markup {
    let quota = html! {
        @for usage in &namespace.quotas { (quota_gauge(usage)) }
        @if namespace.has_parent_quota {
            span.sub { "The quota of a parent namespace applies" }
        } @else if namespace.quotas.is_empty() {
            "No limit"
        }
    };
    let placement = html! {
        @if namespace.placement.is_empty() { "All regions" } @else { (parts::chips(&namespace.placement)) }
        @if namespace.strict_residency { (ui::badge(Tone::Neutral, "Strict residency")) }
    };
    let durability = html! { "A push waits for " (describe_durability(&namespace.durability)) };
    let facts = ui::facts([("Quota", quota), ("Stored in", placement), ("Durability", durability)]);
    ui::card_with("Storage", "Only an operator can change these settings.", html! {}, facts)
}

fn quota_gauge(usage: &QuotaUsage) -> Markup {
    match usage.resource.as_str() {
        "bytes" => gauge(usage.used, Some(usage.limit), ui::size, ""),
        resource => gauge(usage.used, Some(usage.limit), ui::count, &format!(" {resource}")),
    }
}

async fn new_form(_: PageRequest) -> Result<Form, Error> {
    Ok(Form::new(Nav::Namespaces, "New namespace", "Create namespace", NAMESPACES)
        .intro("Its admin then manages the members, robots, policy and webhooks without an operator.")
        .field(Field::text("name", "Name").required().help("A repository prefix, such as `payments`."))
        .field(Field::text("admin", "First admin").required().help("A user, or a group as `@GROUP`."))
        .field(Field::text("quota", "Quota").placeholder("No limit").help("Optional. A size, such as `100GB`.")))
}

async fn create(request: PageRequest) -> Result<Outcome, Error> {
    let name = request.get("name").trim_end_matches("/*").trim_end_matches('/');
    let quota = input::optional(request.get("quota"), "Quota", QuotaLimits::parse)?;
    let namespace = CreateNamespace { namespace: name.to_owned(), admin: request.get("admin").to_owned(), quota };
    let change = overview::create(&request.api, namespace).await?;
    Ok(parts::outcome(&change).next("Open the namespace", NamespaceTab::Overview.url(name)))
}
