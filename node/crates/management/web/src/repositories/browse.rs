//! The Repositories page: a flat list, or one level of the prefix tree.

use admin::types::values::Actions;
use admin::types::{ContentSize, ListRepositoriesRequest, PrefixUsage, ShowUsageRequest, ShowUsageResponse};
use api::resources::inventory;
use maud::{Html, html};

use super::parts::{self, PAGE_SIZE};
use super::search;
use crate::{Icon, NamespaceTab, Nav, Page, PageRequest, ui};

pub(super) async fn page(request: PageRequest) -> Result<Page, api::Error> {
    let (prefix, view) = (request.get("prefix").trim_matches('/'), request.get("view"));
    let is_search = !request.get("q").is_empty();
    let is_tree = !is_search && view != "list";
    let query = ShowUsageRequest {
        prefix: prefix.to_owned(),
        sort: if is_tree && view == "size" { "size" } else { "name" }.to_owned(),
        after: request.optional("after").filter(|_| is_tree).unwrap_or_default(),
        limit: if is_tree { PAGE_SIZE } else { 1 },
    };
    let usage = inventory::usage(&request.api, query).await?;
    let summary = usage.summary.clone().unwrap_or_default();
    let listing = if is_search {
        search::results(&request, prefix).await?
    } else if summary.repositories == 0 {
        no_repositories(&request, prefix)
    } else if is_tree {
        tree(&request, &summary, &usage)
    } else {
        list(&request, prefix).await?
    };
    let tabs = [("Browse", ""), ("Largest first", "size"), ("All repositories", "list")].map(|(label, value)| {
        (label, ui::url(&request.path, &[("prefix", prefix), ("view", value)]), view == value && !is_search)
    });
    let refused = crate::refusals::notice(&request, None).await?;
    let body = html! {
        (refused)
        (parts::quota_notices(&summary.quotas))
        @if summary.repositories > 0 { (figures(&summary)) }
        div.list-controls {
            (ui::tabs("Views", tabs)) (ui::search(&request, "q", "Search repositories, tags and digests"))
        }
        (ui::panel(listing))
    };
    let manage = html! {
        @if request.api.administered_prefixes().contains(prefix) {
            (ui::button("Manage namespace", &NamespaceTab::OVERVIEW.url(prefix)))
        }
    };
    Ok(match prefix {
        "" => Page::new(Nav::Repositories, "Repositories", body)
            .subtitle("Container images, Helm charts and other artifacts."),
        _ => parts::with_path(Page::new(Nav::Repositories, format!("{prefix}/"), body), prefix)
            .subtitle(html! { "The repositories in this namespace. " (ui::public_badge(&request, prefix)) })
            .actions(manage),
    })
}

fn figures(summary: &PrefixUsage) -> Html {
    let figures = [
        ui::stat(
            "Repositories",
            ui::count(summary.repositories),
            html! { "Last push " (ui::ago(summary.pushed_at_ms)) },
        ),
        ui::stat("Tags", ui::count(summary.tags), ui::plural(summary.manifests, "manifest", "manifests")),
        parts::size_stat(summary.size, "other namespaces"),
        ui::stat(
            "Quota usage",
            ui::size(summary.quota_bytes),
            html! {
                @for quota in &summary.quotas { (parts::quota_meter(quota)) }
                @if summary.quotas.is_empty() { "A layer counts once per repository" }
                @if summary.trash_bytes > 0 { span.sub { (ui::size(summary.trash_bytes)) " in the trash" } }
                @if summary.deleted_bytes > 0 {
                    span.sub { (ui::size(summary.deleted_bytes)) " deleted, until garbage collection" }
                }
            },
        ),
    ];
    ui::stats(figures)
}

fn no_repositories(request: &PageRequest, prefix: &str) -> Html {
    let granted = request.api.readable_prefixes();
    let writable = granted.iter().map(String::as_str).filter(|name| parts::is_allowed(request, name, Actions::PUSH));
    let example =
        format!("{}/app", [prefix].into_iter().chain(writable).find(|name| !name.is_empty()).unwrap_or("team"));
    let explanation = if request.api.visibility().is_all() {
        "A repository appears here as soon as you push to it."
    } else {
        "Push an image, or ask an operator for access to existing repositories."
    };
    ui::empty(Icon::BOX, "No repositories yet", explanation, parts::push_commands(request, &example))
}

fn size_cell(size: Option<ContentSize>) -> Html {
    let size = size.unwrap_or_default();
    html! { (ui::size(size.bytes)) @if size.shared_bytes > 0 { span.sub { (ui::size(size.shared_bytes)) " shared" } } }
}

fn tree(request: &PageRequest, summary: &PrefixUsage, usage: &ShowUsageResponse) -> Html {
    let rows = html! {
        @if summary.is_repository {
            @let note = html! { "The repository with the same name as this namespace" };
            @let href = ui::repository_url(&summary.prefix);
            tr {
                td colspan="5" { (parts::entry(Icon::BOX, &summary.prefix, &href, note)) }
            }
        }
        @for item in &usage.items {
            tr {
                td { (tree_entry(request, item)) }
                td { (ui::count(item.tags)) }
                td { (size_cell(item.size)) }
                td { (ui::ago(item.pushed_at_ms)) }
                td.quota-cell { @for quota in &item.quotas { (parts::quota_meter(quota)) } }
            }
        }
    };
    html! {
        (ui::table("Repositories", &["Name", ">Tags", ">Size", ">Last push", ">Quota"], rows))
        (ui::pager(request, "after", usage.next.as_deref()))
    }
}

fn tree_entry(request: &PageRequest, item: &PrefixUsage) -> Html {
    let name = &item.prefix;
    if item.has_children {
        let count = ui::plural(item.repositories, "repository", "repositories");
        let note = html! { (count) " " (ui::public_badge(request, name)) };
        parts::entry(Icon::FOLDER, &format!("{name}/"), &parts::prefix_url(name), note)
    } else {
        repository_entry(request, name, item.manifests)
    }
}

fn repository_entry(request: &PageRequest, name: &str, manifests: u64) -> Html {
    let note = html! { (ui::plural(manifests, "manifest", "manifests")) " " (ui::public_badge(request, name)) };
    parts::entry(Icon::BOX, name, &ui::repository_url(name), note)
}

async fn list(request: &PageRequest, prefix: &str) -> Result<Html, api::Error> {
    let (prefix, after) = (prefix.to_owned(), request.get("after").to_owned());
    let query = ListRepositoriesRequest { prefix, after, limit: PAGE_SIZE, ..Default::default() };
    let repositories = inventory::repositories(&request.api, query).await?;
    let rows = html! {
        @for item in &repositories.items {
            @let pulls = item.pulls.unwrap_or_default();
            tr {
                td { (repository_entry(request, &item.name, item.manifests)) }
                td { (ui::count(item.tags)) }
                td { (size_cell(item.size)) }
                td { (ui::count(pulls.pulls)) }
                td { (ui::ago(pulls.last_used_at_ms)) }
                td { (ui::ago(item.pushed_at_ms)) }
            }
        }
    };
    Ok(html! {
        (ui::table("Repositories", &["Name", ">Tags", ">Size", "~>Pulls", "~>Last used", ">Last push"], rows))
        (ui::pager(request, "after", repositories.next.as_deref()))
    })
}
