//! Search results on the Repositories page.

use admin::types::{SearchRequest, SearchResult};
use api::resources::inventory;
use health::images::image_name;
use maud::{Html, html};

use super::parts::{self, PAGE_SIZE};
use crate::{Icon, PageRequest, error_page, ui};

pub(super) async fn results(request: &PageRequest, prefix: &str) -> Result<Html, api::Error> {
    // People paste whole image names.
    let text = request.get("q").trim_start_matches(&format!("{}/", request.host()));
    let query = SearchRequest {
        q: text.to_owned(),
        prefix: prefix.to_owned(),
        after: request.get("after").to_owned(),
        limit: PAGE_SIZE,
        ..Default::default()
    };
    let found = match inventory::search(&request.api, query).await {
        // An error page would take the search box away while the user types.
        Err(error) if error.kind == api::ErrorKind::InvalidArgument => return Ok(error_page::notice(&error)),
        found => found?,
    };
    let everywhere_url = request.url_with("prefix", "");
    let everywhere = html! { @if !prefix.is_empty() { (ui::button("Search all repositories", &everywhere_url)) } };
    let advice = "Search for part of a repository name or tag, for `name:tag`, or for the start of a digest.";
    let empty = ui::empty(Icon::SEARCH, &format!("Nothing matches `{text}`"), advice, everywhere);
    let rows = html! { @for item in &found.items { (row(request, item)) } };
    Ok(html! {
        p.sr-only role="status" { (ui::plural(found.items.len() as u64, "result", "results")) " on this page" }
        (ui::table_or(empty, "Search results", &["Name", "Type", ">Pushed"], rows))
        (ui::pager(request, "after", found.next.as_deref()))
    })
}

fn row(request: &PageRequest, item: &SearchResult) -> Html {
    let (repository, digest) = (&item.repository, item.digest.as_deref().unwrap_or_default());
    let (kind, icon, name, href) = match (item.kind.as_str(), &item.tag) {
        (_, Some(tag)) => ("Tag", Icon::TAG, image_name(repository, tag), ui::image_url(repository, tag)),
        ("manifest", _) => ("Manifest", Icon::FILE, repository.clone(), ui::image_url(repository, digest)),
        ("blob", _) => ("Blob", Icon::LAYERS, repository.clone(), ui::repository_url(repository)),
        _ => ("Repository", Icon::BOX, repository.clone(), ui::repository_url(repository)),
    };
    let note = html! {
        @if digest.is_empty() { (ui::plural(item.repository_tags, "tag", "tags")) } @else { (ui::digest(digest)) }
        " " (ui::block_badge(&item.blocked, item.partly_blocked)) " " (ui::public_badge(request, repository))
    };
    html! {
        tr {
            td { (parts::entry(icon, &name, &href, note)) }
            td { (ui::chip(kind)) }
            td { @if item.pushed_at_ms == 0 { (ui::none()) } @else { (ui::ago(item.pushed_at_ms)) } }
        }
    }
}
