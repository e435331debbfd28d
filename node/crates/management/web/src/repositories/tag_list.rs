//! The lists of a repository's tags and manifests.

use admin::types::values::Actions;
use admin::types::{ImageSummary, ListImagesRequest, ListTagsRequest, PushInfo, TagSummary};
use api::resources::inventory::{self, TagInput};
use api::resources::scan::report::{Overviews, overviews};
use health::images::{ImageState, block_label, summarize_deployments};
use maud::{Html, html};

use super::findings;
use super::parts::{self, PAGE_SIZE};
use crate::{Icon, PageRequest, Tone, ui};

const PLATFORMS_SHOWN: usize = 3;
const IMAGE_HEADINGS: [&str; 6] = ["~Contents", "Security", "Replication", ">Size", "~>Pulls", ">Pushed"];
/// The id of the form that the checkboxes belong to.
const SELECTION_FORM: &str = "selected-tags";

pub(super) async fn tags(request: &PageRequest, repository: &str) -> Result<Html, api::Error> {
    let filter = request.get("q");
    let query = ListTagsRequest {
        repository: repository.to_owned(),
        q: filter.to_owned(),
        sort: if request.get("view") == "name" { "version" } else { "pushed" }.to_owned(),
        after: request.get("after").to_owned(),
        limit: PAGE_SIZE,
        fold_attachments: !request.is_checked("signatures"),
    };
    let tags = inventory::tags(&request.api, query).await?;
    let folding = folding_link(request, tags.folded);
    if tags.total == 0 && filter.is_empty() {
        let explanation = "Push a tag, or look for untagged images under All manifests.";
        let commands = parts::push_commands(request, repository);
        return Ok(html! { (ui::empty(Icon::TAG, "No tags", explanation, commands)) (folding) });
    } else if tags.total == 0 {
        let title = format!("No tag contains `{filter}`");
        let reset = ui::button("Show all tags", &request.url_with("q", ""));
        return Ok(html! { (ui::empty(Icon::SEARCH, &title, "Try a shorter text.", reset)) (folding) });
    }
    let may_delete = parts::is_allowed(request, repository, Actions::DELETE);
    let digests = tags.items.iter().flat_map(|tag| &tag.image).map(|image| image.digest.clone()).collect();
    let scans = overviews(&request.api, repository, digests).await?;
    let rows = html! { @for tag in &tags.items { (tag_row(repository, tag, &scans, may_delete)) } };
    let headings = [&["Tag", "Retention"][..], &IMAGE_HEADINGS[..]].concat();
    let delete_url = ui::url("/console/tags/delete", &[("repository", repository)]);
    Ok(html! {
        (ui::table("Tags", &headings, rows))
        div.row.list-foot {
            @if may_delete {
                form id=(SELECTION_FORM) method="post" action=(delete_url) {
                    button.button.danger { "Delete selected" }
                }
            }
            (folding)
        }
        (ui::pager(request, "after", tags.next.as_deref()))
    })
}

fn folding_link(request: &PageRequest, folded: u64) -> Html {
    let url = |signatures: &str| {
        let kept = ["name", "view", "q"].map(|name| (name, request.get(name)));
        ui::url(&request.path, &[&kept[..], &[("signatures", signatures)][..]].concat())
    };
    html! {
        @if request.is_checked("signatures") {
            p.sub { a href=(url("")) { "Hide signature tags" } }
        } @else if folded > 0 {
            p.sub { a href=(url("show")) { "Show " (ui::plural(folded, "signature tag", "signature tags")) } }
        }
    }
}

fn tag_row(repository: &str, tag: &TagSummary, scans: &Overviews, may_delete: bool) -> Html {
    let Some(image) = &tag.image else { return html! {} };
    let note = html! { (ui::digest(&image.digest)) (marks(image)) };
    let entry = parts::entry(Icon::TAG, &tag.name, &ui::image_url(repository, &tag.name), note);
    html! {
        tr {
            td { div.entry {
                @if may_delete {
                    label.check {
                        input type="checkbox" form=(SELECTION_FORM) name="tag" value=(tag.name)
                            disabled[tag.immutable] aria-label={ "Select " (tag.name) };
                    }
                }
                (entry)
            } }
            td { (retention(tag.immutable, &tag.expiry, tag.expires_at_ms).unwrap_or_else(ui::none)) }
            (image_cells(image, scans, tag.pushed.as_ref()))
        }
    }
}

/// Says that a tag is immutable, or when retention deletes it. Empty if neither applies.
pub(super) async fn status(request: &PageRequest, repository: &str, tag: &str) -> Result<Html, api::Error> {
    let input = TagInput { repository: repository.to_owned(), tag: tag.to_owned() };
    let tag = inventory::tag(&request.api, input).await?;
    Ok(retention(tag.immutable, &tag.expiry, tag.expires_at_ms).unwrap_or_default())
}

fn retention(is_immutable: bool, expiry: &str, expires_at_ms: Option<u64>) -> Option<Html> {
    Some(match (expiry, expires_at_ms) {
        _ if is_immutable => ui::badge(Tone::NEUTRAL, "Immutable"),
        ("due", _) => ui::badge(Tone::WARNING, "Due for deletion"),
        (_, Some(at_ms)) => {
            let date = parts::date(at_ms);
            html! { "Expires on " time datetime=(date) { (date) } }
        }
        ("when_displaced", _) => html! { span.muted { "Kept while among the newest" } },
        ("unknown", _) => html! { span.muted { "May expire" } },
        _ => return None,
    })
}

pub(super) async fn manifests(request: &PageRequest, repository: &str) -> Result<Html, api::Error> {
    let after = request.get("after").to_owned();
    let query = ListImagesRequest { repository: repository.to_owned(), after, limit: PAGE_SIZE };
    let images = inventory::images(&request.api, query).await?;
    if images.total == 0 {
        let commands = parts::push_commands(request, repository);
        return Ok(ui::empty(Icon::FILE, "No manifests", "Push an image to this repository.", commands));
    }
    let digests = images.items.iter().map(|image| image.digest.clone()).collect();
    let scans = overviews(&request.api, repository, digests).await?;
    let rows = html! {
        @for image in &images.items {
            @let note = html! {
                @if image.tags.is_empty() { "Untagged" } @else { (image.tags.join(", ")) }
                @if image.has_more_tags { " and more" }
                (marks(image))
            };
            @let href = ui::image_url(repository, &image.digest);
            tr {
                td { (parts::entry(Icon::FILE, ui::short_digest(&image.digest), &href, note)) }
                (image_cells(image, &scans, image.pushed.as_ref()))
            }
        }
    };
    let headings = [&["Manifest"][..], &IMAGE_HEADINGS[..]].concat();
    Ok(html! { (ui::table("Manifests", &headings, rows)) (ui::pager(request, "after", images.next.as_deref())) })
}

/// Says that an image is blocked, and where it runs.
fn marks(image: &ImageSummary) -> Html {
    let marks = html! {
        (ui::block_badge(&image.blocked, image.partly_blocked))
        @if let Some(text) = summarize_deployments(&image.deployed) {
            (ui::chip(ui::sentence(&text).trim_end_matches('.')))
        }
    };
    html! { @if let Some(marks) = ui::non_empty(marks) { span.row.marks { (marks) } } }
}

fn image_cells(image: &ImageSummary, scans: &Overviews, pushed: Option<&PushInfo>) -> Html {
    let is_blocked = block_label(&image.blocked, image.partly_blocked).is_some();
    let cells = html! {
        td { div.row {
            @for platform in image.platforms.iter().take(PLATFORMS_SHOWN) { (ui::chip(platform)) }
            @if image.platforms.len() > PLATFORMS_SHOWN { span.sub { "and more" } }
            @if image.platforms.is_empty() { (ui::chip(parts::kind_label(&image.kind))) }
            @for kind in &image.attached { (ui::badge(Tone::NEUTRAL, parts::kind_label(kind))) }
        } }
        td { @if let Some(scan) = scans.get(&image.digest) { (findings::overview_cell(scan)) } }
        td {
            @let state = ImageState::from_code(&image.availability);
            @if state != ImageState::Available {
                (ui::badge(if state.is_broken() { Tone::BAD } else { Tone::NEUTRAL }, state.label()))
            } @else if !image.incomplete_regions.is_empty() {
                (ui::badge(Tone::BUSY, "Incomplete"))
                span.sub { "in " (image.incomplete_regions.join(", ")) }
            } @else if image.bytes.is_some() {
                (ui::badge(Tone::GOOD, if is_blocked { "Stored" } else { "Complete" }))
            } @else {
                span.sub { "See the image" }
            }
        }
        td { (image.bytes.map_or_else(ui::none, ui::size)) }
        td { (ui::count(image.pulls.unwrap_or_default().pulls)) }
        td { (parts::pushed(pushed)) }
    };
    if is_blocked { ui::without_green(cells) } else { cells }
}
