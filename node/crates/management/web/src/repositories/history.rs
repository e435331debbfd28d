//! The history of a tag, with links to roll it back.

use admin::types::values::Actions;
use admin::types::{TagChange, TagHistoryRequest};
use api::resources::inventory;
use health::images::block_label;
use maud::{Html, html};

use super::parts::{self, PAGE_SIZE};
use crate::{Nav, Page, PageRequest, Tone, ui};

const RECENT_MOVES: usize = 8;
const MOVES_MAX: usize = 1000;

async fn read(request: &PageRequest, repository: &str, tag: &str, limit: usize) -> Result<Vec<TagChange>, api::Error> {
    let query = TagHistoryRequest { repository: repository.to_owned(), tag: tag.to_owned(), limit: limit as u32 };
    Ok(inventory::history(&request.api, query).await?.moves)
}

/// The latest changes, for the Image page.
pub(super) async fn card(request: &PageRequest, repository: &str, tag: &str) -> Result<Html, api::Error> {
    let moves = read(request, repository, tag, RECENT_MOVES + 1).await?;
    let url = ui::url("/console/tag/history", &[("repository", repository), ("tag", tag)]);
    let more = html! { @if moves.len() > RECENT_MOVES { (ui::button("Full history", &url)) } };
    let table = table(request, repository, tag, moves.first(), &moves[..moves.len().min(RECENT_MOVES)]);
    Ok(ui::card_with("Tag history", "", more, table))
}

pub(super) async fn page(request: PageRequest) -> Result<Page, api::Error> {
    let (repository, tag) = (request.get("repository"), request.get("tag"));
    let moves = read(&request, repository, tag, MOVES_MAX).await?;
    let start = request.get("after").parse().unwrap_or(u64::MAX);
    let older = &moves[moves.partition_point(|change| change.revision > start)..];
    let (shown, rest) = older.split_at(older.len().min(PAGE_SIZE as usize));
    let next = rest.first().map(|change| change.revision.to_string());
    let body = ui::panel(html! {
        (table(&request, repository, tag, moves.first(), shown))
        (ui::pager(&request, "after", next.as_deref()))
    });
    let page = Page::new(Nav::Repositories, format!("History of {repository}:{tag}"), body);
    Ok(parts::within_repository(page, repository, "History").crumb(tag, &ui::image_url(repository, tag)))
}

fn table(request: &PageRequest, repository: &str, tag: &str, current: Option<&TagChange>, moves: &[TagChange]) -> Html {
    let can_push = parts::is_allowed(request, repository, Actions::PUSH);
    let rows = html! {
        @for change in moves {
            @let revision = change.revision.to_string();
            @let actor = domain::actor::label(&change.actor, &change.actor_type);
            @let is_usable = block_label(&change.blocked, change.partly_blocked).is_none();
            @let badge = ui::block_badge(&change.blocked, change.partly_blocked);
            @let is_other_image = current.is_some_and(|now| now.digest != change.digest);
            tr id={ "move-" (revision) } {
                td {
                    @if change.digest.is_empty() {
                        span.muted { "Tag deleted" }
                    } @else if change.stored {
                        (parts::digest_link(repository, &change.digest)) " " (badge)
                    } @else {
                        (ui::digest(&change.digest)) " " (badge) span.sub { "Image deleted" }
                    }
                }
                td { (ui::ago(change.at_ms)) " " span.muted { (parts::author(&actor, &change.region)) } }
                td { (revision) }
                td {
                    @if current == Some(change) {
                        (ui::badge(if is_usable { Tone::GOOD } else { Tone::NEUTRAL }, "Current"))
                    } @else if can_push && change.stored && is_other_image && is_usable {
                        @let params = [("repository", repository), ("tag", tag), ("to", &revision)];
                        (ui::button("Roll back", &ui::url("/console/tag/rollback", &params)))
                    }
                }
            }
        }
    };
    ui::table("Tag history", &["Image", "Changed", ">Revision", ""], rows)
}
