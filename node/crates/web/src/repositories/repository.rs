//! The Repository page: its figures, its tags or manifests, and the policy that applies.

use admin::types::{
    ImageSummary, ListImagesRequest, ListTagsRequest, PullsOnDay, PushInfo, ShowRepositoryRequest,
    ShowRepositoryResponse,
};
use api::resources::inventory;
use health::images::ImageState;
use maud::{Markup, html};
use state::rows::Actions;

use super::parts::{self, PAGE_SIZE};
use crate::page::{Nav, Page};
use crate::request::PageRequest;
use crate::ui::{self, Icon, Tone};

const DAY_MS: u64 = 86_400_000;
const CHART_DAYS: u64 = 30;
const PLATFORMS_SHOWN: usize = 3;

pub(super) async fn page(request: PageRequest) -> Result<Page, api::Error> {
    let name = request.get("name");
    let shown = inventory::repository(&request.api, ShowRepositoryRequest { repository: name.to_owned() }).await?;
    let summary = shown.repository.clone().unwrap_or_default();
    let pulls = summary.pulls.unwrap_or_default();
    let view = request.get("view");
    let listing = if view == "manifests" { manifests(&request, name).await? } else { tags(&request, name).await? };
    let tabs = [("Newest tags", ""), ("Tags by name", "name"), ("All manifests", "manifests")]
        .map(|(label, value)| (label, ui::url(&request.path, &[("name", name), ("view", value)]), view == value));
    let body = html! {
        (parts::quota_notices(&shown.quotas))
        (ui::stats([
            ui::stat("Tags", ui::count(summary.tags), ui::plural(summary.manifests, "manifest", "manifests")),
            parts::size_stat(summary.size, "other repositories"),
            ui::stat("Pulls", ui::count(pulls.pulls), parts::last_used(pulls)),
            ui::stat("Last push", ui::ago(summary.pushed_at_ms), html! {
                @if summary.pushed_at_ms > 0 { (date(summary.pushed_at_ms)) }
            }),
        ]))
        div.list-controls {
            (ui::tabs("Views", tabs))
            @if view != "manifests" { (ui::search(&request, "q", "Filter tags")) }
        }
        (ui::panel(listing))
        div.columns.equal-height { (storage(&shown)) (pull_chart(&shown.daily_pulls, runtime::clock::wall_ms())) }
    };
    let actions = html! {
        (ui::button("Deleted images", &ui::url("/console/trash", &[("prefix", name)])))
        @if parts::is_allowed(&request, name, Actions::DELETE) {
            (ui::danger_button("Delete repository", &ui::url("/console/repository/delete", &[("repository", name)])))
        }
    };
    let page = Page::new(Nav::Repositories, name, body).subtitle(ui::code(&format!("{}/{name}", request.host())));
    Ok(parts::with_path(page.actions(actions), name))
}

async fn tags(request: &PageRequest, repository: &str) -> Result<Markup, api::Error> {
    let filter = request.get("q");
    let query = ListTagsRequest {
        repository: repository.to_owned(),
        q: filter.to_owned(),
        sort: if request.get("view") == "name" { "name" } else { "pushed" }.to_owned(),
        after: request.get("after").to_owned(),
        limit: PAGE_SIZE,
    };
    let tags = inventory::tags(&request.api, query).await?;
    if tags.total == 0 && filter.is_empty() {
        let explanation = "Push a tag, or look for untagged images under All manifests.";
        return Ok(ui::empty(Icon::Tag, "No tags", explanation, parts::push_commands(request, repository)));
    } else if tags.total == 0 {
        let reset = ui::button("Show all tags", &request.url_with("q", ""));
        return Ok(ui::empty(Icon::Search, &format!("No tag contains `{filter}`"), "Try a shorter text.", reset));
    }
    let rows = html! {
        @for tag in &tags.items {
            @if let Some(image) = &tag.image {
                @let note = html! { (ui::digest(&image.digest)) @if tag.immutable { " · immutable" } };
                @let entry = parts::entry(Icon::Tag, &tag.name, &ui::image_url(repository, &tag.name), note);
                (row(entry, image, tag.pushed.as_ref()))
            }
        }
    };
    Ok(html! { (table("Tag", rows)) (ui::pager(request, "after", tags.next.as_deref())) })
}

async fn manifests(request: &PageRequest, repository: &str) -> Result<Markup, api::Error> {
    let after = request.get("after").to_owned();
    let query = ListImagesRequest { repository: repository.to_owned(), after, limit: PAGE_SIZE };
    let images = inventory::images(&request.api, query).await?;
    if images.total == 0 {
        let commands = parts::push_commands(request, repository);
        return Ok(ui::empty(Icon::File, "No manifests", "Push an image to this repository.", commands));
    }
    let rows = html! {
        @for image in &images.items {
            @let note = html! {
                @if image.tags.is_empty() { "Untagged" } @else { (image.tags.join(", ")) }
                @if image.has_more_tags { " and more" }
            };
            @let href = ui::image_url(repository, &image.digest);
            (row(parts::entry(Icon::File, ui::short_digest(&image.digest), &href, note), image, image.pushed.as_ref()))
        }
    };
    Ok(html! { (table("Manifest", rows)) (ui::pager(request, "after", images.next.as_deref())) })
}

fn table(subject: &str, rows: Markup) -> Markup {
    ui::table(&format!("{subject}s"), &[subject, "~Contents", "Replication", ">Size", "~>Pulls", ">Pushed"], rows)
}

fn row(entry: Markup, image: &ImageSummary, pushed: Option<&PushInfo>) -> Markup {
    html! {
        tr {
            td { (entry) }
            td { div.row {
                @for platform in image.platforms.iter().take(PLATFORMS_SHOWN) { (ui::chip(platform)) }
                @if image.platforms.len() > PLATFORMS_SHOWN { span.sub { "and more" } }
                @if image.platforms.is_empty() { (ui::chip(parts::kind_label(&image.kind))) }
                @for kind in &image.attached { span.sub { "+ " (parts::kind_label(kind)) } }
            } }
            td {
                @let state = ImageState::from_code(&image.availability);
                @if state != ImageState::Available {
                    (ui::badge(if state.is_broken() { Tone::Bad } else { Tone::Neutral }, state.label()))
                } @else if !image.incomplete_regions.is_empty() {
                    (ui::badge(Tone::Busy, "Incomplete"))
                    span.sub { "in " (image.incomplete_regions.join(", ")) }
                } @else if image.bytes.is_some() {
                    (ui::badge(Tone::Good, "Complete"))
                } @else {
                    span.sub { "See the image" }
                }
            }
            td { (image.bytes.map_or_else(ui::none, ui::size)) }
            td { (ui::count(image.pulls.unwrap_or_default().pulls)) }
            td { (parts::pushed(pushed)) }
        }
    }
}

fn storage(shown: &ShowRepositoryResponse) -> Markup {
    let chips = |labels: &[String]| {
        html! {
            div.row { @for label in labels { (ui::chip(label)) } @if labels.is_empty() { span.muted { "None" } } }
        }
    };
    let mut facts = vec![
        ("Stored in".to_owned(), chips(&shown.regions)),
        ("Durability".to_owned(), ui::text(&shown.durability)),
        ("Immutable tags".to_owned(), chips(&shown.immutable_tags)),
    ];
    facts.extend(shown.quotas.iter().map(|quota| (parts::quota_title(quota), parts::quota_meter(quota))));
    if shown.trash_bytes > 0 {
        facts.push(("In the trash".to_owned(), ui::size(shown.trash_bytes)));
    }
    if shown.unreferenced_bytes > 0 {
        let value = html! { (ui::size(shown.unreferenced_bytes)) ", until garbage collection" };
        facts.push(("Unreferenced".to_owned(), value));
    }
    ui::card("Storage and policy", ui::facts(facts))
}

fn date(at_ms: u64) -> String {
    domain::calendar::format_utc(at_ms).split(' ').next().unwrap_or_default().to_owned()
}

fn pull_chart(days: &[PullsOnDay], now_ms: u64) -> Markup {
    let first_day = (now_ms / DAY_MS).saturating_sub(CHART_DAYS - 1);
    let peak = days.iter().map(|day| day.pulls).max().unwrap_or(0);
    let total = ui::plural(days.iter().map(|day| day.pulls).sum(), "pull", "pulls");
    let summary = format!("{total} in {CHART_DAYS} days");
    ui::card(
        "Pulls per day",
        html! {
            div {
                svg.pull-chart viewBox="0 0 300 100" preserveAspectRatio="none" role="img" aria-label=(summary) {
                    @for offset in 0..CHART_DAYS {
                        @let day_ms = (first_day + offset) * DAY_MS;
                        @let pulls = days.iter().find(|day| day.day_ms == day_ms).map_or(0, |day| day.pulls);
                        @let height = 3 + pulls.saturating_mul(97) / peak.max(1);
                        rect.zero[pulls == 0] x=(offset * 10 + 1) y=(100 - height) width="8" height=(height) rx="1" {
                            title { (date(day_ms)) ": " (ui::plural(pulls, "pull", "pulls")) }
                        }
                    }
                }
                div.sub.pull-axis { span { (date(first_day * DAY_MS)) } span { (summary) } span { "Today" } }
            }
        },
    )
}
