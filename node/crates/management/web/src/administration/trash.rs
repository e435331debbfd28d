//! Lists deleted images, and restores or purges them.

use admin::images::trash::{ListTrashRequest, ListTrashResponse, TrashItem, TrashOperation};
use api::resources::trash::{self, PurgeInput, RestoreInput};
use api::{Access, Change, Error};
use domain::RepositoryName;
use health::images::image_name;
use maud::{Html, html};

use super::{input, parts};
use crate::{Form, Icon, Nav, Outcome, Page, PageRequest, Route, Tone, action, ui};

pub(crate) const SUBTITLE: &str = "Deleted images, tags and repositories that can still be restored.";
pub(crate) const EMPTY_EXPLANATION: &str =
    "Deleted images wait here for 7 days, unless a policy sets another period or turns the trash off.";
const RESTORE: &str = "/console/trash/restore";
const PURGE: &str = "/console/trash/purge";

pub(super) fn actions() -> [Route; 2] {
    [
        action::route(RESTORE, Access::Anyone, restore_form, restore),
        action::route(PURGE, Access::Anyone, purge_form, purge),
    ]
}

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let entered = input::prefix(&request).unwrap_or_default();
    let name = api::resources::inventory::local_name(&request.api, &entered).unwrap_or(&entered);
    let prefix = domain::image_name::split(name).0.to_owned();
    // Text that is no name matches nothing. An error page would take the filter away.
    let is_valid = prefix.is_empty() || RepositoryName::parse(&prefix).is_ok();
    let found = if is_valid { list(&request, &prefix).await? } else { Default::default() };
    let body = html! {
        (summary(&found))
        @if !found.items.is_empty() || !prefix.is_empty() {
            (ui::search(&request, "prefix", "Namespace or repository"))
        }
        (panel(&request, &found, empty(&request, &prefix)))
    };
    Ok(Page::new(Nav::Trash, "Trash", body).subtitle(SUBTITLE))
}

/// The requested page of the trash under `prefix`.
pub(crate) async fn list(request: &PageRequest, prefix: &str) -> Result<ListTrashResponse, Error> {
    let after = request.get("after").to_owned();
    let query = ListTrashRequest { prefix: prefix.into(), after, limit: input::ROWS_PER_PAGE, ..Default::default() };
    trash::list(&request.api, query).await
}

/// The running operations and the totals.
pub(crate) fn summary(found: &ListTrashResponse) -> Html {
    html! {
        @for operation in &found.running { (ui::notice(Tone::BUSY, &operation.summary, "", "")) }
        @if !found.items.is_empty() {
            (ui::stats([
                ui::stat("Size", ui::size(found.total_bytes), "Including shared layers"),
                ui::stat("Manifests", ui::count(found.total_manifests), "With platforms and signatures"),
                ui::stat("Tags", ui::count(found.total_tags), "Restored with their images"),
            ]))
        }
    }
}

pub(crate) fn panel(request: &PageRequest, found: &ListTrashResponse, if_empty: Html) -> Html {
    let rows = html! { @for item in &found.items { (row(request, item)) } };
    let list = ui::table_or(if_empty, "Trash", &["Name", "Tags", ">Size", "Deleted", "Expires", ""], rows);
    ui::panel(html! { (list) (ui::pager(request, "after", found.next.as_deref())) })
}

fn empty(request: &PageRequest, prefix: &str) -> Html {
    if !prefix.is_empty() {
        let (title, all) = (format!("Nothing from `{prefix}` is in the trash"), ui::button("Show all", parts::TRASH));
        return ui::empty(Icon::SEARCH, &title, "The filter takes the full name of a namespace or repository.", all);
    }
    let policies = html! { @if request.can_view() { a href=(parts::POLICIES) { "See the policies" } } };
    ui::empty(Icon::TRASH, "The trash is empty", EMPTY_EXPLANATION, policies)
}

/// The name as the CLI takes it. An empty reference selects the whole repository.
fn row(request: &PageRequest, item: &TrashItem) -> Html {
    let (repository, reference) = (item.repository.as_str(), item.reference.as_deref().unwrap_or_default());
    let allowed = RepositoryName::parse(repository).map(|name| request.viewer.permissions(&name).actions);
    let allowed = allowed.unwrap_or_default();
    let subject =
        image_name(repository, item.tag_names.first().filter(|_| item.kind == "image").map_or(reference, |tag| tag));
    let deleted_by = domain::actor::label(&item.deleted_by, &item.deleted_by_type);
    let button = |label, path| {
        parts::row_button(label, &subject, &ui::url(path, &[("repository", repository), ("reference", reference)]))
    };
    html! {
        tr id={ "trash-" (item.deleted_revision) "-" (image_name(repository, reference)) } {
            td {
                a.strong href=(ui::url(parts::TRASH, &[("prefix", repository)])) { (ui::text(repository)) }
                span.sub {
                    @match item.kind.as_str() {
                        "repository" => { "Whole repository, " (ui::plural(item.manifests, "manifest", "manifests")) }
                        "tag" => "Tag of ",
                        _ => "Image ",
                    }
                    @if let Some(digest) = &item.digest {
                        a href=(ui::image_url(repository, digest)) { (ui::digest(digest)) }
                    }
                }
            }
            td { (tags(&item.tag_names, item.tags)) }
            td { @if item.kind == "tag" { (ui::none()) } @else { (ui::size(item.bytes)) } }
            td { (ui::ago(item.deleted_at_ms)) span.sub { "by " (ui::text(&deleted_by)) } }
            td {
                @match (item.kind.as_str(), item.kept_while.as_str()) {
                    (_, "") => { (ui::ago(item.expires_at_ms)) }
                    ("repository", reason) => {
                        (ui::ago(item.expires_at_ms)) span.sub { "except " (ui::text(reason)) " images" }
                    }
                    (_, reason) => { "Not while " (ui::text(reason)) }
                }
            }
            td { div.row.buttons {
                @if request.can_operate() || allowed.admin { (button("Purge", PURGE)) }
                @if request.can_operate() || allowed.push { (button("Restore", RESTORE)) }
            } }
        }
    }
}

/// `names` are the first of `total` tags.
fn tags(names: &[String], total: u64) -> Html {
    html! {
        div.row.chips {
            @for name in names { (ui::chip(name)) }
            @if total == 0 { (ui::none()) } @else if total > names.len() as u64 { (ui::plural(total, "tag", "tags")) }
        }
    }
}

fn form(request: &PageRequest, label: &str) -> Result<Form, Error> {
    let repository = request.api.visible_repository(request.get("repository"))?;
    let name = match request.get("reference") {
        digest if digest.contains(':') => format!("{repository}@{}", ui::short_digest(digest)),
        tag => image_name(repository.as_str(), tag),
    };
    Ok(Form::new(Nav::Trash, format!("{label} {name}"), label, parts::TRASH))
}

async fn restore_form(request: PageRequest) -> Result<Form, Error> {
    Ok(form(&request, "Restore")?.intro("Brings it back in every region, with its platforms, signatures and tags."))
}

async fn purge_form(request: PageRequest) -> Result<Form, Error> {
    let form = form(&request, "Purge")?.intro("Deletes it permanently, in every region. This cannot be undone.");
    Ok(form.destructive(request.get("repository")))
}

async fn restore(request: PageRequest) -> Result<Outcome, Error> {
    let (repository, reference) = (request.get("repository").to_owned(), request.optional("reference"));
    let change = trash::restore(&request.api, RestoreInput { repository, reference, since: None }).await?;
    Ok(outcome(&change).next("Open the repository", ui::repository_url(&change.result.repository)))
}

async fn purge(request: PageRequest) -> Result<Outcome, Error> {
    let (repository, reference) = (request.get("repository").to_owned(), request.optional("reference"));
    Ok(outcome(&trash::purge(&request.api, PurgeInput { repository, reference }).await?))
}

fn outcome(Change { result: operation, command, .. }: &Change<TrashOperation>) -> Outcome {
    let mut facts = vec![("Tags", tags(&operation.tag_names, operation.tags))];
    if operation.skipped_tags > 0 {
        facts.push(("Tags not restored", tags(&operation.skipped_tag_names, operation.skipped_tags)));
    }
    Outcome::new(&operation.summary, command).details(ui::facts(facts))
}
