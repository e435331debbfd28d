//! The list of namespaces, the first tab of one, and the forms that create and remove one.

use admin::types::{Namespace, QuotaUsage, RemoveNamespaceRequest};
use api::resources::namespaces::changes::{self, CreateNamespace};
use api::resources::namespaces::{NamespaceName, overview};
use api::resources::policies::QuotaLimits;
use api::{Access, Error, Operation};
use maud::{Html, html};

use super::frame::{self, NAMESPACES};
use crate::administration::policies::gauge;
use crate::administration::policy_actions::describe_durability;
use crate::administration::{input, parts};
use crate::{Field, Form, Icon, NamespaceTab, Nav, Outcome, Page, PageRequest, Route, Tone, action, ui};

const NEW: &str = "/console/namespaces/new";
const REMOVE: &str = "/console/namespace/remove";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(NAMESPACES, Access::Account, list),
        Route::page(NamespaceTab::OVERVIEW.path, Access::Account, page),
        action::route(NEW, Access::Role(Operation::CreateNamespace), new_form, create),
        action::route(REMOVE, Access::Role(Operation::RemoveNamespace), removal_form, remove),
    ]
}

async fn list(request: PageRequest) -> Result<Page, Error> {
    let page = overview::list(&request.api, input::listing(&request)).await?;
    let rows = html! {
        @for namespace in &page.items {
            @let name = &namespace.name;
            @let repositories = ui::url("/console/repositories", &[("prefix", name.as_str())]);
            @let url = if namespace.limited { repositories } else { NamespaceTab::OVERVIEW.url(name) };
            tr id={ "namespace-" (name) } {
                td { div.row {
                    (parts::name_link(Icon::FOLDER, name, &url))
                    (ui::public_badge(&request, name))
                        @if namespace.state != "active" { (ui::badge(Tone::WARNING, "Removed")) }
                } }
                td { @if namespace.limited { span.muted { "Hidden" } } @else { (parts::chips(&namespace.admins)) } }
            }
        }
    };
    let explanation = if request.can_view() {
        "A namespace is a repository prefix with an admin, who manages its grants, robots, policy and webhooks."
    } else {
        "You have no access to any namespace. Ask its admin for access, or an operator to create one for your team."
    };
    let empty = ui::empty(Icon::FOLDER, "No namespaces yet", explanation, html! {});
    let body = html! {
        @if !page.items.is_empty() || !request.get("q").is_empty() { (ui::search(&request, "q", "Filter by name")) }
        (ui::panel(parts::paged(&request, &page, ui::table("Namespaces", &["Namespace", "Admins"], rows), empty)))
    };
    Ok(Page::new(Nav::Namespaces, "Namespaces", body)
        .subtitle("The repository prefixes that you may use or manage.")
        .actions(parts::create_button(&request, "New namespace", NEW)))
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let name = frame::namespace(&request)?;
    let namespace = overview::get(&request.api, NamespaceName { namespace: name.clone() }).await?;
    let last_push = html! { "Last push " (ui::ago(namespace.pushed_at_ms)) };
    let manifests = ui::plural(namespace.manifests, "manifest", "manifests");
    let size_note = match namespace.trash_bytes {
        0 => html! { "A layer counts once" },
        bytes => html! { "And " (ui::size(bytes)) " in the trash" },
    };
    let body = html! {
        @if matches!(namespace.state.as_str(), "removing" | "removed") {
            @let next = "To free the name, remove it permanently. To restore images, create it again with its trash.";
            (ui::notice(Tone::WARNING, "Removed", "The name is reserved until its images have left the trash.", next))
        }
        (ui::stats([
            ui::stat("Repositories", ui::count(namespace.repositories), last_push),
            ui::stat("Tags", ui::count(namespace.tags), manifests),
            ui::stat("Size", ui::size(namespace.size_bytes), size_note),
        ]))
        div.columns.equal-height { (team_card(&request, &namespace)) (limits_card(&namespace)) }
    };
    let repositories = ui::button("Repositories", &ui::url("/console/repositories", &[("prefix", &name)]));
    Ok(frame::page(&name, NamespaceTab::OVERVIEW, body)
        .subtitle(html! { "Covers every repository under this name. " (ui::public_badge(&request, &name)) })
        .actions(html! {
            (repositories)
            @if request.can_operate() { (ui::danger_button("Remove namespace", &parts::named(REMOVE, &name))) }
        }))
}

fn team_card(request: &PageRequest, namespace: &Namespace) -> Html {
    let name = &namespace.name;
    let image = format!("{}/{name}/app:v1", request.host());
    let facts = ui::facts([
        ("Admins", parts::chips(&namespace.admins)),
        ("Push an image", ui::command(&ui::shell(["docker", "push", image.as_str()]))),
    ]);
    let members = ui::button("Show access", &NamespaceTab::MEMBERS.url(name));
    ui::card_with("Team", "The admins of a parent namespace can manage it too.", members, facts)
}

fn limits_card(namespace: &Namespace) -> Html {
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
        @if namespace.strict_residency { (ui::badge(Tone::NEUTRAL, "Strict residency")) }
    };
    let durability = html! { "A push waits for " (describe_durability(&namespace.durability)) };
    let facts = ui::facts([("Quota", quota), ("Stored in", placement), ("Durability", durability)]);
    ui::card_with("Storage", "Only an operator can change these settings.", html! {}, facts)
}

fn quota_gauge(usage: &QuotaUsage) -> Html {
    match usage.resource.as_str() {
        "bytes" => gauge(usage.used, Some(usage.limit), ui::size, ""),
        resource => gauge(usage.used, Some(usage.limit), ui::count, &format!(" {resource}")),
    }
}

async fn new_form(_: PageRequest) -> Result<Form, Error> {
    Ok(Form::new(Nav::Namespaces, "New namespace", "Create namespace", NAMESPACES)
        .intro("Its admin then manages the grants, robots, policy and webhooks without an operator.")
        .field(Field::text("name", "Name").required().help("A repository prefix, such as `payments`."))
        .field(Field::text("admin", "First admin").help("A user, or a group as `@GROUP`."))
        .field(Field::text("quota", "Quota").placeholder("No limit").help("Optional. A size, such as `100GB`."))
        .field(Field::checkbox("keep_trash", "Take over the trash of a removed namespace of this name", false)))
}

async fn create(request: PageRequest) -> Result<Outcome, Error> {
    let name = request.get("name").trim_end_matches("/*").trim_end_matches('/');
    let quota = input::optional(request.get("quota"), "Quota", QuotaLimits::parse)?;
    let namespace = CreateNamespace {
        namespace: name.to_owned(),
        admin: request.optional("admin"),
        quota,
        keep_trash: request.is_checked("keep_trash"),
    };
    let change = changes::create(&request.api, namespace).await?;
    Ok(parts::outcome(&change).next("Open the namespace", NamespaceTab::OVERVIEW.url(name)))
}

async fn removal_form(request: PageRequest) -> Result<Form, Error> {
    let name = frame::namespace(&request)?;
    let back_url = NamespaceTab::OVERVIEW.url(&name);
    Ok(Form::new(Nav::Namespaces, format!("Remove namespace {name}"), "Remove namespace", back_url)
        .intro("This removes its robots, groups, grants, webhooks and settings. Its images go to the trash.")
        .field(Field::checkbox("purge", "Delete the images and the trash permanently, and free the name", false))
        .field(Field::checkbox("force", "Force: also delete images with an immutable tag or a retention hold", false))
        .destructive(name))
}

async fn remove(request: PageRequest) -> Result<Outcome, Error> {
    let [purge, force] = ["purge", "force"].map(|name| request.is_checked(name));
    let removal = RemoveNamespaceRequest { namespace: request.get("name").to_owned(), purge, force };
    Ok(parts::outcome(&changes::remove(&request.api, removal).await?).next("Show the namespaces", NAMESPACES))
}
